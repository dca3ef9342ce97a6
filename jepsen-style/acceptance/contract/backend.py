"""The node and the pusher that cells share, and the trusted program that feeds them and reads what is stored."""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, closing
from http.client import HTTPConnection

import jwt

import lanyinglog
from acceptance.assertions import require
from acceptance.cluster import START_S_MAX, run_cli, running
from acceptance.contract.driver import Line
from lanyinglog.access.tokens import new_key
from lanyinglog.cli.local.pusher import LocalPusher
from lanyinglog.format.notifications import NOTIFY_TOPIC
from lanyinglog.format.rooms import ROOMS_TABLE
from lanyinglog.net.address import WEB_PORT_OFFSET
from lanyinglog.pusher.provider_file import ProviderEntry, editing_providers

KEY, ADMIN_KEY, BACKEND_KEY = "contract", "admin", "backend"
RIGHTS = {right: ["cell.>"] for right in ("publish", "subscribe", "delete", "groups", "table_read", "table_write")}
RIGHTS["presence"] = ["cell.>"]
TIMEOUT_S = 120
PROMPT_S, PROMPT_TRIES_MAX = 0.03, 5


class Backend:
    def __init__(self, stack: ExitStack, nodes: int) -> None:
        self._stack = stack
        self._private_key, self._public_key = new_key()
        self._clients = AsyncExitStack()
        self._cluster = stack.enter_context(running(nodes=nodes, started=False))
        self.directory = self._cluster.directory

    def port(self, node: int) -> int:
        return self._cluster.port + node % self._cluster.nodes

    def web_port(self, node: int) -> int:
        return self.port(node) + WEB_PORT_OFFSET

    def _start(self) -> None:
        for settings in self._cluster.directory.glob("*/node.toml"):
            settings.write_text(f"token_leeway_s = 0\n{settings.read_text()}\n[limits]\nconnections_max = 3000\n")
        pusher = LocalPusher(self._cluster.directory)
        with editing_providers(pusher.write_settings().parent) as providers:
            providers["console"] = ProviderEntry({})
        self._cluster.start()
        process = pusher.start_and_wait(timeout_s=START_S_MAX)
        self._stack.callback(process.wait)
        self._stack.callback(process.kill)

    async def _connect(self) -> None:
        """A client must be closed by the task that has opened it."""
        await asyncio.to_thread(self._start)
        self.client = await self._clients.enter_async_context(
            lanyinglog.connect(self._cluster.servers, timeout=TIMEOUT_S)
        )
        key = await self.client.ask("key_set", key=KEY, public=self._public_key, push=True, **RIGHTS)
        self._audience = key["cluster"]
        rights = {"table_read": [ROOMS_TABLE], "table_write": [ROOMS_TABLE], "publish": [NOTIFY_TOPIC]}
        await self.client.ask("key_set", key=ADMIN_KEY, public=self._public_key, admin=True, **rights)
        await self.client.ask("key_set", key=BACKEND_KEY, public=self._public_key, backend=True, **RIGHTS)
        await self.client.push.register("first", "console", "first", wait=TIMEOUT_S)

    def token(self, user: str, life_s: int = 3_600, *, is_read_only: bool = False, key: str = KEY) -> str:
        now = int(time.time())  # the node has no leeway, so that tokens expire on time
        claims = {"iss": key, "aud": self._audience, "sub": user, "iat": now - 60, "exp": now + life_s}
        claims |= {"publish": [], "groups": [], "table_write": [], "push": False} if is_read_only else {}
        return jwt.encode(claims, self._private_key, algorithm="ES256")

    async def wait_until_prompt(self) -> None:
        """Returns when the node answers at once, or after a few tries. So a busy machine gets fewer cells at a time."""
        for _ in range(PROMPT_TRIES_MAX):
            began = time.monotonic()
            await self.client.publish("probe", b"")
            if time.monotonic() - began < PROMPT_S:
                return

    async def visit(self, topic: str, user: str) -> asyncio.StreamWriter:
        """Keeps ``user`` present until the connection is closed. A busy node may refuse it at first."""
        head = f"GET /v1/stream?filter={topic} HTTP/1.1\r\nHost: 127.0.0.1:{self.web_port(0)}\r\n"
        while True:
            reader, writer = await asyncio.open_connection("127.0.0.1", self.web_port(0))
            writer.write(f"{head}Authorization: Bearer {self.token(user)}\r\n\r\n".encode())
            if b" 200 " in (status := await reader.readline()):
                return writer
            writer.close()
            require(b" 503 " in status, f"a visitor got {status!r}")

    async def publish_once(self, key: str, topic: str, text: str, headers: dict[str, str]) -> Line:
        """Publishes over TCP, and returns what a driver does for ``publish_once``."""
        stored = await self.client.publish_once(key, [(topic, text.encode(), None, headers)])
        return {"seq": stored.first_seq, "duplicate": stored.duplicate}

    async def post_once(self, token: str, key: str, topic: str, text: str, headers: dict[str, str]) -> Line:
        """The same over HTTP, as the user of ``token``."""

        def post() -> Line:
            head = {"Authorization": f"Bearer {token}", "Idempotency-Key": key.encode()}
            body = json.dumps({"messages": [{"topic": topic, "payload": text, "headers": headers}]})
            with closing(HTTPConnection("127.0.0.1", self.web_port(0), timeout=TIMEOUT_S)) as connection:
                connection.request("POST", "/v1/messages", body, head)
                response = connection.getresponse()
                answer = json.load(response)
            require(response.status == 200, f"the key {key!r} got {response.status} over HTTP: {answer}")
            return {"seq": answer["first_seq"], "duplicate": answer["duplicate"]}

        return await asyncio.to_thread(post)

    async def kill_leader(self) -> None:
        """Kills the leader. That is never n1, which has the connections of `visit`."""
        while (leader := await asyncio.to_thread(self._cluster.leader, timeout_s=TIMEOUT_S))["node"] == "n1":
            await self.client.ask("transfer", node="n2")
        await asyncio.to_thread(self._cluster.kill, leader)

    async def back_up(self) -> None:
        await asyncio.to_thread(run_cli, "backup", str(self.directory / "backup"), "--server", self._cluster.servers[0])

    async def restore(self) -> None:
        """Replaces the cluster by one from the backup. That has another name, so it needs new tokens."""
        await asyncio.to_thread(self._cluster.kill_all)
        self._cluster = self._stack.enter_context(running(nodes=1, started=False))
        target = ["--dir", str(self._cluster.directory)]
        await asyncio.to_thread(run_cli, "restore", "--live", str(self.directory / "backup"), *target)
        await self._connect()

    async def stored(self, topic: str) -> list[str]:
        """The first word of each message."""
        async with self.client.subscribe(topic, until="last") as messages:
            return [message.text.partition(" ")[0] async for message in messages]

    async def places_of(self, user: str) -> int:
        """How many producers and idempotency keys the log remembers for ``user``."""
        limits = (await self.client.ask("usage", owner=f"token:{KEY}:{user}", percent_min=0))["limits"]
        (users,) = (limit["users"] for limit in limits if "producer" in limit["limit"])
        return sum(row["held"] for row in users)


@asynccontextmanager
async def running_backend(nodes: int = 1) -> AsyncIterator[Backend]:
    with ExitStack() as stack:
        backend = Backend(stack, nodes)
        async with backend._clients:
            await backend._connect()
            yield backend
