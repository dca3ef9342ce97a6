"""Asks the other members how far their logs reach, on behalf of a stopped node that is about to take over.

A log stores only its members' peer addresses. So each member is asked at the client address that it names in the peer
handshake, and also at the one in the settings, in case only its peer port is cut off.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import NamedTuple, cast

import trio

from lanyinglog.client.connection import ConnectionLost, NodeConnection, ask_status
from lanyinglog.client.timing import Timing
from lanyinglog.diagnostics.reports import StatusReport
from lanyinglog.errors import LanyingError
from lanyinglog.net.address import Address, parse_address
from lanyinglog.net.tls.context import Tls
from lanyinglog.net.tls.stream import encrypted
from lanyinglog.node.handshake import Handshake, PeerIdentity
from lanyinglog.node.settings import NodeConfig
from lanyinglog.process.lifetime import run_event_loop

_NO_ANSWER = (OSError, trio.BrokenResourceError, ConnectionLost, LanyingError)


class LastEntry(NamedTuple):
    """Of two copies of a log, the greater has all that the other has committed (Raft, 5.4.1)."""

    term: int
    entry: int


class SurvivingCopy(NamedTuple):
    """One log on another node. ``leader`` is that node itself, or a leader from which it has just heard.

    ``last_term`` is None if the node can't vouch for its copy: it is catching up on a new disk, or is of a release
    that does not say.
    """

    node: str
    log: str
    leader: str | None
    last_term: int | None
    last_entry: int


def ask_survivors(
    config: NodeConfig, peers: Mapping[str, Address], offsets: Mapping[str, int], *, era: int, timeout_s: float
) -> list[SurvivingCopy]:
    """``offsets`` has the port offset of each log. Raises `Removed` if a member says so of this node."""
    tls = None if config.tls is None else Tls(config.tls)
    addresses = str(config.advertised), str(config.peers[config.node])
    identity = PeerIdentity(config.node, config.cluster, *addresses, config.secret, zone=config.zone, era=lambda: era)
    found: dict[tuple[str, str], SurvivingCopy] = {}

    async def ask_log(node: str, log: str, address: Address) -> None:
        with suppress(*_NO_ANSWER):
            timing = Timing(connect_s=timeout_s, lookup_s=timeout_s)
            conn = await NodeConnection.open(address, timing, tls.client if tls else None)
            try:
                if (conn.welcome.cluster, conn.welcome.node) == (config.cluster, node):
                    found[node, log] = _copy_of(log, cast(StatusReport, await ask_status(conn, log)))
            finally:
                await conn.aclose()

    async def ask_node(node: str, client: Address) -> None:
        async with trio.open_nursery() as nursery:
            for log, offset in offsets.items():
                nursery.start_soon(ask_log, node, log, client.shifted(offset))

    async def ask_peer(node: str, peer: Address) -> None:
        with suppress(*_NO_ANSWER):
            async with await trio.open_tcp_stream(*peer) as stream:
                link = await encrypted(stream, tls.client, to=peer.host, is_between_nodes=True) if tls else stream
                client = parse_address("client", (await Handshake(identity).introduce(link, node)).client)
            if client != config.clients.get(node):
                await ask_node(node, client)

    async def ask_all() -> None:
        with trio.move_on_after(timeout_s):
            async with trio.open_nursery() as nursery:
                for node, peer in peers.items():
                    nursery.start_soon(ask_peer, node, peer)
                    if node in config.clients:
                        nursery.start_soon(ask_node, node, config.clients[node])

    run_event_loop(ask_all)
    return [found[key] for key in sorted(found)]


def _copy_of(log: str, status: StatusReport) -> SurvivingCopy:
    health, leader = status.get("health") or {}, status.get("leader")
    silent_ns = health.get("clock_ns", 0) - health.get("peers_heard_ns", {}).get(leader or "", 0)
    if status["role"] != "leader" and silent_ns >= health.get("election_timeout_ms", 0) * 1_000_000:
        leader = None  # a follower keeps the name of its last leader
    term, entry = health.get("last_entry") or (None, status.get("durable", 0))
    return SurvivingCopy(status["node"], log, leader, term, entry)
