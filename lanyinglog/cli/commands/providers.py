"""The ``provider`` commands: add, list, remove and test.

Providers are in a file beside the pusher's settings, so these commands run on the pusher's machine. Each installed
kind is a subcommand of ``add``, with the options that its class declares.
"""

from __future__ import annotations

import inspect
import json
import os
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import asdict, dataclass, replace
from functools import wraps
from pathlib import Path
from typing import Any

import click

from lanyinglog.cli import tls_options
from lanyinglog.cli.connect import Client, connect
from lanyinglog.cli.local.directory import STATE_FILE, open_cluster
from lanyinglog.cli.local.processes import running_pid
from lanyinglog.cli.local.pusher import LocalPusher
from lanyinglog.cli.notification_options import ARGUMENTS
from lanyinglog.cli.options import Command, Count, applies, cluster_options, format_option, servers_in, stacked
from lanyinglog.cli.terminal import output
from lanyinglog.errors import ConfigError, LanyingError
from lanyinglog.net.address import Address
from lanyinglog.platforms import require_posix
from lanyinglog.process.settings import read_toml
from lanyinglog.push.addresses import ForwardProxy
from lanyinglog.push.http import json_object
from lanyinglog.push.names import SETUP_TABLE
from lanyinglog.push.notifications.categories import Category
from lanyinglog.push.notifications.templates import Template
from lanyinglog.push.notifications.vendor_categories import settings_for
from lanyinglog.push.providers.base import Provider, ProviderOption, Recipient, Verdict
from lanyinglog.push.providers.catalog import FIXED_NAMES, create_provider, installed, provider_class
from lanyinglog.push.providers.kinds import KIND_PREFIX, NamedKind, kind_key, kinds_in, named_kind
from lanyinglog.push.providers.rows import (
    DEFAULT_CONTACT,
    FINGERPRINT,
    NO_CONTACT,
    PROVIDER_PREFIX,
    RETIRED,
    announcements,
    provider_key,
    reservation_key,
)
from lanyinglog.push.providers.tokens import check_token
from lanyinglog.push.status import STATUS_TABLE, WINDOW_S, DeliveryStatus, merge, report_prefix
from lanyinglog.pusher.provider_file import (
    FILE_NAME,
    RATE_MAX,
    ProviderEntry,
    check_name,
    editing_providers,
    read_providers,
)
from lanyinglog.pusher.settings import PusherSettings, load_pusher_settings
from lanyinglog.text.text_files import read_pem, read_text

_ANSWER_S = 10.0
_BRIEF_ANSWER_S = 3.0


@dataclass(frozen=True, slots=True)
class _Pusher:
    """The pusher that a command is about: by its settings file, its local cluster, or neither."""

    config: Path | None
    cluster: Path | None
    servers: tuple[Address, ...] | None
    default_servers: tuple[Address, ...]

    def located(self) -> _Pusher:
        """Without ``--dir``, finds the local cluster that ``--config`` is part of, or that answers at ``--server``."""
        if self.cluster is not None or (self.config is not None and self.servers is not None):
            return self
        if self.config is not None:
            return replace(self, cluster=_local_cluster_of(self.config))
        return replace(self, cluster=_local_cluster_at(self.servers or self.default_servers))

    def settings(self) -> PusherSettings:
        if self.config is not None:
            return load_pusher_settings(self.config)
        if self.cluster is not None:
            return load_pusher_settings(LocalPusher(open_cluster(self.cluster).directory).write_settings())
        error = ConfigError("providers are stored beside a pusher's settings, and it is not known where those are")
        error.advice = "give --dir DIR for a local cluster, or --config FILE with the pusher's settings file"
        raise error

    def directory(self) -> Path:
        directory = self.settings().directory
        assert directory is not None
        return directory

    @contextmanager
    def client(self, form: str, timeout_s: float) -> Iterator[Client]:
        if self.cluster is not None:
            servers = servers_in(self.cluster)
        elif self.config is not None:
            settings = self.settings()
            servers = self.servers or tuple(settings.servers)
            if settings.tls is not None and tls_options.files() is None:  # options override the file, as for `pusher`
                tls_options.use(*settings.tls.paths)
        else:
            servers = self.servers or self.default_servers
        with connect(servers, timeout_s=timeout_s, form=form) as client:
            yield client


