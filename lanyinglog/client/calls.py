"""Request-reply calls with retries: the operations of `lanyinglog.wire.operations`, node status, and the newest seq.

A leader may be slow to reply because it waits for other nodes. Within the call's timeout, the client waits as long as
the leader answers pings. Any node may be slow because it reads from disk, and gets `Timing.stall_s` for each page.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import aclosing
from dataclasses import replace
from functools import partial
from typing import Any, TypeVar

import anyio

from lanyinglog.client.conditions import unsupported
from lanyinglog.client.network.connection import ConnectionLost, NodeConnection
from lanyinglog.client.network.discovery import NO_PROBLEM, FailedServers, Servers
from lanyinglog.client.network.fan_out import fan_out
from lanyinglog.client.network.pool import LeaderPool
from lanyinglog.client.network.reconnect import with_reconnects
from lanyinglog.client.producer.standalone import StandaloneBatch
from lanyinglog.errors import (
    BadRequest,
    Busy,
    Conflict,
    LanyingError,
    Lost,
    NotLeader,
    NotSent,
    Outcome,
    OutcomeUnknown,
    ProtocolError,
    ShuttingDown,
    StorageFull,
    Unavailable,
    UnsupportedVersion,
    UnverifiableCondition,
)
from lanyinglog.format.batch import has_conditions
from lanyinglog.format.results import Stored
from lanyinglog.net.address import Address
from lanyinglog.tasks.shared_call import SharedCall
from lanyinglog.wire import legacy
from lanyinglog.wire.audit import request_for_caller
from lanyinglog.wire.base import WireMessage
from lanyinglog.wire.operations import Asked, Operation, operation
from lanyinglog.wire.replies import Acked, NewestReply, OperationReply, Welcome
from lanyinglog.wire.requests import Delay, Newest, OperationRequest, Publish

ROWS_MAX = 1_000_000
"""The most rows that a client collects in one result."""
REFUSALS = (NotLeader, ShuttingDown, Busy, StorageFull)
"""Errors with which a node declines a request for the moment. A retry may succeed."""
_FINAL = (BadRequest, Lost, UnsupportedVersion, Conflict, UnverifiableCondition)
T = TypeVar("T")
Rows = list[dict[str, Any]]


async def ask(
    servers: Servers,
    verb: str,
    arguments: Mapping[str, Any],
    *,
    timeout: float,
    select: Callable[[Rows, Rows], bool] | None = None,
) -> dict[str, Any]:
    """Runs the operation ``verb`` and returns its result, with the ``rows`` of all pages.

    ``select(rows, page)`` adds the rows that it wants of each page, and returns whether it needs the next page.

    Retries unless the operation is marked ``once``. Raises `BadRequest`, `UnsupportedVersion` or `Unavailable`; with
    ``once``, any error from the leader.
    """
    row = operation(verb)
    row.check(arguments)
    if row.asked is Asked.LEADER:

        async def ask_leader(request: OperationRequest) -> dict[str, Any]:
            return await _ask_leader(servers, request, partial(_read, row), timeout, row.once)

        return await _all_pages(row, request_for_caller(verb, arguments, servers.log), ask_leader, select)

    limit = anyio.move_on_after(timeout)

    async def ask_page(conn: NodeConnection, request: OperationRequest) -> dict[str, Any]:
        page = await _ask_page(servers, conn, request)
        if row.is_long:
            limit.deadline = anyio.current_time() + timeout
        return page

    async def question(servers: Servers, conn: NodeConnection) -> dict[str, Any]:
        return await _all_pages(row, OperationRequest(verb, arguments, servers.log), partial(ask_page, conn), select)

    if row.asked is Asked.ANY:
        return await _ask_any(servers, question, timeout, limit)
    nodes, silent = await ask_each(servers, question, timeout)
    rows = [{"node": node["node"], **found} for node, page in nodes for found in page["rows"]]
    return {"rows": rows, "silent": silent}


async def announce(servers: Servers, change: str, name: str, *, timeout: float) -> None:
    """Has the audit trail record one of `wire.audit.ANNOUNCED`, before its first write."""
    try:
        await ask(servers, "announce", {"change": change, "name": name}, timeout=timeout)
    except (BadRequest, UnsupportedVersion):
        return  # the node is too old, or the client may write only some rows. The writes have their own checks.
    except Unavailable as error:
        error.outcome = Outcome.DEFINITE  # the change has not begun
        raise


async def ask_node(servers: Servers, conn: NodeConnection, verb: str, /, **arguments: Any) -> dict[str, Any]:
    """Runs the operation ``verb`` at the node of ``conn``, without retries, and returns all pages of its result."""
    request = OperationRequest(verb, arguments, servers.log)
    return await _all_pages(operation(verb), request, partial(_ask_page, servers, conn))


async def _ask_page(servers: Servers, conn: NodeConnection, request: OperationRequest) -> dict[str, Any]:
    exchange = partial(_exchange, conn, request, silence_s=servers.timing.silence_s)
    reply = await conn.within(f"{conn.address} did not answer", servers.timing.stall_s, exchange)
    return _read(operation(request.verb), reply)


async def _exchange(conn: NodeConnection, request: WireMessage, *, silence_s: float = math.inf) -> WireMessage:
    """`NodeConnection.ask`, with a fallback for nodes that predate `OperationRequest`.

    They get the operation's legacy frame (`wire.legacy`), and the reply is converted. Raises `UnsupportedVersion` if
    there is no such frame.
    """
    if isinstance(request, Publish) and has_conditions(request.batch):
        refusal = unsupported(conn.welcome)
        if refusal:
            raise refusal
    if not isinstance(request, OperationRequest) or OperationRequest.FEATURE in conn.welcome.features:
        return await conn.ask(request, silence_s=silence_s)
    alias = legacy.alias_of(request)
    if alias is None:
        raise UnsupportedVersion(f"{conn.welcome.node} does not support the operation {request.verb!r}: upgrade it")
    return OperationReply(alias.result(await conn.ask(alias, silence_s=silence_s)))


def _read(row: Operation, reply: WireMessage) -> dict[str, Any]:
    if not isinstance(reply, OperationReply):
        raise ProtocolError(f"{row.verb} was answered with {reply.NAME}")
    row.check_answer(reply.answer)
    return dict(reply.answer)


async def _all_pages(
    row: Operation,
    request: OperationRequest,
    ask_for: Callable[[OperationRequest], Awaitable[dict[str, Any]]],
    select: Callable[[Rows, Rows], bool] | None = None,
) -> dict[str, Any]:
    if not row.pages_by:
        return await ask_for(request)
    rows: list[dict[str, Any]] = []
    silent: dict[str, str] = {}  # the servers that could not be asked for some page, each with the reason
    while True:
        page = await ask_for(request)
        silent |= page.get("silent", {})
        if select is None:
            rows += page["rows"]
            wants_more = True
        else:
            wants_more = select(rows, page["rows"])
        if not wants_more or not page["more"]:
            result = page | {"rows": rows}
            if silent:
                result["silent"] = silent
            return result
        before = request.arguments.get("after")
        after = None
        if page["rows"]:
            after = page["rows"][-1][row.pages_by]
        if after is None or (before is not None and after <= before):
            raise ProtocolError(f"the paginated reply to {row.verb} does not end")
        if len(rows) > ROWS_MAX:
            raise BadRequest(f"{row.verb} has more than {ROWS_MAX:,} results: use a narrower filter, or a limit")
        request = replace(request, arguments={**request.arguments, "after": after})


async def _ask_any(
    servers: Servers,
    question: Callable[[Servers, NodeConnection], Awaitable[T]],
    timeout: float,
    limit: anyio.CancelScope,
) -> T:
    """Returns the first answer from any node. Raises `Unavailable` when ``limit`` ends, after ``timeout``."""
    failed = FailedServers()
    connect = partial(servers.open_any, failed)

    def is_final(error: LanyingError) -> bool:
        return isinstance(error, BadRequest)

    async def use(conn: NodeConnection) -> T:
        answer = await question(servers, conn)
        await conn.aclose()
        return answer

    with limit:
        return await with_reconnects(servers, connect, use, servers.timing.backoff(), is_final=is_final, failed=failed)
    raise Unavailable(f"no node answered within {timeout:g} s: {servers.last_problem}")


async def _ask_leader(
    servers: Servers,
    request: WireMessage,
    read: Callable[[WireMessage], T],
    timeout: float,
    once: bool = False,
    pool: LeaderPool | None = None,
) -> T:
    """Sends ``request`` to the leader and returns ``read(reply)``. Retries unless ``once`` is set.

    Calls with the same pool take turns to connect. Raises `BadRequest`, `UnsupportedVersion`, `StorageFull` or
    `Unavailable`; with ``once``, any error from the leader.
    """
    outcome = Outcome.DEFINITE
    # Some operations can't be retried, and a former leader would answer others from its own state.
    connect = partial(servers.reuse_leader, confirm=isinstance(request, OperationRequest))
    # Without a pool the call gets one of its own, so that it does not queue behind long polls.
    leaders = pool or LeaderPool(connect, servers.spare.keep)

    async def use(conn: NodeConnection) -> T | LanyingError:
        nonlocal outcome
        before = outcome
        outcome = Outcome.UNKNOWN
        try:
            reply = await _exchange(conn, request, silence_s=servers.timing.silence_s)
            answer = read(reply)
        except REFUSALS as error:
            if error.outcome is Outcome.DEFINITE:  # this attempt had no effect, but an earlier one may have had
                outcome = before
            raise
        except _FINAL as error:
            await leaders.give(conn)  # the request is at fault, so the connection stays usable
            return error
        except ConnectionLost as error:
            if not once:
                raise
            servers.forget_leader(conn.address)
            raise Unavailable(f"the leader was lost, and may have executed the request: {error}") from error
        if isinstance(reply, Acked):
            servers.seen.note(conn.welcome.lineage, reply.first_seq + reply.count - 1)
        servers.last_problem = NO_PROBLEM
        await leaders.give(conn)
        return answer

    def is_final(error: LanyingError) -> bool:
        is_full = isinstance(error, StorageFull) and outcome is Outcome.DEFINITE
        return once or is_full

    with anyio.move_on_after(timeout):
        result = await with_reconnects(servers, leaders.take, use, servers.timing.backoff(), is_final=is_final)
        if isinstance(result, LanyingError):
            try:
                raise result
            finally:
                del result  # the error's traceback has this frame, and the collector may never see that cycle
        return result
    failure = Unavailable(f"no leader answered within {timeout:g} s: {servers.last_problem}")
    failure.outcome = outcome
    raise failure


async def ask_leader(
    servers: Servers, request: WireMessage, expected: type[T], *, timeout: float, pool: LeaderPool | None = None
) -> T:
    """Sends an idempotent ``request`` to the leader, and returns its reply of type ``expected``."""

    def read(reply: WireMessage) -> T:
        if not isinstance(reply, expected):
            raise ProtocolError(f"{request.NAME} was answered with {reply.NAME}")
        return reply

    return await _ask_leader(servers, request, read, timeout, pool=pool)


async def store(servers: Servers, request: Publish | Delay, *, timeout: float, pool: LeaderPool | None = None) -> Acked:
    """Sends an idempotent publish, immediate or delayed. Raises `NotSent`, `OutcomeUnknown` or `StorageFull`."""
    try:
        return await ask_leader(servers, request, Acked, timeout=timeout, pool=pool or servers.pool)
    except Unavailable as error:  # unlike a read, a write is not safe to repeat blindly, so report its outcome
        if error.outcome is Outcome.DEFINITE:
            raise NotSent(error.message) from error
        raise OutcomeUnknown(error.message) from error


async def store_standalone(servers: Servers, batch: StandaloneBatch, *, timeout: float, pool: LeaderPool) -> Stored:
    """`store` for ``batch``. Also raises `Conflict` or `UnverifiableCondition` for one of its conditions."""
    request = Publish(batch.encode(servers), servers.log)
    with batch.explaining(servers):
        ack = await store(servers, request, timeout=timeout, pool=pool)
    return Stored(ack.first_seq, ack.count, ack.timestamp, ack.duplicate, servers.log)


async def newest_seq(servers: Servers, *, timeout: float) -> int:
    """Returns the newest seq, or 0 for an empty log. No later message was committed when the call began.

    Only the leader can answer. Raises `Unavailable` if none does in time.
    """
    return (await ask_leader(servers, Newest(servers.log), NewestReply, timeout=timeout)).last_seq


class SharedNewest:
    """Coalesces `newest_seq` calls. Callers that arrive while a request is in flight share the next request."""

    def __init__(self, servers: Servers) -> None:
        self._servers = servers
        self._request = SharedCall(partial(newest_seq, servers, timeout=math.inf))

    async def seq(self, timeout: float) -> int:
        with anyio.move_on_after(timeout):
            return await self._request.call()
        raise Unavailable(f"no leader answered within {timeout:g} s: {self._servers.last_problem}")


async def cluster_name(servers: Servers, *, timeout: float) -> str:
    """The name in the nodes' welcomes. Raises `Unavailable` if there has been none, and no node answers."""

    async def name_at(_: Servers, conn: NodeConnection) -> str:
        return conn.welcome.cluster

    if servers.pin.cluster is not None:
        return servers.pin.cluster
    return await _ask_any(servers, name_at, timeout, anyio.move_on_after(timeout))


