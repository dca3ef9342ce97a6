"""Tables over the client protocol: reads, watches, limits, and what a token may see and change."""

from __future__ import annotations

from functools import partial

import pytest
import trio
from session.harness import FIRST, NEW, PLENTY, Client, Reader, fill, open_sessions
from support.log.table_log import batch_of
from support.memory_service import MemoryLogService
from support.session.tokens import client_with_token
from support.work_count import lines_run

from lanyinglog.access.rights import Rights, Token
from lanyinglog.errors import BadRequest
from lanyinglog.format import tables
from lanyinglog.format.batch import encode_batch, encode_in_parts
from lanyinglog.format.tables import Change, put
from lanyinglog.log.cursor import LogCursor
from lanyinglog.log.notifier import Notifier
from lanyinglog.machine.tokens.key import Key
from lanyinglog.wire.base import WireMessage
from lanyinglog.wire.groups import Work
from lanyinglog.wire.replies import Acked, Error, Subscribed
from lanyinglog.wire.requests import Delay, Origin, Publish, Start, Subscribe
from lanyinglog.wire.tables import RowsGet, RowsReply, RowsScan

pytestmark = pytest.mark.trio
KEYS = [b"anna", b"annabel", b"anna.theme", b"bob"]


def one_run(producer: int, value: bytes) -> bytes:
    run = encode_in_parts("$table.settings", [value] * len(KEYS), KEYS, [{"h": "1"}] * len(KEYS))
    return encode_batch(producer.to_bytes(16, "big"), 1, [run])


async def watch(client: Client, prefix: str, start: Start) -> Reader:
    asked = Subscribe(("$table.settings",), start, PLENTY, PLENTY, key_prefix=prefix)
    return Reader(client, 7, await client.ask(asked, 7, Subscribed))


@pytest.mark.parametrize("history", [1, 40], ids=["inline", "in a task"])
async def test_a_token_gets_only_its_own_rows(history: int) -> None:
    service = MemoryLogService()
    fill(service, [one_run(number, b"old") for number in range(1, history + 1)])
    async with open_sessions(service) as node:
        client = await client_with_token(node, table_read=["settings:{sub}"])
        assert [row.key for row in (await client.ask(RowsScan("settings"), 1, RowsReply)).rows] == [
            "anna",
            "anna.theme",
        ]
        assert (await client.ask(RowsGet("settings", ("anna", "anna.x")), 1, RowsReply)).rows[0].value == b"old"
        assert (await client.do("tables"))["rows"] == []
        changes = await watch(client, "", FIRST)
        assert {one.key for one in await changes.messages(2 * history)} == {b"anna", b"anna.theme"}
        await trio.testing.wait_all_tasks_blocked()
        seq = service.last_seq
        fill(service, [one_run(99, b"new")])
        assert [(one.seq - seq, one.key, one.payload, one.headers) for one in await changes.messages(2)] == [
            (1, b"anna", b"new", {"h": "1"}),
            (3, b"anna.theme", b"new", {"h": "1"}),
        ]


async def test_a_watch_that_starts_inside_a_run_gets_no_earlier_change() -> None:
    service = MemoryLogService()
    fill(service, [one_run(1, b"1")])
    async with open_sessions(service) as node:
        changes = await watch(await node.client(), "anna", Start(Origin.SEQ, 3))
        assert [item.first_seq for item in (await changes.push()).items] == [3]


async def test_a_put_costs_nothing_for_the_watchers_of_other_keys() -> None:
    def work(watchers: int) -> int:
        service, woken = MemoryLogService(), []
        notifier = Notifier(service)
        for user in range(watchers):
            keys = tables.allowed_keys([f"t:{user:04}"], "t")
            notifier.add(LogCursor(service, ["$table.t"], 0, (), keys), partial(woken.append, user))
        fill(service, [batch_of([put("t", "0007.theme", b"1")])])
        lines = lines_run(notifier._serve_few)
        assert woken == [7]
        return lines

    few = work(100)
    assert work(1_000) <= few


async def test_watchers_at_the_same_position_do_not_share_a_push() -> None:
    service = MemoryLogService()
    async with open_sessions(service) as node:
        watchers = {prefix: await watch(await node.client(), prefix, NEW) for prefix in ("b", "annab", "anna", "")}
        fill(service, [one_run(1, b"1")])
        for prefix, changes in watchers.items():
            assert [one.key for one in await changes.until(4)] == [
                key for key in KEYS if key.startswith(prefix.encode())
            ]


