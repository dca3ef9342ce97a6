"""PgQueuer and Procrastinate: job queues for Python, on the replicated PostgreSQL of `postgresql`.

Both enqueue a job in the order's transaction. Their worker commits the invoice, and the library records the job's end
in a later commit. So a job may run twice, and its insert ignores a duplicate. Each class names the advice that it takes
from its library's manual. Everything else has its default.

The libraries are imported only when they are measured, because nothing else in the project needs them.
"""

from __future__ import annotations

import contextlib
import importlib.metadata
import importlib.util
from collections.abc import AsyncIterator, Callable, Collection, Coroutine, Iterator, Sequence
from typing import TYPE_CHECKING, Any, TypeVar

from benchmarks.loads.shop import BUYERS, SLOTS, Order, Shop
from benchmarks.processes import ProcessGroup, process_group
from benchmarks.system import Cluster, System
from benchmarks.systems.postgresql import SELL, Postgres, PostgresCluster

if TYPE_CHECKING:
    import procrastinate

T = TypeVar("T")
TASK = "bill"
BATCH_SIZE = 25
_BILL = "INSERT INTO invoices VALUES (%s) ON CONFLICT DO NOTHING"


class QueueShop(Shop):
    """A shop whose stock, jobs and invoices are in one database."""

    def __init__(self, cluster: PostgresCluster) -> None:
        self._cluster = cluster
        cluster.sql("DROP SCHEMA public CASCADE; CREATE SCHEMA public")
        cluster.create_tables()
        cluster.restock(BUYERS)

    def invoices(self) -> Collection[int]:
        return [int(number) for number in self._cluster.sql("SELECT number FROM invoices").split()]

    def items_sold(self) -> int:
        return self._cluster.items_sold()


class PgQueuerShop(QueueShop):
    """PgQueuer, as its guide "Performance Tuning" advises.

    Buyers have a pool of asyncpg, and the worker fetches on a connection of its own. It fetches larger batches, because
    the jobs are short. The tables have the settings of ``pgq autovac``, and stay durable. The event loop is uvloop, as
    under ``pgq run``.
    """

    def __init__(self, cluster: PostgresCluster) -> None:
        super().__init__(cluster)
        self.run(self._install())

    def run(self, main: Coroutine[Any, Any, T]) -> T:
        import uvloop

        return uvloop.run(main)

    async def _install(self) -> None:
        import asyncpg
        from pgqueuer import AsyncpgDriver, Queries

        connection = await asyncpg.connect(self._cluster.url)
        queries = Queries(AsyncpgDriver(connection))
        await queries.install()
        await queries.optimize_autovacuum()
        await connection.close()

    @contextlib.asynccontextmanager
    async def buying(self) -> AsyncIterator[Order]:
        import asyncpg
        from pgqueuer import AsyncpgDriver, Queries

        async def order(product: int, number: int) -> None:
            async with pool.acquire() as connection, connection.transaction():
                await connection.execute(SELL % "$1", product)
                await Queries(AsyncpgDriver(connection)).enqueue(TASK, b"%d" % number)

        async with asyncpg.create_pool(self._cluster.url, min_size=BUYERS, max_size=BUYERS) as pool:
            yield order

    async def work(self, report_invoice: Callable[[int], None]) -> None:
        import asyncpg
        from pgqueuer import Job, PgQueuer

        async def bill(job: Job) -> None:
            assert job.payload is not None
            number = int(job.payload)
            await pool.execute(_BILL % "$1", number)
            report_invoice(number)

        async with asyncpg.create_pool(self._cluster.url, min_size=SLOTS, max_size=SLOTS) as pool:
            queue = PgQueuer.from_asyncpg_connection(await asyncpg.connect(self._cluster.url))
            queue.entrypoint(TASK)(bill)
            await queue.run(batch_size=BATCH_SIZE)  # the pool limits the slots, which costs less than a limit in SQL


class ProcrastinateShop(QueueShop):
    """Procrastinate, as its guides for production advise.

    The task is async, and the worker runs jobs concurrently. They are short, so its pool has a connection for each, and
    one more. It keeps ``LISTEN/NOTIFY``. Buyers defer a job on the connection of their transaction.
    """

    def __init__(self, cluster: PostgresCluster) -> None:
        from procrastinate.schema import SchemaManager

        super().__init__(cluster)
        cluster.sql(SchemaManager.get_schema())

    def _app(self, connections: int) -> procrastinate.App:
        from procrastinate import App, PsycopgConnector

        return App(connector=PsycopgConnector(conninfo=self._cluster.url, min_size=connections, max_size=connections))

    @contextlib.asynccontextmanager
    async def buying(self) -> AsyncIterator[Order]:
        from psycopg_pool import AsyncConnectionPool

        async def order(product: int, number: int) -> None:
            async with pool.connection() as connection:
                await connection.execute(SELL, [product])
                await app.configure_task(TASK, connection=connection).defer_async(number=number)

        pool = AsyncConnectionPool(self._cluster.url, min_size=BUYERS, open=False)
        async with pool, self._app(1).open_async() as app:
            await pool.wait()
            yield order

    async def work(self, report_invoice: Callable[[int], None]) -> None:
        from psycopg_pool import AsyncConnectionPool

        async def bill(number: int) -> None:
            async with pool.connection() as connection:
                await connection.execute(_BILL, [number])
            report_invoice(number)

        pool = AsyncConnectionPool(self._cluster.url, min_size=SLOTS, kwargs={"autocommit": True}, open=False)
        async with pool, self._app(SLOTS + 1).open_async() as app:
            await pool.wait()
            app.task(name=TASK)(bill)
            await app.run_worker_async(concurrency=SLOTS)


class QueueCluster(PostgresCluster):
    """PostgreSQL with the shops of one job queue."""

    def __init__(self, group: ProcessGroup, shop: Callable[[PostgresCluster], Shop]) -> None:
        super().__init__(group)
        self._shop = shop

    def new_shop(self) -> Shop:
        return self._shop(self)


class JobQueue(System):
    """The library ``name`` with its ``driver``, on a primary and two standbys."""

    durability = Postgres.durability
    scenarios = frozenset({"invoice"})

    def __init__(self, name: str, shop: Callable[[PostgresCluster], Shop], *, driver: str, client: str) -> None:
        self.name = name
        self.client = client
        self._shop = shop
        self._packages = name, driver

    def missing(self) -> list[str]:
        absent = [package for package in self._packages if importlib.util.find_spec(package) is None]
        return [*Postgres().missing(), *(f"{package} (pip install {package})" for package in absent)]

    def version(self) -> str:
        libraries = [f"{package} {importlib.metadata.version(package)}" for package in self._packages]
        return ", ".join([*libraries, Postgres().version()])

    @contextlib.contextmanager
    def running(self) -> Iterator[Cluster]:
        with process_group() as group:
            cluster = QueueCluster(group, self._shop)
            cluster.start_all()
            yield cluster


SYSTEMS: Sequence[System] = (
    JobQueue("pgqueuer", PgQueuerShop, driver="asyncpg", client="asyncpg under uvloop"),
    JobQueue("procrastinate", ProcrastinateShop, driver="psycopg", client="psycopg under asyncio"),
)
