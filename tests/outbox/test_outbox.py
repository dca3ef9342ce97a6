"""The SQL outbox, with a real node and real databases. They are in one file, so that each server starts once."""

from __future__ import annotations

import functools
import json
import os
import re
import runpy
import secrets
import signal
import socket
import sqlite3
import ssl
import struct
import subprocess
import sys
import time
import urllib.request
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass, replace
from itertools import count
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import sqlalchemy as sql
import trio
from prometheus_client.parser import text_string_to_metric_families
from sql_servers import PASSWORD, SqlServer, engine_for, sql_server
from sqlalchemy.orm import Session, registry, scoped_session, sessionmaker
from support.certificates import Authority
from support.cli_process import Result, run
from support.ports import dead_address, free_port
from support.prerequisites import require
from support.waiting import until

import lanyinglog
from lanyinglog import outbox
from lanyinglog.client.client import Client
from lanyinglog.diagnostics.outbox_checks import check_outboxes
from lanyinglog.errors import BadRequest, BadTopic, ConfigError, NotSent
from lanyinglog.format.batch import MESSAGE_BYTES_MAX
from lanyinglog.format.content import JSON, TEXT
from lanyinglog.format.tables import Row
from lanyinglog.net.tls.context import TlsFiles, client_context
from lanyinglog.push.outbox import REPORTS_TABLE, BatchMark, OutboxReport
from lanyinglog.pusher.outbox import database, service
from lanyinglog.pusher.outbox import relay as relaying
from lanyinglog.pusher.outbox.database import DatabaseFailure
from lanyinglog.pusher.outbox.relay import IN_DOUBT, OutboxRelay
from lanyinglog.pusher.outbox.table import OutboxTable
from lanyinglog.pusher.settings import load_pusher_settings

PAGE = (Path(__file__).parents[2] / "docs" / "outbox.md").read_text()
RECORD = (Path(__file__).parents[2] / "docs" / "record.md").read_text()
WAIT_S = 120
DAY_S = 24 * 3600
SERVERS = {"postgresql": "PostgreSQL", "mariadb": "MariaDB", "mysql": "MySQL"}
on_each_database = pytest.mark.parametrize("shop", ["sqlite", *SERVERS], indirect=True)
on_each_server = pytest.mark.parametrize("shop", SERVERS, indirect=True)


@dataclass(frozen=True)
class Node:
    server: str
    admin: TlsFiles
    till: TlsFiles
    """It may publish only below ``open``."""

    def connect(self, files: TlsFiles | None = None) -> Client:
        return lanyinglog.connect(self.server, tls=client_context(files or self.admin), timeout=WAIT_S)

    @property
    def tls_options(self) -> list[str]:
        return [f"--tls-{name}={path}" for name, path in zip(("cert", "key", "ca"), self.admin.paths, strict=True)]

    def run(self, *arguments: str) -> Result:
        return run(*self.tls_options, *arguments, "--server", self.server, "--timeout", str(WAIT_S))


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    directory = tmp_path_factory.mktemp("node")
    authority, port = Authority(directory / "tls"), free_port(nodes=1)
    own, peer = authority.issue("node", "127.0.0.1"), f"127.0.0.1:{port + 100}"
    command = [sys.executable, "-m", "lanyinglog", "node", "--id", "n1", "--data", str(directory / "data")]
    command += ["--client-listen", f"127.0.0.1:{port}", "--peer-listen", peer, "--peers", f"n1={peer}"]
    command += ["--tls-cert", str(own.cert), "--tls-key", str(own.key), "--tls-ca", str(own.ca)]
    with (directory / "node.log").open("w") as log, subprocess.Popen(command, stderr=log) as process:
        try:
            started = Node(f"127.0.0.1:{port}", authority.issue("admin"), authority.issue("till"))
            assert started.run("key", "add", "cert:till", "--publish", "open.>").code == 0
            yield started
        finally:
            process.terminate()


@pytest.fixture(scope="module")
def server_of() -> Iterator[Callable[[str], SqlServer]]:
    started: dict[str, SqlServer] = {}
    with ExitStack() as stack:

        def server(kind: str) -> SqlServer:
            require(SERVERS[kind])
            if kind not in started:
                started[kind] = stack.enter_context(sql_server(kind))
            return started[kind]

        yield server


class Shop:
    """An application's database with an outbox. No other test uses the topics below ``prefix``."""

    def __init__(self, url: str) -> None:
        self.url, self.engine, self.table = url, engine_for(url), OutboxTable(url)
        self.prefix = f"t{secrets.token_hex(4)}"
        self.topic = f"open.{self.prefix}"
        assert self.table.create()

    def execute(self, statement: str, *values: dict[str, Any]) -> list[Any]:
        with self.engine.begin() as connection:
            result = connection.execute(sql.text(statement), list(values) or None)
            return list(map(tuple, result)) if result.returns_rows else []

    def insert(self, **row: Any) -> None:
        self.execute(f"INSERT INTO lanyinglog_outbox ({', '.join(row)}) VALUES (:{', :'.join(row)})", row)

    def order(self, *payloads: object, topic: str | None = None) -> None:
        rows = [{"topic": topic or self.topic, "payload": str(one)} for one in payloads]
        self.execute("INSERT INTO lanyinglog_outbox (topic, payload) VALUES (:topic, :payload)", *rows)

    def left(self) -> list[tuple[int, str | None, str | None]]:
        return self.execute("SELECT set_aside, mark, reason FROM lanyinglog_outbox ORDER BY id")

    async def drain(self, relay: OutboxRelay) -> None:
        with trio.fail_after(WAIT_S):
            while self.execute("SELECT id FROM lanyinglog_outbox WHERE set_aside = 0 LIMIT 1"):
                await relay.step()

    async def messages(self, client: Client, topic: str | None = None) -> list[lanyinglog.Message]:
        async with client.subscribe(topic or f"*.{self.prefix}", start="first", until="last") as messages:
            return [one async for one in messages]

    async def texts(self, client: Client) -> list[str]:
        return [one.text for one in await self.messages(client)]


@functools.cache
def database_of(server: SqlServer) -> str:
    return server.create_database()


@pytest.fixture
def shop(request: pytest.FixtureRequest, tmp_path: Path, server_of: Callable[[str], SqlServer]) -> Iterator[Shop]:
    kind = getattr(request, "param", "sqlite")
    made = Shop(f"sqlite:///{tmp_path}/shop.db" if kind == "sqlite" else database_of(server_of(kind)))
    yield made
    made.execute("DROP TABLE IF EXISTS lanyinglog_outbox")
    made.engine.dispose()
    made.table.database.engine.dispose()


@pytest.fixture
async def client(node: Node) -> AsyncIterator[Client]:
    async with node.connect() as connected:
        yield connected


@pytest.fixture(autouse=True)
def _takes_over_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(relaying, "TAKE_OVER_S", 0)
    monkeypatch.setattr(relaying, "CALL_S", WAIT_S)


class Killed(Exception):
    pass


async def kill() -> None:
    raise Killed


