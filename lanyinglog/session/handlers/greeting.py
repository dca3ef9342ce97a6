"""The start of a connection: which log it is for, who the client is, and what the node tells it."""

from __future__ import annotations

from functools import partial
from random import random
from secrets import token_hex

from msgspec import structs

from lanyinglog.access.memberships import UserRooms
from lanyinglog.access.rights import ALL, NO_RIGHTS, Rights
from lanyinglog.access.room_guard import RoomGuard
from lanyinglog.errors import BadToken, Forbidden, LanyingError
from lanyinglog.machine.producers import WINDOW
from lanyinglog.net import slow_link
from lanyinglog.session import authorize, routes
from lanyinglog.session.context import ServerContext
from lanyinglog.session.interface import ClientSession, SessionPart, Wait
from lanyinglog.session.log_leases import LogLease
from lanyinglog.session.subscription import ServedSubscription
from lanyinglog.wire.forwarding import ActFor
from lanyinglog.wire.presence import LINK_SUFFIX
from lanyinglog.wire.replies import ConnectionLimits, Pong, Welcome
from lanyinglog.wire.requests import Hello


class _Registrations(SessionPart):
    """What a connection holds since its hello, and releases when it closes: its rooms, its watch of rights, and its
    log.
    """

    rooms: UserRooms | None = None
    lease: LogLease[ServerContext] | None = None
    """Keeps the log open that the hello has named, unless that is the log of the port."""

    def rooms_changed(self) -> None:
        for subscription in list(self.session.client.subscriptions.values()):
            if (
                isinstance(subscription, ServedSubscription)
                and isinstance(subscription.guard, RoomGuard)
                and not subscription.guard.holds
            ):
                self.session.context.notifier.wake(subscription)  # its own task then ends it

    def close(self) -> None:
        self.session.context.authenticator.unwatch(self.session.rights_watch)
        if self.rooms is not None:
            self.rooms.memberships.close(self.rooms, self.rooms_changed)
        self.session.context.announcer.listeners.discard(self.session.send_queue)
        if self.lease is not None:
            self.lease.release()


def named_log(session: ClientSession, hello: Hello) -> Wait | None:
    """Returns the wait that ``hello`` needs first, or None: for a key that this process may not have yet, or for the
    log that it names.
    """
    if _may_have_new_key(session, hello):
        return partial(_await_key, session, hello)
    if hello.log in (None, session.context.reader.name):
        return None
    return partial(_enter_log, session, hello)


def _may_have_new_key(session: ClientSession, hello: Hello) -> bool:
    authenticator = session.context.authenticator
    if (session.client.is_trusted and not hello.token) or not authenticator.newest_keys.may_lag:
        return False
    try:
        authenticator.admit(hello.token)
    except LanyingError as error:
        return isinstance(error, BadToken)
    return False


async def _await_key(session: ClientSession, hello: Hello) -> None:
    session.rights = NO_RIGHTS
    await session.context.authenticator.admit_by_newest(hello.token)


async def _enter_log(session: ClientSession, hello: Hello) -> None:
    """Switches to the log that ``hello`` names."""
    assert hello.log is not None
    session.rights = NO_RIGHTS
    _authenticate(session, hello)  # first, or any stranger could make this process follow every log
    lease = session.part(_Registrations).lease = session.context.logs.lease(hello.log, session.fail)
    session.context = await lease.opened()


def welcome(session: ClientSession, request: int, hello: Hello) -> None:
    assert session.wire.version is not None
    session.client.program = hello.client
    context, registrations = session.context, session.part(_Registrations)
    session.rights = NO_RIGHTS  # until the client is authenticated
    authenticator, client = context.authenticator, session.client
    rights = _authenticate(session, hello)
    if client.is_peer and hello.client.endswith(LINK_SUFFIX):
        context.registry.discard(client)  # or a full leader would make the users of that process go offline
    else:
        may_use_reserve = Hello.RESERVE in hello.features and (rights.watch or rights.admin)
        context.registry.admit(client, rights.owner, may_use_reserve=may_use_reserve)
    rights = authenticator.with_rooms(rights, registrations.rooms_changed)
    registrations.rooms = rights.rooms
    if rights.is_full:
        session.rights = ALL
    else:
        session.rights = rights.at(client.network)
    client.user, client.log, client.has_token = rights.user, context.reader.name, bool(rights.signer)
    session.rights_watch = authenticator.watch(rights, session.end_rights)
    limits = ConnectionLimits(producer_window=WINDOW, subscriptions_max=context.limits.connection_subscriptions_max)
    if context.has_slow_link:
        limits = structs.replace(limits, batch_bytes_max=slow_link.BATCH_BYTES_MAX, producer_window=1)
    session.announced_eras = context.reader.announced_eras
    web, route = context.web_addresses(), context.reader.routes.get(context.reader.name)
    leader_client = context.reader.leader_client if context.remote is None else None
    # The random order spreads the browsers of a failed node over the others.
    shuffled_web = tuple(sorted(web, key=lambda _: random()))
    log_id = None if route is None else route.id
    seed = token_hex(32) if "seed" in hello.features else None
    welcome = Welcome(
        session.wire.version,
        context.node,
        context.cluster,
        leader_client,
        limits,
        lineage=session.announced_eras,
        web=shuffled_web,
        routes=context.reader.routes.version,
        log_id=log_id,
        edge=context.is_edge,
        seed=seed,
        joint=not (rights.messages_s or rights.bytes_s or context.has_slow_link),
    )
    session.send_queue.put_reply(session.wire.send(welcome, request))
    if route is None and routes.are_known(session.wire):
        context.announcer.listeners.add(session.send_queue)


def _authenticate(session: ClientSession, hello: Hello) -> Rights:
    """Authenticates the client by its ``hello``, and returns its rights. Raises `BadToken` or `Busy`."""
    authenticator, client = session.context.authenticator, session.client
    if not client.is_trusted or (client.why_stranger and hello.proof is None):
        client.check_token(hello.token)
        return authenticator.admit(hello.token)
    if hello.proof is None:
        rights = authenticator.greet(hello.token, client.certificate)
    else:
        authenticator.check_peer(hello.proof, client.certificate)
        client.is_peer = hello.token is None
        if client.is_peer:
            rights = ALL
        else:
            rights = authenticator.admit(hello.token)
    if hello.address and (hello.proof is not None or authenticator.greet(None, client.certificate).is_full):
        session.context.registry.move(client, hello.address)  # a node or an edge is proxying a client
    return rights


def act_for(session: ClientSession, request: int, asked: ActFor) -> None:
    client, rights = session.client, authorize.rights_of(asked.client)
    if client.subscriptions:
        raise Forbidden(f"{asked.NAME} is only for a new connection of one of the cluster's own processes")
    session.rights = ALL if rights.is_full else rights
    session.wire.features = tuple(asked.client["features"])
    session.context.announcer.listeners.discard(session.send_queue)
    client.is_peer, client.user, client.program = False, rights.user, asked.client["program"]
    session.context.registry.move(client, asked.client["address"])
    session.reply(Pong(), request)
