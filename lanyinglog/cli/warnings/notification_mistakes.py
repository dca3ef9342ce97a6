"""Finds likely mistakes in what the commands for notifications are given. What may be meant is no error."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from typing import Any

from lanyinglog.cli.connect import Client
from lanyinglog.cli.terminal import output
from lanyinglog.errors import BadRequest, Forbidden
from lanyinglog.format.notifications import Notification
from lanyinglog.push.broadcasts.broadcast import Broadcast, setup_keys
from lanyinglog.push.broadcasts.report import BroadcastState, state_of
from lanyinglog.push.broadcasts.steps import BroadcastRun
from lanyinglog.push.names import SETUP_TABLE, USERS_TABLE, broadcast_key, profile_key, template_key
from lanyinglog.push.notifications.profiles import profile_of
from lanyinglog.push.notifications.rendering import Rendering
from lanyinglog.push.notifications.templates import Template, template_in
from lanyinglog.push.providers.catalog import BUILT_IN
from lanyinglog.push.providers.kinds import KIND_PREFIX, kinds_in
from lanyinglog.push.providers.rows import PROVIDER_PREFIX, announcements
from lanyinglog.push.rows import parse_row

_HOST_WITHOUT_SCHEME = re.compile(r"[\w-]+(\.[\w-]+)+([/?#]|$)")


def mistakes_in_content(client: Client, fields: Mapping[str, Any]) -> list[str]:
    """Returns a warning for each likely mistake in ``fields``, which are the options of `content_options`."""
    overrides, url, mistakes = fields["overrides"], fields["url"], []
    if _HOST_WITHOUT_SCHEME.match(url or ""):
        mistakes.append(f"--url has no scheme, so it is a path on the app's own site. Did you mean https://{url}?")
    if (fields["image"] or "").lower().startswith("http:"):
        mistakes.append("--image is not https://, so most phones will not show it")
    mistakes += unknown_providers(client, "--provider", fields["providers"], takes_kinds=False)
    return mistakes + unknown_providers(client, "--overrides", overrides if isinstance(overrides, dict) else ())


def unknown_providers(
    client: Client, option: str, given: Collection[str], *, takes_kinds: bool = True, takes_unused: bool = True
) -> list[str]:
    """A warning for each of ``given`` that is not the name of a provider, or with ``takes_kinds`` a kind.

    With ``takes_unused``, that may be a built-in kind of which the cluster has no provider.
    """
    if not given:
        return []
    setup = client.table(SETUP_TABLE)
    try:
        announced = announcements(setup.scan(PROVIDER_PREFIX, linearizable=True))
        kinds = kinds_in(setup.scan(KIND_PREFIX, linearizable=False))
    except Forbidden:
        return []
    names = {name for name in (*announced, *kinds) if not announced.get(name, {}).get("removed")}
    # Pushers announce nothing until the cluster uses push.
    built_in = BUILT_IN if (takes_kinds and takes_unused) or not announced else ()
    known = {*names, *built_in, *(kinds.values() if takes_kinds else ())}
    others = f"known providers: {', '.join(sorted(names)) or 'none'}"
    return [f"{option} names {name}, and no pusher has that provider; {others}" for name in given if name not in known]


def lacks_built_in(client: Client, provider: str) -> bool:
    """Whether ``provider`` is built in, and no pusher has it. The client itself warns of other names."""
    try:
        return provider in BUILT_IN and provider not in client.push.providers()
    except Forbidden:
        return False


def mistakes_in_template(client: Client, user: str, content: Notification) -> list[str]:
    """Returns a warning for each language in which ``content`` can't be rendered. Raises `BadRequest` if it would fail
    for ``user``.
    """
    if content.template is None:
        return []
    try:
        setup = client.table(SETUP_TABLE).get_many([template_key(content.template)], linearizable=True)
        profile = profile_of(client.table(USERS_TABLE).get(profile_key(user), linearizable=True))
    except Forbidden:  # the right to notify does not include that to read templates and users
        return []
    if objection := Rendering(content, setup).fails_for(profile):
        raise BadRequest(objection.reason)
    template = template_in(setup, content.template)
    assert template is not None
    flaws = template.flaws(content)
    return [f"this would fail for a user with the language {language}: {flaw}" for language, flaw in flaws.items()]


def _flaw_of_template(template: Template | None, content: Notification) -> str | None:
    """Returns why ``template`` can't render ``content`` in one of its languages, or None if it can in all."""
    if template is None:
        return f"there is no template {content.template}"
    return next(iter(template.flaws(content).values()), None)


def confirm_template_change(client: Client, before: Template, after: Template) -> None:
    """Asks if the change adds a placeholder, which running programs may not fill, or fails an unfinished broadcast."""
    effects = list(_broken_broadcasts(client, before.name, after))
    if added := [argument for argument in after.placeholders if argument not in before.placeholders]:
        had = ", ".join(before.placeholders) or "none"
        change = f"This adds the argument {', '.join(added)} to {before.name}, which had {had}"
        effects.insert(0, f"{change}: notifications without it will fail in this language")
    if effects:
        output.confirm(f"{'; '.join(effects):.1000}. Go on?")


def confirm_template_removal(client: Client, name: str) -> None:
    """Asks before the template ``name`` is removed, and names the unfinished broadcasts that need it."""
    effects = [f"Notifications with the template {name} will fail", *_broken_broadcasts(client, name, None)]
    output.confirm(f"{'; '.join(effects):.1000}. Remove it?")


def _broken_broadcasts(client: Client, name: str, template: Template | None) -> Iterator[str]:
    setup, prefix = client.table(SETUP_TABLE), broadcast_key("")
    with suppress(Forbidden):
        for row in setup.scan(prefix, linearizable=False):
            broadcast, id = parse_row(row, Broadcast.from_json), row.key.removeprefix(prefix)
            variants = [variant for variant in broadcast.variants if variant.template == name] if broadcast else []
            flaw = next(filter(None, (_flaw_of_template(template, variant) for variant in variants)), None)
            run = BroadcastRun.of(id, setup.get_many(setup_keys(id), linearizable=False)) if flaw else None
            if run is not None and (state := state_of(run)) not in (BroadcastState.DONE, BroadcastState.CANCELLED):
                yield f"broadcast {id} ({state}) would fail: {flaw}"