class InterruptedRelay(OutboxRelay):
    """Awaits ``interruption`` once: before its step number ``at``, or before the first step of that name.

    Its steps are the statements and the publishes.
    """

    def __init__(self, shop: Shop, client: Client, at: int | str, interruption: Callable[[], Awaitable[None]]) -> None:
        super().__init__(shop.table, client)
        self._at, self._interruption, self._steps = at, interruption, count()
        self.was_interrupted = False

    async def _before(self, name: str) -> None:
        if self._at in (next(self._steps), name) and not self.was_interrupted:
            self.was_interrupted = True
            await self._interruption()

    async def in_thread(self, function: Callable[..., Any], *arguments: object) -> Any:
        await self._before(function.__name__)
        return await super().in_thread(function, *arguments)

    async def _store(self, *arguments: Any) -> int:
        await self._before("store")
        return await super()._store(*arguments)


async def die_before(step: str, shop: Shop, client: Client) -> None:
    with pytest.raises(Killed):
        await InterruptedRelay(shop, client, step, kill).step()


# ----------------------------------------------------------------------------------------------------------------- rows
@on_each_database
@pytest.mark.trio
async def test_text_json_and_bytes_arrive_as_they_were_inserted(shop: Shop, client: Client) -> None:
    document, everything = json.dumps({"茶": '🍵 "a\\b" 100% :id ?'}, ensure_ascii=False), bytes(range(256))
    shop.insert(topic=shop.topic, payload=document, message_key="安娜🙂", headers='{"店": "🏮"}')
    shop.insert(topic=f"订单🍵.{shop.prefix}", payload="{你好")
    shop.insert(topic=shop.topic, payload="[]", headers='{"Content-Type": "text/x"}')
    shop.insert(topic=shop.topic, payload_bytes=everything)
    shop.insert(topic=shop.topic, payload="")
    await shop.drain(OutboxRelay(shop.table, client))
    assert [(one.topic, one.payload, one.key, one.headers) for one in await shop.messages(client)] == [
        (shop.topic, document.encode(), "安娜🙂".encode(), {"店": "🏮", "content-type": JSON}),
        (f"订单🍵.{shop.prefix}", "{你好".encode(), None, {"content-type": TEXT}),
        (shop.topic, b"[]", None, {"Content-Type": "text/x"}),
        (shop.topic, everything, None, {}),
        (shop.topic, b"", None, {"content-type": TEXT}),
    ]
    assert shop.left() == []


@on_each_database
@pytest.mark.trio
async def test_the_helper_inserts_what_publish_sends_and_only_if_committed(shop: Shop, client: Client) -> None:
    calls = [
        ({"茶": "🍵%s"}, {"key": "安娜"}),
        ("[1]", {"headers": {"a": "é"}}),
        ("a\0b", {}),
        (b"\xff", {"key": b"k"}),
    ]
    with shop.engine.connect() as connection, Session(connection) as session:
        raw = connection.connection.driver_connection
        with closing(raw.cursor()) as cursor:
            for ends in (connection.rollback, connection.commit):
                for through, (payload, options) in zip((connection, session, raw, cursor), calls, strict=True):
                    outbox.insert(through, shop.topic, payload, **options)
                outbox.notify(raw, f"{shop.prefix} 安娜", "发货了 🚚", data={"id": 42})
                session.close()
                ends()
    await shop.drain(OutboxRelay(shop.table, client))
    for payload, options in calls:
        await client.publish(shop.topic, payload, **options)
    got = [(one.payload, one.key, one.headers) for one in await shop.messages(client)]
    assert len(got) == 8 and got[:4] == got[4:]
    sent = [one for one in await shop.messages(client, "$push.notify") if shop.prefix.encode() in one.payload]
    expected = lanyinglog.notification(f"{shop.prefix} 安娜", "发货了 🚚", data={"id": 42})
    assert [(one.topic, one.payload, one.key) for one in sent] == [expected]


@pytest.mark.parametrize("is_scoped", [False, True], ids=["Session", "scoped_session"])
def test_a_session_writes_its_changes_before_their_message_also_from_a_listener(shop: Shop, is_scoped: bool) -> None:
    class Order:
        pass

    mapped, tables = registry(), []
    mapped.map_imperatively(
        Order, sql.Table("orders", mapped.metadata, sql.Column("id", sql.Integer, primary_key=True))
    )
    mapped.metadata.create_all(shop.engine)
    sql.event.listen(shop.engine, "before_cursor_execute", lambda *call: tables.append(call[2].split()[2]))
    sessions = sessionmaker(shop.engine, autoflush=False)
    sql.event.listen(sessions, "after_flush", lambda flushed, _: outbox.notify(flushed, "anna", "Thanks"))
    with closing(scoped_session(sessions) if is_scoped else sessions()) as session:
        session.add(Order())
        outbox.insert(session, shop.topic, "paid")
        session.commit()
    assert tables == ["orders", "lanyinglog_outbox", "lanyinglog_outbox"]


@on_each_database
@pytest.mark.parametrize("kind", ["Connection", "Session", "driver", "cursor"])
def test_in_autocommit_mode_the_helper_needs_an_open_transaction(shop: Shop, kind: str) -> None:
    with shop.engine.connect().execution_options(isolation_level="AUTOCOMMIT") as connection:
        driver = connection.connection.driver_connection
        with Session(connection) as session, closing(driver.cursor()) as cursor:
            through = {"Connection": connection, "Session": session, "driver": driver, "cursor": cursor}[kind]
            with pytest.raises(BadRequest, match="needs a transaction"):
                outbox.insert(through, shop.topic, "refused")
            with pytest.raises(BadRequest, match="needs a transaction"):
                outbox.notify(through, "anna", "refused")
            for end in ("ROLLBACK", "COMMIT"):
                cursor.execute("BEGIN")
                outbox.insert(through, shop.topic, end)
                cursor.execute(end)
    assert shop.execute("SELECT payload FROM lanyinglog_outbox") == [("COMMIT",)]


@on_each_database
def test_the_helper_may_be_the_first_statement_of_an_implicit_transaction(shop: Shop) -> None:
    with shop.engine.connect() as connection:
        driver = connection.connection.driver_connection
        outbox.insert(driver, shop.topic, "rolled back")
        driver.rollback()
        outbox.insert(connection, shop.topic, "rolled back")
    assert shop.left() == []


def test_a_transaction_that_begins_with_its_first_statement_counts(shop: Shop) -> None:
    """This is SQLAlchemy's recipe for SQLite: the driver is in autocommit mode, and a listener sends BEGIN."""
    engine = sql.create_engine(shop.url, connect_args={"isolation_level": None}, poolclass=sql.NullPool)
    sql.event.listen(engine, "begin", lambda connection: connection.exec_driver_sql("BEGIN"))
    with engine.connect() as connection:
        outbox.insert(connection, shop.topic, "rolled back")
    assert shop.left() == []


