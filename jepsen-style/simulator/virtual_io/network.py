"""The simulated network: links between nodes and connections of clients, with delay, loss, partitions and resets.

A link carries one direction between two nodes, as in `node.peers`. It preserves order until it is reset. Then
everything in flight is lost, and the sender reconnects. A partition stalls a link, as with TCP, and resets it after a
while. A plan may also drop, duplicate and reorder single messages. TCP would not do that, but the replica must survive
it.

Client connections preserve order in both directions, and end when either side dies.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any, Protocol

from lanyinglog.errors import ProtocolError
from lanyinglog.log.identity import LogIdentity
from lanyinglog.raft.messages import Blocks, Chunk, FetchBlocks, FetchChunk, Offer, PeerMessage, from_parts, to_parts
from simulator.environment import Environment

REDIAL_S = 0.1
DEAD_LINK_S = 5.0
"""As in `node.peers`, for an election timeout of one second. Both scale with that."""
RETRANSMISSION_S = 0.2
CLIENT_RETRY_S = 0.05
END_OF_STREAM = "hang up"
"""Follows the last message of either side."""


class Sessions(Protocol):
    """The node's end of all its client connections."""

    def deliver(self, connection: Connection, message: Any) -> None:
        """Receives a client's message."""

    def peer_closed(self, connection: Connection) -> None:
        """Notes that the client has closed the connection."""


class Server(Protocol):
    """A process that serves clients, as the network sees it."""

    incarnation: int
    alive: bool

    @property
    def sessions(self) -> Sessions:
        """The client connections of its current process."""


class Endpoint(Server, Protocol):
    """A node, as the network sees it."""

    level: int

    @property
    def identity(self) -> LogIdentity:
        """What it says of its log in a handshake."""

    @property
    def runs(self) -> bool:
        """Whether it is alive and not paused."""

    def deliver(self, sender: str, message: PeerMessage) -> None:
        """Receives a peer's message."""

    def link_changed(self, peer: str, up: bool) -> None:
        """Notes that the link to ``peer`` is up or down."""


class Tap(Protocol):
    """Observes the bytes of one connection at the node's end."""

    def to_node(self, data: bytes, *, leads: bool) -> None:
        """The node, which ``leads`` or not, receives ``data``."""

    def to_client(self, data: bytes | bytearray | memoryview) -> None:
        """The node sends ``data``."""


@dataclass(slots=True)
class Link:
    """The direction from ``sender`` to ``to``."""

    sender: str
    to: str
    up: bool = False
    generation: int = 0
    heard: int = 0
    """The generation that the receiver accepts. It is the old one until the new one has completed its handshake."""
    last_arrival: float = 0.0
    extra_s: float = 0.0
    """The additional delay of a clogged link."""
    stalled: list[tuple[int, PeerMessage]] = field(default_factory=list)
    stalled_since: float = 0.0