async def cluster_status(servers: Servers, *, timeout: float) -> list[dict[str, Any]]:
    """Returns each node's status (`log.status.NodeStatus`), sorted by name.

    An unreachable node has only ``client`` and ``role="unreachable"``. Raises `Unavailable` if no node answers.
    """

    async def nothing_else(_: Servers, __: NodeConnection) -> None: ...

    nodes, silent = await ask_each(servers, nothing_else, timeout)
    return [status for status, _ in nodes] + [{"client": address, "role": "unreachable"} for address in silent]


async def ask_each(
    servers: Servers,
    question: Callable[[Servers, NodeConnection], Awaitable[T]],
    timeout: float,
    *,
    is_brief: bool = False,
) -> tuple[list[tuple[dict[str, Any], T]], dict[str, str]]:
    """Queries all nodes concurrently. Raises `Unavailable` if none answers.

    Returns each node's status and answer, sorted by name, and the error for each address that gave no answer.

    Once a quorum has answered, a server that has not greeted, and that no node hears, gets only `Timing.connect_s`
    more. A caller that needs no node outside the quorum sets ``is_brief``, which makes it `Timing.head_start_s`.
    """
    answers: dict[Address, tuple[dict[str, Any], T] | str] = {}
    welcomes: dict[Address, Welcome] = {}
    answering: set[Address] = set()

    async def ask_one(address: Address) -> None:
        answers[address] = "it did not answer"
        with anyio.move_on_after(timeout) as scope:
            try:
                conn = await servers.try_open(address)
                if conn is None:
                    raise ConnectionLost(servers.last_problem)
                welcomes[address] = conn.welcome
                answering.add(address)
                async with aclosing(conn):
                    answers[address] = await servers.learn_members(conn), await question(servers, conn)
            except (ConnectionLost, LanyingError) as error:
                answers[address] = servers.last_problem = str(error)
        answering.discard(address)
        if scope.cancelled_caught:
            answers[address] = f"it did not answer within {timeout:g} s"
            servers.last_problem = f"{address} did not answer within {timeout:g} s"

    def is_enough() -> bool:
        if answering:
            return False
        statuses = [answer[0] for answer in answers.values() if not isinstance(answer, str)]
        return _is_whole_quorum(statuses)

    with anyio.move_on_after(timeout):
        await servers.locate()
    if is_brief:
        grace_s = servers.timing.head_start_s
    else:
        grace_s = servers.timing.connect_s
    await fan_out(servers.addresses, ask_one, is_enough=is_enough, grace_s=grace_s * servers.link.patience)
    for address, welcome in welcomes.items():  # a later welcome may have shown that the era of this one has ended
        why = servers.pin.refusal(welcome)
        if why:
            answers[address] = f"{address} {why}"
    nodes: dict[str, tuple[dict[str, Any], T]] = {}
    for answer in answers.values():
        if not isinstance(answer, str):
            nodes.setdefault(str(answer[0].get("node")), answer)  # one node may have several addresses
    if not nodes:
        raise Unavailable(f"no node answered: {servers.last_problem}")
    reached = {status.get("client") for status, _ in nodes.values()}
    silent = {
        str(address): why for address, why in answers.items() if isinstance(why, str) and str(address) not in reached
    }
    return [nodes[name] for name in sorted(nodes)], dict(sorted(silent.items()))


def heard_peers(status: Mapping[str, Any]) -> set[str]:
    """The peers to which a node is connected, and from which it has heard within two election timeouts."""
    health = status.get("health") or {}
    since_ns = health.get("clock_ns", 0) - 2_000_000 * health.get("election_timeout_ms", 0)
    connected = (name for name, peer in status.get("peers", {}).items() if peer.get("connected"))
    return {name for name in connected if health.get("peers_heard_ns", {}).get(name, since_ns) >= since_ns}


def _is_whole_quorum(statuses: Sequence[Mapping[str, Any]]) -> bool:
    """Whether ``statuses`` include a leader, a majority in its term, and every node that one of them hears."""
    terms = {status.get("node"): status.get("term") for status in statuses}
    for leader in (status for status in statuses if status.get("role") == "leader"):
        voters = [name for name, role in leader.get("members", {}).items() if role == "voter"]
        if 2 * sum(terms.get(name) == leader["term"] for name in voters) > len(voters):
            return all(heard_peers(status) <= terms.keys() for status in statuses)
    return False