def _local_cluster_of(config: Path) -> Path | None:
    """Returns the local cluster whose pusher has the settings ``config``, if any. The settings of a local cluster's
    pusher name neither the nodes nor a certificate.
    """
    cluster = config.resolve().parent.parent
    is_its_own = config.resolve() == LocalPusher(cluster).config_file and (cluster / STATE_FILE).exists()
    return cluster if is_its_own and "servers" not in read_toml(config) else None


def _local_cluster_at(servers: tuple[Address, ...]) -> Path | None:
    """Returns the directory of the local cluster that answers at ``servers``, if any. A local cluster's nodes run in
    their own directories, which Linux shows. That finds the one of ``dev``, too.
    """
    from lanyinglog.cli.survey import rows_at

    with suppress(LanyingError, OSError):
        for pid in (row["pid"] for row in rows_at(servers) if row["pid"]):
            node = Path(os.readlink(f"/proc/{int(pid)}/cwd"))
            if node.stat().st_uid == os.geteuid() and running_pid(node / "data") == pid:
                return open_cluster(node.parent).directory
    return None


def _with_pusher(function: Callable[..., Any]) -> Any:
    """Adds the options that select a pusher. ``function`` gets ``pusher`` and ``form``."""

    @wraps(function)
    def callback(*, config: Path | None, directory: Path | None, servers: tuple[Address, ...], **rest: Any) -> Any:
        given = servers if applies(click.get_current_context(), "directory", "servers") == "servers" else None
        return function(pusher=_Pusher(config, directory, given, servers).located(), **rest)

    config = click.option("--config", type=click.Path(path_type=Path, dir_okay=False), help="A pusher's settings file.")
    return stacked(config, cluster_options("Local cluster directory, instead of --config."), format_option())(callback)


@click.group()
def provider() -> None:
    """Set up the services that wake closed apps and browsers. See docs/providers.md."""


class _AddGroup(click.Group):
    def list_commands(self, ctx: click.Context) -> list[str]:
        return list(installed())

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        try:
            return _add_command(cmd_name, provider_class(cmd_name))
        except ConfigError as error:
            raise click.UsageError(error.message, ctx) from None

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        with formatter.section("Providers"):
            formatter.write_dl([(name, _summary(name)) for name in installed()])


def _summary(name: str) -> str:
    try:
        return (inspect.getdoc(provider_class(name)) or "").partition("\n")[0]
    except ConfigError as error:
        return error.message


@provider.group(cls=_AddGroup, subcommand_metavar="KIND [OPTIONS]")
def add() -> None:
    """Add a provider, or change the given options and keep its others. An empty value, as in --url "", removes one.

    Credentials are copied, and a running pusher uses them within a second.
    """


