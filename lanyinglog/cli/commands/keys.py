"""The ``key`` and ``token`` commands: signing keys, access rules and user tokens."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, BinaryIO

import click

from lanyinglog.access.certificates import ADMIN, MARK, OTHERS, PUSHER_HOST, RULE, is_rule
from lanyinglog.access.rights import ANYONE, Verifier
from lanyinglog.cli import tls_options
from lanyinglog.cli.commands.key_revoke import revoke
from lanyinglog.cli.commands.key_test import may
from lanyinglog.cli.commands.key_usage import free, usage
from lanyinglog.cli.connect import Client, Connect, with_client, with_connect
from lanyinglog.cli.options import Command, Decorator, command_here, parsed_by, stacked, warn_if_typed
from lanyinglog.cli.terminal import output
from lanyinglog.cli.terminal.units import parse_age, parse_size
from lanyinglog.errors import BadRequest, BadToken, ConfigError, Outcome
from lanyinglog.format.key_fields import QUOTAS, ROOM_KINDS, TABLE_RIGHTS
from lanyinglog.format.rooms import ROOM, ROOMS_TABLE, check_role, check_user, unknown_placeholder
from lanyinglog.format.tables import check_right
from lanyinglog.format.topics import check_filter
from lanyinglog.machine.tokens.access import JWKS
from lanyinglog.machine.tokens.key import USER
from lanyinglog.process.written_files import write_private
from lanyinglog.text.text_files import FILE_BYTES_MAX, check_pem, decode, read_pem, read_text

_COLUMNS = ("key", "publish", "subscribe", "groups", "watch", "admin", "life_s")
_FILTERS = ("publish", "subscribe", "groups", "delete", *TABLE_RIGHTS)
_NONE = "none"
_KEYS_NAMED_MAX = 9
_DROPPABLE = ("life_s", "admin", "watch", "groups")


_life = parsed_by(lambda text: parse_age(text, "--life"))


def _filters_option(flag: str, name: str, help: str, metavar: str = "FILTER") -> Decorator[Any]:
    return click.option(flag, name, multiple=True, metavar=metavar, help=f"{help} May be repeated.")


_narrowing = stacked(
    _filters_option("--publish", "publish", "Topics the user may publish to."),
    _filters_option("--subscribe", "subscribe", "Topics the user may subscribe to; {sub} expands to the user's name."),
    _filters_option("--group", "groups", "Consumer groups the user may join, by name or filter."),
    _filters_option("--delete", "delete", "Topics whose messages the user may delete."),
    _filters_option("--table-read", "table_read", "Tables, or row keys, that the user may read.", "TABLE[:KEY]"),
    _filters_option("--table-write", "table_write", "Tables, or row keys, that the user may write.", "TABLE[:KEY]"),
)
_permission_options = stacked(
    _narrowing,
    _filters_option(
        "--presence",
        "presence",
        "Topics whose subscribers the user may see by name, or none. By default: rooms in which users may write.",
    ),
    click.option(
        "--change-rooms/--no-change-rooms",
        default=None,
        help="Allow listing, adding and removing the members of all rooms.  [no]",
    ),
    _filters_option(
        "--change-rooms-as",
        "change_rooms_as",
        "Allow adding and removing the members of the rooms in which the user has ROLE.",
        "ROLE",
    ),
    click.option(
        "--push/--no-push", default=None, help="Allow users to manage their own devices, inbox and preferences.  [no]"
    ),
    click.option(
        "--campaigns/--no-campaigns",
        default=None,
        help="Allow sending and managing broadcasts, and looking up users, as the console does.  [no]",
    ),
    click.option("--watch/--no-watch", default=None, help="Allow viewing the cluster's status.  [no]"),
    click.option("--admin/--no-admin", default=None, help="Allow administering the cluster.  [no]"),
    click.option("--full/--no-full", default=None, help="Give a certificate full permissions, as a node has.  [no]"),
    click.option(
        "--backend/--no-backend",
        default=None,
        help="The tokens are for trusted programs, which are not bound by a user's share of limits and may use --hold.",
    ),
    click.option("--life", "life_s", callback=_life, metavar="AGE", help="Maximum token lifetime.  [1d]"),
    click.option(
        "--messages",
        "messages_s",
        type=click.IntRange(0),
        metavar="N",
        help="Rate limit for each user's writes, in messages per second; 0 removes it.  [none]",
    ),
    click.option(
        "--bytes",
        "bytes_s",
        callback=parsed_by(lambda text: parse_size(text, "--bytes")),
        metavar="SIZE",
        help="Rate limit for each user's writes, in bytes per second; 0 removes it.  [none]",
    ),
)
_provider_options = stacked(
    click.option(
        "--jwks", metavar="URL|FILE", help="Public keys of an identity provider. Nodes refresh them from a URL."
    ),
    click.option("--issuer", metavar="TEXT", help="The iss claim of the provider's tokens.  [KEY]"),
    click.option("--audience", metavar="TEXT", help="The aud claim that tokens must have.  [the cluster's name]"),
    click.option(
        "--overlap",
        "overlap_s",
        callback=parsed_by(lambda text: 0 if text in ("0", "0s") else parse_age(text, "--overlap")),
        metavar="AGE",
        help="How long a public key stays valid after it has left the JWKS.  [1h]",
    ),
    click.option(
        "--backdated",
        "backdated_s",
        callback=parsed_by(lambda text: 0 if text in ("0", "0s") else parse_age(text, "--backdated")),
        metavar="AGE",
        help="How far the provider backdates iat. Revocations allow for it.  [5m for Microsoft Entra ID, else 0]",
    ),
)
_NAME = click.argument("name", metavar="KEY")
_YES = click.option(
    "--yes", is_flag=True, help="Do not ask before giving --push or {room} to more than one signing key."
)


@click.group()
def key() -> None:
    """Manage signing keys and access rules. Your application signs its users' access tokens with a signing key.

    A KEY such as cert:billing is a rule for the client certificate with the common name billing. The rule cert:*
    applies to all other certificates. The rule named anyone applies to clients without a token. A certificate without a
    rule may do nothing.
    """


key.add_command(may)
key.add_command(revoke)
key.add_command(usage)
key.add_command(free)


@key.command(name="list", cls=Command)
@with_client()
def list_keys(client: Client, form: str) -> None:
    """List the signing keys, and the maximum permissions of their tokens."""
    _print_rights(client.ask("keys")["rows"], _COLUMNS, form=form, droppable=_DROPPABLE)


def _print_rights(
    rows: list[dict[str, Any]], columns: Sequence[str], *, form: str, droppable: Sequence[str] = ()
) -> None:
    """Prints keys or a client's rights. Deletion, tables and push get a column only if used."""
    if output.is_table(form):
        for row in rows:
            if row.get("rooms") is False and any(
                "{room" in right for name in ROOM_KINDS for right in row.get(name) or ()
            ):
                output.note(f"in {row['key']}, {{room}} is plain text: set its filters again")
        rows = [row | {name: _as_cell(row.get(name, ())) for name in _FILTERS} for row in rows]
        for row in rows:
            row["presence"] = None if row.get("presence") is None else " ".join(row["presence"]) or _NONE
        at = columns.index("watch")
        flags = ("push", "campaigns", "backend", "full")
        optional = ("delete", *TABLE_RIGHTS, "presence", *flags, "issuer", "audience", "backdated_s", *QUOTAS)
        used = [name for name in optional if any(row.get(name) for row in rows)]
        columns = [*columns[:at], *used, *columns[at:]]
    output.print_rows(rows, columns, form=form, empty="no keys yet", droppable=droppable)
    for row in rows if output.is_table(form) else ():
        if row.get("jwks_problem"):
            output.note(f"{row['key']} keeps its known public keys, but can't refresh them: {row['jwks_problem']}")


