"""Runs the suite's workloads at a calm pace over TLS, and gives their history to the suite's checkers.

Retention deletes what the checkers need. So a subscriber at the edge keeps a copy of each log, and in the end every
node must agree with that copy on what it still has.
"""

from __future__ import annotations

import math
import random
import threading
import time
from bisect import bisect
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from itertools import chain
from typing import Any
from unittest.mock import patch

import trio
from suite.checkers import check, rooms
from suite.client_pool import lanes_of
from suite.client_process import ClientProcess
from suite.client_session import Session
from suite.final_log import FinalLog
from suite.history import load_logs
from suite.message_ids import ROOMS, identify, log_of
from suite.receivers import work_left
from suite.settings import Settings

import lanyinglog
from acceptance.assertions import require
from acceptance.installation import EDGE, HOSTS, NODES, WAIT_S_MAX
from acceptance.production.deployment import LOGS, Deployment, wait_until
from lanyinglog.format.topics import RESERVED
from lanyinglog.net.address import MQTT_PORT_OFFSET

WORKLOADS = ("atomic", "bank", "push", "rooms", "mqtt", "mqtt_once")
SLOWDOWN = 20
LANES_MAX = {"mqtt": 2, "mqtt_once": 2, "atomic": 2, "push": 12}
INTERVAL_S = 0.2
EVERY_TOPIC = (">", *(f"{token}.>" for token in RESERVED))
LEAVER = "leaver"
"""It is in the names of persons who get erased, and of their rooms. The checkers would miss their data."""
RECENT_S = 120
"""Less than any age limit, so that retention does not overtake a read from then on."""


class _CalmRandom(random.Random):
    """The workloads draw their pauses with `uniform`."""

    def uniform(self, a: float, b: float) -> float:
        return SLOWDOWN * super().uniform(a, b)


def _few_workers(settings: Settings, bank_interval_s: float) -> list[dict[str, Any]]:
    """One of each kind in each log."""
    kinds: dict[object, dict[str, Any]] = {}
    for worker in chain(*lanes_of(settings).values()):
        name, lanes = worker["workload"], worker["lanes"]
        calm = {"lanes": lanes[: LANES_MAX.get(name)], "interval_s": bank_interval_s if name == "bank" else INTERVAL_S}
        kinds.setdefault((name, log_of(lanes[0]), worker.get("does")), worker | calm)
    return list(kinds.values())


