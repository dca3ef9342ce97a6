"""The ``presence`` command: prints who subscribes to a topic, and then who comes and goes."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import asdict
from itertools import islice
from typing import TYPE_CHECKING

import click

from lanyinglog.cli.connect import with_client
from lanyinglog.cli.options import Command, Count, option
from lanyinglog.cli.terminal import output
from lanyinglog.cli.terminal.stdio import raise_if_reader_gone
from lanyinglog.errors import BadRequest, Forbidden

if TYPE_CHECKING:
    from lanyinglog.client.blocking import Client, Presence
    from lanyinglog.client.live_presence import PresenceChange

_POLL_S = 1.0


@click.command(cls=Command)
@click.argument("topic")
@option("--once", is_flag=True, help="Print who is online, and exit.")
@option("--count", type=Count(1), help="Exit after this many lines.")
@with_client(30.0, "Give up after this long without a usable node.")
def presence(topic: str, once: bool, count: int | None, client: Client, form: str) -> None:
    """Print the users whose subscriptions cover TOPIC, and then who comes and goes, until Ctrl-C.

    Only users with an access token are included. A user goes offline 10 s after their last subscription ends. Above
    1,000 users, only their number is printed.
    """
    with client.presence(topic) as changes:
        if not changes.count:
            _warn_if_room(client, topic, form)
        if not changes.count and output.is_table(form):
            output.note("nobody is online" + ("" if once else "; waiting for changes. Press Ctrl-C to stop"))
        for change in islice(_online(changes) if once else _follow(changes), count):
            _print(change, form)


def _warn_if_room(client: Client, topic: str, form: str) -> None:
    with suppress(BadRequest, Forbidden):  # it is too long for a room, or the client may not look
        if client.rooms.members(topic):
            output.warn(f"{topic!r} is a room: name one of its topics, as in room.7b.chat", form=form)


def _online(changes: Presence) -> Iterator[PresenceChange]:
    from lanyinglog.client.live_presence import PresenceChange

    if (users := changes.users) is None:
        return iter([PresenceChange(None, True, changes.count)])
    return (PresenceChange(user, True, len(users)) for user in sorted(users))


def _follow(changes: Presence) -> Iterator[PresenceChange]:
    """Yields each change of presence, for ever. It notices a closed pipe while idle."""
    while True:
        try:
            yield changes.next_change(_POLL_S)
        except TimeoutError:
            raise_if_reader_gone()


def _print(change: PresenceChange, form: str) -> None:
    if not output.is_table(form):
        output.print_json(asdict(change))
    elif change.user is None:
        output.echo(f"{output.local_second(time.time())}  {change.count:,} users")
    else:
        output.echo(f"{output.local_second(time.time())}  {'online ' if change.online else 'offline'}  {change.user}")
