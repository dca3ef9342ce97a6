"""Asks the other members how far their logs reach, and fences them, on behalf of a stopped node that takes over.

A log stores only its members' peer addresses. So each member is asked at the client address that it names in the peer
handshake, and also at the one in the settings, in case only its peer port is cut off.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from typing import NamedTuple, cast

import trio

from lanyinglog.client.network.connection import NodeConnection, ask_status
from lanyinglog.client.network.failures import ConnectionLost
from lanyinglog.client.requests.calls import heard_peers
from lanyinglog.client.timing import Timing
from lanyinglog.diagnostics.quorum import NEW_DIRECTORY
from lanyinglog.diagnostics.reports import StatusReport
from lanyinglog.errors import LanyingError, ProtocolError, Unauthorized, Unavailable
from lanyinglog.format.routes import MAIN
from lanyinglog.net.address import Address, parse_address
from lanyinglog.net.dialler import dial
from lanyinglog.net.tls.context import Tls
from lanyinglog.net.tls.stream import encrypted
from lanyinglog.node.fence import FENCE
from lanyinglog.node.handshake import Handshake, PeerIdentity, Removed
from lanyinglog.node.settings import NodeConfig
from lanyinglog.process.lifetime import run_event_loop
from lanyinglog.raft.messages import PEER_FRAME_BYTES_MAX
from lanyinglog.store.entry_stream import unpack_entries
from lanyinglog.store.types import Entry
from lanyinglog.wire.frames import Frame, FrameDecoder, encode_frame

PAGE_S_MAX = 30.0
_NO_ANSWER = (OSError, trio.BrokenResourceError, ConnectionLost, LanyingError)


class LastEntry(NamedTuple):
    """The term and index of a log's last entry. Of two copies of a log, the greater has all that the other has
    committed (Raft, 5.4.1).
    """

    term: int
    entry: int


class SurvivingCopy(NamedTuple):
    """What another node reports of its copy of one log. ``leader`` is that node itself, or a leader from which it has
    just heard.

    ``last_term`` is None if the node can't vouch for its copy: it is catching up on a new disk. ``first_entry`` is
    None also if it can't be fenced, because its peer port does not answer.
    """

    node: str
    log: str
    leader: str | None
    last_term: int | None
    last_entry: int
    first_entry: int | None = None
    fenced_by: Sequence[str] = ()


class SurvivorSurvey(NamedTuple):
    """What a node that takes over has learned of the others. ``alive`` are the nodes that could vote, by any sign: they
    answer at some port, or another node hears them.
    """

    copies: Sequence[SurvivingCopy]
    alive: frozenset[str] = frozenset()


class LogPorts(NamedTuple):
    """How to reach one log on other nodes. ``cluster`` and ``era`` are for its peer handshake.

    A log that this node lacks is not fenced, because no process of this node would ever lift that fence.
    """

    offset: int
    cluster: str
    era: int
    is_held: bool


@asynccontextmanager
async def _peer_link(
    config: NodeConfig, tls: Tls | None, node: str, peer: Address, log: LogPorts
) -> AsyncIterator[tuple[trio.abc.Stream, Address]]:
    """Yields a link to the process of ``log`` on ``node``, and its client address."""
    client, own = (str(address.shifted(log.offset)) for address in (config.advertised, config.peers[config.node]))
    identity = PeerIdentity(config.node, log.cluster, client, own, config.secret, zone=config.zone, era=lambda: log.era)
    async with await dial(peer.shifted(log.offset), trio.open_tcp_stream) as stream:
        link = await encrypted(stream, tls.client, to=peer.host, is_between_nodes=True) if tls else stream
        yield link, parse_address("client", (await Handshake(identity).introduce(link, node)).client)


async def _ask_fence(link: trio.abc.Stream, *, fence: bool, after: int | None = None) -> Frame:
    await link.send_all(encode_frame(FENCE, 0, {"fence": fence, "after": after}))
    decoder = FrameDecoder(frame_bytes_max=PEER_FRAME_BYTES_MAX)
    while (reply := decoder.next_frame()) is None:
        if not (received := await link.receive_some()):
            raise ProtocolError("it closed the link")
        decoder.feed(received)
    return reply


def ask_survivors(
    config: NodeConfig, peers: Mapping[str, Address], logs: Mapping[str, LogPorts], *, fence: bool, timeout_s: float
) -> SurvivorSurvey:
    """Asks ``peers`` how far their copies of ``logs`` reach, and with ``fence`` fences them.

    It waits for all of them, since any may forbid a takeover. Raises `Removed` if one says so of this node.
    """
    tls = None if config.tls is None else Tls(config.tls)
    statuses: dict[tuple[str, str], StatusReport] = {}
    fences: dict[tuple[str, str], Frame] = {}
    alive: set[str] = set()

    async def ask_log(node: str, log: str, address: Address) -> None:
        with suppress(*_NO_ANSWER):
            timing = Timing(connect_s=timeout_s, lookup_s=timeout_s)
            conn = await NodeConnection.open(address, timing, tls.client if tls else None)
            try:
                if (conn.welcome.cluster, conn.welcome.node) == (config.cluster, node):
                    statuses[node, log] = cast(StatusReport, await ask_status(conn, log))
            finally:
                await conn.aclose()

    async def ask_node(node: str, client: Address) -> None:
        async with trio.open_nursery() as nursery:
            for log, ports in logs.items():
                nursery.start_soon(ask_log, node, log, client.shifted(ports.offset))

    async def ask_peer(node: str, log: str, nursery: trio.Nursery) -> None:
        try:
            async with _peer_link(config, tls, node, peers[node], logs[log]) as (link, client):
                alive.add(node)
                if log == MAIN and client != config.clients.get(node):
                    nursery.start_soon(ask_node, node, client)
                fences[node, log] = await _ask_fence(link, fence=fence)
        except Unauthorized:
            alive.add(node)
        except Removed:
            if log == MAIN:
                raise
        except _NO_ANSWER:
            return

    async def ask_all() -> None:
        with trio.move_on_after(timeout_s):
            async with trio.open_nursery() as nursery:
                for node in peers:
                    for log in (name for name in logs if logs[name].is_held):
                        nursery.start_soon(ask_peer, node, log, nursery)
                    if node in config.clients:
                        nursery.start_soon(ask_node, node, config.clients[node])

    run_event_loop(ask_all)
    for (node, _), status in statuses.items():
        alive |= {node, *heard_peers(status)}
    alive -= {
        node for (node, log), status in statuses.items() if log == MAIN and NEW_DIRECTORY in str(status.get("catch_up"))
    }
    copies = [_copy_of(log, statuses[node, log], fences.get((node, log))) for node, log in sorted(statuses)]
    return SurvivorSurvey(copies, frozenset(alive - {config.node}))


def fetch_entries(
    config: NodeConfig,
    copy: SurvivingCopy,
    peer: Address,
    log: LogPorts,
    after: LastEntry,
    take: Callable[[Sequence[Entry]], None],
) -> None:
    """Passes the entries of the fenced ``copy`` that follow ``after`` to ``take``, in pages. Raises `Unavailable`."""
    tls = None if config.tls is None else Tls(config.tls)

    async def fetch() -> None:
        term, index = after
        with trio.fail_after(PAGE_S_MAX) as limit:
            async with _peer_link(config, tls, copy.node, peer, log) as (link, _):
                while index < copy.last_entry:
                    reply = await _ask_fence(link, fence=True, after=index)
                    entries = list(unpack_entries(reply.body, index + 1))
                    if reply.header["previous_term"] != term or not entries:
                        raise ProtocolError(f"its log does not continue entry {index}")
                    take(entries)
                    term, index = entries[-1].term, entries[-1].index
                    limit.deadline = trio.current_time() + PAGE_S_MAX

    try:
        run_event_loop(fetch)
    except (*_NO_ANSWER, trio.TooSlowError, ValueError) as error:
        why = str(error) or "it does not answer"
        failure = Unavailable(f"the end of the log {copy.log} could not be copied from {copy.node}: {why}")
        failure.advice = f"check the log of {copy.node}, and run lanyinglog takeover again"
        raise failure from error


def _copy_of(log: str, status: StatusReport, fence: Frame | None) -> SurvivingCopy:
    health, leader = status.get("health") or {}, status.get("leader")
    silent_ns = health.get("clock_ns", 0) - health.get("peers_heard_ns", {}).get(leader or "", 0)
    if status["role"] != "leader" and silent_ns >= health.get("election_timeout_ms", 0) * 1_000_000:
        leader = None  # a follower keeps the name of its last leader
    term, entry = health.get("last_entry") or (None, status.get("durable", 0))
    if fence is None or term is None:
        return SurvivingCopy(status["node"], log, leader, term, entry)
    end = fence.header  # the status may be from before the fence
    return SurvivingCopy(status["node"], log, leader, end["last_term"], end["last"], end["first"], end["fenced_by"])
