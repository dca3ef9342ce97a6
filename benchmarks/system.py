"""The interface of a system under test.

A `System` describes itself, and starts a `Cluster`: three nodes and a client, with a method for each scenario that
`System.scenarios` names. All systems get the same payloads. The client waits for all acknowledgements, and only
acknowledged or received messages count.
"""

from __future__ import annotations

import math
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from dataclasses import dataclass
from itertools import cycle, islice

from benchmarks.harness.http_client import HttpTarget
from benchmarks.loads.job_load import JobLoad
from benchmarks.loads.shop import Shop
from benchmarks.processes import BenchmarkError, ProcessGroup
from benchmarks.raw_clients import TableClient, TopicClient
from benchmarks.schedule import Schedule

NODES = 3
TOPIC = "bench"
STOCK, THANKS = 10**9, "Thank you for your order"
KEYED_FILTER = f"{TOPIC}.*"
SCENARIOS = (
    "throughput", "realistic", "http", "latency", "tail", "replay", "producers", "fan-out", "cpu", "catch-up",
    "failover", "growth", "drain", "jobs", "idle", "browsers", "topics", "inbox", "personal", "table", "get",
    "order", "invoice", "rented-latency", "rented-realistic", "rented-order",
)  # fmt: skip
"""Names of all scenarios."""
Get = Callable[[str], Awaitable[bytes | None]]
"""Returns the value of a key, or None if it has none."""


@dataclass(frozen=True, slots=True)
class Load:
    """Messages from ``pool``, again and again, until ``seconds`` have passed or ``count`` were sent.

    ``batch`` is the number of messages in one request, or None if the client decides. ``compression`` names a codec,
    for clients that have one.
    """

    pool: Sequence[bytes]
    seconds: float = math.inf
    count: int | None = None
    batch: int | None = None
    compression: str | None = None

    def chunks(self, size: int) -> Iterator[list[bytes]]:
        """Lists of ``size`` payloads each. They never end unless there is a ``count``."""
        payloads = cycle(self.pool)
        left = self.count
        while left is None or left > 0:
            chunk = list(islice(payloads, size if left is None else min(size, left)))
            yield chunk
            left = None if left is None else left - len(chunk)


@dataclass(frozen=True, slots=True)
class KeyedLoad:
    """``count`` messages from ``pool``, each with a key and two headers, to ``topics`` topics in turn."""

    pool: Sequence[bytes]
    count: int
    topics: int

    def messages(self) -> Iterator[tuple[str, bytes, bytes, dict[str, str]]]:
        """Topic, payload, key and headers. ``nats_client.c`` makes the same."""
        for number, payload in zip(range(self.count), cycle(self.pool)):
            topic = f"{TOPIC}.u{number * 7_919 % self.topics}"  # a prime, so that no index gets them sorted
            yield topic, payload, b"order-%d" % number, {"source": "till-7", "request": f"{number:016x}"}

    @property
    def payload_bytes(self) -> int:
        return sum(map(len, islice(cycle(self.pool), self.count)))


@dataclass(frozen=True, slots=True)
class PublishResult:
    """The result of a load: ``acknowledged`` messages with ``payload_bytes`` together, within ``seconds``."""

    acknowledged: int
    payload_bytes: int
    seconds: float


@dataclass(frozen=True, slots=True)
class ClosedLoopResult:
    """The result of many producers with one message in flight each, with the latency of each message in seconds."""

    seconds: float
    latencies: Sequence[float]


@dataclass(frozen=True, slots=True)
class FanOutResult:
    """The result of a fan-out: the ``expected`` number of deliveries, and the latency in seconds of those that came."""

    expected: int
    latencies: Sequence[float]


@dataclass(frozen=True, slots=True)
class WebSocketResult:
    """The result of pushes to browsers: CPU time and memory of the servers."""

    deliveries: int
    subscribers: int
    opening_cpu_s: float
    delivering_cpu_s: float
    memory_bytes: int


@dataclass(frozen=True, slots=True)
class ConnectionScript:
    """One connection: its port, the greeting with its number of replies, and the requests, which are sent one by
    one."""

    port: int
    greeting: bytes
    greeting_replies: int
    requests: Sequence[bytes] = ()


