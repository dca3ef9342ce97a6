"""The outbox's checks: writers commit orders in SQL, while relays and leaders are killed and frozen.

Three threads cause faults independently, so that these overlap: one in relays, one in leaders, and one crash of the
database. A relay is idle most of the time, so it is stopped again and again until it is caught with a marked batch.
"""

from __future__ import annotations

import random
import signal
import subprocess
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from itertools import cycle
from pathlib import Path
from typing import Any

import psutil
from sql_servers import SqlServer, engine_for, is_installed, sql_server
from sqlalchemy import text
from sqlalchemy.exc import OperationalError

from acceptance.assertions import Skipped, Violated, require
from acceptance.cluster import POLL_S, Cluster, command, run_cli, running
from acceptance.outbox_writers import TOPICS, WRITERS, Writers, require_once_in_order
from acceptance.readers import by_blocking_client
from acceptance.scale import Scale
from lanyinglog import sync
from lanyinglog.pusher.outbox.relay import TAKE_OVER_S

RELAYS = 3
FROZEN_S = (TAKE_OVER_S + 0.5, 3.0)
"""Long enough for another relay to take over, and for another node to be elected."""
CALM_S = (1.0, 4.0)
"""The time between two faults of one thread."""
STILL_MARKED_S = 0.1
"""A running relay finishes its batch sooner, if the log has a leader."""
STALLED_S_MAX = 60.0
LEADER_FAULTS = ("leaders killed", "leaders frozen")


def run_campaign(kind: str, scale: Scale) -> dict[str, Any]:
    """Runs with a database of ``kind``: ``postgresql``, ``mariadb`` or ``sqlite``."""
    if kind == "postgresql" and not is_installed(kind):
        raise Skipped("needs PostgreSQL")
    if kind == "mariadb" and not is_installed(kind):
        raise Skipped("needs MariaDB")
    with ExitStack() as stack:
        server = None if kind == "sqlite" else stack.enter_context(sql_server(kind))
        cluster = stack.enter_context(running())
        url = f"sqlite:///{cluster.directory}/shop.db" if server is None else server.create_database()
        run_cli("outbox", "init", "--database", url)
        return Campaign(stack, cluster, server, url).run(orders=scale.pick(20_000, 500))


class Relay:
    """A process of ``lanyinglog outbox run``, with its log in ``directory``."""

    def __init__(self, directory: Path, url: str, servers: str) -> None:
        directory.mkdir()
        self._command = command("outbox", "run", "--database", url, "--server", servers)
        self._log_file = directory / "relay.log"
        self._starts = 0
        self.start()

    def start(self) -> None:
        self._starts += 1
        with self._log_file.open("ab") as log:
            self.process = subprocess.Popen(self._command, stdout=log, stderr=log, start_new_session=True)

    def has_started(self) -> bool:
        """Raises `Violated` if it has exited by itself."""
        require(self.process.poll() is None, f"a relay exited with {self.process.returncode}")
        return self._log_file.read_bytes().count(b"outbox_started") == self._starts

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()


