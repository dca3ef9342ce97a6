"""Opens and ends subscriptions, and takes their credit. `session.subscription` sends their messages."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import TypeVar

import trio

from lanyinglog.errors import BadRequest, BadTopic, Busy, LanyingError
from lanyinglog.format.topics import check_filter
from lanyinglog.log.cursor import check_leader
from lanyinglog.log.seek import NEEDS_SEEK, first_wanted, with_expiry_accepted, with_start_resolved
from lanyinglog.log.starts import check_start, may_be_beyond_end
from lanyinglog.session import authorize, routes
from lanyinglog.session.interface import ClientSession, SessionPart
from lanyinglog.session.subscription import ServedSubscription
from lanyinglog.wire.groups import Work
from lanyinglog.wire.replies import Subscribed, Unsubscribed
from lanyinglog.wire.requests import Credit, Origin, Subscribe, Unsubscribe

READS_AT_ONCE = 4
"""How many of a connection's subscriptions may catch up inline. Without a limit, one client could stall the node."""
LEADER_S_MAX = 2.0
"""How long a start that this node has not reached waits for a leader. Then another node may do better."""

_Asked = TypeVar("_Asked", Subscribe, Work)


def subscribe(session: ClientSession, request: int, asked: Subscribe) -> None:
    asked = with_expiry_accepted(asked, session.context.reader)
    if asked.start.origin is Origin.SEQ and may_be_beyond_end(session.context.reader, asked.start.value):
        _check_room(session, request)
        _start_seek(session, request, asked, _open)
    else:
        open_at_start(session, request, asked, _open)


def open_at_start(
    session: ClientSession, request: int, asked: _Asked, open: Callable[[ClientSession, int, _Asked], None]
) -> None:
    """Opens a subscription or a membership. A task searches for its start, so that pings are still answered."""
    _check_room(session, request)
    if asked.start.origin in NEEDS_SEEK:
        _start_seek(session, request, asked, open)
    else:
        open(session, request, asked)


def _check_room(session: ClientSession, request: int) -> None:
    check_unused(session, request)
    subscriptions_max = session.context.limits.connection_subscriptions_max
    if len(session.client.subscriptions) + len(_seeks_of(session)) >= subscriptions_max:
        raise Busy(f"a connection may have at most {subscriptions_max} subscriptions")


def _start_seek(
    session: ClientSession, request: int, asked: _Asked, open: Callable[[ClientSession, int, _Asked], None]
) -> None:
    session.part(_Seeks).by_request[request] = _Seek()
    session.start_task(_seek, session, request, asked, open)


def check_unused(session: ClientSession, request: int) -> None:
    if request in session.client.subscriptions or _part_serving(session, request) is not None:
        raise BadRequest(f"request id {request} belongs to an open subscription")


def _part_serving(session: ClientSession, request: int) -> SessionPart | None:
    for part in session.parts.values():
        if part.is_open(request):
            return part
    return None


def _open(session: ClientSession, request: int, subscribe: Subscribe) -> None:
    """Opens a subscription whose start needs no search, confirms it to the client, and starts to push."""
    reader = session.context.reader
    if not subscribe.filters:
        raise BadTopic("a subscription needs at least one filter; > matches everything")
    for pattern in subscribe.filters:
        check_filter(pattern)
    if reader.routes and not routes.are_known(session.wire):
        reader.routes.check_reader(reader.name, subscribe.filters)
    next_seq = first_wanted(reader, subscribe)
    is_trimmed = subscribe.start.origin is Origin.SEQ and subscribe.start.value < next_seq
    if not is_trimmed:
        reader.purged.rules.check_read(subscribe.filters, after=next_seq - 1, accepted=subscribe.accepted or 0)
    last_seq = reader.last_seq
    if next_seq > last_seq:  # this node has nothing for the subscriber
        check_leader(reader)
    subscription = ServedSubscription(
        request,
        subscribe,
        notifier=session.context.notifier,
        next_seq=next_seq,
        keys=authorize.visible_keys(session.rights, subscribe),
        eras=session.announced_eras,
        send_queue=session.send_queue,
        start_task=partial(_start, session),
        join_hub=session.context.hub.add,
    )
    subscription.guard = authorize.guard_of(session.rights, reader, subscribe, subscription.keys)
    session.client.subscriptions[request] = subscription
    session.context.registry.note_subscriptions(session.client)
    session.reply(Subscribed(next_seq, last_seq, is_trimmed or None), request)
    subscription.start(may_read=len(session.client.subscriptions) <= READS_AT_ONCE)