class Cluster:
    """Three running nodes and a client. A method is called only if the system supports its scenario."""

    filter = TOPIC
    """What `replay` and `drain` read. With TLS, that is the wildcard of a `KeyedLoad`."""

    def __init__(self, group: ProcessGroup) -> None:
        self.group = group

    def publish(self, load: Load) -> PublishResult:
        """Publishes as fast as possible."""
        raise self._unsupported("throughput")

    def publish_keyed(self, load: KeyedLoad) -> PublishResult:
        """Publishes as fast as possible, with one call for each message."""
        raise self._unsupported("realistic")

    def http_target(self, *, jobs: int) -> HttpTarget:
        """The leader's web port. It first stores the rows that `http_client` names, and ``jobs`` more jobs."""
        raise self._unsupported("http")

    def publish_each(self, load: Load) -> list[float]:
        """Publishes one message at a time; returns how long each took, in seconds."""
        raise self._unsupported("latency")

    def tail(self, schedule: Schedule, payload_bytes: int) -> list[float]:
        """Publishes on schedule; returns the seconds from each message's due time until a subscriber had it."""
        raise self._unsupported("tail")

    def replay(self, count: int, *, behind: int = 0) -> float:
        """Reads ``count`` messages after the first ``behind``; returns the seconds."""
        raise self._unsupported("replay")

    def drain(self, workers: int, count: int) -> float:
        """Has ``workers`` consume and acknowledge ``count`` stored messages. Returns the seconds."""
        raise self._unsupported("drain")

    def drain_with(self, handler: str, workers: int, count: int) -> float:
        """Like `drain`, for the last ``count`` messages, with the handler ``function`` or ``transaction``."""
        raise self._unsupported("drain")

    def jobs(self, load: JobLoad) -> list[float]:
        """Starts the workers of ``load`` in a new group, and returns the result of `JobLoad.run`."""
        raise self._unsupported("jobs")

    def producers(self, connections: int, seconds: float, payload_bytes: int) -> ClosedLoopResult:
        """Publishes on many connections, each with one message in flight."""
        raise self._unsupported("producers")

    def fan_out(self, subscribers: int, schedule: Schedule, payload_bytes: int, *, one_node: bool) -> FanOutResult:
        """Publishes on schedule to ``subscribers``, which are all at one node or spread over all nodes."""
        raise self._unsupported("fan-out")

    def idle(self, subscribers: int) -> AbstractContextManager[object]:
        """Within the block, the leader has ``subscribers``, each of a topic of its own, to which nobody publishes."""
        raise self._unsupported("idle")

    def browsers(self, subscribers: int, messages: int, payload_bytes: int) -> WebSocketResult:
        """Pushes ``messages`` to ``subscribers`` at one node, over WebSocket."""
        raise self._unsupported("browsers")

    def kill_leader(self) -> float:
        """Kills the leader while a client publishes one message at a time. Returns the longest time without an
        acknowledgement, in seconds. By then the killed node is back, and has caught up."""
        raise self._unsupported("failover")

    def catch_up(self, load: Load) -> tuple[PublishResult, float]:
        """Kills a follower, publishes, and starts it again. Returns what was published, and how long it took to get
        it."""
        raise self._unsupported("catch-up")

    def restart(self) -> float:
        """Kills a follower and starts it again. Returns the seconds until it has the whole log."""
        raise self._unsupported("growth")

    def follower(self) -> str:
        """The name of the node that `restart` kills. It is the same until the leader changes."""
        raise self._unsupported("topics")

    def topic_client(self) -> TopicClient:
        """A new connection to the leader."""
        raise self._unsupported("topics")

    def table_client(self) -> TableClient:
        """A new connection to the leader. The table exists, and from now on `restart` waits for it."""
        raise self._unsupported("table")

    def row_getter(self, rows: Mapping[str, bytes], *, at_leader: bool) -> AbstractAsyncContextManager[Get]:
        """Stores ``rows``, and connects to the leader or to a follower. Its gets have the default options."""
        raise self._unsupported("get")

    def order(self, buyers: int, products: int, seconds: int) -> float:
        """Orders a second. Each is one commit of a lower stock, an order and a notification."""
        raise self._unsupported("order")

    def order_blocking(self, processes: int, seconds: float) -> float:
        """Like `order`, from Python processes that each have a product, and a blocking client."""
        raise self._unsupported("order")

    def new_shop(self) -> Shop:
        """A shop without orders. The one before it must no longer be used."""
        raise self._unsupported("invoice")

    def start_planning(self) -> Callable[[], int]:
        """Starts a pusher. Returns a function that says how many notifications it has planned."""
        raise self._unsupported("order")

    def subscriber_scripts(
        self, topics: Sequence[str]
    ) -> AbstractContextManager[tuple[str, str, Sequence[ConnectionScript]]]:
        """A follower's name, the protocol's framing, and a connection to that node for each of ``topics``. What these
        subscribers leave behind is removed when the block ends."""
        raise self._unsupported("personal")

    def idle_groups(self, groups: int, seconds_max: float) -> AbstractContextManager[int]:
        """Within the block, ``groups`` consumer groups wait for topics of their own, each with a worker on its own
        connection. Yields how many could be created within ``seconds_max``."""
        raise self._unsupported("personal")

    def idle_subscribers(self, subscribers: int, seconds_max: float) -> AbstractContextManager[int]:
        """Like `idle_groups`, for subscribers at the leader. Unlike those of `idle`, they ping as clients do."""
        raise self._unsupported("personal")

    def memory_bytes(self) -> int:
        """The memory of the largest node, without mapped files."""
        return max(self.group.memory_bytes(name) for name in self.group.processes)

    def cpu_s(self) -> float:
        """CPU seconds of all nodes since their start."""
        return self.group.cpu_s()

    def _unsupported(self, scenario: str) -> BenchmarkError:
        return BenchmarkError(f"{type(self).__name__} does not support {scenario}")


class System(ABC):
    """A system that stores messages."""

    name: str
    client: str
    """The client that is measured with it."""
    durability: str
    """The meaning of an acknowledgement in this configuration."""
    scenarios: frozenset[str]
    """The names of the scenarios that it supports."""

    @abstractmethod
    def missing(self) -> list[str]:
        """Programs and packages to be installed before it can be measured, with the command for each."""

    @abstractmethod
    def version(self) -> str:
        """The version that is measured."""

    @abstractmethod
    def running(self) -> AbstractContextManager[Cluster]:
        """Starts three new nodes, and waits for a leader. They are removed when the block ends."""

    def running_with_tls(self) -> AbstractContextManager[Cluster]:
        """Like `running`, with mutual TLS for clients and among the nodes."""
        raise BenchmarkError(f"{self.name} is not measured with TLS")

    def running_rented(self, *, tls: bool) -> AbstractContextManager[Cluster]:
        """Like `running` or `running_with_tls`, in a `benchmarks.harness.rented_machines.RentedGroup`."""
        raise BenchmarkError(f"{self.name} is not measured as on rented machines")