class Campaign:
    def __init__(self, stack: ExitStack, cluster: Cluster, server: SqlServer | None, url: str) -> None:
        self._cluster, self._server = cluster, server
        self._engine = engine_for(url, pool_size=2 * WRITERS, pool_pre_ping=True)
        stack.callback(self._engine.dispose)
        if server is None:
            with self._engine.connect() as connection:
                connection.execute(text("PRAGMA journal_mode = WAL"))  # or a frozen relay would block readers too
        self._writers = Writers(self._engine)
        self._relays: list[Relay] = []
        for number in range(1, RELAYS + 1):
            self._relays.append(Relay(cluster.directory / f"relay{number}", url, cluster.server_list))
            stack.callback(self._relays[-1].kill)
        self._threads: list[Future[None]] = []
        self._published: set[str] = set()
        self._faults = Counter(dict.fromkeys(("relays killed", "relays frozen", *LEADER_FAULTS), 0))
        self._hits = Counter({"relay faults between publish and delete": 0, "leader faults with a marked batch": 0})

    def run(self, *, orders: int) -> dict[str, Any]:
        """Writes ``orders``, and more until each kind of fault has happened. Returns the figures."""
        writers = [partial(self._writers.write, number) for number in range(WRITERS)]
        self._wait("the relays", lambda: all(relay.has_started() for relay in self._relays))
        with self._in_threads(self._subscribe), ExitStack() as late:
            with self._in_threads(*writers):
                self._wait("the first order", lambda: bool(self._published))
                with self._in_threads(self._disturb_relays, self._disturb_leaders):
                    self._wait("half of the orders", lambda: self._writers.outcomes["committed"] >= orders // 2)
                    if self._server is not None:
                        self._server.crash()
                        self._server.start()
                        self._faults["database crashes"] += 1
                        # Its row stays invisible while thousands of later ones are published, and must stop none.
                        late.enter_context(self._writers.transaction(WRITERS, 1))
                    self._wait("all orders", lambda: self._writers.outcomes["committed"] >= orders)
                    self._wait("each kind of fault", lambda: all(self._faults.values()))
            self._wait("an empty outbox", self._is_empty)
            late.close()
            self._wait("the row that was committed last", self._is_empty)
        self._cluster.wait_converged(timeout_s=STALLED_S_MAX)
        committed = self._writers.committed()
        for server in self._cluster.servers:
            published = [message.payload.decode() for message in by_blocking_client(server, TOPICS)]
            require_once_in_order(published, committed, self._writers.spans)
        return {**self._writers.outcomes, "committed": len(committed), **self._faults, **self._hits}

    @contextmanager
    def _in_threads(self, *functions: Callable[[threading.Event], None]) -> Iterator[None]:
        """Runs ``functions`` during the block. Each returns soon after its argument is set."""
        stopped = threading.Event()
        with ThreadPoolExecutor(len(functions)) as pool:
            self._threads += (started := [pool.submit(function, stopped) for function in functions])
            try:
                yield
            finally:
                stopped.set()
        for thread in started:
            thread.result()

    def _wait(self, what: str, is_reached: Callable[[], bool]) -> None:
        """Raises the error of any thread, or `Violated` if the log gets no new order for too long."""
        published, changed = len(self._published), time.monotonic()
        while not is_reached():
            for thread in filter(Future.done, self._threads):
                thread.result()
            if published != len(self._published):
                published, changed = len(self._published), time.monotonic()
            if time.monotonic() - changed > STALLED_S_MAX:
                raise Violated(
                    f"waiting for {what}: nothing was published for {STALLED_S_MAX:g} s, after {published} of"
                    f" {self._writers.outcomes['committed']} orders; {len(self._marked())} rows are marked"
                )
            time.sleep(POLL_S)

    def _subscribe(self, stopped: threading.Event) -> None:
        with sync.connect(self._cluster.servers) as client, client.subscribe(TOPICS, start="first") as messages:
            while not stopped.is_set():
                with suppress(TimeoutError):
                    self._published.update(message.payload.decode() for message in messages.next_batch(4 * POLL_S))

    # ------------------------------------------------------------------------------------------------- the outbox
    def _is_empty(self) -> bool:
        with self._engine.connect() as connection:
            reason = connection.scalar(text("SELECT reason FROM lanyinglog_outbox WHERE reason IS NOT NULL LIMIT 1"))
            require(reason is None, f"a valid row was set aside: {reason}")
            return connection.scalar(text("SELECT id FROM lanyinglog_outbox LIMIT 1")) is None

    def _stuck_orders(self) -> set[str]:
        """The orders that keep their mark for `STILL_MARKED_S`."""
        if not (marked := self._marked()):
            return set()
        time.sleep(STILL_MARKED_S)
        return {name for name, _ in marked & self._marked()}

    def _marked(self) -> set[tuple[str, str]]:
        with suppress(OperationalError), self._engine.connect() as connection:
            rows = connection.execute(text("SELECT payload, mark FROM lanyinglog_outbox WHERE mark IS NOT NULL"))
            return set(map(tuple, rows))
        return set()  # the database is down

    # ----------------------------------------------------------------------------------------------------- faults
    def _disturb_relays(self, stopped: threading.Event) -> None:
        while caught := self._catch_relay(stopped):
            relay, orders = caught
            self._hits["relay faults between publish and delete"] += orders <= self._published
            # On a busy machine, relays would otherwise be killed faster than they start.
            if all(one.has_started() for one in self._relays) and random.random() < 0.5:
                self._faults["relays killed"] += 1
                relay.kill()
                relay.start()
            else:
                self._faults["relays frozen"] += 1
                time.sleep(random.uniform(*FROZEN_S))
                relay.process.send_signal(signal.SIGCONT)
            stopped.wait(random.uniform(*CALM_S) / 2)

    def _catch_relay(self, stopped: threading.Event) -> tuple[Relay, set[str]] | None:
        """Stops one relay after another until a batch is stuck. Returns that relay, still stopped, and the orders."""
        while not stopped.wait(random.uniform(0, POLL_S)):
            relay = random.choice([one for one in self._relays if one.has_started()])
            relay.process.send_signal(signal.SIGSTOP)
            if orders := self._stuck_orders():
                return relay, orders
            relay.process.send_signal(signal.SIGCONT)
        return None

    def _disturb_leaders(self, stopped: threading.Event) -> None:
        for fault in cycle(LEADER_FAULTS):
            leader = self._cluster.leader(timeout_s=STALLED_S_MAX)
            if stopped.is_set():
                return
            with self._cluster.frozen([psutil.Process(leader["pid"])]):
                self._faults[fault] += 1
                self._hits["leader faults with a marked batch"] += bool(self._stuck_orders())
                if fault == "leaders killed":
                    self._cluster.kill(leader)
                else:
                    time.sleep(random.uniform(*FROZEN_S))
            self._cluster.start()
            stopped.wait(random.uniform(*CALM_S))