def _add_command(kind: str, found: type[Provider]) -> click.Command:
    def callback(
        pusher: _Pusher, form: str, name: str, rate: int | str | None, proxy: str | None, replace: bool, **given: Any
    ) -> None:
        try:
            check_name(name, kind)
            if proxy:
                ForwardProxy.parse(proxy)
        except ValueError as error:
            raise ConfigError(str(error)) from None
        settings = {
            own_option.name: _setting(own_option, value)
            for own_option in found.options
            if (value := given[f"own_{own_option.name}"]) not in (None, ())
        }
        common = {field: value or None for field, value in (("rate", rate), ("proxy", proxy)) if value is not None}
        _add(pusher, name, kind, _EntryChange(settings, common), form, may_replace=replace)

    def flag(word: str) -> str:
        """Returns the flag for ``word``: ``--provider-WORD`` if a plug-in has its own option of that name, which it
        keeps.
        """
        return (
            f"--provider-{word}" if any(own_option.flag == f"--{word}" for own_option in found.options) else f"--{word}"
        )

    options = [_click_option(own_option) for own_option in found.options]
    rate_help = f"Maximum devices per second that one pusher sends to.  [{found.limits.rate_per_s}]"
    options.append(click.option("--rate", type=_CountOrEmpty(1, RATE_MAX), metavar="N", help=rate_help))
    proxy_help = "Connect through this forward proxy: http://[USER:PASSWORD@]HOST:PORT."
    options.append(click.option(flag("proxy"), "proxy", metavar="URL", help=proxy_help))
    name_help = f"The provider name that devices register with, if you have several apps or environments.  [{kind}]"
    options.append(click.option(flag("name"), "name", default=kind, metavar="NAME", help=name_help))
    replaced = (
        "the VAPID key, or the kind of provider with this name"
        if kind == "webpush"
        else "the kind of provider with this name"
    )
    replace_help = f"Change {replaced}. That invalidates all its devices."
    options.append(click.option(flag("replace"), "replace", is_flag=True, help=replace_help))
    return click.command(kind, cls=Command, help=_summary(kind))(stacked(*options)(_with_pusher(callback)))


class _CountOrEmpty(Count):
    """A count, or the empty text that removes it."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        if value == "":
            return value
        return super().convert(value, param, ctx)


@dataclass(frozen=True, slots=True)
class _EntryChange:
    """The options that ``add`` was given: the kind's own ``settings``, and the ``common`` fields of an entry. None
    removes one.
    """

    settings: Mapping[str, Any]
    common: Mapping[str, Any]

    def applied_to(self, entry: ProviderEntry, found: type[Provider], *, renews_keys: bool) -> ProviderEntry:
        """Returns ``entry`` with this change. What ``found`` generates is left out if it ``renews_keys``."""
        known = {option.name for option in found.options}  # no option could remove any other setting
        if renews_keys:
            known -= found.generated_settings().keys()
        settings = {key: value for key, value in entry.settings.items() if key in known} | dict(self.settings)
        settings = {key: value for key, value in settings.items() if value is not None}
        return replace(entry, settings=settings, **self.common)


def _click_option(option: ProviderOption) -> Any:
    """Builds the command's option. None is required, because the provider may have it already."""
    if option.kind in ("switch", "flag"):
        flags = f"{option.flag}/--no-{option.flag.removeprefix('--')}"
        return click.option(flags, f"own_{option.name}", default=None, help=option.help)
    is_file = option.kind in ("file", "pem_file")
    return click.option(
        option.flag,
        f"own_{option.name}",
        type=click.Path() if is_file else None,
        metavar="FILE" if is_file else None,
        multiple=option.kind == "list",
        help=option.help + "  [required at first]" * option.required,
    )


def _setting(option: ProviderOption, value: Any) -> object:
    """Converts the ``value`` of an option to its setting, or to None if it removes that."""
    if option.kind == "switch":
        return value
    if not value:
        return None
    if option.kind == "pem_file":
        return read_pem(Path(value), "PRIVATE KEY")
    if option.kind == "file":
        return read_text(Path(value))
    if option.kind == "list":
        return [item for item in value if item] or None
    return value.strip() if option.kind == "text" else value


