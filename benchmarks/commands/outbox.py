"""``python benchmarks outbox``: how fast one relay takes rows from SQL to a subscriber.

Three nodes, the relay and the database's server run as real processes, and all of them sync their disks.

The server of PostgreSQL or MariaDB must be installed, and runs with its default settings. Payloads have 128 bytes, and
one topic. Each transaction is one ``INSERT ... SELECT``, and a Python subscriber checks that each row arrives once and
in order.

- One row at a time is inserted 100 times, with random pauses of up to 50 ms. The time runs from before the ``INSERT``
  until the subscriber has the message, so it includes the commit.
- A steady load has 5,000 rows a second for 5 s, in transactions of 100. A row's latency counts from when its
  transaction was due. If the printed rate is clearly lower, the relay did not keep up.
- Backlogs of 15,000 and 150,000 rows are inserted while the relay is stopped by SIGSTOP. The time runs from SIGCONT
  until the subscriber has the last row. Nobody runs ``ANALYZE`` or ``VACUUM`` for it.
"""

from __future__ import annotations

import importlib
import random
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

from benchmarks.harness.rounds import format_metrics
from benchmarks.harness.samples import latency_metrics
from benchmarks.harness.turns import Log
from benchmarks.processes import BenchmarkError, process_group
from benchmarks.scenario import Metrics
from benchmarks.systems.lanyinglog import LanyingCluster
from lanyinglog import sync

ROOT = Path(__file__).resolve().parents[2]
TOPIC = "orders.eu"
PAYLOAD_BYTES = 128
TRANSACTION_ROWS = 100
"""Of the steady load."""
PAUSE_S_MAX = 0.05
"""Between single rows. It is random, so that they meet a relay that polls at any moment of its cycle."""
STALLED_S_MAX = 60.0
_NUMBERS = {"postgresql": "generate_series({first}, {last}) AS seq", "mariadb": "seq_{first}_to_{last}"}


@dataclass(frozen=True, slots=True)
class Sizes:
    single_rows: int = 100
    rows_per_s: int = 5_000
    seconds: int = 5
    backlogs: tuple[int, ...] = (15_000, 150_000)


QUICK = Sizes(single_rows=10, seconds=1, backlogs=(2_000,))


def measure(kind: str, sizes: Sizes, log: Log) -> None:
    """Gives each result for a database of ``kind`` to ``log``. Raises `BenchmarkError`."""
    sys.path.append(str(ROOT / "jepsen-style"))
    servers = importlib.import_module("sql_servers")
    if not servers.is_installed(kind):
        raise BenchmarkError(f"the server of {kind} is not installed: install it, or leave it out with --parts")
    with ExitStack() as stack:
        url = stack.enter_context(servers.sql_server(kind)).create_database()
        engine = servers.engine_for(url, isolation_level="AUTOCOMMIT")
        stack.callback(engine.dispose)
        cluster = LanyingCluster(stack.enter_context(process_group()))
        cluster.start_all()
        _start_relay(cluster, url)
        messages = stack.enter_context(stack.enter_context(sync.connect(cluster.servers)).subscribe(TOPIC))
        run = OutboxRun(kind, cluster, stack.enter_context(engine.connect()), messages)
        run.single_rows(1)  # the relay has started
        log(f"{kind}, one row at a time: {format_metrics(run.single_rows(sizes.single_rows))}")
        steady = run.steady_load(sizes.rows_per_s, sizes.seconds)
        log(f"{kind}, {sizes.rows_per_s:,} rows a second for {sizes.seconds} s: {format_metrics(steady)}")
        for rows in sizes.backlogs:
            log(f"{kind}, a backlog of {rows:,} rows: {format_metrics(run.backlog(rows))}")


def _start_relay(cluster: LanyingCluster, url: str) -> None:
    from lanyinglog.pusher.outbox.table import OutboxTable  # it needs the extra sql

    table = OutboxTable(url)
    table.create()
    table.database.engine.dispose()
    command = [sys.executable, "-m", "lanyinglog", "outbox", "run", "--database", url, "--server", cluster.servers]
    cluster.group.spawn("relay", command, environment={"PYTHONPATH": str(ROOT)})


