"""HTTP and WebSocket clients of the product's web port.

The HTTP clients use no library, and try one node after another, as a shell script would. `Browser` uses the product's
client over a WebSocket, which a node proxies to the leader.

`checkers.committed_log` checks what they publish, and `checkers.consumer_groups` what they process.
"""

from __future__ import annotations

import json
import random
from collections.abc import Mapping, Sequence
from types import SimpleNamespace
from typing import Any

import anyio
import h11
import trio
from wsproto import ConnectionType, WSConnection
from wsproto.connection import ConnectionState
from wsproto.events import AcceptConnection, BytesMessage, Request

import lanyinglog
from lanyinglog.client.producer import producer_pool
from lanyinglog.errors import NotSent, Outcome, OutcomeUnknown, StorageFull
from lanyinglog.format.json_lines import from_row
from lanyinglog.format.results import Stored
from lanyinglog.gateway import server as gateway
from lanyinglog.gateway.endpoints import groups, ws_endpoint
from lanyinglog.gateway.storing import own_writes
from lanyinglog.gateway.writes import publish
from lanyinglog.net import websocket
from lanyinglog.net.websocket import SUBPROTOCOL
from lanyinglog.session.groups import fetch
from simulator.checkers.consumer_groups import GroupChecker
from simulator.cluster.cluster import Cluster
from simulator.environment import Environment
from simulator.history import Violation
from simulator.nemesis.faults import Nemesis
from simulator.scheduler import Scheduler
from simulator.virtual_io.tcp import Host, TcpStream, current_host
from simulator.workloads.application import Application

HOST = "127.0.0.1:7620"
TOPICS = ("orders.eu", "audit")
VISIBLE_WITHIN = 5.0
"""A node may wait this many election timeouts for a publish to become readable locally, before it replies anyway."""
REQUEST_TIMEOUT = 20.0
"""After this many election timeouts without a response, a client tries another node."""


class HttpClient(Application):
    """Sends HTTP requests to one node, and picks another after each failure."""

    speaks_http = True

    def __init__(self, cluster: Cluster, nemesis: Nemesis, name: str) -> None:
        super().__init__(cluster, nemesis, name)
        self._node, self._node_incarnation = "", 0
        self._stream: TcpStream | None = None
        self._http = h11.Connection(h11.CLIENT)

    async def ask(
        self, method: str, target: str, body: bytes = b"", headers: Mapping[str, str] | None = None
    ) -> tuple[int, dict[str, Any]] | None:
        """The status and JSON of the response. None if there was none, so that the outcome is unknown."""
        if self._stream is None:
            self._node = self.rng.choice(self.env.initial_members)
            self._node_incarnation = self.cluster.nodes[self._node].incarnation
            self._stream, self._http = self.open(self._node), h11.Connection(h11.CLIENT)
        about = {"host": HOST, "content-length": str(len(body)), **(headers or {})}
        try:
            with trio.move_on_after(REQUEST_TIMEOUT * self.scale):
                request = h11.Request(method=method, target=target, headers=list(about.items()))
                parts = [self._http.send(part) for part in (request, h11.Data(data=body), h11.EndOfMessage())]
                await self._stream.send(b"".join(part for part in parts if part))
                return await self._answer(self._stream)
        except (anyio.EndOfStream, anyio.BrokenResourceError):
            pass
        self.leave()
        return None

    async def _answer(self, stream: TcpStream) -> tuple[int, dict[str, Any]]:
        status, body = 0, b""
        while not isinstance(event := self._http.next_event(), h11.EndOfMessage):
            if event is h11.NEED_DATA:
                self._http.receive_data(await stream.receive())
            elif isinstance(event, h11.Response):
                status = event.status_code
            elif isinstance(event, h11.Data):
                body += event.data
            elif isinstance(event, h11.ConnectionClosed):
                raise anyio.EndOfStream
        if self._http.their_state is h11.DONE:
            self._http.start_next_cycle()
        else:
            self.leave()
        row = json.loads(body)
        if row.get("error") in ("internal", "bad_request"):
            raise Violation("no crash", f"{self._node} answers {self.name} with {status}: {row}", ("client", self.name))
        return status, row

    def leave(self) -> None:
        """Closes the connection, so that the next request picks a node at random."""
        if self._stream is not None:
            self._stream.close()
            self._stream = None