def _add(pusher: _Pusher, name: str, kind: str, change: _EntryChange, form: str, *, may_replace: bool) -> None:
    directory, found = pusher.directory(), provider_class(kind)
    with editing_providers(directory) as entries:
        stored = entries.get(name)
        own_kind = None if stored is None else stored.kind or name
        old = stored if own_kind == kind else None
        before = old or ProviderEntry({}, kind=None if name == kind else kind)
        entry = change.applied_to(before, found, renews_keys=may_replace)
        generated = found.generated_settings()
        has_new_key = bool(generated.keys() - entry.settings.keys())
        entry = replace(entry, settings=generated | dict(entry.settings))
        created = create_provider(kind, entry.settings)
        facts = created.describe() | _proxy_of(entry)
        if name != kind or own_kind not in (None, kind) or (may_replace and name not in FIXED_NAMES):
            _guard_kind(pusher, name, kind, own_kind, form, may_replace=may_replace)
        if "public_key" in facts:
            replaces = _guard_key(pusher, name, old, facts["public_key"], form, may_replace=may_replace)
            entry = replace(entry, replaces=replaces)
        entries[name] = entry
    for warning in created.warnings():
        output.warn(warning, form=form)
    if facts.get("contact") == DEFAULT_CONTACT:
        output.warn(f"{name} {NO_CONTACT}", form=form)
    summary = [f"{'added' if stored is None else 'changed'} {name} in {directory / FILE_NAME}"]
    summary += [f"  {key.replace('_', ' ')}: {value}" for key, value in facts.items()]
    if has_new_key:
        summary.append("back up that file: it has the only copy of the new private key")
    output.print_result({"provider": name, "kind": kind, **facts}, "\n".join(summary), form=form)


def _guard_kind(pusher: _Pusher, name: str, kind: str, own_kind: str | None, form: str, *, may_replace: bool) -> None:
    """Notes ``kind`` in the log. If the name has had another, there or in the file, that needs ``may_replace``."""
    if own_kind not in (None, kind) and not may_replace:
        raise _other_kind(name, own_kind)
    try:
        with pusher.client("json", _BRIEF_ANSWER_S) as client:
            former = _note_kind(client, name, kind, may_replace=may_replace)
    except LanyingError as error:
        if own_kind not in (None, kind):  # only the log can tell pushers which devices are void
            raise
        risk = "If the name has another kind there, the pusher will refuse this one"
        output.warn(f"the kind was not compared with the cluster's: {error.message}. {risk}", form=form)
        return
    if former is not None and not may_replace:
        raise _other_kind(name, former)


def _note_kind(client: Client, name: str, kind: str, *, may_replace: bool) -> str | None:
    """Records in the log that the provider ``name`` has ``kind``, unless it has another and not ``may_replace``.
    Returns the name's former kind, if it had another.
    """
    named = named_kind(client.table(SETUP_TABLE).get(kind_key(name), linearizable=True))
    is_announced = not _announced(client).get(name, {"removed": True}).get("removed")
    known = named.kind if named is not None else name if is_announced else None
    if known is None:
        client.table(SETUP_TABLE).put(kind_key(name), NamedKind(kind).encode())
    elif known != kind and may_replace:
        with client.batch() as batch:
            batch.put(SETUP_TABLE, kind_key(name), NamedKind(kind, known).encode())
            batch.put(SETUP_TABLE, provider_key(name), json.dumps({"removed": True}).encode())
    return None if known == kind else known


def _other_kind(name: str, kind: str | None) -> ConfigError:
    refusal = ConfigError(f"the name {name} belongs to the kind {kind}, and its device tokens are of that kind")
    refusal.advice = "choose another --name; or give --replace, which invalidates those devices"
    return refusal


