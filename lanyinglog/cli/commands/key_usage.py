"""The ``key usage`` and ``key free`` commands: what users hold of the limits that all clients share."""

from __future__ import annotations

from collections import Counter
from typing import Any

import click

from lanyinglog.cli.connect import Client, with_client
from lanyinglog.cli.options import Command, command_here
from lanyinglog.cli.terminal import output
from lanyinglog.errors import ConfigError
from lanyinglog.format.owners import ANYONE, SharedRows, token_owner
from lanyinglog.format.rooms import check_user
from lanyinglog.format.routes import MAIN
from lanyinglog.format.topics import topic_token
from lanyinglog.machine.tokens.access import check_name

_COLUMNS = ("limit", "used", "max", "key", "user", "held")
_FREED = {"rows": "rows", "delayed": "delayed batches", "groups": "consumer groups", "sessions": "MQTT sessions"}
_KEPT = ("shared_rows", "shared_groups")
_SHARED_FATES = {
    SharedRows.KEEP: "stay, and still count as the user's",
    SharedRows.DISOWN: "stay, and then belong to nobody",
    SharedRows.DELETE: "are deleted too",
}
_USER = click.option("--user", metavar="NAME", help="A user of KEY. Omit it for the rule named anyone.")


def _owner(key: str, user: str | None) -> str:
    if key == ANYONE and user is not None:
        raise ConfigError(f"{ANYONE} stands for all clients without a token, which have no names: omit --user")
    if key != ANYONE and user is None:
        raise ConfigError(f"{key} signs tokens for many users: choose one with --user")
    return ANYONE if user is None else token_owner(check_name("key", key), check_user(user))


def _check_known(client: Client, key: str, owner: str) -> None:
    """Raises `ConfigError` for a mistyped key. The users of a removed key may still hold something."""
    keys = [row["key"] for row in client.ask("keys")["rows"]]
    if key not in (*keys, ANYONE) and not _usage(client, owner):
        raise ConfigError(f"the log has no key {key!r}; known keys: {', '.join(keys) or 'none'}")


def _logs(client: Client) -> list[str]:
    return list(dict.fromkeys([MAIN, *(row["name"] for row in client.ask("logs")["logs"])]))


def _usage(client: Client, owner: str | None) -> list[dict[str, Any]]:
    """A row for each limit and user. For all owners, a limit that no user has a part of gets a row too."""
    rows = []
    for log in _logs(client):
        for limit in client.log(log).ask("usage", owner=owner)["limits"]:
            is_listed = owner is None and (log == MAIN or limit["used"])
            users = limit.pop("users") or ([dict.fromkeys(("key", "user", "held"))] if is_listed else [])
            rows += [{"log": log, **limit, **user} for user in users]
    return rows


@click.command(cls=Command)
@click.argument("name", metavar="[KEY]", required=False)
@_USER
@with_client()
def usage(name: str | None, user: str | None, client: Client, form: str) -> None:
    """Show the limits that all clients share, and the five users who hold the most of each.

    With KEY and --user, show what that user holds.
    """
    if name is None and user is not None:
        raise ConfigError("--user needs the KEY that signs the user's tokens")
    if name is not None:
        _check_known(client, name, _owner(name, user))
    rows = _usage(client, None if name is None else _owner(name, user))
    columns = ("log", *_COLUMNS) if any(row["log"] != MAIN for row in rows) else _COLUMNS
    output.print_rows(rows, columns, form=form, empty=f"{user or name} holds nothing")


def _note_kept(count: int, noun: str, *, is_disowned: bool) -> None:
    if count:
        state = "belong to nobody now" if is_disowned else "still count as the user's"
        output.note(f"kept {count:,} {noun} that others may use, which {state}")


@click.command(cls=Command)
@click.argument("name", metavar="KEY")
@_USER
@click.option(
    "--shared",
    type=click.Choice([choice.value for choice in SharedRows]),
    help="For rows and groups that no {sub} permission covers: disown keeps them without the user's name.  [disown]",
)
@click.option("--keep", multiple=True, metavar="NAME", help="Delete nothing of this group or table. May be repeated.")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@with_client()
def free(
    name: str, user: str | None, shared: str | None, keep: tuple[str, ...], yes: bool, client: Client, form: str
) -> None:
    """Remove what a user holds: rows, retained and delayed messages, consumer groups and MQTT sessions.

    A row is held by the user who wrote it last, and a group by the user who created it. Only the rows, retained
    messages and groups that a permission with {sub} covers are removed. The others stay without an owner. Published
    messages stay.
    """
    owner, who = _owner(name, user), "clients without a token" if user is None else f"{user} of key {name}"
    _check_known(client, name, owner)
    if keep:  # a typing error would delete what was meant to stay
        known = {row[kind] for kind in ("table", "group") for row in client.ask(f"{kind}s")["rows"]}
        if unknown := set(keep) - known:
            raise ConfigError(f"--keep: there is no table or group {min(unknown)!r}")
    given: dict[str, Any] = {option: value for option, value in (("shared", shared), ("keep", list(keep))) if value}
    if not yes:
        held = [f"{row['limit']}: {row['held']:,}" for row in _usage(client, owner) if row["limit"] != "producers"]
        if held:
            fate = _SHARED_FATES[SharedRows(shared or SharedRows.DISOWN)]
            output.confirm(f"Remove what is held by {who} ({'; '.join(held)})? Shared rows and groups {fate}.")
    freed = Counter[str]()
    for log in _logs(client):
        after: str | None = ""
        while after is not None:
            answer = client.log(log).ask("owner_free", owner=owner, after=after, **given)
            freed.update({kind: answer.get(kind, 0) for kind in (*_FREED, *_KEPT, "disowned_groups")})
            after = answer["after"]
    removed = ", ".join(f"{freed[kind]:,} {noun}" for kind, noun in _FREED.items() if freed[kind]) or "nothing"
    row = {"key": name, "user": user} | {kind: freed[kind] for kind in _FREED}
    row |= {kind: freed[kind] for kind in _KEPT if freed[kind]}
    output.print_result(row, f"removed {removed} of {who}", form=form)
    if output.is_table(form):
        _note_kept(freed["shared_rows"], "rows", is_disowned=shared != SharedRows.KEEP)
        _note_kept(freed["shared_groups"], "consumer groups", is_disowned=bool(freed["disowned_groups"]))
    if user is not None and topic_token(user) != user and output.is_table(form):
        output.note(f"topics, groups and row keys spell this name {topic_token(user)}")
    if user is not None and freed.total() and output.is_table(form):
        output.note(f"to end the user's tokens too: {command_here('key revoke', name, options=('--user', user))}")
