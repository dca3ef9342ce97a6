"""A client process: runs its share of the workloads, and writes its part of the history.

It takes a JSON plan as its argument, and then reads standard input. The first empty line stops the workloads, and the
second starts the final reads. A JSON list gives the current members, a number says that this log exists now, and EOF
ends the process. It prints its counters twice a second.

Its connections go through the proxy, because the client's only function that opens a stream is replaced.
"""

from __future__ import annotations

import json
import os
import random
import sys
import time
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from itertools import product
from pathlib import Path
from typing import Any

import trio

ROOT = Path(__file__).resolve().parent.parent
sys.path[:0] = [str(ROOT), str(ROOT.parent)]

import lanyinglog  # noqa: E402
from lanyinglog.client.network import connection as client_link  # noqa: E402
from lanyinglog.errors import LanyingError, Unavailable  # noqa: E402
from lanyinglog.net.address import Address  # noqa: E402
from suite import liveness, workloads  # noqa: E402
from suite.client_session import Counters, Session  # noqa: E402
from suite.history import Recorder  # noqa: E402
from suite.liveness import Pending, Stall  # noqa: E402
from suite.message_ids import LOG_LANES, log_of  # noqa: E402

PROGRESS_S = 0.5
PAUSE_EVERY_S, PAUSE_S = (10.0, 40.0), (0.3, 8.0)
"""How often a process with group workers pauses, and for how long."""
PAUSES_RUN_S = 60.0
"""In a shorter run, the pauses come proportionally more often."""
FREEZES, FREEZE_S = 0.25, (12.0, 30.0)
"""This share of the pauses outlasts several acknowledgement timeouts: long enough to use up a message's attempts."""
GRACE_S = 8.0
"""Time for an operation to end, beyond its own limit."""


def connect_through(proxies: dict[str, str]) -> None:
    """Routes the client's connections to the addresses in ``proxies`` through the proxy."""
    open_stream = client_link._open_stream

    async def through_proxy(address: Address, *more: Any) -> Any:
        proxy = proxies.get(str(address))
        if proxy is None:
            return await open_stream(address, *more)
        host, _, port = proxy.rpartition(":")
        return await open_stream(Address(host, int(port)), *more)

    client_link._open_stream = through_proxy