def _as_cell(filters: Sequence[str] | None) -> str | None:
    return ">" if filters is None else " ".join(filters) or None


@key.command(cls=Command)
@with_client()
def rights(client: Client, form: str) -> None:
    """Show your own permissions. With TLS, they come from the rule for your certificate."""
    columns = ("user", "publish", "subscribe", "groups", "watch", "admin")
    _print_rights([client.ask("rights")], columns, form=form, droppable=("user",))


@key.command(cls=Command)
@_NAME
@click.option(
    "--file", type=click.Path(path_type=Path), metavar="FILE", help="File to write the private key to.  [KEY.pem]"
)
@click.option(
    "--public",
    type=click.File("rb"),
    metavar="FILE",
    help="Register this existing public key or certificate (PEM) instead of generating a pair.",
)
@_provider_options
@_permission_options
@_YES
@with_connect()
def add(name: str, file: Path | None, public: Any, yes: bool, connect: Connect, form: str, **rights: Any) -> None:
    """Create a signing key or an access rule.

    The cluster stores only the public key. With cert:NAME as KEY, this sets the permissions of a client certificate.

    In a FILTER or a row key, {sub} stands for the user, {room} for each of the user's rooms, and {room:ROLE} for the
    rooms in which the user has that role, as in --subscribe "room.{room}.>". See lanyinglog room --help.
    """
    from lanyinglog.access.tokens import new_key

    given = _with_room_changes(_given(rights), {}) | ({} if public is None else _public_key(public))
    is_given = bool(given.keys() & {"public", "jwks", "jwks_url"})
    if is_rule(name) and (file is not None or is_given):
        raise ConfigError(f"{name} is a certificate rule, which has no key: omit --file, --public and --jwks")
    if is_given:
        warn_if_typed("file", f"with --{'jwks' if public is None else 'public'} no private key is generated")
    elif "issuer" in given:
        raise ConfigError("--issuer needs the provider's public keys: add --jwks or --public")
    file = Path(f"{name}.pem") if file is None else file
    with connect() as client:
        keys = _keys_by_name(client)
        if name in keys:
            raise ConfigError(f"key {name} already exists: change it with key set, or remove it first")
        if not yes:
            _confirm_shared_users(name, given, keys)
        private = ""
        if is_rule(name):
            given["public"] = MARK
        elif not is_given:
            private, given["public"] = new_key()
            _write(file, private)
        try:
            row = client.ask("key_set", key=name, **given)
        except BadRequest as error:
            if private and error.outcome is Outcome.DEFINITE:
                file.unlink()  # so that a retry can create the file
            elif private:
                error.advice = f"keep the private key in {file} if {command_here('key list')} shows {name}"
            raise
    _warn_if_for_users(row, form)
    _warn_of_placeholders(given, form)
    if not output.is_table(form):
        output.print_json(row | {"file": str(file) if private else None})
    elif private:
        output.note(f"{file} holds the private key of {name}. Give it only to the program that signs tokens.")
        named = () if file.stem == name else ("--key", name)
        output.note(f"to sign a token for a user: {command_here('token', file, 'anna', options=named)}")
    elif is_rule(name):
        _explain(name)
    elif row.get("kids"):
        claims = f"iss {row['issuer'] or name!r} and aud {row['audience'] or row['cluster']!r}"
        output.note(f"{name} accepts tokens with {claims}; public keys: {len(row['kids'])}")
        if row.get("backdated_s"):
            output.note(f"its tokens count as issued {row['backdated_s']} s after their iat (--backdated)")