def _guard_key(
    pusher: _Pusher, name: str, old: ProviderEntry | None, key: str, form: str, *, may_replace: bool
) -> str | None:
    """Returns the public key that browsers have subscribed with, if ``key`` differs. That is refused unless
    ``may_replace``.
    """
    own, replaces = (None, None) if old is None else (_facts(name, old).get("public_key"), old.replaces)
    try:
        with pusher.client("json", _BRIEF_ANSWER_S) as client:
            in_use = _clusters_key(client, name, key if may_replace else own or key, may_replace=may_replace) or own
    except LanyingError as error:
        in_use = own
        risk = "If browsers have subscribed with another VAPID key, the pusher will refuse this one"
        output.warn(f"the VAPID key was not compared with the cluster's: {error.message}. {risk}", form=form)
    if in_use in (None, key) or (key, in_use) == (own, replaces):  # the latter change has been allowed before
        return replaces
    if not may_replace:
        refusal = ConfigError(
            f"browsers subscribe with the VAPID key {in_use}, and another key would invalidate their subscriptions"
        )
        refusal.advice = (
            "give the matching private key with --key, or copy providers.json; to change it, give --replace"
        )
        raise refusal
    return in_use


def _clusters_key(client: Client, name: str, key: str, *, may_replace: bool) -> str | None:
    """The public key that a pusher has announced, or else the reserved one. Until then, it reserves ``key``."""
    setup, row = client.table(SETUP_TABLE), _announced(client).get(name)
    if row is None:
        reserved = setup.get(reservation_key(name), linearizable=True)
        row = {} if reserved is None else json_object(reserved.value)
        if may_replace or not row:
            setup.put(reservation_key(name), json.dumps({"public_key": key}).encode())
    return row.get("public_key")


def _announced(client: Client) -> dict[str, dict[str, Any]]:
    return announcements(client.table(SETUP_TABLE).scan(PROVIDER_PREFIX, linearizable=True))


@provider.command(cls=Command)
@click.argument("name", metavar="PROVIDER")
@click.option("--yes", is_flag=True, help="Do not ask.")
@_with_pusher
def remove(name: str, yes: bool, pusher: _Pusher, form: str) -> None:
    """Remove a provider and its credentials. Devices stay registered, and their notifications wait until the TTL ends.

    For a provider that no pusher has, remove what is left of it: its consumer groups, and each device that is notified.
    """
    is_local = pusher.config is not None or pusher.cluster is not None
    if not (is_local and name in read_providers(pusher.directory())) and _is_left_over(pusher, name):
        _retire(pusher, name, form, is_confirmed=yes)
        return
    directory = pusher.directory()
    entry = _entry(read_providers(directory), name)
    key = _facts(name, entry).get("public_key")
    if (entry.kind or name) == "webpush" and not yes:
        output.confirm("This deletes the VAPID key, without which no subscribed browser can be reached. Remove it?")
    with editing_providers(directory) as entries:
        entries.pop(name, None)
    if key is not None:
        _end_reservation(pusher, name, key)
    output.print_result({"provider": name, "removed": True}, f"removed {name}", form=form)


def _end_reservation(pusher: _Pusher, name: str, key: str) -> None:
    """Deletes the reservation of the public ``key`` for the provider ``name``. If this fails, the next key needs
    ``--replace``, and ``add`` says so.
    """
    with suppress(LanyingError), pusher.client("json", _BRIEF_ANSWER_S) as client:
        reserved = client.table(SETUP_TABLE).get(reservation_key(name), linearizable=True)
        if reserved is not None and json_object(reserved.value).get("public_key") == key:
            client.table(SETUP_TABLE).delete(reservation_key(name))


def _is_left_over(pusher: _Pusher, name: str) -> bool:
    with suppress(LanyingError), pusher.client("json", _BRIEF_ANSWER_S) as client:
        return bool(_announced(client).get(name, {}).get("removed"))
    return False


def _retire(pusher: _Pusher, name: str, form: str, *, is_confirmed: bool) -> None:
    if not is_confirmed:
        output.confirm(f"No pusher has {name}. Fail its notifications, and remove their devices?")
    with pusher.client(form, _ANSWER_S) as client:
        client.table(SETUP_TABLE).put(provider_key(name), json.dumps(RETIRED).encode())
    summary = f"a pusher removes what is left of {name} within two minutes"
    output.print_result({"provider": name, "removed": True}, summary, form=form)