class ClientProcess:
    """All sessions of this process."""

    def __init__(self, plan: dict[str, Any]) -> None:
        self.plan = plan
        self.recorder = Recorder(Path(plan["history"]))
        self.counters = Counters()
        self.stop = trio.Event()
        self.reading = trio.Event()
        self._logs = {number: trio.Event() for number in range(1, plan["logs"] + 1)}
        """Each is set when the log exists, or the run stops."""
        self._created = [0]
        self.problems: list[str] = []
        self.stalls: list[Stall] = []
        self._finishers: dict[str, Callable[[], Awaitable[None]]] = {}

    @property
    def unrecovered(self) -> list[str]:
        return [stall.description for stall in self.stalls]

    def session(self, lane: int, interval_s: float) -> Session:
        return Session(
            lane=lane,
            servers=self.plan["servers"],
            all_nodes=self.plan["all_nodes"],
            recorder=self.recorder,
            counters=self.counters,
            rng=random.Random(f"{self.plan['seed']} {lane}"),
            epoch_ns=self.plan["epoch_ns"],
            interval_s=interval_s,
            stop=self.stop,
            mqtt_servers=self.plan["mqtt_servers"],
            ports=self.plan["ports"],
            nodes_behind_edges=self.plan["nodes_behind_edges"],
            log_exists=self._logs.get(log_of(lane)),
        )

    async def run(self) -> None:
        """Runs the workloads, and then the final reads if the plan has them."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._listen)
            nursery.start_soon(self._report_progress)
            if self.plan["pauses"]:
                nursery.start_soon(self._pause_periodically)
            async with trio.open_nursery() as lanes:
                for one in self.plan["workers"]:
                    lanes.start_soon(self._work, one)
                await self.stop.wait()
                lanes.cancel_scope.deadline = trio.current_time() + GRACE_S
            self._send({"stopped": True})
            await self.reading.wait()
            if self.plan["final_reads"]:
                await self._final_reads()
            await self._finish()
            self.recorder.close()
            self._send({"finished": True, "problems": self.problems, "stalls": self.stalls})
            nursery.cancel_scope.cancel()

    async def _work(self, one: dict[str, Any]) -> None:
        workload = workloads.load(one["workload"])
        lanes = [self.session(lane, one["interval_s"]) for lane in one["lanes"]]
        lanes[0].lanes = lanes
        if one["workload"] not in workloads.CONNECT_EARLY:
            await lanes[0].wait_log()
        try:
            if finisher := await getattr(workload, one.get("does", "run"))(lanes[0]):
                self._finishers[f"{one['workload']} in {lanes[0].log}"] = finisher
        except* LanyingError as errors:
            # An unexpected error is a finding about the product or the workload. The other sessions go on.
            description = "; ".join(
                f"{error.code}: {error}" for error in errors.exceptions if isinstance(error, LanyingError)
            )
            self.problems.append(f"{one['workload']} (lane {one['lanes'][0]}) ended with {description or errors!r}")

    async def _pause_periodically(self) -> None:
        """Stops everything in this process now and then, as SIGSTOP would."""
        rng = random.Random(self.plan["history"])
        ends_at = self.plan["epoch_ns"] / 1e9 + self.plan["seconds"]
        while not self.stop.is_set():
            await trio.sleep(rng.uniform(*PAUSE_EVERY_S) * min(1.0, max(1.0, self.plan["seconds"]) / PAUSES_RUN_S))
            if not self.stop.is_set():
                pause_s = rng.uniform(*(FREEZE_S if rng.random() < FREEZES else PAUSE_S))
                pause_s = max(0.0, min(pause_s, ends_at - time.monotonic()))  # the end of the run does not wait for it
                time.sleep(pause_s)  # noqa: ASYNC251 - nothing may run meanwhile

    async def _finish(self) -> None:
        """Lets group workers and MQTT clients process the backlog that the faults have left."""
        first = {one["workload"]: one["lanes"][0] for one in reversed(self.plan["workers"]) if "does" in one}
        for name, lane in first.items():
            workload: Any = workloads.load(name)
            self._finishers[name] = partial(workload.finish, self.session(lane, 0.0))
        await self._complete("a backlog is left", self._finishers)

    async def _final_reads(self) -> None:
        """Reads each log whole from every server, with an ordinary subscription."""
        for log, (position, (name, server)) in product(self._created, enumerate(self.plan["servers"].items())):
            session = self.session(log * LOG_LANES + 60_000 + position, 0.0)
            read = partial(self._read_all, session, server, position)
            await self._complete("the final read has not ended", {f"{name} in {session.log}": read})

    async def _complete(self, description: str, tasks: Mapping[str, Callable[[], Awaitable[None]]]) -> None:
        """Runs ``tasks`` for as long as they make progress. The name of a workload's task begins with its own."""
        left = dict.fromkeys(tasks, "")

        async def complete(name: str) -> None:
            while name in left:
                try:
                    await tasks[name]()
                    del left[name]
                except* Unavailable as errors:  # a slow machine causes that too
                    left[name] = f" after {errors.exceptions!r}"
                    await trio.sleep(liveness.LOOK_S)
                except* LanyingError as errors:
                    self.stalls.append(Stall(f"{description}: {name} ended with {errors.exceptions!r}", True))
                    left.pop(name, None)

        def look() -> Pending | None:
            names = ", ".join(name + error for name, error in left.items())
            return Pending(f"{description}: {names}", self.counters.marks | {"tasks": -len(left)}) if left else None

        async with trio.open_nursery() as nursery:
            for name in tasks:
                nursery.start_soon(complete, name)
            standstill_s = liveness.standstill_s(self.plan.get("defect"))
            if stall := await liveness.wait_in_trio(look, standstill_s, self.plan.get("suite_pid", os.getpid())):
                self.stalls.append(stall._replace(unfinished=tuple(name.split()[0] for name in left)))
            nursery.cancel_scope.cancel()

    async def _read_all(self, session: Session, server: str, position: int) -> None:
        async with (
            # It outlasts the wait, because a second attempt would seem to go back in the log.
            lanyinglog.connect(server, timeout=2 * liveness.WAIT_S_MAX) as client,
            client.log(session.log).subscribe(">", start="first", until="last") as messages,
        ):
            after, began = 0, session.now()
            async for batch in messages.batches():
                through = messages.next_seq - 1
                at = str(messages.server or server)
                session.polled(
                    began, batch, subscription=1_000_000 + position, server=at, topic=-1, after=after, through=through
                )
                after, began = through, session.now()
                self.counters.marks[f"read in lane {session.lane}"] = through

    # ------------------------------------------------------------------------------------------------ with the suite
    async def _listen(self) -> None:
        buffer = b""
        async for piece in trio.lowlevel.FdStream(0):
            *lines, buffer = (buffer + piece).split(b"\n")
            for line in lines:
                if line.isdigit():
                    self._created.append(int(line))
                    self._logs[int(line)].set()
                elif line:
                    self._set_members(json.loads(line))
                elif not self.stop.is_set():
                    for event in (self.stop, *self._logs.values()):
                        event.set()
                else:
                    self.reading.set()
        raise SystemExit(3)  # the suite is gone

    def _set_members(self, names: list[str]) -> None:
        """Changes the table of servers that all sessions share."""
        if self.plan["nodes_behind_edges"]:
            self.plan["nodes_behind_edges"][:] = names
            return
        servers = self.plan["servers"]
        servers.clear()
        servers.update({name: self.plan["all_nodes"][name] for name in names})

    async def _report_progress(self) -> None:
        while True:
            await trio.sleep(PROGRESS_S)
            counters = self.counters
            self._send({"operations": dict(counters.operations), "messages": counters.messages, "read": counters.read})

    def _send(self, line: dict[str, Any]) -> None:
        print(json.dumps(line), flush=True)


def main(plan: dict[str, Any]) -> None:
    """Runs the client process."""
    connect_through(plan["proxies"])
    if plan.get("defect"):
        from suite.defects import plant

        plant(plan["defect"])
    trio.run(ClientProcess(plan).run)


if __name__ == "__main__":
    main(json.loads(sys.argv[1]))