def _keys_by_name(client: Client) -> dict[str, dict[str, Any]]:
    return {row["key"]: row for row in client.ask("keys")["rows"]}


def _confirm_shared_users(name: str, given: Mapping[str, Any], keys: Mapping[str, Mapping[str, Any]]) -> None:
    """Asks to confirm if the key ``name`` gains --push or {room}, and another key has either. Inboxes, devices and
    rooms belong to a user's name, whichever key has signed the token.
    """
    if is_rule(name) or _per_user_features(given) <= _per_user_features(keys.get(name, {})):
        return
    others = [other for other, row in keys.items() if other != name and not is_rule(other) and _per_user_features(row)]
    if others:
        output.confirm(
            f"A cluster has one namespace of users: a user of {name} gets the inbox, devices and rooms of the user with"
            f" the same name of {', '.join(others[:_KEYS_NAMED_MAX])}. Are those the same people?"
        )


def _per_user_features(values: Mapping[str, Any]) -> set[str]:
    """Which of push and rooms a key has, or a change of a key gives."""
    features = set()
    if values.get("push"):
        features.add("push")
    if values.get("rooms", True) and any(ROOM in right for kind in ROOM_KINDS for right in values.get(kind) or ()):
        features.add("rooms")
    return features


def _warn_if_for_users(row: dict[str, Any], form: str) -> None:
    if row.get("backend") and (
        row["push"] or row.get("rooms") or any(USER in right for name in _FILTERS for right in row.get(name, ()))
    ):
        effect = "with --backend, each of them can fill the shared limits and stop retention"
        signs = f"{USER}, {{room}}" if row.get("rooms") else USER
        output.warn(f"{row['key']} has {signs} or --push, like a signing key for end users: {effect}", form=form)


def _warn_of_placeholders(given: dict[str, Any], form: str) -> None:
    for right in (granted for name in (*_FILTERS, "presence") for granted in given.get(name, ())):
        if unknown := unknown_placeholder(right):
            output.warn(f"{unknown} in {right!r} is plain text: the user is {USER}, and the room {{room}}", form=form)