def _entry(entries: Mapping[str, ProviderEntry], name: str) -> ProviderEntry:
    if name not in entries:
        error = ConfigError(f"this pusher has no provider {name!r:.40}: it has {', '.join(entries) or 'none'}")
        error.advice = "add one with: lanyinglog provider add"
        raise error
    return entries[name]


@provider.command("list", cls=Command)
@_with_pusher
def list_providers(pusher: _Pusher, form: str) -> None:
    """List the providers of this pusher and of the cluster, with their state and the counts of the last hour."""
    is_local = pusher.config is not None or pusher.cluster is not None
    entries = read_providers(pusher.directory()) if is_local else {}
    local = {name: _facts(name, entry) for name, entry in entries.items()}
    kinds = {name: entry.kind or name for name, entry in entries.items()}
    announced: dict[str, dict[str, Any]] = {}
    statuses: dict[str, DeliveryStatus] | None = None
    try:
        with pusher.client(form, _BRIEF_ANSWER_S if is_local else _ANSWER_S) as client:
            announced = {name: row for name, row in _announced(client).items() if not row.get("removed")}
            kinds = kinds_in(client.table(SETUP_TABLE).scan(KIND_PREFIX, linearizable=False)) | kinds
            reports = client.table(STATUS_TABLE).scan(report_prefix("provider"), linearizable=False)
            statuses = {report.name: report for report in merge(reports, time.time())}
    except LanyingError as error:
        if not is_local:
            raise
        output.warn(f"states and counts are unknown: {error.message}", form=form)
    troubled = [name for name, status in (statuses or {}).items() if status.problem]
    rows = [
        _row(name, local.get(name, announced.get(name, {})), statuses) | {"kind": kinds.get(name, name)}
        for name in sorted({*local, *announced, *troubled})
    ]
    kind = ["kind"] if any(row["kind"] != row["provider"] for row in rows) else []
    if output.is_table(form) and any(row["settings"].get("environment") == "sandbox" for row in rows):
        rows = [row | {"environment": row["settings"].get("environment")} for row in rows]
        kind.append("environment")
    columns = ("provider", *kind, "state", "sent", "retried", "failed", "gone", "delay_p99_s", "detail")
    output.print_rows(rows, columns, form=form, empty="no providers: add one with lanyinglog provider add")


def _proxy_of(entry: ProviderEntry) -> dict[str, str]:
    return {} if entry.proxy is None else {"proxy": str(ForwardProxy.parse(entry.proxy))}


def _facts(name: str, entry: ProviderEntry) -> dict[str, Any]:
    try:
        return create_provider(entry.kind or name, entry.settings).describe() | _proxy_of(entry)
    except ConfigError as error:
        return {"error": error.message}


def _row(name: str, facts: Mapping[str, Any], statuses: Mapping[str, DeliveryStatus] | None) -> dict[str, Any]:
    status = (statuses or {}).get(name, DeliveryStatus("provider", name))
    state = "invalid" if "error" in facts else status.problem or ("ok" if status.answers else "unused")
    last_answer = f"last answer: {status.answers[0]['answer']}" if status.answers else None
    if (error := status.last_error(time.time() - WINDOW_S)) and error != status.answers[0]["answer"]:
        last_answer = f"{last_answer}; last error: {error}"
    return {
        "provider": name,
        "state": state if statuses is not None or "error" in facts else "unknown",
        "detail": facts.get("error") or status.detail or "; ".join(map(str, status.quotas)) or last_answer,
        **{word: status.counts.get(word, 0) for word in ("sent", "retried", "failed", "gone", "expired", "held")},
        **{key: getattr(status, key) for key in ("success_rate", "delay_p50_s", "delay_p99_s", "answers")},
        "quotas": [asdict(quota) for quota in status.quotas],
        "settings": {key: value for key, value in facts.items() if key not in ("source", "error", FINGERPRINT)},
    }


