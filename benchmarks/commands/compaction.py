"""``python benchmarks compaction``: what old messages cost once they are compacted, on three nodes.

The part ``aging`` runs a shop for three years, with 28 days in each second. Orders of 200 bytes of JSON are kept, chat
lives for 180 days, and the bookkeeping of each order's notification for 28. Each second it sets the rules again and
requests a compaction, in the place of the minute and the hour that a node would wait. For three more years it writes
only topics that expire.

The part ``large`` writes a million orders, 20 for each user, 100 in an entry. Only the older half is compacted, and
reads alternate between the halves, because a shared machine's speed drifts. No expired messages lie between the
uncompacted orders, which favours them. Then the newer half is the backlog that is compacted beside publishes.
"""

from __future__ import annotations

import json
import os
import random
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from statistics import median
from typing import Any

import trio

import lanyinglog
from benchmarks.harness.samples import latency_metrics
from benchmarks.harness.turns import Log
from benchmarks.pace import paced
from benchmarks.processes import READY_S_MAX, BenchmarkError, accepts, process_group
from benchmarks.schedule import Schedule, latency_s, now_ns
from benchmarks.systems.lanyinglog import LanyingCluster
from lanyinglog.format.batch import encode_batch, encode_in_parts
from lanyinglog.wire.replies import Acked
from lanyinglog.wire.requests import Publish

ORDER_BYTES = 200
USER_ORDERS = 20
YEAR_S = 13
AGES_S = {"chat.>": 6, "push.>": 1}
"""180 and 28 days. The topics of ``push`` stand for those of ``$push``, to which only a pusher writes."""
ENTRY_ORDERS = 100
SHOP_ENTRY_ORDERS = 10
RATE = 1_000
GROWTH = 10
POLL_S = 0.1
COMPACTION_S_MAX = 600.0
_CITIES = ("Berlin", "Lisbon", "Oslo", "Chengdu", "Osaka", "Toronto", "Nairobi", "Lima")


@dataclass(frozen=True, slots=True)
class Sizes:
    """``orders_s`` is the shop's orders in 28 days. ``stored`` counts both halves of the large log."""

    years: int = 3
    orders_s: int = 600
    stored: int = 1_000_000
    restarts: int = 3
    replays: int = 9
    users: int = 200
    publish_s: float = 8.0


QUICK = Sizes(years=1, orders_s=100, stored=60_000, restarts=1, replays=3, users=20, publish_s=0.5)


def order_of(number: int, user: int, chance: random.Random) -> bytes:
    """`ORDER_BYTES` of JSON, with the random ids that a real order has."""
    order = {
        "order": number,
        "user": user,
        "sku": f"SKU-{chance.randrange(100_000):05}",
        "quantity": chance.randint(1, 5),
        "cents": chance.randrange(100, 100_000),
        "city": chance.choice(_CITIES),
        "payment": chance.randbytes(16).hex(),
        "note": "Please leave it with a neighbour if nobody is at home, or ring twice and wait. Thank you very much.",
    }
    return json.dumps(order, separators=(",", ":")).encode()[: ORDER_BYTES - 2] + b'"}'


