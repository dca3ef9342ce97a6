"""The pushers of the workload `push`, and their faults.

What the receivers got becomes a file of the history. The pushers' faults are independent of those of the nodes.
"""

from __future__ import annotations

import json
import random
import signal
import subprocess
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import psutil

from lanyinglog import sync
from lanyinglog.errors import LanyingError
from lanyinglog.pusher.provider_file import ProviderEntry, editing_providers
from suite import liveness, push_setup
from suite.cluster import Cluster
from suite.history import Recorder
from suite.liveness import Pending, Stall
from suite.receivers import Receivers, registrations_left, work_left
from suite.settings import Settings

LAUNCHER = Path(__file__).with_name("pusher_launcher.py")
PUSHERS = 2
CALM_S, DOWN_S, FROZEN_S = (2.0, 9.0), (0.0, 2.0), (0.5, 9.0)
"""For each pusher. The longer freezes outlast the planner's acknowledgement timeout."""
STARTED_CPU_S = 1.0
"""A pusher is left alone until it has used this much. On a busy machine it would otherwise never begin to work."""
DEAD_EVERY = 50
"""One user in this many has a token that the provider calls dead."""
QUOTA_SPENT_AFTER_S = 15.0
QUOTA_RENEWS_S = 3_600
"""As the vendor says. That is after the run, which ends the wait by changing the provider's settings."""
RETRY_S_MAX = 300
"""Timers that are due later than this are not retries or wake-ups."""
STANDSTILL_S = 180.0
"""Longer than usual, because a retry may be minutes away."""
POLL_S = 0.5


class Pushers:
    """Starts everything and registers the users, on a healthy cluster. ``undo`` gets what ends them."""

    def __init__(self, settings: Settings, cluster: Cluster, undo: ExitStack) -> None:
        self.history_file = settings.report / "history-receivers.jsonl"
        self.faults: Counter[str] = Counter()
        self.problems: list[str] = []
        self._settings = settings
        self._directory = settings.report / "pushers"
        self._directory.mkdir(exist_ok=True)
        nodes = [node.addresses for node in cluster.all_nodes.values()]
        self._proxies = {":".join(map(str, one.client)): ":".join(map(str, one.client_proxy)) for one in nodes}
        self._receivers = Receivers(self._directory, undo)
        self._mock, self._config = self._receivers.mock, self._directory / "pusher.toml"
        self._ready, self._healed, self._closed = (threading.Event() for _ in range(3))
        self._threads = [threading.Thread(target=self._supervise, args=(number,)) for number in range(PUSHERS)]
        self._threads.append(threading.Thread(target=self._spend_quota))
        with sync.connect(list(self._proxies)) as client:
            self._receivers.register(client)
        for user in push_setup.USERS[DEAD_EVERY - 1 :: DEAD_EVERY]:
            self._receivers.uninstall(user, "buyer")
        for thread in self._threads:
            thread.start()
        undo.callback(self._close)
        # A broadcast does not wait for the planner, and would miss the devices that are not in their profiles yet.
        if stall := self._wait_until(registrations_left):
            self.problems.append(f"the pushers did not start: {stall.description}")
        self._ready.set()

    # --------------------------------------------------------------------------------------------------------- faults
    def _spend_quota(self) -> None:
        self._ready.wait()
        if not self._healed.wait(QUOTA_SPENT_AFTER_S):
            self._mock.spend_quota(push_setup.VENDOR, renews_in_s=QUOTA_RENEWS_S)

    def _supervise(self, number: int) -> None:
        """Runs one pusher until the end, and kills or freezes it again and again until the run is healed."""
        rng = random.Random(f"{self._settings.seed} pusher {number}")
        process = self._start(number)
        try:
            self._ready.wait()
            while not self._healed.wait(rng.uniform(*CALM_S)) and process.poll() is None:
                if psutil.Process(process.pid).cpu_times().user < STARTED_CPU_S:
                    continue
                if rng.random() < 0.5:
                    self.faults["killed"] += 1
                    process.kill()
                    process.wait()
                    self._healed.wait(rng.uniform(*DOWN_S))
                    process = self._start(number)
                else:
                    self.faults["frozen"] += 1
                    process.send_signal(signal.SIGSTOP)
                    self._healed.wait(rng.uniform(*FROZEN_S))
                    process.send_signal(signal.SIGCONT)
            self._closed.wait()
            if process.poll() is not None:
                self.problems.append(f"pusher {number} exited with code {process.returncode}; see its log")
        finally:
            process.kill()
            process.wait()

    def _start(self, number: int) -> subprocess.Popen[bytes]:
        program = ["pusher", "--config", str(self._config), "--server", ",".join(self._proxies), "--name", f"p{number}"]
        arguments = [json.dumps(self._proxies), self._settings.defect or "-", "--", *program]
        with (self._directory / f"p{number}.log").open("ab") as log:
            return subprocess.Popen(
                [sys.executable, "-P", str(LAUNCHER), *arguments],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def _close(self) -> None:
        self._ready.set()
        self._healed.set()
        self._closed.set()
        for thread in self._threads:
            thread.join()

    # -------------------------------------------------------------------------------------------------------- the end
    def finish(self) -> Stall | None:
        """Heals the pushers, lets them finish, ends them, and writes the history."""
        self._healed.set()
        stall = self._wait_until(partial(work_left, within_s=RETRY_S_MAX))
        renewed_at = self._renew_quota()
        stall = stall or self._wait_until(partial(work_left, within_s=2 * QUOTA_RENEWS_S))
        self._close()
        recorder = Recorder(self.history_file)
        self._receivers.record(recorder, renewed_at=renewed_at)
        recorder.write({"f": "pusher-faults", **self.faults})
        recorder.close()
        return stall and stall._replace(unfinished=("push",))

    def _renew_quota(self) -> float:
        """Returns the time. Other settings end the wait for a quota."""
        renewed_at = time.time()
        self._mock.renew_quota(push_setup.VENDOR)
        with editing_providers(self._directory) as entries:
            entries[push_setup.VENDOR] = ProviderEntry(self._mock.settings(push_setup.VENDOR, plain=True))
        return renewed_at

    def _wait_until(self, ask: Callable[[sync.Client], str]) -> Stall | None:
        """Asks until no work is left."""

        def look() -> Pending | None:
            time.sleep(POLL_S)
            try:
                if not (left := ask(client)):
                    return None
                marks = {row["group"]: -row["behind"] for row in client.ask("groups")["rows"]}
            except LanyingError as error:
                left, marks = error.message, {}
            return Pending(f"the pushers are not done ({left})", marks | {"delivered": self._receivers.delivered()})

        with sync.connect(list(self._proxies), timeout=10) as client:
            return liveness.wait(look, STANDSTILL_S)