class HttpProducer(HttpClient):
    """Publishes single messages. Some have an ``Idempotency-Key``, and are sent until they are stored."""

    def __init__(self, cluster: Cluster, nemesis: Nemesis, name: str) -> None:
        super().__init__(cluster, nemesis, name)
        self._made = 0

    async def live(self) -> None:
        self.leave()
        while not self.env.healed:
            self.is_idle = True
            await trio.sleep(self.scale * self.rng.expovariate(2))
            self.is_idle = False
            await self._post()
        self.is_idle = True
        await trio.sleep_forever()

    async def _post(self) -> None:
        env, cluster = self.env, self.cluster
        self._made += 1
        name, topic = f"{self.name}/{self.incarnation}/{self._made}", self.rng.choice(TOPICS)
        payload = name.encode()
        batch = self.sent(name, topic, payload)
        once = {"idempotency-key": name} if self.rng.random() < 0.7 else {}
        timeout = max(0.1, self.scale * self.rng.choice((0.4, 3)))
        target = f"/v1/topics/{topic}?timeout={timeout:.3f}&key={self.rng.choice('abc')}"
        is_definite = True  # that nothing is stored
        while True:
            await self.while_stopped()
            asked_at, answer = env.scheduler.now, await self.ask("POST", target, payload, once)
            if answer is not None and answer[0] == 200:
                row = answer[1]
                ack = Stored(row["first_seq"], row["acknowledged"], row["timestamp"], row["duplicate"])
                cluster.committed_log.settled(batch, ack)
                env.count("message posted")
                self._check_read_your_writes(row["last_seq"], asked_at)
                return
            is_definite = is_definite and answer is not None and answer[1]["outcome"] == Outcome.DEFINITE
            if not once:
                if is_definite:
                    cluster.committed_log.settled(batch, NotSent("nothing is stored"))
                return
            self.leave()
            await trio.sleep(self.scale * self.rng.uniform(0, 0.3))

    def _check_read_your_writes(self, seq: int, asked_at: float) -> None:
        """A client that publishes and then reads at the same node finds its message, unless the node has restarted."""
        node = self.cluster.nodes[self._node]
        took = (self.env.scheduler.now - asked_at) / self.scale
        if (
            node.incarnation == self._node_incarnation
            and node.core.applier.machine.last_seq < seq
            and took < VISIBLE_WITHIN
        ):
            detail = f"{node.name} says that message {seq} is stored, and does not have it yet"
            raise Violation("read your writes", detail, ("node", node.name), ("client", self.name))


class FetchedMessage:
    """A message that an HTTP worker holds, ``until`` its ack timeout."""

    def __init__(self, scheduler: Scheduler, until: float, row: dict[str, Any]) -> None:
        self._scheduler = scheduler
        self._until = until
        self.seq: int = row["seq"]
        self.delivery: str = row["delivery"]
        self.topic, self.payload, self.key, *_ = from_row(row)

    @property
    def lost(self) -> bool:
        """Whether somebody else may have it by now."""
        return self._scheduler.now >= self._until


class HttpWorker(HttpClient):
    """A member of ``group`` that fetches messages with one request, and settles them with another."""

    def __init__(self, cluster: Cluster, nemesis: Nemesis, name: str, group: GroupChecker) -> None:
        super().__init__(cluster, nemesis, name)
        self.group = group

    def is_away(self, timeouts: float) -> bool:
        """Never: it has no connection, and its messages are redelivered after the ack timeout."""
        return False

    async def live(self) -> None:
        self.leave()
        group = self.group
        filters = "&".join(f"filter={one}" for one in group.filters)
        options = f"mode={group.mode}&max_deliver={group.max_deliver}&ack_timeout_s={group.ack_timeout_s}"
        target = f"/v1/groups/{group.name}/fetch?{filters}&{options}&wait=1&max={self.rng.choice((1, 3))}"
        while True:
            await trio.sleep(self.scale * self.rng.expovariate(4))
            await self.while_stopped()
            until = self.env.scheduler.now + group.ack_timeout_s
            answer = await self.ask("POST", target)
            if answer is None or answer[0] != 200:
                self.leave()
            elif answer[1]["messages"]:
                await self._work([FetchedMessage(self.env.scheduler, until, row) for row in answer[1]["messages"]])

    async def _work(self, jobs: Sequence[FetchedMessage]) -> None:
        outcomes: dict[str, list[str]] = {"ack": [], "fail": [], "release": []}
        acked = []
        for job in jobs:
            if job.lost:
                return
            self.group.begins(self, job)
            await trio.sleep(self.scale * self.rng.expovariate(1 / self.group.work_s))
            await self.while_stopped()
            self.group.ends(self, job)
            outcome = "ack" if self.env.healed else self.rng.choice(("ack",) * 8 + ("fail", "release"))
            outcomes[outcome].append(job.delivery)
            if outcome != "ack":
                break  # the others of its key have to wait for it
            self.group.acked(self, job)
            acked.append(job)
        while not jobs[0].lost:
            answer = await self.ask("POST", f"/v1/groups/{self.group.name}/settle", json.dumps(outcomes).encode())
            if answer is not None and answer[0] == 200:
                self.group.confirmed(self, acked)
                self.env.count("message fetched")
            if answer is not None and answer[0] in (200, 409):
                return
            self.leave()
            await trio.sleep(self.scale * self.rng.uniform(0, 0.3))