class Network:
    """All links, and the directions that are cut. Names are those of nodes and clients."""

    def __init__(self, env: Environment, nodes: Mapping[str, Endpoint]) -> None:
        self.env = env
        self.nodes = nodes
        self.servers: dict[str, Server] = {}
        """Whatever clients connect to: nodes and edges."""
        self._plan = env.plan
        self._rng = env.rng
        self.cut: set[tuple[str, str]] = set()
        self.links = {(a, b): Link(a, b) for a in env.node_names for b in env.node_names if a != b}
        self.counts = {"lost": 0, "repeated": 0, "reordered": 0, "damaged": 0, "reset": 0}
        scale = env.plan.timing.election_timeout_s
        self._redial_s = REDIAL_S * scale
        self._dead_link_s = DEAD_LINK_S * scale

    # ------------------------------------------------------------------------------------------------------ peers
    def send(self, sender: str, to: str, message: PeerMessage) -> None:
        """Sends ``message``, which is lost if the link is down."""
        link = self.links[sender, to]
        if not link.up:
            return
        plan, rng = self._plan, self._rng
        if plan.loss and rng.random() < plan.loss:
            self.counts["lost"] += 1
            return
        when = self.env.scheduler.now + rng.uniform(*plan.link_s) + link.extra_s
        if plan.duplication and rng.random() < plan.duplication:
            self.counts["repeated"] += 1
            again = when + rng.uniform(0, rng.choice((1, 50)) * plan.link_s[1])
            self.env.scheduler.at(again, self._arrive, link, link.generation, message)
        if (
            plan.repeated_parts
            and isinstance(message, (Offer, FetchChunk, Chunk, FetchBlocks, Blocks))
            and rng.random() < plan.repeated_parts
        ):
            self.counts["repeated"] += 1
            again = when + rng.uniform(0, 4) * (plan.link_s[1] + plan.disk_s[1])
            self.env.scheduler.at(again, self._arrive, link, link.generation, message)
        if plan.reordering and rng.random() < plan.reordering:
            self.counts["reordered"] += 1
            when += rng.uniform(0, 20 * plan.link_s[1])
        else:
            link.last_arrival = when = max(when, link.last_arrival)
        self.env.scheduler.at(when, self._arrive, link, link.generation, message)

    def _arrive(self, link: Link, generation: int, message: PeerMessage) -> None:
        if generation != link.heard:
            return
        if (link.sender, link.to) in self.cut:
            if link.up and generation == link.generation:
                link.stalled.append((generation, message))
            return
        node = self.nodes[link.to]
        if self._plan.encoded_frames:
            try:
                message = self._through_frames(message)
            except ProtocolError:
                self.reset(link.sender, link.to)
                return
        node.deliver(link.sender, message)

    def _through_frames(self, message: PeerMessage) -> PeerMessage:
        kind, header, parts = to_parts(message)
        body = b"".join(parts)
        if body and self._plan.frame_corruption and self._rng.random() < self._plan.frame_corruption:
            self.counts["damaged"] += 1
            damaged = bytearray(body)
            damaged[self._rng.randrange(len(body))] ^= 1 << self._rng.randrange(8)
            body = bytes(damaged)
        return from_parts(kind, header, body)

    def reset(self, sender: str, to: str, *, unnoticed_s: float = 0.0) -> None:
        """Breaks the connection of a link. ``sender`` notices that after ``unnoticed_s``, and dials again."""
        link = self.links[sender, to]
        if link.up:
            self.counts["reset"] += 1
            source = self.nodes[sender]
            self.env.scheduler.after(unnoticed_s, self._down, link, link.generation + 1, source, source.incarnation)
        link.up = False
        link.generation += 1
        link.stalled.clear()
        self.env.scheduler.after(self._redial_s, self._dial, link, link.generation)

    def _down(self, link: Link, generation: int, node: Endpoint, incarnation: int) -> None:
        if node.incarnation == incarnation and link.generation == generation and not link.up:
            node.link_changed(link.to, False)

    def _dial(self, link: Link, generation: int) -> None:
        if generation != link.generation or link.up:
            return
        source, target = self.nodes[link.sender], self.nodes[link.to]
        open_both_ways = not self.cut & {(link.sender, link.to), (link.to, link.sender)}
        if source.runs and target.runs and open_both_ways:
            when = self._rng.uniform(*self._plan.link_s) * 2 + link.extra_s
            self.env.scheduler.after(when, self._introduced, link, generation)
        elif source.alive:
            self.env.scheduler.after(self._redial_s, self._dial, link, generation)

    def _introduced(self, link: Link, generation: int) -> None:
        if generation != link.generation or link.up:
            return
        source, target = self.nodes[link.sender], self.nodes[link.to]
        if not (source.alive and target.alive) or source.identity.is_foreign(target.identity):
            self.reset(link.sender, link.to)
            return
        link.up = True
        link.heard = generation
        link.last_arrival = self.env.scheduler.now
        self.nodes[link.sender].link_changed(link.to, True)

    def node_started(self, name: str) -> None:
        """Lets all links of a new process be dialled, in both directions."""
        for link in self.links.values():
            if name in (link.sender, link.to):
                link.heard = -1 if link.to == name else link.heard  # a new process knows no links yet
                self.reset(link.sender, link.to)

    def node_died(self, name: str, *, power: bool) -> None:
        """Messages from a dead node may still arrive for a while, and messages to it are lost. Its kernel resets its
        connections, unless it has lost power."""
        for link in self.links.values():
            if link.to == name or (link.sender == name and self._rng.random() < 0.5):
                link.heard = -1
            if name in (link.sender, link.to):
                self.reset(link.sender, link.to, unnoticed_s=self._dead_link_s if power else 0.0)

    # ------------------------------------------------------------------------------------------------------- cuts
    def set_cut(self, directions: set[tuple[str, str]], *, cut: bool) -> None:
        """Cuts or heals ``directions``."""
        now = self.env.scheduler.now
        for direction in sorted(directions):
            if cut and direction not in self.cut:
                self.cut.add(direction)
                for link in self._touched(direction):
                    link.stalled_since = now
                    self.env.scheduler.after(self._dead_link_s, self._give_up, link, link.generation, now)
            elif not cut:
                self.cut.discard(direction)
                if direction in self.links:
                    self._release(self.links[direction])

    def _touched(self, direction: tuple[str, str]) -> list[Link]:
        """The links that stall: one carries data in this direction, and the other its acknowledgements."""
        a, b = direction
        return [self.links[key] for key in ((a, b), (b, a)) if key in self.links]

    def _give_up(self, link: Link, generation: int, since: float) -> None:
        still_cut = self.cut & {(link.sender, link.to), (link.to, link.sender)}
        if still_cut and link.up and link.generation == generation and link.stalled_since == since:
            self.reset(link.sender, link.to)

    def _release(self, link: Link) -> None:
        """Delivers stalled messages in order, as TCP retransmits them."""
        when = self.env.scheduler.now + self._rng.uniform(0, RETRANSMISSION_S) * self._redial_s / REDIAL_S
        for generation, message in link.stalled:
            link.last_arrival = when = max(when, link.last_arrival)
            self.env.scheduler.at(when, self._arrive, link, generation, message)
        link.stalled.clear()

    def heal(self) -> None:
        """Repairs everything, at once and for good."""
        self.set_cut(set(self.cut), cut=False)
        self._plan.loss = self._plan.duplication = self._plan.reordering = self._plan.frame_corruption = 0.0
        self._plan.repeated_parts = 0.0
        for link in self.links.values():
            link.extra_s = 0.0