@pytest.mark.parametrize(
    "asked",
    [
        RowsGet("settings", ("anna", "annabel")),
        RowsGet("other", ()),
        RowsScan("settings", "annab"),
        RowsScan("push.devices"),
        Subscribe(("$table.settings",), FIRST, PLENTY, PLENTY),
        Subscribe(("$table.settings",), FIRST, PLENTY, PLENTY, key_prefix="b"),
        Subscribe(("$table.>",), FIRST, PLENTY, PLENTY),
        Subscribe(("$table.push.devices",), FIRST, PLENTY, PLENTY),
        Work("mine", "w", {"filters": ["$table.settings"]}, FIRST, 1, 1),
        Publish(batch_of([put("settings", "anna", b"1"), tables.delete("settings", "annabel")])),
        Publish(batch_of([put("shop.devices", "anna", b"1")])),
        Delay(1, batch_of([put("settings", "bob", b"1")]), delay=1),
    ],
    ids=lambda asked: type(asked).__name__,
)
async def test_what_a_token_may_not_do_with_tables(asked: WireMessage) -> None:
    async with open_sessions() as node:
        rights = {"table_read": ["settings:{sub}", "*.devices"], "table_write": ["settings:{sub}"]}
        client = await client_with_token(node, publish=[">", "$table.>"], subscribe=[">"], groups=["mine"], **rights)
        await client.send(asked, 5)
        await client.expect_error("forbidden", 5)
        await client.publish(batch_of([put("settings", "anna.theme", b"1")]), 6, Acked)
        await client.subscribe("$table.shop.devices")


async def test_a_revocation_ends_a_watch() -> None:
    async with open_sessions() as node:
        node.nursery.start_soon(node.context.authenticator.run)
        client = await client_with_token(node, table_read=["settings:{sub}"])
        await watch(client, "", NEW)
        await node.context.authenticator.key_revoke("web", "anna")
        await client.expect_error("bad_token", 0)


@pytest.mark.parametrize(
    ("user", "allowed", "claim", "key", "may_read"),
    [
        ("a.b", "t:{sub}", None, "a%2Eb.x", True),
        ("a.b", "t:{sub}", None, "a.b", False),
        ("anna", "t:{sub}.", None, "anna", False),
        ("anna", "t", "t:room1", "room1.x", True),
        ("anna", "t", "t:room1", "room12", False),
        ("anna", "t:{sub}", "t", "bob", False),
        ("anna", "t:{sub}", "t:annabel", "annabel", False),
        ("anna", "t:{sub}", ">", "anna", True),
    ],
)
async def test_a_token_narrows_the_rights_of_its_key(
    user: str, allowed: str, claim: str | None, key: str, may_read: bool
) -> None:
    token = Token("web", user, 0, 0, table_read=None if claim is None else (claim,))
    rights = Rights.of(token, Key.of({"public": "p", "table_read": [allowed]}))
    assert tables.allowed_keys(rights.table_read, "t").has(key.encode()) == may_read


@pytest.mark.parametrize("right", ["", "t:", "{sub}", "t:a.>", "t:*", "a b", "t:\n"])
async def test_a_malformed_right_is_refused(right: str) -> None:
    with pytest.raises(BadRequest):
        Key.of({"public": "p", "table_write": [right]})


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        (Change("$table.t", b"1", b"", None), "needs a key"),
        (Change("$table.t", b"1", b"\xff", None), "not UTF-8"),
        (Change("$table.t", b"1", b"a\0", None), "control characters"),
        (Change("$table.t", bytes(tables.ROW_BYTES_MAX), b"a", {"h": "1"}), "at most 262144"),
    ],
    ids=["empty key", "binary key", "NUL", "too large"],
)
async def test_a_change_beyond_the_limits_is_refused(change: Change, reason: str) -> None:
    async with open_sessions() as node:
        client = await node.client()
        await client.send(Publish(batch_of([change])), 5)
        assert reason in (await client.expect_error("bad_batch", 5)).message


async def test_a_read_waits_for_its_seq_but_not_for_ever(autojump_clock: trio.abc.Clock) -> None:
    service = MemoryLogService()
    async with open_sessions(service) as node:
        client = await node.client()
        for request in range(1, 9):  # more than may wait at a time
            await client.send(RowsGet("t", ("a",), min_seq=1), request)
        await trio.testing.wait_all_tasks_blocked()
        fill(service, [batch_of([put("t", "a", b"1")])])
        assert [(await client.receive()).message.rows[0].value for _ in range(8)] == [b"1"] * 8
        await client.send(RowsScan("t", min_seq=2), 9)
        await client.expect_error("no_leader", 9)


async def test_a_get_with_put_seq_reads_only_that_put_of_a_readable_row() -> None:
    service = MemoryLogService()
    for number, key in enumerate([b"anna", b"bob", b"anna"], 1):
        run = encode_in_parts("$table.settings", [b"%d" % number], [key], [{}])
        fill(service, [encode_batch(number.to_bytes(16, "big"), 1, [run])])
    fill(service, [one_run(4, b"in a long run")])
    async with open_sessions(service) as node:
        client = await client_with_token(node, table_read=["settings:{sub}"])
        for seq, values in enumerate([[], [b"1"], [], [b"3"], []]):
            reply = await client.ask(RowsGet("settings", ("anna",), put_seq=seq), 1, RowsReply)
            assert [row.value for row in reply.rows] == values
        assert (await client.ask(RowsGet("settings", ("bob",), put_seq=2), 1, Error)).code == "forbidden"
