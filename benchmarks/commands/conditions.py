"""``python benchmarks conditions``: conditional writes beside JetStream and etcd, and in a log of ten times the size.

No write that is measured has a conflict. The clusters stay up and take turns, because the speed of a shared machine
drifts.

Writes have 100 bytes. In each system, a majority of three syncs before the reply. One that is not installed is skipped.

- lanyinglog uses ``put`` with ``if_seq``, and ``publish`` with ``if_last_seq``, through its Python client.
- JetStream, 2.10 or newer and with ``sync_interval: always``, uses ``update`` of a key-value bucket, and a publish with
  ``Nats-Expected-Last-Subject-Sequence``, through nats-py.
- etcd uses a transaction that compares ``mod_revision``, through grpcio.

Each client has its own connection to the leader, and all run in one process. Before it is measured, each sends an
outdated condition, which must be refused. ``--parts`` selects:

- ``compare`` has one client alternate between plain and conditional writes, and ``times plain`` is the ratio of their
  medians. Then 100 clients have one conditional put in flight each, on a key of their own. The libraries differ in cost
  and share the cores with the servers, so CPU time is given for both sides. lanyinglog and JetStream are measured once
  more with small clients that send the protocol's bytes.
- ``growth`` measures lanyinglog alone, with 50,000 rows and as many messages in one cluster, and ten times that in the
  other. A topic has four messages. One client, and then 100, write to the rows and topics in random order, each on the
  condition of its last seq. The first condition on each reaches back to the load. None is used twice before all have
  had their turn, which happens sooner in the smaller cluster.
"""

from __future__ import annotations

import asyncio
import random
import time
from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import AsyncExitStack, ExitStack
from dataclasses import dataclass
from functools import partial
from itertools import count
from statistics import median

import lanyinglog
from benchmarks.harness.rounds import OURS
from benchmarks.harness.samples import quantile
from benchmarks.harness.turns import Log, take_turns
from benchmarks.measurements import batches_of
from benchmarks.processes import READY_S_MAX, BenchmarkError, ProcessGroup, process_group
from benchmarks.raw_clients import PAYLOAD, TABLE, row_key, user_topic
from benchmarks.scenario import Metrics
from benchmarks.systems.conditional_writers import (
    PUBLISH,
    PUT,
    RAW_PUT,
    EtcdStore,
    LanyingStore,
    NatsStore,
    Refused,
    Store,
    Write,
)
from lanyinglog.format import tables

STORES: dict[str, type[Store]] = {OURS: LanyingStore, "JetStream": NatsStore, "etcd": EtcdStore}
GROWTH = 10
MESSAGES_PER_TOPIC = 4
_key_numbers = count()

Keys = deque[tuple[str, int]]
"""Keys or topics with their seqs. A write takes the first, and puts it back as the last, so no two writes share one."""


@dataclass(frozen=True, slots=True)
class Sizes:
    """``seconds`` is the length of a round. ``stored`` is the number of rows, and of messages, in the smaller log."""

    rounds: int = 3
    seconds: float = 1.5
    clients: int = 100
    stored: int = 50_000


QUICK = Sizes(rounds=1, seconds=0.5, stored=2_000)


@dataclass(frozen=True, slots=True)
class Target:
    """A cluster and a kind of client. Without ``keys``, each client creates a key of its own."""

    store: Store
    kind: str
    keys: Keys | None = None

    @property
    def group(self) -> ProcessGroup:
        return self.store.group


Load = Callable[[Sequence[Write], Keys, ProcessGroup], Awaitable[Metrics]]


def _started(stack: ExitStack, new: type[Store]) -> Store:
    store = new(stack.enter_context(process_group()))
    store.start_all()
    return store


def measure(load: Load, clients: int, target: Target) -> Metrics:
    """Connects the clients, and then runs ``load``."""
    connect = target.store.connector(target.kind)

    async def run() -> Metrics:
        async with AsyncExitStack() as stack:
            writers = [await stack.enter_async_context(connect()) for _ in range(clients)]
            own = deque(await asyncio.gather(*map(new_key, writers)))
            return await load(writers, own if target.keys is None else target.keys, target.group)

    return asyncio.run(run())


async def new_key(write: Write) -> tuple[str, int]:
    """Warms a client up. A system that does not test its conditions would be fast, so that is an error."""
    key = f"user.own{next(_key_numbers)}"
    first = await write(key, None)
    second = await write(key, first)
    try:
        await write(key, first)
    except Refused:
        return key, second
    raise BenchmarkError("a write with an outdated condition was stored")