class Connection:
    """One client's connection to one node. Each side is told once when it ends.

    Messages that a client sent before it closed may arrive long after, and the node still reads them. The name of a
    client that runs on a node ends with ``@`` and the node's.
    """

    speaks_http = False
    """Whether it goes to the node's web port."""
    speaks_mqtt = False
    tap: Tap | None = None

    def __init__(
        self, network: Network, client: str, node: str, receive: Callable[[Any], None], lost: Callable[[], None]
    ) -> None:
        self._network = network
        self._env = network.env
        self.client = client
        self.node = node
        self._receive = receive  # at the client
        self._lost = lost
        host = client.partition("@")[2] or client
        self._directions = {client: (node, host), node: (host, node)}  # by receiver, as in `Network.cut`
        self._arrivals = {client: 0.0, node: 0.0}
        self._stalled: dict[str, list[Any]] = {client: [], node: []}  # by receiver
        self.open = True
        """Whether the client may send and receive."""
        self.heard = True
        """Whether the node will read what is in flight."""
        self.incarnation = network.servers[node].incarnation

    @property
    def is_stalled(self) -> bool:
        """Whether messages wait for a partition to heal."""
        return any(self._stalled.values())

    def to_node(self, message: Any) -> None:
        """Sends a message from the client."""
        if self.open:
            self._send(self.node, message)

    def to_client(self, message: Any) -> None:
        """Sends a message from the node."""
        self._send(self.client, message)

    def _send(self, to: str, message: Any) -> None:
        env = self._env
        when = env.scheduler.now + env.rng.uniform(*env.plan.link_s)
        self._arrivals[to] = when = max(when, self._arrivals[to])
        env.scheduler.at(when, self._carry, to, message)

    def _carry(self, to: str, message: Any) -> None:
        stalled = self._stalled[to]
        if stalled or self._directions[to] in self._network.cut:
            stalled.append(message)  # TCP keeps trying, and later messages wait
            if len(stalled) == 1:
                self._env.scheduler.after(CLIENT_RETRY_S, self._retry, to)
        else:
            self._arrive(to, message)

    def _retry(self, to: str) -> None:
        if self._directions[to] in self._network.cut:
            self._env.scheduler.after(CLIENT_RETRY_S * self._env.rng.uniform(0.2, 1), self._retry, to)
            return
        stalled, self._stalled[to] = self._stalled[to], []
        for message in stalled:
            self._arrive(to, message)

    def _arrive(self, to: str, message: Any) -> None:
        if to == self.client:
            if message is END_OF_STREAM:
                self.broken()
            elif self.open:
                self._receive(message)
            return
        node = self._network.servers[self.node]
        if node.incarnation != self.incarnation or not self.heard:
            return
        if message is END_OF_STREAM:
            node.sessions.peer_closed(self)
        else:
            node.sessions.deliver(self, message)

    def close(self) -> None:
        """Closes the client's side. The node notices after all messages, or at once, which loses them."""
        if self.open:
            self.open = False
            if self._env.rng.random() < 0.3:
                self.heard = False
                self._network.servers[self.node].sessions.peer_closed(self)
            else:
                self._send(self.node, END_OF_STREAM)

    def end_by_node(self) -> None:
        """Closes the node's side. The client notices after all messages."""
        self.heard = False
        self._send(self.client, END_OF_STREAM)

    def broken(self) -> None:
        """Tells the client that the node or the network has ended the connection."""
        self.heard = False
        if self.open:
            self.open = False
            self._env.scheduler.after(self._env.rng.uniform(*self._env.plan.link_s), self._lost)
