"""Measures how long it takes to read one user's messages in a large log, and what such reads do to publishes.

``--sizes`` are the messages in the log. Each user gets 20, in batches of 1,000 users. They are spread evenly over the
part of the log that was loaded last, and each read picks a random user of that part. lanyinglog subscribes from the
first message, or with ``start=-50``. JetStream can't start at a subject's last N messages. It answers both with a
batched direct get from the first message, and is also measured with a new consumer for each read.

Then one client publishes a message at a time: alone, and while eight connections read 200 different inboxes a second
from the leader. If ``inboxes/s`` is lower, the system did not keep up.
"""

from __future__ import annotations

import random
import statistics
import time
from collections import Counter, defaultdict
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from functools import partial

from benchmarks.harness.background import in_background
from benchmarks.measurements import Baselines, batches_of, one_at_a_time, ratio, single_publishes, within
from benchmarks.processes import BenchmarkError
from benchmarks.raw_clients import BROADCAST, InboxRead, TopicClient, user_topic
from benchmarks.scenario import Metrics, Scale, Scenario, Variant
from benchmarks.system import Cluster

MESSAGES = 20
"""Messages in each inbox."""
READS_PER_S = 200
READERS = 8
"""Connections that share those reads."""
OVERLAP_S = 0.5
"""The readers begin before the publishes, and end after them, by this time in all."""
JETSTREAM = frozenset({"nats-always", "nats-default"})


class _Inboxes:
    """The users of each cluster. Each load adds new users, whose messages are spread evenly over that load."""

    def __init__(self) -> None:
        self._messages: Counter[Cluster] = Counter()
        self._users: defaultdict[Cluster, range] = defaultdict(lambda: range(0))
        self._baselines = Baselines()
        self._random = random.Random(1)

    def grow(self, size: int, cluster: Cluster, scale: Scale) -> None:
        first = self._messages[cluster]  # above all earlier users, even if their load was cut short
        users = range(first, first + max(1, (size - first) // MESSAGES))
        with closing(cluster.topic_client()) as client:
            for _ in range(MESSAGES):
                users = users[: client.load(within(scale.load_s_max / MESSAGES, batches_of(users)))]
                self._messages[cluster] += len(users)
        self._users[cluster] = users

    def read(self, how: InboxRead, is_first: bool, cluster: Cluster, scale: Scale) -> Metrics:
        users = self._users[cluster]
        with closing(cluster.topic_client()) as client:
            cost = one_at_a_time(cluster, lambda: _read(client, self._random.choice(users), how), scale.pick(1.0, 0.2))
        figures = {**cost.metrics(), "messages": self._messages[cluster]}
        if is_first:
            self._baselines.add(cluster, {f"{how.name} p50": cost.p50_ms, f"{how.name} CPU": cost.cpu_ms})
            return figures
        return {
            **figures,
            **ratio("p50 ratio", cost.p50_ms, self._baselines.median(cluster, f"{how.name} p50")),
            **ratio("CPU ratio", cost.cpu_ms, self._baselines.median(cluster, f"{how.name} CPU")),
        }

    def publish(self, cluster: Cluster, scale: Scale) -> Metrics:
        seconds, users = scale.pick(2.0, 0.2), self._users[cluster]
        alone = single_publishes(cluster, seconds)
        reads = round((seconds + OVERLAP_S) * READS_PER_S)
        chosen = self._random.sample(users, reads) if reads <= len(users) else self._random.choices(users, k=reads)
        with ExitStack() as stack:
            publisher, *readers = (stack.enter_context(closing(cluster.topic_client())) for _ in range(1 + READERS))
            result = stack.enter_context(in_background(lambda: _read_on_schedule(readers, chosen)))
            time.sleep(OVERLAP_S / 2)
            beside = one_at_a_time(cluster, lambda: publisher.publish(BROADCAST), seconds)
            reading = result()
        return {
            "alone p50 ms": alone.p50_ms,
            "beside p50 ms": beside.p50_ms,
            **ratio("p50 ratio", beside.p50_ms, alone.p50_ms),
            "beside p99 ms": beside.p99_ms,
            **reading,
        }


def _read(client: TopicClient, user: int, how: InboxRead) -> None:
    if (messages := client.read_inbox(user_topic(user), how)) != MESSAGES:
        raise BenchmarkError(f"{user_topic(user)} has {messages} messages instead of {MESSAGES}")


def _read_on_schedule(readers: Sequence[TopicClient], users: Sequence[int]) -> dict[str, float]:
    """Reads the inboxes of ``users``. Each read's latency counts from the time at which it was due.

    Readers that fall behind stop at the end of the schedule, so the rate shows what the system could serve.
    """
    began = time.perf_counter()

    def read_share(reader: int) -> list[float]:
        took = []
        for number in within(len(users) / READS_PER_S, range(reader, len(users), len(readers))):
            due = began + number / READS_PER_S
            time.sleep(max(0.0, due - time.perf_counter()))
            _read(readers[reader], users[number], InboxRead.FIRST)
            took.append(time.perf_counter() - due)
        return took

    with ThreadPoolExecutor(len(readers)) as threads:
        took = [one for share in threads.map(read_share, range(len(readers))) for one in share]
    return {"inboxes/s": len(took) / (time.perf_counter() - began), "inbox p50 ms": statistics.median(took) * 1e3}


def variants(scale: Scale) -> Sequence[Variant]:
    """The sizes, in one log that goes on growing."""
    inboxes, found = _Inboxes(), []
    for number, size in enumerate(scale.growing_sizes((1_000_000, 10_000_000), (2_000, 10_000))):
        found += [
            Variant(
                f"{size:,} messages: {how.value}",
                partial(inboxes.read, how, number == 0),
                only=JETSTREAM if how is InboxRead.CONSUMER else None,
                prepare=partial(inboxes.grow, size) if how is InboxRead.FIRST else None,
            )
            for how in InboxRead
        ]
        found.append(Variant(f"{size:,} messages: publish beside {READS_PER_S} reads/s", inboxes.publish))
    return found


SCENARIO = Scenario("inbox", f"one user's {MESSAGES} messages in a large log", "p50 ms", variants, shares_cluster=True)