class Workloads(ClientProcess):
    """The workloads, in a thread of this process."""

    NAMES: tuple[str, ...] = WORKLOADS
    BANK_INTERVAL_S = 2.0
    """It is not drawn, and so not slowed down."""

    def __init__(self, deployment: Deployment) -> None:
        self._deployment, self._file = deployment, deployment.directory / "history.jsonl"
        self.logs = {name: FinalLog() for name in LOGS}
        self._starts = {"main": 1} | {log: deployment.client.log(log).newest_seq() + 1 for log in LOGS[1:]}
        self._begins, self._ends = threading.Event(), threading.Event()
        seed, port = random.getrandbits(32), deployment.port
        deployment.say(f"seed {seed}")
        settings = Settings(seed, 0, len(NODES), (), self.NAMES, deployment.directory, 1, logs=len(LOGS) - 1)
        ports = {name: {"tcp": (host, port), "mqtt": (host, port + MQTT_PORT_OFFSET)} for name, host in HOSTS.items()}
        plan = {
            "history": self._file,
            "seed": seed,
            "epoch_ns": time.monotonic_ns(),
            "workers": _few_workers(settings, self.BANK_INTERVAL_S),
            "logs": 0,  # none is yet to be created
            "servers": deployment.servers,
            "all_nodes": deployment.servers,
            "nodes_behind_edges": [],
            "ports": ports,
            "mqtt_servers": {name: one["mqtt"] for name, one in ports.items()},
        }
        super().__init__(plan)

    def session(self, lane: int, interval_s: float) -> Session:
        session = super().session(lane, interval_s)
        session.rng, session.tls = _CalmRandom(session.rng.random()), self._deployment.tls
        return session

    def start(self) -> None:
        """Starts the workloads, which end with `copying`."""
        self._begins.set()
        self._deployment.examples |= {"room": ROOMS[0], "group": "push.planner"}

    @contextmanager
    def copying(self) -> Iterator[None]:
        """Copies the logs. After the block, it lets consumers and the pusher finish, and checks the guarantees."""
        deployment = self._deployment
        with patch.object(lanyinglog, "connect", self._connect(lanyinglog.connect)):
            (thread := threading.Thread(target=trio.run, args=(self._run,), daemon=True)).start()
            try:
                yield
            finally:
                self._begins.set()
                self._ends.set()
            thread.join()
        deployment.receivers.record(self.recorder, renewed_at=math.inf)
        self.recorder.write({"f": "pusher-faults"})
        self.recorder.close()
        with deployment.step("checking the history"):
            self._check()

    def _connect(self, connect: Callable[..., lanyinglog.Client]) -> Callable[..., lanyinglog.Client]:
        ours = {"tls": self._deployment.tls, "timeout": WAIT_S_MAX, "on_silence": lambda why: None}
        return lambda servers, **options: connect(servers, **options | ours)

    async def _run(self) -> None:
        deployment = self._deployment
        with deployment.step("the workloads"):
            async with trio.open_nursery() as copying:
                for log in LOGS:
                    copying.start_soon(self._copy, log)
                await trio.to_thread.run_sync(self._begins.wait, abandon_on_cancel=True)
                async with trio.open_nursery() as lanes:
                    for worker in self.plan["workers"]:
                        lanes.start_soon(self._work, worker)
                    await trio.to_thread.run_sync(self._ends.wait, abandon_on_cancel=True)
                    self.stop.set()
                    lanes.cancel_scope.deadline = trio.current_time() + WAIT_S_MAX
                await self._finish()
                await trio.to_thread.run_sync(self._drain)
                copying.cancel_scope.cancel()

    async def _copy(self, log: str) -> None:
        copy = self.logs[log]
        async with (
            lanyinglog.connect(self._deployment.servers[EDGE]) as client,
            client.log(log).subscribe(list(EVERY_TOPIC), start=self._starts[log]) as messages,
        ):
            async for message in messages:
                require(message.seq > copy.last_seq, f"{log}: seq {message.seq} came after {copy.last_seq}")
                for seq in range(copy.last_seq + 1, message.seq):  # purged; otherwise a checker finds it lost
                    copy.add(-1, message.timestamp - (message.seq - seq))
                    copy.reserved_seqs.add(seq)
                if LEAVER.encode() in (message.key or b"") + message.payload:
                    copy.add(-1, message.timestamp)
                else:
                    copy.add_message(message)
                if "suite" not in message.topic.split(".")[:2]:
                    copy.reserved_seqs.add(message.seq)

    def _wait_for_pusher(self) -> None:
        with self._deployment.step("the pusher has work left"):
            wait_until(partial(work_left, self._deployment.client, within_s=WAIT_S_MAX))

    def _drain(self) -> None:
        client = self._deployment.client
        self._wait_for_pusher()
        for log, copy in self.logs.items():
            last = client.publish(f"{log}.end", b"").seq
            wait_until(
                lambda copy=copy, last=last: copy.last_seq < last and f"a subscriber is at {copy.last_seq} of {last}"
            )
            for node in NODES:
                self._compare(node, log, last)

    def _compare(self, node: str, log: str, last: int) -> None:
        copy = self.logs[log]
        first = max(self._starts[log], bisect(copy.timestamps, time.time_ns() - RECENT_S * 10**9))
        copied = [(seq, one) for seq in range(first, last) if (one := copy.identities[seq - 1]) >= 0]
        with self._deployment.connect(node) as client, client.log(log).subscribe(">", start=first, until=last) as read:
            stored = [(one.seq, found) for one in read if (found := identify(one.topic, one.payload)) is not None]
        require(stored == copied, f"{node} has other messages in {log} than a subscriber got")

    def _check(self) -> None:
        deployment, histories = self._deployment, load_logs([self._file])
        for problem in (*self.problems, *self.unrecovered, *rooms.untested(histories[0], self.NAMES)):
            deployment.report("a workload", problem)
        for number, (log, copy) in enumerate(self.logs.items()):
            findings = check(histories[number], copy)
            findings.drop("quota-dropped")  # it assumes that none of the vendor's phones is gone
            for one in findings.described:
                deployment.report(f"{one.anomaly} in {log}", one.description)
            require(max(copy.identities) >= 0, f"no workload has written to {log}")
        require(bool(histories[0].pushes and histories[0].webhooks), "no push or no webhook has arrived")
        deployment.figures.update(acknowledged=self.counters.messages, pushes=len(histories[0].pushes))
