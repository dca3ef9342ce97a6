"""A simulated subscriber. It fails over between nodes with the product's `Cursor`, and checks every message."""

from __future__ import annotations

from typing import Any

from lanyinglog.client.consumer.cursor import Cursor, parse_start
from lanyinglog.client.network.cluster_pin import ClusterPin
from lanyinglog.client.network.node_table import FailedServers
from lanyinglog.client.network.zones import Zones
from lanyinglog.errors import LanyingError, Rewound, Trimmed
from lanyinglog.format.batch import Message
from lanyinglog.format.lineage import Lineage
from lanyinglog.format.topics import matcher
from lanyinglog.wire.codec import from_frame
from lanyinglog.wire.frames import FrameDecoder
from lanyinglog.wire.replies import FRAME_BYTES_MAX, Error, Push, Subscribed, Welcome
from lanyinglog.wire.requests import Credit, Hello, Origin, Start, Subscribe
from simulator.cluster.cluster import Cluster
from simulator.environment import Environment
from simulator.history import Violation
from simulator.virtual_io.network import Connection

CREDIT_MESSAGES = 12
CREDIT_BYTES = 1 << 30
IDLE_TIMEOUT_S = 2.0
"""After this time without a message, it leaves a node for another. For an election timeout of one second."""
STARTS_AGAIN = 0.2
"""In runs with restores: the probability that it restarts from only its saved position when it reconnects."""
FILTERS = ((">",), (">",), ("orders.>",), ("orders.eu", "audit"))


class NodeSelector:
    """The node to which a reader in ``zone`` connects, chosen as `client.network.discovery.Servers.open_any` does."""

    def __init__(self, env: Environment, zone: str) -> None:
        self._node_names: list[Any] = env.node_names
        self._failed = FailedServers()
        self._zones: Zones[Any] = Zones(zone)
        for name, one in zip(env.node_names, env.plan.zones, strict=True):
            self._zones.note(name, one)

    def next(self) -> str:
        """The next node to try."""
        chosen: str = self._zones.order(self._failed.ranks(self._node_names))[0]
        return chosen

    def refused(self, name: Any) -> None:
        """Notes that a node has failed."""
        self._failed.note(name)

    def served(self) -> None:
        """Notes that a node has delivered messages."""
        self._failed.clear()