def _start(session: ClientSession, subscription: ServedSubscription) -> None:
    session.start_task(_serve, session, subscription)


async def _serve(session: ClientSession, subscription: ServedSubscription) -> None:
    is_over = True
    try:
        is_over = await subscription.run()
    finally:
        if is_over:
            _forget(session, subscription.request)


def _forget(session: ClientSession, request: int) -> None:
    del session.client.subscriptions[request]
    session.context.registry.note_subscriptions(session.client)


def add_credit(session: ClientSession, request: int, credit: Credit) -> None:
    subscription = session.client.subscriptions.get(request)
    seek = _seeks_of(session).get(request)
    if seek is not None:
        seek.credit_messages += credit.credit_messages
        seek.credit_bytes += credit.credit_bytes
    elif isinstance(subscription, ServedSubscription):  # otherwise it ended while the credit was in flight
        subscription.add_credit(credit.credit_messages, credit.credit_bytes)


def unsubscribe(session: ClientSession, request: int, asked: Unsubscribe) -> None:
    subscription = session.client.subscriptions.get(request)
    if isinstance(subscription, ServedSubscription) and subscription.end_now():
        _forget(session, request)
        return
    if subscription is not None:
        subscription.cancel()
        return
    part = _part_serving(session, request)
    if part is not None:
        part.cancel(request)
    elif session.upstream is not None:
        session.upstream.put(asked, request)
    else:
        session.reply(Unsubscribed(), request)


@dataclass(slots=True)
class _Seek:
    """What the client has sent for a subscription whose start is still being searched."""

    credit_messages: int = 0
    credit_bytes: int = 0
    is_cancelled: bool = False


class _Seeks(SessionPart):
    """The subscriptions of one connection whose start is still being searched."""

    def __init__(self, session: ClientSession) -> None:
        super().__init__(session)
        self.by_request: dict[int, _Seek] = {}
        self.lock = trio.Lock()  # one search at a time, or one client could keep all disk readers busy

    def is_open(self, request: int) -> bool:
        return request in self.by_request

    def cancel(self, request: int) -> None:
        self.by_request[request].is_cancelled = True


def _seeks_of(session: ClientSession) -> dict[int, _Seek]:
    if _Seeks not in session.parts:
        return {}
    return session.part(_Seeks).by_request


async def _check_with_leader(session: ClientSession, start_seq: int) -> None:
    """Raises `Rewound` if the leader's log has not reached ``start_seq``, and `NoLeader` if this node can't tell."""
    reader = session.context.reader
    check_leader(reader)
    leaders_seq = await session.context.leader.newest_within(LEADER_S_MAX)
    check_start(reader, start_seq, leaders_seq)


async def _seek(
    session: ClientSession, request: int, asked: _Asked, open: Callable[[ClientSession, int, _Asked], None]
) -> None:
    """Finds or checks the start, opens the subscription, and then passes on what the client has sent meanwhile."""
    seeks = session.part(_Seeks)
    seek = seeks.by_request[request]
    try:
        try:
            if asked.start.origin is Origin.LAST:
                authorize.check_has_state(session.context.reader)
            if asked.start.origin is Origin.SEQ:
                await _check_with_leader(session, asked.start.value)
            else:
                async with seeks.lock:
                    asked = await with_start_resolved(asked, session.context.reader)
        finally:
            del seeks.by_request[request]
        await trio.lowlevel.checkpoint_if_cancelled()  # the connection may have left the hub for good
        open_at_start(session, request, asked, open)
    except LanyingError as error:
        session.reject(error, request)
    if seek.is_cancelled:
        unsubscribe(session, request, Unsubscribe())
    elif seek.credit_messages or seek.credit_bytes:
        subscription = session.client.subscriptions.get(request)
        if isinstance(subscription, ServedSubscription):
            subscription.add_credit(seek.credit_messages, seek.credit_bytes)
