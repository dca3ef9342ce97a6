"""A simulated producer. It drives the product's `Sequencer` as `client.producer.sender` does.

It finds the leader, sends batches, and passes replies back. It leaves nodes that are silent or do not lead, and reports
each batch's outcome to `CommittedLog`.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from lanyinglog.client.network.cluster_pin import ClusterPin
from lanyinglog.client.producer.flight import InflightBatch
from lanyinglog.client.producer.sequencer import Advice, Sequencer
from lanyinglog.errors import LanyingError, NotSent, Rewound, WrongLog
from lanyinglog.format.batch import encode_in_parts
from lanyinglog.format.results import Stored
from lanyinglog.format.tables import table_topic
from lanyinglog.wire.replies import Acked, Error, Welcome
from lanyinglog.wire.requests import Hello, Ping, Publish
from simulator.checkers import tables
from simulator.checkers.committed_log import IDENTITY_HEADER, SentBatch
from simulator.cluster.cluster import Cluster
from simulator.virtual_io.network import Connection

PARIS = "orders.eu.paris"
TOPICS = ("orders.eu", "orders.us", "audit", PARIS)
USER_SUFFIXES = ("", ".inbox", ".inbox", "-old.inbox")
"""With the numbers of users, they make names that are prefixes of each other, or sort next to a dot."""
TABLE_SHARE = 0.4
"""The share of runs that change a table, in plans with tables."""
LARGE_RUN_MESSAGES = 40
KEYS = (b"k0", b"k1", b"k2", b"k3", None)
CONNECT_S, SILENCE_S, STALL_S, DRAIN_S = 0.8, 2.0, 10.0, 0.1
"""As in `client.timing` and `client.producer.sender`, for an election timeout of one second."""
BACKOFF_FIRST_S, BACKOFF_MAX_S = 0.01, 0.2


class SimulatedProducer:
    """One producer. Its name is its address in the network."""

    def __init__(self, cluster: Cluster, name: str) -> None:
        self._cluster = cluster
        self._env = env = cluster.env
        self._rng = env.rng
        self._plan = env.plan
        self.changes_tables = self._plan.tables
        self._scale = env.plan.timing.election_timeout_s
        self.name = name
        self.topics: Sequence[str] = TOPICS
        self.made = 0
        self.settled = 0
        self.closing = False
        """Whether it makes no more batches."""
        self._extra = 0
        self._refused: dict[SentBatch, WrongLog] = {}
        self._batches: list[SentBatch] = []
        self._pipeline: Sequencer[SentBatch] = Sequencer(new_id=lambda: self._rng.randbytes(16))
        self._connection: Connection | None = None
        self._welcome = False
        self._leaving = False
        self._paused = False
        self._inflight: dict[int, InflightBatch[SentBatch]] = {}
        self._request = 0
        self._leader_hint: str | None = None
        self._backoff_s = BACKOFF_FIRST_S
        self._heard_at = self._answered_at = self._owed_since = 0.0
        self._pinged = False
        self._ready = 0  # the number of batches that may be sent
        self._history = 0  # the log that it publishes to (`CommittedLog.history`)
        self._pin = ClusterPin()

    @property
    def done(self) -> bool:
        """Whether all its batches are settled."""
        return (self.closing or self.made == self._plan.batches + self._extra) and self.settled == self.made

    def start(self) -> None:
        """Begins to publish."""
        self.make()
        self._search()

    # ---------------------------------------------------------------------------------------------------- batches
    def make(self) -> None:
        """Makes a batch, and schedules the next one, until there are enough."""
        if self.closing or self.made == self._plan.batches + self._extra:
            return
        self._pipeline.push(self._new_batch())
        self.made += 1
        self._send()
        self._env.scheduler.after(self._rng.expovariate(1 / self._plan.pause_between_batches_s), self.make)

    def make_extra(self, topic: str) -> None:
        """Makes one more batch than planned, of ``topic``."""
        if not self.closing and self.made < self._plan.batches + self._extra:
            usual, self.topics = self.topics, (topic,)
            self._pipeline.push(self._new_batch())
            self.topics, self.made, self._extra = usual, self.made + 1, self._extra + 1
            self._send()

    def _new_batch(self) -> SentBatch:
        rng = self._rng
        runs: list[bytes] = []
        tokens: list[tuple[str, bytes]] = []
        for _ in range(rng.choice((1, 1, 1, 2, 3))):
            topic = rng.choice(self.topics)
            if topic == PARIS:  # one topic per customer, so that topics come and go
                topic += f".{self.name}{self.made // 2}"
            elif self._plan.index_faults and rng.random() < 0.4:
                topic = f"user.{rng.randrange(12)}{rng.choice(USER_SUFFIXES)}"
            payloads = [
                b"%s:%d:%d" % (self.name.encode(), self.made, len(tokens) + n) for n in range(rng.choice((1, 1, 2, 5)))
            ]
            if self.changes_tables and rng.random() < TABLE_SHARE:
                topic = table_topic(rng.choice(tables.TABLES))
                runs.append(self._table_run(topic, payloads))
                tokens += [(topic, payload) for payload in payloads]
                continue
            keys = [b"k%d" % (self.made % 3)] * len(payloads) if self._plan.groups else None
            runs.append(b"".join(encode_in_parts(topic, payloads, keys)))
            tokens += [(topic, payload) for payload in payloads]
        if self._plan.large_batches and self.made == 1:
            payloads = [b"%s:large:%d" % (self.name.encode(), n) for n in range(LARGE_RUN_MESSAGES)]
            runs.append(b"".join(encode_in_parts(TOPICS[0], payloads, rng.choices(KEYS, k=len(payloads)))))
            tokens += [(TOPICS[0], payload) for payload in payloads]
        if rng.random() < self._plan.bad_batches:
            runs[0] = runs[0][:-1] + bytes([runs[0][-1] ^ 1])
        batch = SentBatch(self.name, self.made, tuple(runs), tuple(tokens))
        self._cluster.committed_log.sent(batch)
        self._batches.append(batch)
        return batch

    def _table_run(self, topic: str, payloads: list[bytes]) -> bytes:
        """A put or a delete for each of ``payloads``. Some puts have a header too."""
        rng = self._rng
        values = [payload if rng.random() < 0.7 else b"" for payload in payloads]
        headers = [
            None if value and rng.random() < 0.8 else {IDENTITY_HEADER: payload.decode()}
            for value, payload in zip(values, payloads, strict=True)
        ]
        return b"".join(encode_in_parts(topic, values, [rng.choice(tables.KEYS).encode() for _ in values], headers))

    # ------------------------------------------------------------------------------------------------- connection
    def _search(self) -> None:
        if self._connection is not None or self.done:
            return
        hint, servers = (self._leader_hint or "").partition(":")[0], self._env.server_names
        name = hint if hint in servers else self._rng.choice(servers)
        self._leader_hint = None
        self._connection = connection = Connection(
            self._cluster.network, self.name, name, self._on_message, lambda: self._drop(connection)
        )
        self._welcome = self._leaving = self._paused = self._pinged = False
        self._inflight.clear()
        connection.to_node((0, Hello(client=self.name)))
        if not self._cluster.network.servers[name].alive:
            connection.broken()
        self._env.scheduler.after(CONNECT_S * self._scale, self._too_slow, connection)

    def _too_slow(self, connection: Connection) -> None:
        if connection is self._connection and not self._welcome:
            self._drop(connection)

    def _drop(self, connection: Connection) -> None:
        """Gives up a connection, or notes that it has ended."""
        if connection is not self._connection:
            return
        connection.close()
        self._connection = None
        if self._welcome:
            self._pipeline.connection_lost()
            if self._rng.random() < self._plan.give_up_rate:
                self._withdraw()
        self._env.scheduler.after(self._backoff(), self._search)

    def _withdraw(self) -> None:
        """Withdraws a batch because its user stops waiting. It fails definitely if no node can have stored it."""
        open_batches = [batch for batch in self._batches if batch.result is None]
        if open_batches:
            batch = self._rng.choice(open_batches)
            unsettled = self._pipeline.unsettled
            self._pipeline.revise(lambda one: None if one is batch else one)
            if self._pipeline.unsettled < unsettled:
                self._settle(batch, NotSent("withdrawn"))

    def _backoff(self) -> float:
        pause = self._backoff_s
        self._backoff_s = min(2 * pause, BACKOFF_MAX_S)
        return pause * self._rng.uniform(0.5, 1.0) * self._scale

    # ---------------------------------------------------------------------------------------------------- sending
    def _send(self) -> None:
        connection = self._connection
        while connection is not None and self._welcome and not self._leaving and not self._paused:
            owed = self._pipeline.awaits_reply
            inflight = self._pipeline.next_send()
            if inflight is None:
                return
            if not owed:
                self._owed_since = self._env.scheduler.now
            self._request += 1
            self._inflight[self._request] = inflight
            if inflight.tainted:
                self._env.count("client retries")
            self._env.record("publish", ("client", self.name), f"#{inflight.number}")
            connection.to_node((self._request, Publish(inflight.encoded)))

    def _on_message(self, received: tuple[int, Any]) -> None:
        request, message = received
        connection = self._connection
        assert connection is not None
        self._heard_at = self._env.scheduler.now
        if isinstance(message, Welcome):
            self._on_welcome(connection, message)
        elif (inflight := self._inflight.pop(request, None)) is not None:
            self._answered_at = self._heard_at
            if isinstance(message, Acked):
                self._backoff_s = BACKOFF_FIRST_S
                ack = Stored(message.first_seq, message.count, message.timestamp, message.duplicate)
                self._pipeline.acked(inflight, ack)
            elif isinstance(message, Error):
                self._failed(inflight, message)
            self._move_refused()
            self._deliver()
            self._send()

    def _on_welcome(self, connection: Connection, welcome: Welcome) -> None:
        if not self._plan.edges and welcome.leader_client != self._env.address_of(connection.node):
            self._leader_hint = welcome.leader_client
            self._drop(connection)
            return
        pin = self._cluster.committed_log.check_pin(self._pin, welcome)
        self._pin = pin or self._pin
        if pin is None or not self._joins(welcome):
            self._drop(connection)
            return
        self._welcome = True
        self._answered_at = self._env.scheduler.now
        self._env.scheduler.after(SILENCE_S * self._scale / 8, self._watch, connection)
        self._send()

    def _joins(self, welcome: Welcome) -> bool:
        """Does what `Sender._check_eras` does, and checks what its user is told."""
        committed_log, seen, told = self._cluster.committed_log, self._pipeline.newest_acked, None
        try:
            if not self._pipeline.joins(welcome.lineage):
                return False
        except Rewound as rewound:
            told = rewound
        committed_log.check_rewound(self.name, self._history, seen, told)
        self._history = committed_log.history
        return True

    def _failed(self, inflight: InflightBatch[SentBatch], answer: Error) -> None:
        advice = self._pipeline.failed(inflight, error := answer.exception(), answer.outcome)
        if isinstance(error, WrongLog):
            self._refused[inflight.batch] = error
        if self._rng.random() < self._plan.give_up_rate:
            self._pipeline.give_up("the user lost patience")
        if advice is Advice.PAUSE:
            self._paused = True
            self._env.scheduler.after(self._backoff(), self._unpause, self._connection)
        elif advice is Advice.LEAVE and not self._leaving:
            self._leaving = True
            self._leader_hint = answer.hint
            self._env.scheduler.after(DRAIN_S * self._scale, self._drop, self._connection)

    def _move_refused(self) -> None:
        """Takes out the batches that the client's router would send to another log. They must not be in this one."""

        def move(batch: SentBatch) -> SentBatch | None:
            if (error := self._refused.pop(batch, None)) is None:
                return batch
            self._env.count("batch for another log")
            self._settle(batch, error)
            return None

        if self._refused:
            self._pipeline.revise(move)

    def _unpause(self, connection: Connection) -> None:
        if connection is self._connection:
            self._paused = False
            self._send()

    def _watch(self, connection: Connection) -> None:
        """Drops the connection to a node that owes a reply and is silent, or acknowledges nothing."""
        if connection is not self._connection:
            return
        now = self._env.scheduler.now
        silence_s = SILENCE_S * self._scale
        silent_s = now - max(self._heard_at, self._owed_since)
        owed = self._pipeline.awaits_reply
        if owed and (silent_s >= silence_s or now - max(self._answered_at, self._owed_since) > STALL_S * self._scale):
            self._drop(connection)
            return
        if owed and silent_s >= silence_s / 2 and not self._pinged:
            self._pinged = True
            self._request += 1
            connection.to_node((self._request, Ping()))
        elif silent_s < silence_s / 2:
            self._pinged = False
        self._env.scheduler.after(silence_s / 8, self._watch, connection)

    def _deliver(self) -> None:
        for batch, result in self._pipeline.take_settled():
            self._settle(batch, result)

    def _settle(self, batch: SentBatch, result: Stored | LanyingError) -> None:
        self.settled += 1
        self._env.record("settled", ("client", self.name), f"batch {batch.ordinal}: {result}")
        self._cluster.committed_log.settled(batch, result)