class Subscriber:
    """One subscription, at whichever node."""

    token: str | None = None

    def __init__(self, cluster: Cluster, name: str) -> None:
        self._cluster = cluster
        self._env = env = cluster.env
        self._rng = env.rng
        self.name = name
        self.servers = env.server_names
        self.filters = env.rng.choice(FILTERS)
        start = env.rng.choice((Start(Origin.FIRST), Start(Origin.FIRST), Start(Origin.SEQ, 7)))
        self._cursor = Cursor(self.filters, start)
        self._read_to = max(0, start.value - 1)
        self._matches = matcher(self.filters)
        self._connection: Connection | None = None
        self._heard_at = 0.0
        self._request = 1
        self._lineage: Lineage | None = None  # as its node has told
        self._history: int | None = None  # the log that it reads (`CommittedLog.history`)
        self._had_read = self._read_to  # when it joined its node
        self._has_only_position = False
        self._pin = ClusterPin()
        zones = env.plan.zones
        self._selector = NodeSelector(env, zones[int(name[1:]) - 1]) if zones else None

    @property
    def through(self) -> int:
        """Everything up to this seq was read, or does not match."""
        return self._cursor.through or 0

    @property
    def has_read_all(self) -> bool:
        """Whether it has read the present log to its end."""
        committed_log = self._cluster.committed_log
        if self._cursor.through is None and self._read_to > len(committed_log.messages):
            return True  # its start is beyond the end of the log, which every node refuses
        is_there = self.through >= len(committed_log.messages)
        if is_there and self._history not in (None, committed_log.history):
            return committed_log.shared_with(self._history) >= self._had_read
        return is_there

    def start(self) -> None:
        """Begins to read at some node."""
        self._connect()

    def _connect(self) -> None:
        if self._connection is not None:
            return
        name = self._selector.next() if self._selector else self._rng.choice(self.servers)
        self._connection = connection = Connection(
            self._cluster.network, self.name, name, self._on_message, lambda: self._lost(connection)
        )
        self._heard_at = self._env.scheduler.now
        self._request += 1
        connection.to_node((0, Hello(client=self.name, token=self.token)))
        if not self._cluster.network.servers[name].alive:
            connection.broken()
        scale = self._env.plan.timing.election_timeout_s
        self._env.scheduler.after(self._rng.uniform(0.5, 1.5) * IDLE_TIMEOUT_S * scale, self._poll, connection)

    def _poll(self, connection: Connection) -> None:
        """Leaves a node that is behind, and now and then any node."""
        if connection is not self._connection:
            return
        scale = self._env.plan.timing.election_timeout_s
        silent = self._env.scheduler.now - self._heard_at > IDLE_TIMEOUT_S * scale
        if (silent and not self.has_read_all) or self._rng.random() < 0.2:
            connection.close()
            self._lost(connection)
        else:
            self._env.scheduler.after(self._rng.uniform(0.5, 1.5) * IDLE_TIMEOUT_S * scale, self._poll, connection)

    def _lost(self, connection: Connection) -> None:
        if connection is self._connection:
            self._connection = None
            if self._selector:
                self._selector.refused(connection.node)
            self._env.count("subscriber fails over")
            if self._env.plan.restores and self._rng.random() < STARTS_AGAIN:
                self._start_again()
            scale = self._env.plan.timing.election_timeout_s
            self._env.scheduler.after(self._rng.uniform(0.01, 0.1) * scale, self._connect)

    def _start_again(self) -> None:
        """Restarts the application, which subscribes again at its saved position."""
        if self._cursor.era is not None and self._cursor.through is not None:
            start, lineage = parse_start(self._cursor.place_of(self._cursor.through + 1))
            self._cursor = Cursor(self.filters, start, lineage=lineage)
            self._has_only_position = True

    def _on_message(self, received: tuple[int, Any]) -> None:
        message = received[1]
        connection = self._connection
        assert connection is not None
        self._heard_at = self._env.scheduler.now
        try:
            if isinstance(message, Welcome):
                if not self._joins(message):
                    connection.close()
                    self._lost(connection)
                    return
                ask = Subscribe(self.filters, self._cursor.start, CREDIT_MESSAGES, CREDIT_BYTES)
                connection.to_node((self._request, ask))
            elif isinstance(message, bytes):
                self._take(connection, _push(message))
            elif isinstance(message, Push):
                self._take(connection, message)
            elif isinstance(message, Subscribed):
                self._begin(connection.node, message)
            elif isinstance(message, Error):
                connection.close()
                self._lost(connection)
        except LanyingError as error:
            detail = f"{self.name} at {connection.node}: {error!r}"
            raise Violation("P2 continuity", detail, ("client", self.name), ("node", connection.node)) from error

    def _joins(self, welcome: Welcome) -> bool:
        """Does what `client.consumer.subscription` does with a welcome. After `Rewound` its user goes on, and it
        connects again."""
        pin = self._cluster.committed_log.check_pin(self._pin, welcome)
        if pin is None:
            return False
        self._pin, self._lineage, self._had_read = pin, welcome.lineage, self._read_to
        try:
            joined = self._cursor.joins(welcome.lineage)
        except Rewound as rewound:
            self._check_restore_notice(rewound)
            self._read_to = rewound.shared
            return False
        if joined and self._history is None and welcome.lineage:
            self._history = self._cluster.committed_log.history  # otherwise the first message shows what it reads
        self._has_only_position = self._has_only_position and not joined
        return joined

    def _check_restore_notice(self, told: Rewound | None) -> None:
        """Checks the `Rewound` that it got, if the cluster was restored since it last read."""
        committed_log = self._cluster.committed_log
        if self._history is not None and (self._history != committed_log.history or told is not None):
            knows_one_era = self._has_only_position
            committed_log.check_rewound(self.name, self._history, self._had_read, told, knows_one_era=knows_one_era)
        self._history, self._has_only_position = committed_log.history, False

    def _begin(self, node: str, message: Subscribed) -> None:
        """Starts a subscription. If the next message is gone, it goes on with the oldest one."""
        begins_at = message.next_seq
        # This uses what was read, because the cursor may have asked for the wrong position.
        self._cluster.committed_log.check_begins(self.name, node, wanted=self._read_to + 1, begins_at=begins_at)
        try:
            self._cursor.subscribed(message)
        except Trimmed:
            self._env.count("message missed")
            self._cursor = Cursor(self.filters, Start(Origin.SEQ, begins_at))
            self._cursor.joins(self._lineage)
            self._cursor.subscribed(message)
        if begins_at - 1 > self._read_to:  # this log begins later, and there may be nothing more to read
            self._check_restore_notice(None)
            self._read_to = begins_at - 1

    def _take(self, connection: Connection, push: Push) -> None:
        self._check_restore_notice(None)
        self._cursor.pushed(push)
        messages = self._cursor.take()
        for message in messages:
            self._check(connection.node, message)
        self._check_none_left_out(connection.node)
        if messages:
            if self._selector:
                self._selector.served()
            connection.to_node((self._request, Credit(len(messages), CREDIT_BYTES)))

    def _check(self, node: str, message: Message) -> None:
        """Checks that ``message`` is committed, and the next one that the filters match."""
        self._cluster.committed_log.check_read(self.name, node, message)
        self._check_skipped(node, message.seq)
        if message.seq <= self._read_to:
            detail = f"{self.name} got seq {message.seq} from {node} behind {self._read_to}"
            raise Violation("P2 one order", detail, ("client", self.name), ("node", node))
        self._read_to = message.seq

    def _check_none_left_out(self, node: str) -> None:
        """Checks that the cursor has passed no matching message."""
        self._check_skipped(node, self.through + 1)
        self._read_to = max(self._read_to, self.through)

    def _check_skipped(self, node: str, before: int) -> None:
        for known in self._cluster.committed_log.messages[self._read_to : before - 1]:
            if self._matches(known.topic) and not self._cluster.committed_log.is_purged(known.topic, known.seq):
                detail = f"{self.name} never got seq {known.seq} from {node}"
                raise Violation("P2 one order", detail, ("client", self.name), ("node", node))


def _push(frame: bytes) -> Push:
    decoder = FrameDecoder(frame_bytes_max=FRAME_BYTES_MAX)
    decoder.feed(frame)
    whole = decoder.next_frame()
    assert whole is not None
    push = from_frame(whole)
    assert isinstance(push, Push)
    return push
