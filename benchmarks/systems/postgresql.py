"""PostgreSQL with two standbys, of which one must have synced a commit, as in Raft.

Its client is pgbench, and psycopg for blocking processes.
"""

from __future__ import annotations

import contextlib
import os
import re
import shutil
import subprocess
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

from benchmarks.harness.rented_machines import RentedGroup
from benchmarks.loads.shop import order_from_processes
from benchmarks.processes import READY_S_MAX, BenchmarkError, ProcessGroup, process_group
from benchmarks.system import NODES, STOCK, THANKS, Cluster, System

_USER = "nobody" if os.geteuid() == 0 else None  # the server refuses to run as root
_TABLES = """
CREATE TABLE stock (product int PRIMARY KEY, items int CHECK (items >= 0));
CREATE TABLE orders (id bigserial PRIMARY KEY, buyer int, body text);
CREATE TABLE notifications (id bigserial PRIMARY KEY, buyer int, body text);
CREATE TABLE invoices (number bigint PRIMARY KEY);
"""
SELL = "UPDATE stock SET items = items - 1 WHERE product = %s"
_ORDER = f"""\\set product :client_id % :products
BEGIN;
UPDATE stock SET items = items - 1 WHERE product = :product;
INSERT INTO orders (buyer, body) VALUES (:client_id, 'tea');
INSERT INTO notifications (buyer, body) VALUES (:client_id, '{THANKS}');
COMMIT;
"""


def _programs() -> Path | None:
    """The directory of the server's programs. Debian keeps them out of the PATH."""
    found = shutil.which("initdb") or max(Path("/usr/lib/postgresql").glob("*/bin/initdb"), default=None)
    return None if found is None else Path(found).resolve().parent


def _address(port: int) -> Sequence[str]:
    return "--host=127.0.0.1", f"--port={port}", "--username=postgres"


class PostgresCluster(Cluster):
    def __init__(self, group: ProcessGroup) -> None:
        super().__init__(group)
        self._ports = [group.reserve_port() for _ in range(NODES)]
        self._primary = _address(self._ports[0])
        self.url = f"postgresql://postgres@127.0.0.1:{self._ports[0]}/postgres"

    def start_all(self) -> None:
        if _USER is not None:
            shutil.chown(self.group.directory, _USER)
        self._run("initdb", "n0", "--username=postgres", "--auth=trust", "--no-sync", "--no-locale", "-EUTF8")
        self._start(0)
        self.group.wait(lambda: self._standbys() == 0, what="the primary")
        source = _address(self.group.port_for_peers(self._ports[0]))  # a standby streams from its backup's source
        for number in range(1, NODES):
            self._run("pg_basebackup", *source, f"--pgdata=n{number}", "--write-recovery-conf", "-cfast")
            self._start(number)
        self.group.wait(lambda: self._standbys() == NODES - 1, what="the standbys")
        self.create_tables()

    def create_tables(self) -> None:
        """Creates the shop's tables."""
        self.sql(_TABLES)

    def restock(self, products: int) -> None:
        """Removes all orders, and fills the stock of ``products``."""
        self.sql("TRUNCATE stock, orders, notifications")
        self.sql(f"INSERT INTO stock SELECT generate_series(0, {products - 1}), {STOCK}")

    def items_sold(self) -> int:
        """The items that have left the stock since `restock`."""
        return int(self.sql(f"SELECT sum({STOCK} - items) FROM stock"))

    def _start(self, number: int) -> None:
        listen = ("-h", "127.0.0.1", "-p", str(self._ports[number]), "-k", "")
        command = [f"{_programs()}/postgres", "-D", f"n{number}", *listen, "--synchronous-standby-names=ANY 1 (*)"]
        self.group.spawn(f"n{number}", command, user=_USER)

    def _standbys(self) -> int | None:
        with contextlib.suppress(BenchmarkError):
            return int(self.sql("SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'quorum'"))
        return None

    def order(self, buyers: int, products: int, seconds: int) -> float:
        self.restock(products)
        load = (f"--client={buyers}", f"--time={seconds}", f"--define=products={products}", "--protocol=prepared")
        report = self._run("pgbench", *self._primary, *load, "--no-vacuum", "--file=-", "postgres", text=_ORDER)
        found = re.search(r"actually processed: (\d+).*\ntps = ([\d.]+)", report, re.DOTALL)
        gone = self.items_sold()
        if found is None or int(found[1]) != gone:
            raise BenchmarkError(f"{gone} items have left the stock, and pgbench says: {report}")
        return float(found[2])

    def order_blocking(self, processes: int, seconds: float) -> float:
        import psycopg

        @contextlib.contextmanager
        def connect(buyer: int) -> Iterator[Callable[[], None]]:
            def order() -> None:
                connection.execute(SELL, [buyer])
                connection.execute("INSERT INTO orders (buyer, body) VALUES (%s, %s)", [buyer, "tea"])
                connection.execute("INSERT INTO notifications (buyer, body) VALUES (%s, %s)", [buyer, THANKS])
                connection.commit()

            with psycopg.connect(self.url) as connection:
                yield order

        self.restock(processes)
        sold, rate = order_from_processes(connect, processes, seconds)
        if (gone := self.items_sold()) != sold:
            raise BenchmarkError(f"{sold} orders have taken {gone} items from the stock")
        return rate

    def sql(self, statements: str) -> str:
        """Runs ``statements`` on the primary, and returns the rows as lines."""
        return self._run("psql", *self._primary, "-XAtqc", statements)

    def _run(self, program: str, *arguments: str, text: str = "") -> str:
        """Without the user's environment, whose variables could name another server."""
        command, directory = [f"{_programs()}/{program}", *arguments], self.group.directory
        done = subprocess.run(
            command,
            input=text,
            cwd=directory,
            user=_USER,
            env={},
            capture_output=True,
            text=True,
            timeout=READY_S_MAX,
            check=False,
        )
        if done.returncode:
            raise BenchmarkError(f"{program}: {done.stderr.strip()[-500:]}")
        return done.stdout.strip()


class Postgres(System):
    """A primary and two standbys."""

    name = "postgresql"
    client = "pgbench, with prepared statements; psycopg in blocking processes"
    durability = "fdatasync on the primary and on one of 2 standbys before the acknowledgement"
    scenarios = frozenset({"order", "rented-order"})

    def missing(self) -> list[str]:
        return [] if _programs() else ["PostgreSQL's server (apt-get install postgresql)"]

    def version(self) -> str:
        return subprocess.check_output([f"{_programs()}/postgres", "--version"], text=True).strip()

    def running(self) -> contextlib.AbstractContextManager[Cluster]:
        return self._running(ProcessGroup)

    def running_rented(self, *, tls: bool) -> contextlib.AbstractContextManager[Cluster]:
        assert not tls, "its only scenario has none"
        return self._running(RentedGroup)

    @contextlib.contextmanager
    def _running(self, machines: type[ProcessGroup]) -> Iterator[Cluster]:
        with process_group(machines) as group:
            cluster = PostgresCluster(group)
            cluster.start_all()
            yield cluster


SYSTEMS: Sequence[System] = (Postgres(),)