class WebSocketStream(TcpStream):
    """A WebSocket to the leader, through ``node``."""

    def __init__(self, application: Host, node: str) -> None:
        super().__init__(application, node)
        self._web = WSConnection(ConnectionType.CLIENT)
        self._is_asked = False

    async def send(self, item: bytes) -> None:
        if not self._is_asked:
            self._is_asked = True
            await super().send(self._web.send(Request(HOST, "/ws?to=leader", subprotocols=[SUBPROTOCOL])))
            while self._web.state is ConnectionState.CONNECTING:  # the answer may come in pieces
                await self._next_events()
        if self._web.state is not ConnectionState.OPEN:
            raise anyio.BrokenResourceError  # the node has closed the WebSocket
        await super().send(self._web.send(BytesMessage(item)))

    async def receive(self, max_bytes: int = 65536) -> bytes:
        while not (data := await self._next_events()):
            pass
        return data

    async def _next_events(self) -> bytes:
        """The bytes of the next messages. Empty after the handshake, and for pings."""
        self._web.receive_data(await super().receive())
        events = list(self._web.events())
        if any(not isinstance(event, BytesMessage | AcceptConnection) for event in events):
            raise anyio.EndOfStream  # rejected or closed
        return b"".join(event.data for event in events if isinstance(event, BytesMessage))


class Browser(Application):
    """Publishes one message after the other, with the product's client, at a node that may not lead."""

    speaks_http = True

    def open(self, node: str) -> TcpStream:
        self._connections.append(WebSocketStream(self, node))
        return self._connections[-1]

    async def run(self, client: lanyinglog.Client) -> None:
        made = 0
        while not self.env.healed:
            await trio.sleep(self.scale * self.rng.expovariate(2))
            made += 1
            name = f"{self.name}/{self.incarnation}/{made}"
            batch = self.sent(name, TOPICS[0], name.encode())
            try:
                ack = await client.publish(TOPICS[0], name.encode())
            except (StorageFull, OutcomeUnknown) as error:
                self.cluster.committed_log.settled(batch, error)
                continue
            self.cluster.committed_log.settled(batch, Stored(ack.seq, 1, ack.timestamp, ack.duplicate))
            self.env.count("message of a browser")
        await trio.sleep_forever()


class _TrioStream(trio.abc.HalfCloseableStream):
    """A connection between two nodes, as the trio stream that the WebSocket proxy expects."""

    def __init__(self, stream: TcpStream) -> None:
        self._stream = stream

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        try:
            return await self._stream.receive()
        except anyio.EndOfStream:
            return b""

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        try:
            await self._stream.send(bytes(data))
        except anyio.BrokenResourceError as error:
            raise trio.BrokenResourceError from error

    async def wait_send_all_might_not_block(self) -> None:
        await trio.lowlevel.checkpoint()

    async def send_eof(self) -> None:
        await trio.lowlevel.checkpoint()

    async def aclose(self) -> None:
        await self._stream.aclose()


def make_clients(cluster: Cluster, nemesis: Nemesis, group: GroupChecker) -> list[Application]:
    """The applications that use the web port."""
    return [
        HttpProducer(cluster, nemesis, "poster"),
        HttpWorker(cluster, nemesis, f"{group.name}f", group),
        Browser(cluster, nemesis, "browser"),
    ]


def replacements(env: Environment) -> list[tuple[object, str, object]]:
    """Gives the web port the simulator's connections, randomness and time."""
    rng = random.Random(f"{env.plan.seed} web")
    clock = SimpleNamespace(monotonic=lambda: env.scheduler.now, time_ns=lambda: env.wall_ns())

    async def dial(address: str, tls: None) -> _TrioStream:
        await trio.lowlevel.checkpoint()
        return _TrioStream(current_host().open(address.partition(":")[0]))

    return [
        (groups, "randbelow", rng.randrange),
        (fetch, "token_hex", lambda size: rng.randbytes(size).hex()),
        (producer_pool, "secrets", SimpleNamespace(token_bytes=rng.randbytes)),
        (publish, "time", clock),
        (own_writes, "VISIBLE_S_MAX", VISIBLE_WITHIN * env.plan.timing.election_timeout_s),
        (ws_endpoint, "_dial", dial),
        (gateway, "accept_connections", _accept),
        (gateway, "address_of", lambda _: "127.0.0.1:1"),
        (gateway, "wait_readable", lambda stream: stream.wait_readable()),
        (websocket, "reader_of", lambda stream: stream.receive_some),
        (websocket, "close", lambda stream: stream.close()),
    ]


async def _accept(ports: list[Any], on_accepted: Any, queue: object, **_: object) -> None:
    """Simulated connections have no socket, so they go straight to the server that ``on_accepted`` is a method of."""
    await trio.serve_listeners(on_accepted.__self__.serve, ports)
