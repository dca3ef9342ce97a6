"""The ``key test`` command: checks a permission without performing the action.

It fetches the keys from the cluster and evaluates them with the same code as a node.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import replace
from datetime import UTC, datetime
from typing import Any

import click

from lanyinglog.access.certificates import (
    MARK,
    METRICS_ONLY,
    OTHERS,
    PUSHER_HOST,
    RULE,
    is_rule,
    rights_under,
    rule_for,
    rule_for_anyone,
)
from lanyinglog.access.memberships import ListedRooms
from lanyinglog.access.rights import ANYONE, Rights, Token
from lanyinglog.cli.connect import Client, Connect, with_connect
from lanyinglog.cli.options import Command
from lanyinglog.cli.terminal import output
from lanyinglog.errors import BadToken, ConfigError, Forbidden
from lanyinglog.format.deletions import check_deletable
from lanyinglog.format.rooms import ROOMS_TABLE, check_user, removal, role_in, user_prefix
from lanyinglog.format.tables import check_table, encode_key
from lanyinglog.format.topics import check_filter, check_published
from lanyinglog.machine.tokens.key import Key
from lanyinglog.net.tls.context import Certificate
from lanyinglog.wire.operations import Right


def _table_and_keys(text: str) -> tuple[str, list[bytes]]:
    """Parses ``TABLE`` or ``TABLE:KEY``. Only a right to the whole table covers the empty key that stands for all."""
    table, has_key, key = text.partition(":")
    return check_table(table), [encode_key(key) if has_key else b""]


def _check_change_room(rights: Rights, room: str) -> None:
    rights.check_table_write(ROOMS_TABLE, [change.key for change in removal(room, "anna")])


_CHECKS: Mapping[str, Callable[[Rights, str], object]] = {
    "publish": lambda rights, topic: rights.check_publish([check_published(topic)]),
    "subscribe": lambda rights, pattern: rights.check_subscribe([check_filter(pattern)]),
    "delete": lambda rights, topic: rights.check_delete([check_deletable(topic)]),
    "presence": lambda rights, pattern: rights.check_presence(check_filter(pattern)),
    "group": lambda rights, name: rights.check_group(name, []),
    "table-read": lambda rights, text: rights.check_table_read(*_table_and_keys(text)),
    "table-write": lambda rights, text: rights.check_table_write(*_table_and_keys(text)),
    "change-room": _check_change_room,
    "push": lambda rights, _: rights.push_user(),
    "campaigns": lambda rights, _: rights.check_campaigns(),
    "watch": lambda rights, _: rights.check(Right.WATCH),
    "admin": lambda rights, _: rights.check(Right.ADMIN),
}
_FILTERS = {
    "publish": "publish",
    "subscribe": "subscribe",
    "delete": "delete",
    "presence": "presence",
    "group": "groups",
    "table-read": "table_read",
    "table-write": "table_write",
    "change-room": "table_write",
}
"""Action -> the name of the filters that govern it."""
_PHRASES = {
    "publish": "publish to",
    "subscribe": "subscribe to",
    "delete": "delete messages of",
    "presence": "see who subscribes to",
    "group": "work in group",
    "table-read": "read table",
    "table-write": "write table",
    "change-room": "change the members of",
    "push": "manage their own devices, inbox and preferences",
    "campaigns": "use the console",
}


@click.command(name="test", cls=Command)
@click.argument("name", metavar="KEY")
@click.argument("does", type=click.Choice(list(_CHECKS)))
@click.argument("what", metavar="[TOPIC]", default="")
@click.option(
    "--user", metavar="NAME", help="User named in the token. Required for a signing key, not allowed for a rule."
)
@with_connect()
def may(name: str, does: str, what: str, user: str | None, connect: Connect, form: str) -> int:
    """Check whether KEY permits an action. Exits with 0 if it does, 1 if not, and 2 if it can't tell.

    KEY can also be a rule: cert:NAME, or anyone for clients without a token. For the action group, TOPIC is the group's
    name. For table-read and table-write it is TABLE for all its rows, or TABLE:KEY for one. For change-room it is
    a room. Permissions with {room} count for the rooms that the user is in.
    """
    if bool(what) != (does in _FILTERS):
        needed = "TABLE or TABLE:KEY" if does.startswith("table") else "a topic, a group or a room"
        raise ConfigError(f"{does} needs {needed}" if not what else f"{does} takes no topic")
    with connect() as client:
        keys = {row["key"]: _key(row) for row in client.ask("keys")["rows"]}
        rights = _rights(keys, name, user)
        if rights.room_rights:
            rights = replace(rights, rooms=_rooms_of(client, rights.user))
    try:
        _CHECKS[does](rights, what)
        why = None
    except (Forbidden, BadToken) as error:
        why = error.message
    if why and _depends_on_hosts(name, keys):
        raise ConfigError(
            f"{name} has no rule of its own, so the answer depends on the certificate: one that lists a node's host or"
            f" {PUSHER_HOST} may do everything. For any other, {why}"
        )
    allowed = rights.as_dict()
    del allowed["ends_at"]
    if output.is_table(form):
        output.echo(f"no: {why}" if why else f"yes: {_explain_allowed(rights, does, what, allowed)}")
    else:
        output.print_json({"may": why is None, "why": why, "key": name} | allowed)
    return output.OK if why is None else output.FAILED


def _depends_on_hosts(name: str, keys: Mapping[str, Key]) -> bool:
    """Whether ``name`` is a certificate that has full rights if it lists certain hosts, which its name doesn't tell."""
    if not name.startswith(RULE) or name == OTHERS or name.endswith(METRICS_ONLY):
        return False
    return name not in keys


def _rooms_of(client: Client, user: str) -> ListedRooms:
    prefix = user_prefix(user)
    oldest_first = sorted(client.table(ROOMS_TABLE).scan(prefix), key=lambda row: row.seq)
    return ListedRooms({row.key.removeprefix(prefix): role_in(row.value) for row in oldest_first if row.key != prefix})


def _explain_allowed(rights: Rights, does: str, what: str, allowed: Mapping[str, Any]) -> str:
    who = repr(rights.user) if rights.user else "an anonymous client"
    if rights.everywhere:
        return f"{who} has full permissions"
    phrase = _PHRASES.get(does, does)
    filters = f" {what!r}; allowed: {', '.join(allowed.get(_FILTERS[does], allowed['subscribe']))}" if what else ""
    return f"{who} may {phrase}{filters}"


def _key(row: Mapping[str, Any]) -> Key:
    return Key.of({name: row[name] for name in Key._fields if row.get(name) is not None})


def _rights(keys: Mapping[str, Key], name: str, user: str | None) -> Rights:
    if is_rule(name) and user is not None:
        raise ConfigError(f"{name} is a rule, which has no users: omit --user")
    if name == ANYONE:
        return Rights.of(ANYONE, rule_for_anyone(keys) or Key(MARK))
    if is_rule(name):
        shown = Certificate((name.removeprefix(RULE),), (), datetime.max.replace(tzinfo=UTC))
        return rights_under(shown, rule_for(shown, keys, hosts=(), nodes=()))
    if name not in keys:
        raise ConfigError(f"the log has no key {name!r}; known keys: {', '.join(keys) or 'none'}")
    if user is None:
        raise ConfigError(f"{name} signs tokens for many users: choose one with --user")
    return Rights.of(Token(name, check_user(user), 0, 0), keys[name])