DJANGO_SETUP = """
import sys, types, pytest
from django.conf import settings
from django.db import connection
from lanyinglog import BadRequest, outbox

settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": sys.argv[1]}})
for through in (connection, connection.cursor()):
    with pytest.raises(BadRequest, match="atomic"):
        outbox.insert(through, "orders", "refused")
Order = types.SimpleNamespace(objects=types.SimpleNamespace(create=lambda item: types.SimpleNamespace(id=42)))
"""


def test_django_needs_atomic_as_the_guide_shows(shop: Shop) -> None:
    """It runs in a process of its own, because Django's settings are global."""
    view = re.findall(r"```python\n(.*?)```", PAGE, re.S)[1]
    subprocess.run([sys.executable, "-c", DJANGO_SETUP + view, shop.engine.url.database], check=True)
    assert [json.loads(payload) for (payload,) in shop.execute("SELECT payload FROM lanyinglog_outbox")] == [{"id": 42}]


def test_the_helper_refuses_what_could_never_be_published(shop: Shop) -> None:
    class AsyncCursor:
        async def execute(self, *_: object) -> None: ...

    class AsyncConnection:
        cursor = AsyncCursor

    with shop.engine.begin() as connection:
        for topic in ("a b", "$push.notify"):
            with pytest.raises(BadTopic):
                outbox.insert(connection, topic, "x")
        with pytest.raises(BadRequest, match="UTF-8"):
            outbox.insert(connection, "a", "x", key=b"\xff")
        with pytest.raises(BadRequest, match="at most"):
            outbox.insert(connection, "a", bytes(MESSAGE_BYTES_MAX))
        for wrong, words in (
            (shop.engine, "not a Engine"),
            (AsyncConnection(), "run_sync"),
            (AsyncCursor(), "run_sync"),
        ):
            with pytest.raises(TypeError, match=words):
                outbox.insert(wrong, "a", "x")
    assert shop.left() == []


@on_each_database
def test_the_database_refuses_a_row_without_a_topic_or_a_payload(shop: Shop) -> None:
    for row in ({"payload": "x"}, {"topic": "a"}, {"topic": "a", "notify_user": "anna", "payload": "x"}):
        with pytest.raises(sql.exc.DBAPIError, match=r"lanyinglog_outbox_(one_payload|topic_or)"):
            shop.insert(**row)


@on_each_database
@pytest.mark.trio
async def test_a_refused_row_is_set_aside_with_its_reason_and_stops_no_other(
    shop: Shop, node: Node, client: Client
) -> None:
    refused = [
        ({"topic": "a b", "payload": "x"}, "whitespace"),
        ({"topic": "x" * 70_000, "payload": "x"}, "255"),
        ({"topic": "$push.commands", "payload": "x"}, "no topic below $push"),
        ({"topic": shop.topic, "payload": "x", "headers": "{"}, "headers is not JSON"),
        ({"topic": shop.topic, "payload": "x", "headers": "[]"}, "JSON object"),
        ({"topic": shop.topic, "payload": "x", "headers": '{"a": 1}'}, "text to text"),
        ({"topic": shop.topic, "payload": "茶" * 400_000}, f"at most {MESSAGE_BYTES_MAX}"),
        ({"topic": shop.topic, "payload": "茶" * 1_500_000}, f"more than {MESSAGE_BYTES_MAX} bytes"),
        ({"notify_user": "anna", "payload": '{"titel": "x"}'}, "no field 'titel'"),
        ({"topic": f"closed.{shop.prefix}", "payload": "allowed later"}, "'till' may not publish to 'closed."),
    ]
    for number, (row, _) in enumerate(refused):
        shop.insert(**row)
        shop.order(number)
    async with node.connect(node.till) as till:
        await shop.drain(OutboxRelay(shop.table, till))
    assert await shop.texts(client) == list(map(str, range(len(refused))))
    listed = shop.table.set_aside(limit=100)
    assert [words for (_, words), row in zip(refused, listed, strict=True) if words not in row[-1]] == []
    assert shop.table.figures() == (0, len(refused))

    assert shop.table.retry([listed[-1][0], listed[-1][0] + 1]) == 1
    shop.execute(f"UPDATE lanyinglog_outbox SET topic = '{shop.topic}', set_aside = 0 WHERE id = {listed[0][0]}")
    await shop.drain(OutboxRelay(shop.table, client))
    assert (await shop.texts(client))[len(refused) :] == ["x", "allowed later"]
    assert shop.table.retry(None) == len(refused) - 2


@pytest.mark.trio
async def test_what_only_sqlite_stores_fails_only_its_row(shop: Shop, client: Client) -> None:
    invalid = "CAST(x'ff' AS TEXT)"
    for values in (f"{invalid}, 'x'", "x'61', 'x'", f"'a', {invalid}", f"'{shop.topic}', x'6f6b'"):
        shop.execute(f"INSERT INTO lanyinglog_outbox (topic, payload) VALUES ({values})")
    await shop.drain(OutboxRelay(shop.table, client))
    assert await shop.texts(client) == ["ok"]
    assert [row["id"] for row in run("outbox", "list", "--database", shop.url).rows] == [1, 2, 3]


@on_each_database
@pytest.mark.trio
async def test_rows_beyond_one_batch_are_published_in_order(shop: Shop, client: Client) -> None:
    largest = "x" * (MESSAGE_BYTES_MAX - len(shop.topic) - 100)
    payloads = [*map(str, range(relaying.ROWS_MAX + 10)), *(letter * 140_000 for letter in "一二三"), largest, "last"]
    shop.order(*payloads)
    relay = OutboxRelay(shop.table, client)
    await shop.drain(relay)
    assert await shop.texts(client) == payloads and relay.published == len(payloads)


@pytest.fixture
def encoded_shop(
    request: pytest.FixtureRequest, tmp_path: Path, server_of: Callable[[str], SqlServer]
) -> Iterator[Shop]:
    """A shop whose database is SQLite in UTF-16, or PostgreSQL in another encoding."""
    if request.param == "UTF-16":
        with closing(sqlite3.connect(tmp_path / "shop.db")) as created:
            created.executescript("PRAGMA encoding = 'UTF-16'; CREATE TABLE orders (id)")
        made = Shop(f"sqlite:///{tmp_path}/shop.db")
    else:
        url = server_of("postgresql").create_database(f"ENCODING {request.param} TEMPLATE template0")
        made = Shop(f"{url}?client_encoding=utf8")
    yield made
    made.engine.dispose()
    made.table.database.engine.dispose()


@pytest.mark.parametrize(
    ("encoded_shop", "letter"), [("WIN1252", "€"), ("EUC_CN", "茶"), ("UTF-16", "茶")], indirect=["encoded_shop"]
)
@pytest.mark.trio
async def test_valid_rows_are_published_in_any_encoding(encoded_shop: Shop, letter: str, client: Client) -> None:
    payloads = [*[letter * 30_000] * 40, letter * 340_000, "x" * 1_000_000]
    encoded_shop.order(*payloads)
    await encoded_shop.drain(OutboxRelay(encoded_shop.table, client))
    assert encoded_shop.left() == [] and await encoded_shop.texts(client) == payloads