async def _timed(write: Write, keys: Keys, *, conditional: bool) -> float:
    key, seq = keys.popleft()
    began = time.perf_counter()
    keys.append((key, await write(key, seq if conditional else None)))
    return time.perf_counter() - began


async def alternating(seconds: float, writers: Sequence[Write], keys: Keys, _: ProcessGroup) -> Metrics:
    """One client alternates between plain and conditional writes, so that both meet the same machine."""
    (write,), ends = writers, time.perf_counter() + seconds
    plain: list[float] = []
    conditional: list[float] = []
    while not plain or time.perf_counter() < ends:
        plain.append(await _timed(write, keys, conditional=False))
        conditional.append(await _timed(write, keys, conditional=True))
    return {
        "ms plain": median(plain) * 1e3,
        "ms conditional": median(conditional) * 1e3,
        "times plain": median(conditional) / median(plain),
    }


async def closed_loop(seconds: float, writers: Sequence[Write], keys: Keys, group: ProcessGroup) -> Metrics:
    """Each client has one conditional write in flight."""
    took: list[float] = []

    async def repeat(write: Write) -> None:
        while not took or time.perf_counter() < began + seconds:
            took.append(await _timed(write, keys, conditional=True))

    nodes_s, own_s, began = group.cpu_s(), time.process_time(), time.perf_counter()
    await asyncio.gather(*map(repeat, writers))
    rate, own_s = len(took) / (time.perf_counter() - began), time.process_time() - own_s
    took.sort()
    return {
        "a second": rate,
        "p50 ms": quantile(took, 0.5) * 1e3,
        "p99 ms": quantile(took, 0.99) * 1e3,
        "us CPU in the nodes": (group.cpu_s() - nodes_s) / len(took) * 1e6,
        "us CPU in the clients": own_s / len(took) * 1e6,
    }


def compare(sizes: Sizes, log: Log) -> None:
    with ExitStack() as stack:
        stores: dict[str, Store] = {}
        for name, new in STORES.items():
            if missing := new.missing():
                log(f"{name} is skipped, because it needs {' and '.join(missing)}")
            else:
                stores[name] = _started(stack, new)
                log(f"{name}: {stores[name].description}")
        single = partial(measure, partial(alternating, sizes.seconds), 1)
        many = partial(measure, partial(closed_loop, 2 * sizes.seconds), sizes.clients)
        for title, kind, load in (
            ("one put at a time, p50", PUT, single),
            ("one publish at a time, p50", PUBLISH, single),
            (f"conditional puts of {sizes.clients} clients with a key each, through client libraries", PUT, many),
            ("the same without libraries", RAW_PUT, many),
        ):
            targets = {name: Target(store, kind) for name, store in stores.items() if kind in store.kinds}
            take_turns(title, targets, load, sizes.rounds, log)


async def _fill(servers: str, stored: int) -> Mapping[str, Keys]:
    """Stores rows and then messages, ``stored`` of each. Returns the keys and the topics in random order."""
    async with lanyinglog.connect(servers, timeout=READY_S_MAX) as client:

        async def store(name_of: Callable[[int], str], message_of: Callable[[str], Iterable[object]]) -> Keys:
            seqs: dict[str, int] = {}
            for numbers in batches_of(range(stored)):
                names = [name_of(number) for number in numbers]
                seqs.update(zip(names, count((await client.publish_batch(map(message_of, names))).first_seq)))
            return deque(random.Random(1).sample(list(seqs.items()), len(seqs)))

        topics = stored // MESSAGES_PER_TOPIC
        return {
            PUT: await store(row_key, lambda key: tables.put(TABLE, key, PAYLOAD)),
            PUBLISH: await store(lambda number: user_topic(number % topics), lambda topic: (topic, PAYLOAD)),
        }


def growth(sizes: Sizes, log: Log) -> None:
    """Conditions on rows and topics in random order. The first on each reaches back to when the log was loaded."""
    with ExitStack() as stack:
        filled = {}
        for stored in (GROWTH * sizes.stored, sizes.stored):
            store = _started(stack, LanyingStore)
            filled[f"{stored:,}"] = store, asyncio.run(_fill(store.servers, stored))
        for store, _ in filled.values():
            store.group.wait_quiet(READY_S_MAX)
        for kind, what in ((PUT, "rows"), (PUBLISH, "messages")):
            targets = {f"{size} {what}": Target(store, kind, keys[kind]) for size, (store, keys) in filled.items()}
            for clients in (1, sizes.clients):
                load = partial(measure, partial(closed_loop, sizes.seconds), clients)
                take_turns(f"conditional {kind}, {clients} at a time", targets, load, sizes.rounds, log)


PARTS = {"compare": compare, "growth": growth}