class _Shop:
    """Writes to the log of ``client``, and has it compacted."""

    def __init__(self, client: lanyinglog.Client) -> None:
        self.client = client
        self.orders = 0
        self._chance = random.Random(1)
        self._producer, self._batches = os.urandom(16), 0

    async def write(self, messages: Sequence[tuple[str, bytes]]) -> None:
        """Stores ``messages`` as one entry."""
        self._batches += 1
        runs = [encode_in_parts(topic, [payload]) for topic, payload in messages]
        batch = encode_batch(self._producer, self._batches, runs)
        await self.client.ask_leader(Publish(batch), Acked, timeout=READY_S_MAX)

    def order(self, user: int) -> tuple[str, bytes]:
        self.orders += 1
        return f"orders.{user}", order_of(self.orders, user, self._chance)

    def expiring(self, user: int) -> list[tuple[str, bytes]]:
        """The chat about one order, and the bookkeeping of its notification."""
        text = json.dumps({"user": user, "id": self._chance.randbytes(16).hex(), "text": "Your order is here. " * 6})
        return [(topic, text.encode()) for topic in (f"chat.{user}", "push.notify", "push.inbox", "push.receipts")]

    async def trade(self, seconds: int, sizes: Sizes, *, has_orders: bool) -> None:
        users = sizes.years * YEAR_S * sizes.orders_s // USER_ORDERS
        for _ in range(seconds):
            ends_at = trio.current_time() + 1
            for _ in range(sizes.orders_s // SHOP_ENTRY_ORDERS):
                messages = []
                for user in self._chance.choices(range(users), k=SHOP_ENTRY_ORDERS):
                    if has_orders:
                        messages.append(self.order(user))
                    messages += self.expiring(user)
                await self.write(messages)
            await self.expire()
            await trio.sleep_until(ends_at)

    async def expire(self) -> None:
        """Has the watermarks moved, which a rule does at once when it is set."""
        for topics, age_s in AGES_S.items():
            await self.client.set_retention(topics=topics, age_s=age_s)
        await self.client.ask("log_compact")

    async def fill(self, users: range, orders: int) -> None:
        """Writes so many more ``orders``, for each of ``users`` in turn."""
        for _ in range(orders // ENTRY_ORDERS):
            await self.write([self.order(users[self.orders % len(users)]) for _ in range(ENTRY_ORDERS)])

    async def make_all_due(self) -> None:
        """Lets the next request turn all entries into blocks, by purging a message after them."""
        await self.write([("scrap", b"")])
        await self.client.purge("scrap")

    async def begin_compaction(self) -> int:
        return int((await self.client.ask("log_compact"))["request"])

    async def reports(self) -> list[dict[str, Any]]:
        return [row.get("health", {}).get("compaction", {}) for row in await self.client.status()]

    async def compact(self) -> None:
        await self.make_all_due()
        await self.wait_compacted(await self.begin_compaction())

    async def wait_compacted(self, request: int) -> None:
        deadline = trio.current_time() + COMPACTION_S_MAX
        while any(report.get("finished", 0) < request for report in await self.reports()):
            if trio.current_time() > deadline:
                raise BenchmarkError(f"the compaction has not ended: {await self.reports()}")
            await trio.sleep(POLL_S)


@contextmanager
def _cluster() -> Iterator[LanyingCluster]:
    with process_group() as group:
        cluster = LanyingCluster(group)
        cluster.start_all()
        yield cluster


# ------------------------------------------------------------------------------------------------------------ aging
async def _age(cluster: LanyingCluster, sizes: Sizes, log: Log) -> None:
    async with lanyinglog.connect(cluster.servers, timeout=READY_S_MAX) as client:
        shop = _Shop(client)
        await shop.trade(sizes.years * YEAR_S, sizes, has_orders=True)
        file_bytes = []
        for _ in range(3):
            file_bytes.append((await client.log_info())["file_bytes"])
            await shop.trade(sizes.years * YEAR_S // 3, sizes, has_orders=False)
        file_bytes.append((await client.log_info())["file_bytes"])
        await trio.sleep(max(AGES_S.values()))
        while (await client.log_info())["messages"] > shop.orders:
            await shop.expire()
            await trio.sleep(1)
        await shop.compact()
        info = await client.log_info()
    in_log, in_index = info["bytes"] / shop.orders, info["index_bytes"] / shop.orders
    log(
        f"disk for each of {shop.orders:,} old orders: {in_log + in_index:.0f} bytes, of which {in_index:.0f} are"
        " its index (aim: at most 300)"
    )
    log(
        f"the file in as long again without orders: {', '.join(f'{size / 1e6:.1f}' for size in file_bytes)} MB;"
        f" {file_bytes[-1] / file_bytes[1] - 1:+.1%} after its first third (aim: it stops growing)"
    )


def aging(sizes: Sizes, log: Log) -> None:
    with _cluster() as cluster:
        trio.run(_age, cluster, sizes, log)


# ------------------------------------------------------------------------------------------------------------ large
def _restart(cluster: LanyingCluster, name: str) -> float:
    """Returns the seconds until the node serves the whole log again."""
    last_seq = max(row["last_seq"] for row in cluster.status().values())
    cluster.group.kill(name)
    began = time.perf_counter()
    cluster.start(name)
    cluster.group.wait(partial(accepts, int(cluster.address_of(name).rpartition(":")[2])), what=name)
    cluster.group.wait(lambda: cluster.status().get(name, {}).get("last_seq") == last_seq, what=f"the log of {name}")
    return time.perf_counter() - began


def _restarted_follower(cluster: LanyingCluster, times: int) -> tuple[str, float, int]:
    """Restarts a follower so many ``times``. Returns its name, the median seconds of a restart, and its memory."""
    leader = cluster.leader()
    name = next(name for name in cluster.nodes if name != leader)
    seconds = median(_restart(cluster, name) for _ in range(times))
    cluster.group.wait_quiet()
    return name, seconds, cluster.group.memory_bytes(name)


async def _medians_ms(pairs: Sequence[Sequence[Callable[[], Awaitable[None]]]]) -> str:
    """Runs the read of compacted orders and that of uncompacted ones of each pair, and describes their times."""
    took: tuple[list[float], ...] = [], []
    for pair in pairs:
        for read, times in zip(pair, took, strict=True):
            began = time.perf_counter()
            await read()
            times.append(time.perf_counter() - began)
    compacted, plain = (median(times) * 1e3 for times in took)
    return f"{compacted:.2f} ms compacted, {plain:.2f} ms not; ratio {compacted / plain:.2f} (aim: at most 2)"


async def _compare_reads(server: str, sizes: Sizes, log: Log) -> None:
    half, users = sizes.stored // 2, sizes.stored // 2 // USER_ORDERS
    length = half // (sizes.replays + 1)
    async with lanyinglog.connect(server, timeout=READY_S_MAX) as client:

        async def replay(start: int) -> None:
            async with client.subscribe("orders.>", start=start, until=start + length - 1) as subscription:
                found = sum([len(batch) async for batch in subscription.batches()])
            if found < length - 2:  # two seqs of the log are purged
                raise BenchmarkError(f"a replay of {length} orders has {found}")

        async def read_user(user: int) -> None:
            page = await client.history(f"orders.{user}", limit=USER_ORDERS)
            if len(page.messages) != USER_ORDERS:
                raise BenchmarkError(f"user {user} has {len(page.messages)} orders")

        starts = [1 + number * length for number in range(sizes.replays)]
        replays = [(partial(replay, start), partial(replay, start + half + 2)) for start in starts]
        log(f"replay of {length:,} orders: {await _medians_ms(replays)}")
        chosen = random.Random(1).sample(range(users), sizes.users)
        pages = [(partial(read_user, user), partial(read_user, users + user)) for user in chosen]
        log(f"a user's {USER_ORDERS} orders among {sizes.stored:,}: {await _medians_ms(pages)}")


async def _publish_p99_ms(client: lanyinglog.Client, seconds: float) -> float:
    took = []

    async def publish(payload: bytes) -> None:
        await client.publish("clicks", payload)
        took.append(latency_s(payload, now_ns()))

    async with trio.open_nursery() as tasks:
        async for payloads in paced(Schedule.lasting(seconds, rate=RATE), ORDER_BYTES):
            for payload in payloads:
                tasks.start_soon(publish, payload)
    return latency_metrics(took)["p99 ms"]


async def _compare_publishes(shop: _Shop, sizes: Sizes, log: Log) -> None:
    await shop.make_all_due()
    await _publish_p99_ms(shop.client, sizes.publish_s)  # to warm up, and for the count of messages after the purge
    alone = await _publish_p99_ms(shop.client, sizes.publish_s)
    await shop.begin_compaction()
    beside = await _publish_p99_ms(shop.client, sizes.publish_s)
    log(
        f"p99 of a publish at {RATE:,} a second: {beside:.2f} ms beside a compaction, {alone:.2f} ms without;"
        f" ratio {beside / alone:.2f} (aim: at most 2)"
    )
    if any(report.get("stage") != "compacting" for report in await shop.reports()):
        log("  the backlog did not last for all of those publishes, so the ratio may be too low")


async def _large(cluster: LanyingCluster, sizes: Sizes, log: Log) -> None:
    half, users = sizes.stored // 2, sizes.stored // 2 // USER_ORDERS
    async with lanyinglog.connect(cluster.servers, timeout=READY_S_MAX) as client:
        shop = _Shop(client)
        for orders in (half // GROWTH, half):
            await shop.fill(range(users), orders - shop.orders)
            await shop.compact()
            _, seconds, memory = await trio.to_thread.run_sync(_restarted_follower, cluster, sizes.restarts)
            info = await client.log_info()
            log(
                f"{orders:,} orders in {info['bytes'] / 1e6:.1f} MB of blocks: a restart takes {seconds:.2f} s and"
                f" {memory / 1e6:.1f} MB of memory; the index has {info['index_bytes'] / 1e6:.1f} MB"
            )
        await shop.fill(range(users, 2 * users), half)
        await trio.to_thread.run_sync(cluster.group.wait_quiet, READY_S_MAX)
        # After a restart, the node has neither half in its own memory.
        name, seconds, memory = await trio.to_thread.run_sync(_restarted_follower, cluster, sizes.restarts)
        log(f"with {half:,} more, uncompacted: a restart takes {seconds:.2f} s and {memory / 1e6:.1f} MB of memory")
        await _compare_reads(cluster.address_of(name), sizes, log)
        await _compare_publishes(shop, sizes, log)


def large(sizes: Sizes, log: Log) -> None:
    with _cluster() as cluster:
        trio.run(_large, cluster, sizes, log)


PARTS = {"aging": aging, "large": large}