@provider.command(cls=Command)
@click.argument("name", metavar="PROVIDER")
@click.option("--user", metavar="USER", help="Send to this user's registered devices.")
@click.option("--token", metavar="TOKEN", help="Send to this device token.")
@click.option(
    "--subscription", type=click.Path(path_type=Path), metavar="FILE", help="A browser's subscription, as JSON."
)
@click.option("--category", metavar="NAME", help="Send it with this category's vendor settings.")
@click.option("--template", metavar="NAME", help="Send this template. WeChat takes nothing else.")
@ARGUMENTS
@_with_pusher
def test(
    name: str,
    user: str | None,
    token: str | None,
    subscription: Path | None,
    category: str | None,
    template: str | None,
    args: dict[str, str] | None,
    pusher: _Pusher,
    form: str,
) -> int:
    """Send a test notification from this process, and print the provider's answer. Exits with 1 unless it is sent.

    It ignores preferences, stores nothing, and removes no device.
    """
    require_posix("provider test, which sends as a pusher does,")
    from lanyinglog.pusher.provider_trial import send_trial, trial_content

    if [user, token, subscription].count(None) != 2:
        raise ConfigError("give one of --user, --token and --subscription")
    if args and template is None:
        raise ConfigError("--arg needs --template")
    entry = _entry(read_providers(pusher.directory()), name)
    found = create_provider(entry.kind or name, entry.settings)
    if user is not None:
        devices = _devices_of(pusher, name, user, form)
    else:
        devices = {"given": _given_device(entry.kind or name, token, subscription)}
    vendor = (
        {} if category is None else settings_for(_category(pusher, category, form).vendor, name, entry.kind or name)
    )
    texts = None if template is None else _template(pusher, template, form)
    content = trial_content(name, entry.kind or name, vendor, texts, args or {})
    results = send_trial(pusher.settings(), name, found, list(devices.values()), content, entry.proxy)
    rows = [
        {"device": device, "result": result.verdict.value, "reason": result.reason or None}
        for device, result in zip(devices, results, strict=True)
    ]
    output.print_rows(rows, ("device", "result", "reason"), form=form)
    return output.OK if all(result.verdict is Verdict.SENT for result in results) else output.FAILED


def _category(pusher: _Pusher, name: str, form: str) -> Category:
    with pusher.client(form, _ANSWER_S) as client:
        categories = {category.name: category for category in client.push.categories()}
    if name not in categories:
        raise ConfigError(f"there is no category {name!r:.99}: there are {', '.join(categories) or 'none'}")
    return categories[name]


def _template(pusher: _Pusher, name: str, form: str) -> Template:
    with pusher.client(form, _ANSWER_S) as client:
        template = client.templates.get(name)
    if template is None:
        raise ConfigError(f"there is no template {name!r:.99}: add it with lanyinglog template set")
    return template


def _devices_of(pusher: _Pusher, name: str, user: str, form: str) -> dict[str, Recipient]:
    with pusher.client(form, _ANSWER_S) as client:
        devices = [device for device in client.push.devices(user) if device.provider == name]
    if not devices:
        raise ConfigError(f"{user} has no device with the provider {name}")
    return {device.id: Recipient(device.token, device.keys, device.registered / 1e9) for device in devices}


def _given_device(kind: str, token: Any, subscription: Path | None) -> Recipient:
    if kind == "webpush" and subscription is None:
        raise ConfigError("a browser has encryption keys besides its endpoint: give --subscription or --user")
    try:
        keys: Any = None
        if subscription is not None:
            fields = json.loads(read_text(subscription))
            if not isinstance(fields, dict):
                raise ValueError("it is not a JSON object")
            token, keys = fields.get("endpoint"), fields.get("keys")
        check_token(kind, token, keys)
    except (ValueError, RecursionError) as error:
        raise ConfigError(f"{subscription or '--token'} is not valid: {error}") from None
    return Recipient(token, keys or {})