@pytest.mark.parametrize("encoded_shop", ["SQL_ASCII", "WIN1252"], indirect=True)
@pytest.mark.trio
async def test_text_that_has_no_utf8_fails_only_its_row(encoded_shop: Shop, client: Client) -> None:
    shop, bad = encoded_shop, r"convert_from('\x81', getdatabaseencoding())"
    refused = [
        ("topic, payload", f"{bad}, 'x'"),
        ("topic, payload", f"'{shop.topic}', {bad}"),
        ("topic, payload_bytes, message_key", f"'{shop.topic}', 'x', {bad}"),
        ("topic, payload, headers", f"""'{shop.topic}', 'x', '{{"a": "' || {bad} || '"}}'"""),
        ("notify_user, payload", f"""'anna', '{{"title": "' || {bad} || '"}}'"""),
        ("notify_user, payload", f"""{bad}, '{{"title": "x"}}'"""),
    ]
    for number, (columns, values) in enumerate(refused):
        shop.execute(f"INSERT INTO lanyinglog_outbox ({columns}) VALUES ({values})")
        shop.order(f"thé {number}")
    await shop.drain(OutboxRelay(shop.table, client))
    assert await shop.texts(client) == [f"thé {number}" for number in range(len(refused))]
    listed = run("outbox", "list", "--database", shop.url).rows
    assert ["converted to UTF-8" in row["reason"] for row in listed] == [True] * len(refused)


@pytest.mark.parametrize("encoded_shop", ["LATIN1"], indirect=True)
@pytest.mark.trio
async def test_escapes_in_a_rows_json_do_not_stop_the_relay(encoded_shop: Shop, client: Client) -> None:
    encoded_shop.insert(notify_user="anna", payload=r'{"\u8336": "x"}')
    encoded_shop.insert(notify_user="anna", payload=r'{"title": "x", "data": {"a": "\ud800"}}')
    encoded_shop.insert(topic=encoded_shop.topic, payload="x", headers=r'{"a": "\ud800"}')
    encoded_shop.order("tea")
    await encoded_shop.drain(OutboxRelay(encoded_shop.table, client))
    assert await encoded_shop.texts(client) == ["tea"]
    assert r"no field '\u8336'" in encoded_shop.left()[0][-1]


@pytest.mark.trio
async def test_a_backlog_of_notifications_for_long_names_is_not_set_aside(shop: Shop, client: Client) -> None:
    row = {"user": "李" * 35, "payload": json.dumps({"title": "x", "body": "x" * 1_800})}
    shop.execute("INSERT INTO lanyinglog_outbox (notify_user, payload) VALUES (:user, :payload)", *[row] * 500)
    await shop.drain(OutboxRelay(shop.table, client))
    assert shop.left() == []


# --------------------------------------------------------------------------------------------------------- exactly once
@on_each_database
@pytest.mark.trio
async def test_a_relay_may_stop_before_any_step_and_go_on_much_later(shop: Shop, node: Node, client: Client) -> None:
    """Each batch has an invalid and a forbidden row, so it goes through all steps that there are."""
    expected: list[str] = []

    def order() -> None:
        expected.append(str(len(expected)))
        shop.order(expected[-1])

    async def let_another_work() -> None:
        order()
        await shop.drain(other)
        order()

    async with node.connect(node.till) as till:
        other = OutboxRelay(shop.table, till)
        for at in count():
            order()
            shop.order("never", topic="a b")
            shop.order("never", topic=f"closed.{shop.prefix}")
            order()
            relay = InterruptedRelay(shop, till, at, let_another_work)
            await shop.drain(relay)
            if not relay.was_interrupted:
                break
    assert at > 10
    assert await shop.texts(client) == expected
    assert [(set_aside, mark) for set_aside, mark, _ in shop.left()] == [(1, None)] * 2 * (at + 1)


@on_each_database
@pytest.mark.trio
async def test_a_relay_that_loses_the_race_for_a_row_does_not_overtake_it(shop: Shop, client: Client) -> None:
    async def mark_only_the_first() -> None:
        ((first,), _) = shop.execute("SELECT id FROM lanyinglog_outbox ORDER BY id")
        mark = BatchMark("main", secrets.token_hex(16), "0", 1, 1, first, first, 0, int(time.time()))
        assert shop.table.mark([first], mark) == 1

    shop.order(1, 2)
    await shop.drain(InterruptedRelay(shop, client, "mark", mark_only_the_first))
    assert await shop.texts(client) == ["1", "2"]


@pytest.mark.trio
async def test_a_batch_that_a_relay_with_more_rights_stored_is_not_stored_again(
    shop: Shop, node: Node, client: Client
) -> None:
    shop.order(1, topic=f"closed.{shop.prefix}")
    shop.order(2)
    await die_before("delete", shop, client)
    async with node.connect(node.till) as till:
        await shop.drain(OutboxRelay(shop.table, till))
    assert (await shop.texts(client), shop.left()) == (["1", "2"], [])


@pytest.mark.trio
async def test_a_frozen_relay_deletes_no_row_that_has_reused_an_id(shop: Shop, client: Client) -> None:
    async def reuse_the_id() -> None:
        await shop.drain(OutboxRelay(shop.table, client))
        shop.insert(id=1, topic=shop.topic, payload="second")

    shop.insert(id=1, topic=shop.topic, payload="first")
    await shop.drain(InterruptedRelay(shop, client, "delete", reuse_the_id))
    assert await shop.texts(client) == ["first", "second"]


@pytest.mark.trio
async def test_a_restored_database_repeats_no_marked_batch_and_loses_no_new_row(shop: Shop, client: Client) -> None:
    with closing(sqlite3.connect(shop.engine.url.database)) as live, closing(sqlite3.connect(":memory:")) as backup:

        async def take_backup() -> None:
            live.backup(backup)

        relay = InterruptedRelay(shop, client, "store", take_backup)
        for number in range(20):  # more batches than the log keeps acknowledgements of
            shop.order(number)
            await shop.drain(relay)
        backup.backup(live)
    shop.order("new")
    await shop.drain(relay)
    assert (await shop.texts(client), shop.left()) == ([*map(str, range(20)), "new"], [])


@pytest.mark.parametrize(("number", "age_s"), [(2, 0), (1, 6 * DAY_S + 60)], ids=["forgotten", "old first batch"])
@pytest.mark.trio
async def test_a_batch_that_the_log_may_have_forgotten_is_set_aside(
    shop: Shop, client: Client, number: int, age_s: int
) -> None:
    shop.order("in doubt", "later")
    shop.table.mark([1], BatchMark("main", secrets.token_hex(16), "0", number, 1, 1, 1, 0, int(time.time()) - age_s))
    await shop.drain(OutboxRelay(shop.table, client))
    ((set_aside, mark, reason),) = shop.left()
    assert (await shop.texts(client), set_aside, mark) == (["later"], 1, None) and reason.startswith(IN_DOUBT)


