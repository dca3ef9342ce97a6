"""Reads rows over HTTP with the default options, and records them as linearizable.

A reader stays with its server for a while, whatever that answers. So it also reads at a node that is cut off, which
a client would leave. It has two connections, so that a read can arrive while the server asks the leader for another.
It has a token, because a web port beyond loopback serves nobody without one.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import h11
import trio

import lanyinglog
from lanyinglog.access.tokens import new_key
from lanyinglog.errors import LanyingError
from lanyinglog.net.sockets import ENDS
from suite import table_client
from suite.client_session import OPERATION_S_MAX, Session
from suite.lasting_tokens import TOKEN_LIFE_S, lasting_token

STAY_S = (1.0, 4.0)
CONNECTIONS = 2
PAUSE_S_MAX = 0.25
"""Reads that have shared an answer end together, so a random pause parts the next ones. The pace of the workload would
not do, because at a low rate it is longer than a stay."""
RETRY_S = 0.1
SCANS = 0.3
"""The share of reads that scan for their row."""


async def read_until_stopped(session: Session, table: str, choose_key: Callable[[Session], str]) -> None:
    """Reads at one server after the other. No key that ``choose_key`` returns may be the prefix of another."""

    async def read_at(server: str) -> None:
        try:
            async with await trio.open_tcp_stream(*session.ports[server]["http"]) as stream:
                reader = HttpReader(stream, server, token)
                while not session.stopping:
                    await reader.read(session, table, choose_key(session))
                    await session.sleep(session.rng.uniform(0, PAUSE_S_MAX))
        except (OSError, h11.RemoteProtocolError, *ENDS):
            await session.sleep(RETRY_S)

    token = await _new_token(session, table)
    while not session.stopping:
        server = session.rng.choice(list(session.servers))
        with trio.move_on_after(session.rng.uniform(*STAY_S)):
            async with trio.open_nursery() as nursery:
                for _ in range(CONNECTIONS):
                    nursery.start_soon(read_at, server)


async def _new_token(session: Session, table: str) -> str:
    """Adds a key that may read ``table``, unless the run stops first, and returns a token of it."""
    private, public = new_key()
    key = f"http{session.lane}"
    async with lanyinglog.connect(session.server_list(), timeout=OPERATION_S_MAX) as client:
        while not session.stopping:
            with suppress(LanyingError):
                await client.ask("key_set", key=key, public=public, life_s=TOKEN_LIFE_S, table_read=[table])
                break
            await session.sleep(RETRY_S)
    return lasting_token(private, key=key, user="reader")


class HttpReader:
    """One connection to the web port of ``server``."""

    def __init__(self, stream: trio.abc.Stream, server: str, token: str) -> None:
        self._stream, self._server = stream, server
        self._headers = [("host", server), ("authorization", f"Bearer {token}")]
        self._connection = h11.Connection(h11.CLIENT)

    async def read(self, session: Session, table: str, key: str) -> None:
        """Gets a row or scans for it, and records it. An error proves nothing, and is not recorded."""
        began = session.now()
        if session.rng.random() < SCANS:
            rows = await self._scan(table, key)
        else:
            rows = await self._get(table, key)
        if rows is not None:
            seen = {key: [0, ""]} | {row["key"]: [row["seq"], row["value"]] for row in rows}
            table_client.record_read(session, began, table, seen, linearizable=True, http=self._server)

    async def _get(self, table: str, key: str) -> list[dict[str, Any]] | None:
        status, answer = await self._ask(f"/v1/tables/{table}/{key}?format=json")
        if status == 200:
            return [answer]
        return [] if answer["error"] == "no_row" else None

    async def _scan(self, table: str, key: str) -> list[dict[str, Any]] | None:
        status, answer = await self._ask(f"/v1/tables/{table}?prefix={key}")
        return answer["rows"] if status == 200 and answer["after"] is None else None

    async def _ask(self, target: str) -> tuple[int, dict[str, Any]]:
        """Returns the status and the JSON of the response."""
        connection = self._connection
        if connection.our_state is h11.MUST_CLOSE:
            raise ConnectionError("the server closes the connection")
        if connection.our_state is h11.DONE:
            connection.start_next_cycle()
        request = h11.Request(method="GET", target=target, headers=self._headers)
        await self._stream.send_all(connection.send(request) + connection.send(h11.EndOfMessage()))
        status, body = 0, b""
        while not isinstance(event := connection.next_event(), h11.EndOfMessage):
            if event is h11.NEED_DATA:
                connection.receive_data(bytes(await self._stream.receive_some()))
            elif isinstance(event, h11.Response):
                status = event.status_code
            elif isinstance(event, h11.Data):
                body += event.data
        return status, json.loads(body)