def _public_key(file: BinaryIO) -> dict[str, str]:
    """Reads a public key, certificate or JWKS from ``file`` as arguments of ``key_set``. It validates the key locally,
    so that a private key given by mistake never leaves this machine.
    """
    from lanyinglog.access.tokens import check_public

    try:
        text = decode(file.read(FILE_BYTES_MAX))
    except ValueError as error:
        raise ConfigError(f"cannot read {file.name}: {error}") from None
    if text.lstrip().startswith("{"):
        return _key_set(text.encode(), str(file.name))
    if "-----BEGIN CERTIFICATE-----" in text:
        return {"public": check_public(check_pem(text, "CERTIFICATE", name=str(file.name)))}
    return {"public": check_pem(text, "PUBLIC KEY", name=str(file.name))}


def _key_set(content: bytes, name: str) -> dict[str, str]:
    """Validates a JWKS locally, and returns it as the argument ``jwks``. Certificate chains are not sent, because they
    can exceed the limit of a request.
    """
    from lanyinglog.access.jwks import read_jwks

    try:
        read_jwks(content)
    except BadRequest as error:
        raise ConfigError(f"cannot use {name}: {error.message}") from None
    without_chains = json.loads(
        content, object_hook=lambda fields: {name: fields[name] for name in fields if name != "x5c"}
    )
    return {"jwks": json.dumps(without_chains)}


def _explain(rule: str) -> None:
    """Prints whom a new rule applies to, because no other output shows it."""
    if rule == OTHERS:
        output.note(f"{rule} applies to every certificate without a rule of its own, even to {ADMIN}")
        output.note(f"nodes keep all permissions, and so do certificates that list the host {PUSHER_HOST}")
        output.note("if it applies to you too, a node's certificate (--dir or --tls-cert) still has full access")
    elif rule == ANYONE:
        output.note("anyone who can reach an HTTP port may do this without a token, and nothing else")
        output.note("a node with web_open still lets clients of its own account publish, subscribe and watch")
        return
    else:
        output.note(f"{rule} applies to clients by their certificate, so there is no key file")
    if tls_options.files() is None:
        output.note("this cluster does not use TLS, so clients present no certificate: the rule has no effect yet")


def _write(file: Path, private: str) -> None:
    try:
        write_private(file, private)
    except OSError as error:
        raise ConfigError(f"cannot write {file}: {error.strerror}; choose another path with --file") from error


def _given(rights: dict[str, Any]) -> dict[str, Any]:
    """The permission options that were given. A single empty filter means an empty list."""
    cleaned = {
        name: [filter for filter in value if filter] if name in _FILTERS else value for name, value in rights.items()
    }
    given: dict[str, Any] = {name: value for name, value in cleaned.items() if rights[name] not in (None, ())}
    if (filters := given.get("presence")) is not None:
        given["presence"] = [filter for filter in filters if filter.lower() not in ("", _NONE)]
        if 0 < len(given["presence"]) < len(filters):
            raise ConfigError(f"--presence takes either filters or {_NONE}, not both")
    if (jwks := given.pop("jwks", None)) is not None:
        given |= {"jwks_url": jwks} if "://" in jwks else _key_set(read_text(Path(jwks)).encode(), jwks)
    return given


def _is_to_rooms(right: str) -> bool:
    return right.partition(":")[0] == ROOMS_TABLE


def _with_room_changes(given: dict[str, Any], known: dict[str, Any]) -> dict[str, Any]:
    """Turns --change-rooms and --change-rooms-as into rights to a table, beside the others of the key ``known``."""
    everywhere, roles = given.pop("change_rooms", None), given.pop("change_rooms_as", None)
    if everywhere is None and roles is None:
        return given
    read, write = (
        given.get(name, [right for right in known.get(name, ()) if not _is_to_rooms(right)])
        for name in ("table_read", "table_write")
    )
    whole = [ROOMS_TABLE] if everywhere else []
    as_roles = [f"{ROOMS_TABLE}:{{room:{check_role(role)}}}" for role in roles or () if role]
    return given | {"table_read": [*read, *whole], "table_write": [*write, *whole, *as_roles]}