class OutboxRun:
    """Each payload begins with its row's number, so the subscriber checks that each arrives once and in order."""

    def __init__(self, kind: str, cluster: LanyingCluster, connection: Any, messages: sync.Subscription) -> None:
        self._kind, self._group, self._connection, self._messages = kind, cluster.group, connection, messages
        self._inserted = self._received = 0

    def single_rows(self, rows: int) -> Metrics:
        """The time from the start of a transaction, which is one statement, until the subscriber has its row."""
        latencies = []
        for _ in range(rows):
            time.sleep(random.uniform(0, PAUSE_S_MAX))
            began = time.perf_counter()
            self._insert(1)
            latencies += [at - began for at in self._arrivals(1)]
        return _quantiles(latencies)

    def steady_load(self, rows_per_s: int, seconds: int) -> Metrics:
        """A row's latency counts from when its transaction was due, so a writer that falls behind hides nothing."""
        rows, began = rows_per_s * seconds, time.perf_counter()
        due = [began + at / rows_per_s for at in range(0, rows, TRANSACTION_ROWS)]

        def write() -> None:
            for at in due:
                time.sleep(max(0.0, at - time.perf_counter()))
                self._insert(TRANSACTION_ROWS)

        with ThreadPoolExecutor(1) as pool:
            writing = pool.submit(write)
            arrivals = list(self._arrivals(rows))
            writing.result()
        latencies = [at - due[number // TRANSACTION_ROWS] for number, at in enumerate(arrivals)]
        return {"rows/s": rows / (arrivals[-1] - began), **_quantiles(latencies)}

    def backlog(self, rows: int) -> Metrics:
        """The rows are inserted while the relay is stopped."""
        with self._group.frozen("relay"):
            self._insert(rows)
            relay_s, all_s, began = self._group.cpu_s("relay"), self._group.cpu_s(), time.perf_counter()
        seconds = max(self._arrivals(rows)) - began
        relay_s, all_s = self._group.cpu_s("relay") - relay_s, self._group.cpu_s() - all_s
        cpu = {"us CPU a row in the relay": relay_s / rows * 1e6, "in the nodes": (all_s - relay_s) / rows * 1e6}
        return {"rows/s": rows / seconds, **cpu, "MB in the relay": self._group.memory_bytes("relay") / 1e6}

    def _insert(self, rows: int) -> None:
        """The server makes up the rows, so that the writer takes little of the machine."""
        numbers = _NUMBERS[self._kind].format(first=self._inserted + 1, last=self._inserted + rows)
        self._inserted += rows
        self._connection.exec_driver_sql(
            f"INSERT INTO lanyinglog_outbox (topic, payload) SELECT '{TOPIC}',"
            f" RPAD(CONCAT(seq, ' '), {PAYLOAD_BYTES}, MD5(CONCAT(seq, ''))) FROM {numbers} ORDER BY seq"
        )

    def _arrivals(self, rows: int) -> Iterator[float]:
        """Yields the time at which each of the next ``rows`` arrives."""
        last = self._received + rows
        while self._received < last:
            try:
                batch = self._messages.next_batch(STALLED_S_MAX)
            except TimeoutError:
                raise BenchmarkError(f"the relay has stalled: {self._group.log_tail('relay')}") from None
            now = time.perf_counter()
            for message in batch:
                self._received += 1
                if not message.payload.startswith(b"%d " % self._received):
                    raise BenchmarkError(f"row {self._received} was due, but {message.payload[:12]!r} came")
                yield now


def _quantiles(latencies: list[float]) -> Metrics:
    return {name: value for name, value in latency_metrics(latencies).items() if name in ("p50 ms", "p99 ms")}


PARTS = {kind: partial(measure, kind) for kind in _NUMBERS}