@pytest.mark.trio
async def test_a_relay_keeps_its_producer_while_busy_and_takes_another_after_a_pause(
    shop: Shop, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    now, marks, mark = time.time(), [], shop.table.mark
    monkeypatch.setattr(shop.table, "mark", lambda ids, one: marks.append(one) or mark(ids, one))
    relay = OutboxRelay(shop.table, client, now=lambda: now)
    for pause_s in (0, 1, 8 * DAY_S):
        now += pause_s
        shop.order(pause_s)
        await shop.drain(relay)
    assert [(one.producer == marks[0].producer, one.number) for one in marks] == [(True, 1), (True, 2), (False, 1)]


@pytest.mark.trio
async def test_rows_follow_their_topic_when_a_log_is_created_or_removed_after_their_mark(
    shop: Shop, node: Node, client: Client
) -> None:
    moving = f"quotes.{shop.prefix}"

    async def create_log() -> None:
        assert node.run("log", "create", "quotes", "--topics", "quotes.>").code == 0

    async def remove_log() -> None:
        assert node.run("log", "remove", "quotes", "--yes").code == 0

    async def stored() -> list[tuple[str, str]]:
        async with node.connect() as reader:
            return sorted((one.log, one.text) for one in await shop.messages(reader))

    shop.order(1, topic=moving)
    shop.order(2)
    await shop.drain(InterruptedRelay(shop, client, "store", create_log))
    shop.order(3, topic=moving)
    await die_before("delete", shop, client)
    await shop.drain(OutboxRelay(shop.table, client))
    assert await stored() == [("main", "2"), ("quotes", "1"), ("quotes", "3")]
    shop.order(4, topic=moving)
    await shop.drain(InterruptedRelay(shop, client, "store", remove_log))
    assert (await stored(), shop.left()) == ([("main", "2"), ("main", "4")], [])


@pytest.mark.trio
async def test_a_drill_takes_no_rows(shop: Shop, client: Client) -> None:
    shop.order(1)
    await client.table("push.setup").put("drill", "1")
    try:
        with pytest.raises(BadRequest, match="drill"):
            await OutboxRelay(shop.table, client).step()
    finally:
        await client.table("push.setup").delete("drill")
    assert shop.left() == [(0, None, None)]


# ------------------------------------------------------------------------------------------------------------ databases
@on_each_server
@pytest.mark.trio
async def test_an_open_transaction_neither_holds_up_the_relay_nor_is_skipped(shop: Shop, client: Client) -> None:
    """Its row lies between the others, where MySQL would wait for it if a statement scanned."""
    relay = OutboxRelay(shop.table, client)
    shop.order(*range(50))
    with shop.engine.begin() as connection:
        outbox.insert(connection, shop.topic, "late")
        shop.order(*range(50, 100))
        shop.order("never", topic="a b")
        await shop.drain(relay)
        assert shop.table.retry(None) == 1
    await shop.drain(relay)
    assert await shop.texts(client) == [*map(str, range(100)), "late"]


@on_each_database
@pytest.mark.trio
async def test_an_idle_relay_spaces_slow_looks_but_misses_and_overtakes_no_row(
    shop: Shop, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    now, looks, oldest = [0.0], [], shop.table.oldest

    def slow_oldest(limit: int) -> object:
        looks.append(limit)
        now[0] += 1
        return oldest(limit)

    monkeypatch.setattr(shop.table, "oldest", slow_oldest)
    monkeypatch.setattr(relaying, "trio", SimpleNamespace(**vars(trio) | {"current_time": lambda: now[0]}))
    if shop.table.database.kind == "postgresql":
        shop.execute("DROP TRIGGER lanyinglog_outbox_notify ON lanyinglog_outbox")
    relay = OutboxRelay(shop.table, client)
    for rounds, (ids, pause_s) in enumerate([([5], 0), ([2, 6], 0), ([1], relaying.REST_S_MAX)], 1):
        for id in ids:
            shop.insert(id=id, topic=shop.topic, payload=str(id))
        now[0] += pause_s
        for _ in range(4):
            await relay.step()
        assert (shop.left(), len(looks)) == ([], 2 * rounds)
    assert await shop.texts(client) == ["5", "2", "6", "1"]


@pytest.mark.parametrize("shop", ["postgresql"], indirect=True)
@pytest.mark.parametrize(
    ("policies", "may_hide"),
    [
        ([], True),
        (["FOR SELECT USING (true)", "FOR UPDATE USING (true)"], True),
        (["USING (topic = 'a')"], True),
        (["TO shop USING (true)"], True),
        (["USING (true)", "AS RESTRICTIVE USING (topic = 'a')"], True),
        (["TO {role} USING (true)", "USING (topic = 'a')"], False),
        (["USING (true)", "AS RESTRICTIVE FOR INSERT WITH CHECK (topic = 'a')"], False),
    ],
)
@pytest.mark.trio
async def test_a_relay_reports_row_security_that_may_hide_rows(
    shop: Shop, client: Client, policies: list[str], may_hide: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    role = shop.prefix
    shop.execute(f"CREATE ROLE {role} LOGIN PASSWORD '{PASSWORD}'")
    shop.execute(f"GRANT SELECT, UPDATE, DELETE ON lanyinglog_outbox TO {role}")
    shop.execute("ALTER TABLE lanyinglog_outbox ENABLE ROW LEVEL SECURITY")
    for number, policy in enumerate(policies):
        shop.execute(f"CREATE POLICY p{number} ON lanyinglog_outbox {policy.format(role=role)}")
    assert not shop.table.may_hide_rows(), "the owner sees all"
    monkeypatch.setattr(service, "MEASURE_S", DAY_S)  # so it leaves no report for the doctor of another test
    running = service.OutboxService(shop.url.replace("//shop:", f"//{role}:"), "r")
    with trio.fail_after(WAIT_S):
        async with trio.open_nursery() as tasks:
            tasks.start_soon(running.run, client)
            while running.report.oldest_s is None:  # noqa: ASYNC110
                await trio.sleep(0.01)
            for published in range(2):  # the second row is taken after a whole step
                shop.order(published)
                while running.published == published and running.report.problem is None:  # noqa: ASYNC110
                    await trio.sleep(0.01)
            tasks.cancel_scope.cancel()
    assert running.report.problem == (service.HIDDEN if may_hide else None)


@pytest.mark.parametrize("shop", ["postgresql"], indirect=True)
def test_a_commit_wakes_a_relay_of_postgresql(shop: Shop) -> None:
    shop.table.database.wait_for_insert(0)
    shop.order(1)
    shop.table.database.wait_for_insert(DAY_S)  # returns only for the notification
    assert len(shop.table.oldest(10)) == 1


def test_the_work_of_a_round_does_not_grow_with_the_rows_that_wait_or_are_set_aside(shop: Shop) -> None:
    def instructions(rows: int) -> int:
        numbers = f"WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {2 * rows})"
        shop.execute("DELETE FROM lanyinglog_outbox")
        columns = "lanyinglog_outbox (topic, payload, set_aside)"
        shop.execute(f"INSERT INTO {columns} {numbers} SELECT 'a', 'x', i <= {rows} FROM n")
        counted = count()
        with shop.table.database.connection() as connection:
            connection.connection.driver_connection.set_progress_handler(lambda: next(counted) < 0, 100)
        ids = [row.id for row in shop.table.oldest(100)]
        mark = BatchMark("main", "00", "0", 1, 100, ids[0], ids[-1], 0, 0)
        assert shop.table.mark(ids, mark) == len(shop.table.marked(mark)) == shop.table.delete(ids, mark) == 100
        return next(counted)

    assert instructions(20_000) <= 1.1 * instructions(200)


@on_each_server
def test_a_server_without_statistics_finds_the_oldest_rows_without_reading_the_backlog(shop: Shop) -> None:
    database, statements = shop.table.database, []
    is_postgresql = database.kind == "postgresql"
    if is_postgresql:
        shop.execute("ALTER TABLE lanyinglog_outbox SET (autovacuum_enabled = false)")
    some = f"({' UNION ALL '.join(['SELECT 1'] * 200)})"
    numbers = f"{some} a, {some} b"
    shop.execute(f"INSERT INTO lanyinglog_outbox (topic, payload) SELECT 'a', repeat('x', 200) FROM {numbers}")
    sql.event.listen(database.engine, "before_cursor_execute", lambda *call: statements.append(call[2:4]))
    assert len(shop.table.oldest(500)) == 500
    query, values = statements[-1]
    with database.connection() as connection:
        analyse = "EXPLAIN (ANALYZE, FORMAT JSON)" if is_postgresql else "ANALYZE FORMAT=JSON"
        analyse = "EXPLAIN ANALYZE" if shop.url.startswith("mysql") else analyse
        plan = str(connection.exec_driver_sql(f"{analyse} {query}", values).scalar())
    assert max(map(int, re.findall(r"(?:Actual Rows|r_rows|actual time=\S+ rows)\W+(\d+)", plan))) == 500, plan


@on_each_server
@pytest.mark.trio
async def test_the_relay_reports_a_crashed_database_and_then_goes_on(
    shop: Shop, client: Client, server_of: Callable[[str], SqlServer], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(service, "MEASURE_S", 0.1)
    monkeypatch.setattr(service, "RETRY_S_MAX", 0.2)
    server, running = server_of(shop.url.partition(":")[0]), service.OutboxService(shop.url, "relay1")

    async def wait_for_finding(*, ok: bool) -> str:
        while True:
            rows = [row async for row in client.table(REPORTS_TABLE).scan() if row.key == shop.table.database.name]
            if found := [
                one.found for one in check_outboxes(rows, time.time()) if (one.check, one.ok) == ("outbox", ok)
            ]:
                return found[0]
            await trio.sleep(0.05)

    shop.order(1, 2)
    await die_before("delete", shop, client)
    server.crash()
    shop.engine.dispose()
    with trio.fail_after(WAIT_S):
        async with trio.open_nursery() as tasks:
            tasks.start_soon(running.run, client)
            try:
                found = await wait_for_finding(ok=False)
            finally:
                await trio.to_thread.run_sync(server.start)
            assert "the relay on relay1 waits" in found and "refused" in found and PASSWORD not in found
            await wait_for_finding(ok=True)
            tasks.cancel_scope.cancel()
    assert (await shop.texts(client), shop.left()) == (["1", "2"], [])


@pytest.mark.trio
async def test_an_unreachable_cluster_leaves_the_rows_unmarked(shop: Shop) -> None:
    shop.order(1)
    async with lanyinglog.connect(dead_address(), timeout=0.05) as nobody:
        with pytest.raises(NotSent, match="no node answered"):
            await OutboxRelay(shop.table, nobody).step()
    assert shop.left() == [(0, None, None)]


@on_each_database
def test_the_age_is_that_of_the_oldest_waiting_row_in_any_time_zone(shop: Shop) -> None:
    zone = {"postgresql": "SET TIME ZONE 'Asia/Shanghai'", "mysql": "SET time_zone = '-08:00'", "sqlite": "SELECT 1"}
    shop.execute(zone[shop.table.database.kind])
    shop.order(1)
    assert shop.table.figures()[0] < 3_000
    shop.execute("UPDATE lanyinglog_outbox SET created_at = '2001-01-01 00:00:00'")
    assert shop.table.figures()[0] == pytest.approx(time.time() - 978_307_200, abs=DAY_S)


@pytest.mark.parametrize("shop", ["postgresql"], indirect=True)
def test_a_frozen_connection_is_replaced(shop: Shop, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(database, "WAIT_S_MAX", 0.05)
    monkeypatch.setattr(database, "SILENT_S_MAX", 0.2)
    with shop.table.database.connection() as connection:
        backend = connection.exec_driver_sql("SELECT pg_backend_pid()").scalar_one()

    def figures() -> tuple[float, int] | None:
        with suppress(DatabaseFailure):
            return shop.table.figures()
        return None

    with ThreadPoolExecutor(1) as threads:
        os.kill(backend, signal.SIGSTOP)
        try:
            frozen = threads.submit(shop.table.figures)
            until(shop.table.database._in_use.locked)
            assert until(figures) == (0, 0)
        finally:
            os.kill(backend, signal.SIGCONT)
    assert isinstance(frozen.exception(), DatabaseFailure)


def test_an_sqlite_file_is_named_by_its_absolute_path(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    assert OutboxTable("sqlite:///shop.db").database.name == f"sqlite:///{tmp_path}/shop.db"


def test_a_statement_that_waits_for_one_that_fails_goes_on(tmp_path: Path) -> None:
    table = OutboxTable(f"sqlite:///{tmp_path}/shop.db")
    table.create()
    with ThreadPoolExecutor(1) as threads:
        with pytest.raises(DatabaseFailure, match="no such table"), table.database.connection() as connection:
            waiting = threads.submit(table.figures)
            until(waiting.running)
            connection.exec_driver_sql("SELECT * FROM nothing_like_it")
        assert waiting.result() == (0, 0)
    table.database.engine.dispose()


@on_each_server
def test_the_printed_schema_is_that_of_init_and_errors_have_no_password(shop: Shop) -> None:
    printed = run("outbox", "init", "--print", "--database", shop.url.partition(":")[0] + "://").out.decode()
    assert printed == "".join(f"{statement};\n" for statement in shop.table.schema())
    assert not shop.table.create()
    with pytest.raises(DatabaseFailure, match=r"password authentication failed|Access denied") as raised:
        OutboxTable(shop.url.replace(PASSWORD, "hunter2密码")).figures()
    assert "hunter2" not in str(raised.value)
    shop.execute("DROP TABLE lanyinglog_outbox")
    with pytest.raises(DatabaseFailure, match=r"lanyinglog_outbox.*exist"):
        shop.table.figures()


# --------------------------------------------------------------------------------------------- commands and settings
@pytest.mark.parametrize(
    ("url", "words"),
    [
        ("shop:hunter2@db/shop", "must be postgresql://"),
        ("oracle://shop:hunter2@db/shop", "must be postgresql://"),
        ("postgresql://shop:hunter2/shop", "must be postgresql://"),
        ("postgresql://shop:a@hunter2@db/shop", "%40"),
        ("mysql://shop:hunter2@db/shop?connect_timeout=soon", "an option of mysql://db/shop is invalid"),
        ("postgresql://shop:hunter2,db/shop", "must be postgresql://"),
        ("mysql://shop:hunter2@db/shop?ssl_mode=VERIFY_IDENTITY", "no option 'ssl_mode'"),
        ("mysql://shop:hunter2@db/shop?ssl_disabled=true&ssl_verify_identity=true", "remove one"),
        ("sqlite://", "sqlite:///RELATIVE"),
    ],
)
def test_an_invalid_url_is_explained_without_its_password(url: str, words: str) -> None:
    with pytest.raises(ConfigError) as raised:
        OutboxTable(url)
    assert words in str(raised.value) and "hunter2" not in str(raised.value)


@pytest.mark.parametrize("option", [[], ["--database-file"]], ids=["no option", "as a file"])
def test_a_misplaced_url_is_not_printed(option: list[str]) -> None:
    result = run("outbox", "init", *option, "postgresql://shop:hunter2@db/shop")
    assert result.code == 2 and "hunter2" not in result.err


def test_a_pusher_takes_the_url_from_its_settings_a_file_or_a_variable(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    url, file = "postgresql://shop:hunter2@db/shop", tmp_path / "pusher.toml"
    (tmp_path / "database.url").write_text(url + "\n")
    monkeypatch.setenv("SHOP_URL", url)
    (documented,) = re.findall(r"```toml\n(.*?)```", PAGE, re.S)
    for text in (documented, f'[outbox]\ndatabase = "{url}"', '[outbox]\ndatabase_variable = "SHOP_URL"'):
        file.write_text(text)
        assert (settings := load_pusher_settings(file)).outbox == url and "hunter2" not in repr(settings)
    for text, words in (("[outbox]", "exactly one of"), ('[outbox]\ndatabase_variable = "NO_URL"', "NO_URL")):
        file.write_text(text)
        with pytest.raises(ConfigError, match=words):
            load_pusher_settings(file)


def test_only_the_use_of_a_database_imports_sqlalchemy() -> None:
    code = """import sys
sys.modules["sqlalchemy"] = None
import lanyinglog.outbox, lanyinglog.pusher.process, lanyinglog.pusher.metrics, lanyinglog.cli.commands.doctor
from lanyinglog.cli.program import run
sys.exit(run(["outbox", "init", "--database", "sqlite:///shop.db"]))"""
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (2, 'lanyinglog: the outbox needs the extra sql: pip install ".[sql]"\n')


def test_the_manual_from_init_to_doctor(node: Node, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    url, metrics = f"sqlite:///{tmp_path}/shop.db", dead_address()
    missing = run("outbox", "list", "--database", url)
    assert (missing.code, "no such file" in missing.err, list(tmp_path.iterdir())) == (1, True, [])
    assert run("outbox", "init", environment={"LANYINGLOG_DATABASE": url}).rows[0]["created"]
    with closing(sqlite3.connect("shop.db")) as connection:
        connection.execute("CREATE TABLE orders (id, item)")
        connection.execute("INSERT INTO lanyinglog_outbox (topic, payload) VALUES ('a b', 'x')")
        connection.executescript(re.findall(r"```sql\n(.*?)```", PAGE, re.S)[0])
    Path("program.py").write_text(re.findall(r"```python\n(.*?)```", PAGE, re.S)[0])
    runpy.run_path("program.py")
    command = [sys.executable, "-m", "lanyinglog", *node.tls_options, "outbox", "run", "--database", url]
    with (
        lanyinglog.sync.connect(node.server, tls=client_context(node.admin)) as client,
        subprocess.Popen([*command, "--server", node.server, "--metrics-listen", metrics]) as relay,
    ):
        try:
            deadline = time.monotonic() + WAIT_S
            while not ((row := client.table(REPORTS_TABLE).get(url[-100:])) and json.loads(row.value)["set_aside"]):
                assert time.monotonic() < deadline and relay.poll() is None
                time.sleep(0.05)
            with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"http://{metrics}/metrics") as page:
                families = list(text_string_to_metric_families(page.read().decode()))
        finally:
            relay.terminate()
        with client.subscribe("orders.eu", start="first", until="last") as messages:
            assert [one.json() for one in messages] == [{"id": 42}] * 2
    assert relay.returncode == 0
    samples = {one.name: one.value for family in families for one in family.samples if "_outbox_" in one.name}
    documented = re.findall(r"^\| `(lanyinglog_outbox_\w+)`", PAGE, re.M)
    assert samples == dict(zip(documented, (0, 1, 4, 0), strict=True))
    (finding,) = [one for one in node.run("doctor").rows if one["check"] == "outbox" and url[-100:] in one["found"]]
    assert not finding["ok"] and finding["found"].endswith("rows set aside: 1")
    (listed,) = run("outbox", "list", "--database", url).rows
    assert (listed["id"], listed["topic"], "whitespace" in listed["reason"]) == (1, "a b", True)
    retried = run("outbox", "retry", "1", "2", "--database", url)
    assert (retried.code, retried.rows) == (1, [{"retried": 1}]) and "1 of these rows are not" in retried.err


@pytest.mark.parametrize(
    ("changes", "silent_s", "ok", "found"),
    [
        ({}, 0, True, "no row waits"),
        ({"oldest_s": 3}, 30, True, "the oldest row has waited 3 s"),
        ({"oldest_s": 61}, 0, False, "the oldest row has waited 61 s"),
        ({"oldest_s": None}, 0, False, "the relay on r has no answer from its database"),
        ({}, 100, False, "no relay has reported for 100 s"),
    ],
)
def test_doctor_shows_the_age_of_the_oldest_row_and_misses_a_relay(
    changes: dict[str, Any], silent_s: int, ok: bool, found: str
) -> None:
    value = json.dumps(replace(OutboxReport("r", 0, 0), **changes).encode()).encode()
    rows = [Row(key=key, value=one, seq=1, timestamp=0, headers={}) for key, one in (("db", value), ("other", b"[]"))]
    assert [(one.ok, one.found) for one in check_outboxes(rows, silent_s) if one.check == "outbox"] == [
        (ok, f"db: {found}")
    ]


# -------------------------------------------------------------------------------------------------- the other direction
@on_each_database
def test_the_documented_projection_has_each_message_once_also_after_a_rebuild(shop: Shop, node: Node) -> None:
    create, rebuild = re.findall(r"```sql\n(.*?)```", RECORD, re.S)
    for statement in create.splitlines():
        shop.execute(statement)
    program: dict[str, Any] = {}
    exec(re.findall(r"```python\n(.*?)```", RECORD, re.S)[1].replace("market.fills", shop.topic), program)
    fills = [{"order": 7, "buyer": "ada", "seller": "ben", "lots": lots, "price": 5} for lots in range(4)]
    with lanyinglog.sync.connect(node.server, tls=client_context(node.admin)) as client:

        def copy_with(event: str, action: Callable[[], None]) -> None:
            engine = shop.engine.execution_options()  # with listeners of its own
            sql.event.listen(engine, event, lambda connection: action() if next(transactions) == first else None)
            transactions, first = count(), int(event == "begin")  # the read of the position begins one too
            program["copy_fills"](engine, client, "last")

        def copy() -> None:
            program["copy_fills"](shop.engine, client, "last")

        def crash() -> None:
            raise Killed

        client.publish_many(shop.topic, fills[:3])
        with pytest.raises(Killed):
            copy_with("commit", crash)
        shop.engine.dispose()
        copy()
        client.publish(shop.topic, fills[3])
        with pytest.raises(RuntimeError, match="another consumer"):
            copy_with("begin", copy)
        copy()
        other = client.publish(f"other-{shop.topic}", b"x")
        copy()
        assert shop.execute("SELECT place FROM positions")[0][0].startswith(f"{other.seq + 1}@")
        assert shop.execute("SELECT lots FROM fills ORDER BY lots") == [(0,), (1,), (2,), (3,)]
        shop.execute("UPDATE fills SET lots = 9")
        for statement in rebuild.splitlines():
            shop.execute(statement)
        copy()
    assert shop.execute("SELECT lots FROM fills ORDER BY lots") == [(0,), (1,), (2,), (3,)]


def _logs_in(files: TlsFiles | None, query: str) -> bool:
    """Whether a relay sends its login to a stand-in for MySQL that has these certificates, or that offers no TLS."""
    abilities = 0xF7FF if files is None else 0xFFFF
    greeting = b"\x0a8.4.0\0" + struct.pack("<I8sxHBHHB10x13s", 1, b"a" * 8, abilities, 255, 2, 255, 21, b"b" * 12)
    greeting += b"mysql_native_password\0"

    def receive_login() -> bytes:
        with suppress(OSError), listener.accept()[0] as link:
            link.sendall(struct.pack("<I", len(greeting)) + greeting)
            if files is None:
                return link.recv(4_096)
            link.recv(36, socket.MSG_WAITALL)  # the request for TLS
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(files.cert, files.key)
            with context.wrap_socket(link, server_side=True) as secure:
                return secure.recv(4_096)
        return b""

    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor() as pool:
        listener.settimeout(WAIT_S)
        login = pool.submit(receive_login)
        with pytest.raises(DatabaseFailure):
            OutboxTable(f"mysql://anna:x@127.0.0.1:{listener.getsockname()[1]}/shop?{query}").create()
        return b"anna\0" in login.result()


@pytest.mark.parametrize(
    ("query", "trusted"),
    [
        ("ssl_verify_identity=true", {"right"}),
        ("ssl_check_hostname=true", {"right"}),
        ("ssl_ca={ca}", {"right"}),
        ("ssl_ca={ca}&ssl_verify_identity=true&ssl_verify_cert=false", {"right"}),
        ("ssl_verify_cert=true", {"right", "other name"}),
        ("ssl_ca={ca}&ssl_verify_identity=false", {"right", "other name"}),
        ("ssl_verify_cert=false", {"right", "other name", "other CA"}),
        ("ssl_disabled=false", {"right", "other name", "other CA", "no TLS"}),
    ],
)
def test_mysql_gets_the_login_only_after_each_check_that_the_url_asks_for(
    query: str, trusted: set[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    ours, foreign = Authority(tmp_path / "ours"), Authority(tmp_path / "foreign")
    right = ours.issue("right", "127.0.0.1")
    servers = {"right": right, "other name": ours.issue("other", "other.example"), "no TLS": None}
    servers["other CA"] = foreign.issue("right", "127.0.0.1")
    monkeypatch.setenv("SSL_CERT_FILE", str(servers["other CA"].ca if "ssl_ca" in query else right.ca))
    assert {name for name, files in servers.items() if _logs_in(files, query.format(ca=right.ca))} == trusted


@pytest.mark.parametrize("shop", ["postgresql"], indirect=True)
def test_a_url_with_several_hosts_reaches_the_one_that_answers(shop: Shop) -> None:
    url, dead = sql.make_url(shop.url), free_port(nodes=1)
    table = OutboxTable(shop.url.replace("@", f"@127.0.0.1:{dead},"))
    shop.order("tea")
    assert len(table.oldest(9)) == 1
    assert table.database.name == f"postgresql://127.0.0.1:{dead},127.0.0.1:{url.port}/{url.database}"
    table.database.engine.dispose()


@pytest.mark.parametrize(
    ("hosts", "host", "port"),
    [("a,b", "a,b", ","), ("a,b:6432", "a,b", ",6432"), ("[::1]:1,%2Ftmp:2", "::1,/tmp", "1,2")],
)
def test_several_hosts_are_read_as_libpq_reads_them_and_a_standby_is_skipped(hosts: str, host: str, port: str) -> None:
    engine = OutboxTable(f"postgres://shop:a,b@{hosts}/shop?sslmode=verify-full").database.engine
    options = engine.dialect.create_connect_args(engine.url)[1]
    wanted = {"host": host, "port": port, "password": "a,b", "sslmode": "verify-full", "dbname": "shop"}
    assert options.items() >= (wanted | {"target_session_attrs": "read-write"}).items()


# ------------------------------------------------------------------------------------------------------------- failover
@on_each_server
@pytest.mark.trio
async def test_an_idle_relay_leaves_a_server_that_has_become_read_only(shop: Shop, client: Client, monkeypatch) -> None:
    monkeypatch.setattr(relaying, "FAILOVER_CHECK_S", 0, raising=False)
    relay, is_postgresql = OutboxRelay(shop.table, client), shop.table.database.kind == "postgresql"

    def session() -> object:
        return shop.table._read(sql.text("SELECT pg_backend_pid()" if is_postgresql else "SELECT connection_id()"))

    def set_read_only(state: str) -> None:
        setting = "default_transaction_read_only" if is_postgresql else "GLOBAL read_only"
        with shop.table.database.connection() as connection:
            connection.exec_driver_sql(f"SET {setting} = {state}")

    first = session()
    await relay.step()
    assert session() == first
    set_read_only("ON")
    try:
        await relay.step()
        assert session() != first
    finally:
        set_read_only("OFF")


@pytest.mark.parametrize("shop", ["postgresql"], indirect=True)
@pytest.mark.trio
async def test_an_idle_relay_says_that_it_reaches_only_a_read_only_server(shop: Shop, client: Client) -> None:
    relay = OutboxRelay(OutboxTable(f"{shop.url}?options=-cdefault_transaction_read_only%3Don"), client)
    for _ in range(2):
        with pytest.raises(DatabaseFailure, match="read-only"):
            await relay.step()


@pytest.mark.trio
async def test_a_relay_follows_an_sqlite_file_that_was_replaced(shop: Shop, client: Client, tmp_path: Path) -> None:
    restored = Shop(f"sqlite:///{tmp_path}/restored.db")
    restored.order("tea")
    for engine in restored.engine, restored.table.database.engine:
        engine.dispose()
    os.replace(tmp_path / "restored.db", tmp_path / "shop.db")
    await OutboxRelay(shop.table, client).step()
    assert await restored.texts(client) == ["tea"]