@key.command(name="set", cls=Command)
@_NAME
@_provider_options
@_permission_options
@_YES
@with_client()
def change(name: str, yes: bool, client: Client, form: str, **rights: Any) -> None:
    """Change the permissions of KEY.

    The change takes effect immediately, even for existing tokens. Permissions that you do not specify are unchanged.
    """
    given, keys = _given(rights), _keys_by_name(client)
    known = keys.get(name, {})
    changes = _with_room_changes(given, known)
    before, after = (any(map(_is_to_rooms, key_row.get("table_write", ()))) for key_row in (known, known | changes))
    if before and not after and rights["change_rooms"] is None and not rights["change_rooms_as"]:
        raise ConfigError(
            "--table-write would replace the right to change rooms: give that option again, or --no-change-rooms"
        )
    if known and not yes:
        _confirm_shared_users(name, changes, keys)
    row = client.ask("key_set", key=name, **changes)
    _print_rights([row], _COLUMNS, form=form)
    _warn_if_for_users(row, form)
    _warn_of_placeholders(given, form)
    if name == ANYONE and output.is_table(form):
        _explain(name)


@key.command(cls=Command)
@_NAME
@with_client()
def remove(name: str, client: Client, form: str) -> None:
    """Delete KEY and invalidate all its tokens immediately.

    A certificate whose rule is deleted gets the permissions of cert:*. Without that rule it has no permissions, except
    that the certificate named admin has all of them. To lock a certificate out, use key revoke.
    """
    row = client.ask("key_remove", key=name)
    if name == OTHERS:
        effect = f"certificates without a rule of their own may do nothing, except that {ADMIN} may do everything"
    elif name == ANYONE:
        effect = "nodes reject clients without a token, unless web_open is set"
    elif name == RULE + ADMIN:
        effect = f"its clients get the permissions of {OTHERS}, or full ones if that rule does not exist"
    elif is_rule(name):
        effect = f"its clients get the permissions of {OTHERS}, or none if that rule does not exist"
    else:
        effect = "its tokens are now invalid"
        if logins := len(client.ask("logins", key=name)["rows"]):
            effect += f", and its logins ({logins:,}) are refused until a signing key has this name again"
    output.print_result(row, f"removed {name}: {effect}", form=form)


@click.command(cls=Command)
@click.argument("file", type=click.Path(path_type=Path), metavar="FILE")
@click.argument("user", metavar="USER")
@click.option("--key", "name", metavar="KEY", help="Name of the signing key.  [the name of FILE]")
@click.option(
    "--life", "life_s", callback=_life, default="1h", show_default=True, metavar="AGE", help="Token lifetime."
)
@_narrowing
@click.option("--no-push", is_flag=True, help="No access to the user's devices, inbox and preferences.")
@with_connect()
def token(
    file: Path,
    user: str,
    name: str | None,
    life_s: int,
    no_push: bool,
    connect: Connect,
    form: str,
    **narrower: Sequence[str],
) -> None:
    """Print an access token for USER, signed with the private key in FILE.

    Without filters, the token has all the permissions of its signing key. With any filter or --no-push, the token may
    delete messages only in the topics that you give with --delete.
    """
    from lanyinglog.access.tokens import read, sign

    check_user(user)
    given: dict[str, Any] = _given(dict(narrower))
    for kind, filters in given.items():
        for right in filters:
            (check_right if kind in TABLE_RIGHTS else check_filter)(right)
    name = file.stem if name is None else name
    if is_rule(name):
        raise ConfigError(f"{name} is a certificate rule, which signs no tokens: choose a signing key with --key")
    private = read_pem(file, "PRIVATE KEY")
    with connect() as client:
        known = _keys_by_name(client)
    if name not in known:
        raise ConfigError(f"the log has no key {name!r}; known keys: {', '.join(known) or 'none'}. Choose with --key")
    if life_s > known[name]["life_s"]:
        most_s = known[name]["life_s"]
        longer = command_here("key set", name, options=("--life", f"{life_s}s"))
        raise ConfigError(f"the maximum token lifetime of {name} is {most_s} s; to change it: {longer}")
    row = known[name]
    if row["public"] == JWKS:
        raise ConfigError(f"the tokens of {name} come from its identity provider")
    verifier = Verifier(name, row.get("audience") or row["cluster"], [row["public"]], bool(row.get("issuer")))
    given |= {"issuer": row.get("issuer", ""), "push": not no_push}
    text = sign(private, key=name, cluster=verifier.audience, user=user, life_s=life_s, **given)
    try:
        read(text, verifier_of=lambda *_: verifier)
    except BadToken as error:
        raise ConfigError(f"nodes would reject it: {error.message}. Is {file} the current key of {name}?") from error
    if form == "json":
        output.print_json({"token": text, "user": user, "key": name})
    else:
        print(text)
