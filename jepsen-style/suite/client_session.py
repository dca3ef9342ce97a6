"""The state of one logical client: its servers, pacing and random numbers, and the methods that record its
operations."""

from __future__ import annotations

import random
import ssl
import time
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

import trio

import lanyinglog
from lanyinglog.errors import LanyingError, Outcome
from suite.history import Recorder
from suite.message_ids import identify, key_of, log_name, log_of, message_id, payload_of, topic_of

OPERATION_S_MAX = 5.0
"""An operation that takes longer is recorded with an unknown outcome."""


@dataclass(slots=True)
class Counters:
    """Counts for the live view, and for judging progress."""

    operations: Counter[str] = field(default_factory=Counter)
    messages: int = 0
    read: int = 0
    marks: dict[str, float] = field(default_factory=dict)
    """How far the work after healing has come (`liveness.Pending`)."""


class Session:
    """What a workload needs to act, and to record its history. ``lane`` is the worker's number. ``servers`` has the
    members' client addresses by name, and is kept up to date from outside. ``all_nodes`` also has those of former and
    future members, and ``mqtt_servers`` has the host and port for MQTT of each. If ``servers`` are edges, the
    members are ``nodes_behind_edges``. ``ports`` has what to dial for each node and edge, by protocol."""

    def __init__(
        self,
        *,
        lane: int,
        servers: dict[str, str],
        all_nodes: dict[str, str],
        recorder: Recorder,
        counters: Counters,
        rng: random.Random,
        epoch_ns: int,
        interval_s: float,
        stop: trio.Event,
        mqtt_servers: Mapping[str, tuple[str, int]] | None = None,
        ports: Mapping[str, Mapping[str, tuple[str, int]]] | None = None,
        nodes_behind_edges: Sequence[str] = (),
        log_exists: trio.Event | None = None,
    ) -> None:
        self.lane = lane
        self.log = log_name(log_of(lane))
        self._log_exists = log_exists
        self.servers = servers
        self.rng = rng
        self.all_nodes = all_nodes
        self.mqtt_servers = mqtt_servers or {}
        self.ports, self.nodes_behind_edges = ports or {}, nodes_behind_edges
        self._nodes = {address: node for node, address in all_nodes.items()}
        self._recorder = recorder
        self.counters = counters
        self._epoch_ns = epoch_ns
        self._interval_s = interval_s
        self._due = trio.current_time() + rng.random() * interval_s
        self._stop = stop
        self._counter = 0
        self.tls: ssl.SSLContext | None = None
        """For workloads that open a connection to a client port themselves."""
        self.next_seq = 1
        """For readers: the next seq to read."""
        self.lanes = [self]
        """For workers with several lanes: a session for each, this one first."""

    def server_list(self) -> list[str]:
        """Servers for a client that lives long: the members in any order, then the nodes that may become members."""
        members = list(self.servers.values())
        self.rng.shuffle(members)
        return members + [server for server in self.all_nodes.values() if server not in members]

    # --------------------------------------------------------------------------------------------------------- time
    @property
    def stopping(self) -> bool:
        return self._stop.is_set()

    def now(self) -> int:
        """Nanoseconds since the run began."""
        return time.monotonic_ns() - self._epoch_ns

    async def wait_log(self) -> None:
        """Returns when the lane's log has been created, or the run stops."""
        if self._log_exists is not None and not self._log_exists.is_set():
            await self._log_exists.wait()

    async def pace(self) -> bool:
        """Waits until this client's next operation is due. Returns False when the run stops."""
        await self.wait_log()
        self._due = max(self._due + self._interval_s * self.rng.uniform(0.5, 1.5), trio.current_time() - 0.1)
        await self.sleep(self._due - trio.current_time())
        return not self.stopping

    async def pace_together(self) -> bool:
        """Like `pace`, but all lanes that call this are due at the same moments, so that they race at any rate."""
        await self.sleep(self._interval_s - self.now() / 1e9 % self._interval_s)
        return not self.stopping

    async def sleep(self, seconds: float) -> None:
        """Waits, but not beyond the end of the run."""
        if seconds <= 0:
            # Under load most workers are late, and a cancel scope would cost a tenth of an operation.
            await trio.lowlevel.checkpoint()
        else:
            with trio.move_on_after(seconds):
                await self._stop.wait()

    def record(self, line: dict[str, Any]) -> None:
        """Adds a line to the history."""
        self._recorder.write(line)

    # ------------------------------------------------------------------------------------------------------ writing
    @property
    def next_id(self) -> int:
        return message_id(self.lane, self._counter)

    def next_messages(self, count: int) -> tuple[int, list[tuple[str, bytes]]]:
        """The id of the first of this lane's next ``count`` messages, and their topics and payloads."""
        first = self.next_id
        self._counter += count
        return first, [(topic_of(one), payload_of(one)) for one in range(first, first + count)]

    async def publish(self, client: lanyinglog.Client, count: int) -> int | None:
        """Publishes the next ``count`` messages as one batch, and records it. Returns the first seq, or None."""
        first, messages = self.next_messages(count)
        began = self.now()
        try:
            if count == 1:
                ack = await client.publish(*messages[0], key=key_of(first), timeout=OPERATION_S_MAX)
                seq, timestamp = ack.seq, ack.timestamp
            else:
                keyed = [(*message, key_of(first + position)) for position, message in enumerate(messages)]
                acks = await client.publish_batch(keyed, timeout=OPERATION_S_MAX)
                seq, timestamp = acks.first_seq, acks.batches[0].timestamp
        except LanyingError as error:
            self.publish_failed(began, first, count, error)
            return None
        self.published(began, first, count, seq, timestamp)
        return seq

    def published(
        self, began: int, first: int, count: int, seq: int, timestamp: int, *, again: bool = False, dup: bool = False
    ) -> None:
        """Records an acknowledged batch."""
        self.counters.operations["ok"] += 1
        self.counters.messages += 0 if again else count
        line: dict[str, Any] = {"f": "again" if again else "publish", "w": self.lane, "t0": began, "t1": self.now()}
        line |= {"r": "ok", "id": first, "n": count, "seq": seq, "ts": timestamp}
        if dup:
            line["dup"] = True
        self._recorder.write(line)

    def publish_failed(self, began: int, first: int, count: int, error: LanyingError, *, again: bool = False) -> None:
        """Records a failed batch, as certain (fail) or unknown (info). The error says which (P7)."""
        result = "fail" if error.outcome is Outcome.DEFINITE else "info"
        self.counters.operations[result] += not again
        line: dict[str, Any] = {"f": "again" if again else "publish", "w": self.lane, "t0": began, "t1": self.now()}
        self._recorder.write(line | {"r": result, "id": first, "n": count, "e": error.code})

    # ------------------------------------------------------------------------------------------------------ working
    def record_job(self, line: dict[str, Any]) -> None:
        """Records an attempt at a job."""
        self.counters.read += 1
        self._recorder.write(line)

    # ------------------------------------------------------------------------------------------------------ reading
    def polled(
        self,
        began: int,
        messages: Sequence[lanyinglog.Message],
        *,
        subscription: int,
        server: str,
        topic: int,
        after: int,
        through: int,
    ) -> None:
        """Records the messages that a subscription returned."""
        self.counters.read += len(messages)
        self._recorder.write(
            {
                "f": "poll",
                "w": self.lane,
                "t0": began,
                "t1": self.now(),
                "s": subscription,
                "at": self._nodes.get(server, server),
                "filter": topic,
                "after": after,
                "through": through,
                "runs": runs_of(messages),
            }
        )

    def read_latest(
        self, began: int, messages: Sequence[lanyinglog.Message], *, server: str, acked: int, until: int
    ) -> None:
        """Records a read up to the newest message, by a client that had seen ``acked`` acknowledged."""
        self.counters.read += len(messages)
        line: dict[str, Any] = {"f": "latest", "w": self.lane, "t0": began, "t1": self.now()}
        line |= {"at": self._nodes.get(server, server), "acked": acked, "until": until, "runs": runs_of(messages)}
        self._recorder.write(line)


def runs_of(messages: Sequence[lanyinglog.Message]) -> list[list[int]]:
    """``message_ids`` as runs ``[seq, ts, id, n]``, in which everything rises by one."""
    runs: list[list[int]] = []
    seq = timestamp = identity = -2  # the values of a message that would continue the last run
    for message in messages:
        found = identify(message.topic, message.payload)
        if found is not None and found == identity and message.seq == seq and message.timestamp == timestamp:
            runs[-1][3] += 1
        else:
            runs.append([message.seq, message.timestamp, -1 if found is None else found, 1])
        identity = -2 if found is None else found + 1
        seq, timestamp = message.seq + 1, message.timestamp + 1
    return runs
