"""The guide "The log as your record" and its matcher do what they say. The fault suite has the real crashes."""

from __future__ import annotations

import json
import random
import runpy
import sys
from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace

import anyio
import msgspec
import pytest
from support.docs.guide import WAIT_S, Guide, follows
from support.docs.guide_blocks import DOCS
from support.prerequisites import needs

import lanyinglog

MATCHER = DOCS / "examples" / "matcher.py"


@pytest.fixture
def matcher(monkeypatch):
    monkeypatch.syspath_prepend(MATCHER.parent)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    yield __import__("matcher")
    del sys.modules["matcher"]


def order(trader, side, lots, price):
    return json.dumps({"trader": trader, "side": side, "lots": lots, "price": price}).encode()


def enter(book, payload):
    return book.match(SimpleNamespace(seq=book.seq + 1, payload=payload))


def test_an_order_takes_the_best_price_first_and_then_the_oldest(matcher):
    book = matcher.Book()
    for trader, price in (("ada", 11), ("ben", 10), ("chen", 10), ("dora", 13)):
        assert enter(book, order(trader, "sell", 2, price)) == ("resting", [])
    status, fills = enter(book, order("emil", "buy", 7, 12))
    assert status == "resting"
    assert [(fill["seller"], fill["price"]) for fill in fills] == [("ben", 10), ("chen", 10), ("ada", 11)]
    fill = {"buyer": "emil", "seller": "fay", "lots": 1, "price": 12}
    assert enter(book, order("fay", "sell", 1, 9)) == ("filled", [fill])


@pytest.mark.parametrize(
    "payload",
    [b"", b'{"trader": "\xff"}', b"[" * 9_999, order("a\n", "buy", 1, 1), order("a", "buy", 0, 1), b'{"qty": 1}'],
    ids=["empty", "not UTF-8", "nested", "bad name", "no lots", "unknown field"],
)
def test_a_bad_order_is_declined(matcher, payload):
    assert enter(matcher.Book(), payload) == ("declined", [])


def test_a_full_book_fits_into_a_row(matcher):
    book = matcher.Book()
    statuses = [enter(book, order("a" * 32, "sell", 100, 10**9))[0] for _ in range(matcher.RESTING_MAX + 1)]
    assert statuses[-2:] == ["resting", "cancelled"]
    assert len(msgspec.json.encode(book)) < 256 << 10


@pytest.mark.trio
@pytest.mark.parametrize("event", ["takeover", "failed transaction", "seek back"])
async def test_the_matcher_has_the_fills_of_a_replay(matcher, node_port, monkeypatch, event):
    rng = random.Random(1)
    orders = [order("ada", rng.choice(["buy", "sell"]), rng.randint(1, 5), rng.randint(8, 12)) for _ in range(50)]
    orders[20] = b"not an order"
    monkeypatch.setattr(matcher, "SNAPSHOT_EVERY", 10)
    match, matched = matcher.Book.match, []

    def match_and_fail_once(book, message):
        outcome = match(book, message)
        matched.append(message.seq)
        if event == "failed transaction" and len(matched) == 30:  # this one would have had a snapshot
            raise RuntimeError("planned")
        return outcome

    @asynccontextmanager
    async def matching():
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(matcher.run_matcher, client, "m", "one")
            yield
            tasks.cancel_scope.cancel()

    async def decided(count):
        return [(await anext(results)).json()["order"] for _ in range(count)]

    monkeypatch.setattr(matcher.Book, "match", match_and_fail_once)
    with anyio.fail_after(WAIT_S):
        async with lanyinglog.connect(f"127.0.0.1:{node_port}") as client, client.subscribe("m.results") as results:
            async with matching():
                await client.publish_many("m.orders", orders[:35])
                seqs = await decided(35)
                again = []
                if event == "seek back":
                    await client.seek_group("m", seqs[15])
                    again = await decided(20)
                    assert again == seqs[15:]
                if event != "takeover":
                    await client.publish_many("m.orders", orders[35:])
                    seqs += await decided(15)
            if event == "takeover":
                async with matching():
                    await client.publish_many("m.orders", orders[35:])
                    seqs += await decided(15)
                assert matched == seqs[:35] + seqs[30:]  # the second has begun at the snapshot
            async with client.subscribe("m.fills", until="last") as messages:
                stored = [message.json() async for message in messages]
    book, fills = matcher.Book(), {}
    for seq, payload in zip(seqs, orders, strict=True):
        fills[seq] = [{"order": seq, **fill} for fill in match(book, SimpleNamespace(seq=seq, payload=payload))[1]]
    assert stored == [fill for seq in (*seqs[:35], *again, *seqs[35:]) for fill in fills[seq]]
    assert len(stored) > 10


@pytest.mark.trio
@pytest.mark.parametrize(("trimmed", "kept"), [(0, 0), (0, 4), (10, 0), (10, 4)], ids=str)
async def test_the_matcher_starts_on_a_log_that_has_only_the_orders_since_its_snapshot(
    matcher, node_port, monkeypatch, trimmed, kept
):
    async def match(count):
        """Has a new matcher decide ``count`` orders, of which each rests in the book."""
        async with client.subscribe("m.results", start="new") as results, anyio.create_task_group() as tasks:
            tasks.start_soon(matcher.run_matcher, client, "m", "one")
            for _ in range(count):
                await client.publish("m.orders", order("ada", "sell", 1, 10))
                await anext(results)
            tasks.cancel_scope.cancel()

    monkeypatch.setattr(matcher, "SNAPSHOT_EVERY", 10)
    with anyio.fail_after(WAIT_S):
        async with lanyinglog.connect(f"127.0.0.1:{node_port}") as client:
            if trimmed:
                await match(trimmed)
                await client.ask("group_set", group="m", hold=False)  # its idle position would hold retention for 10 s
            click = await client.publish("clicks", "x")
            await client.set_retention(messages=100)
            while (await client.log_info())["first_seq"] <= click.seq:
                await client.publish_many("clicks", ["x"] * 50)
            await client.set_retention(messages=1_000_000)
            if kept:
                await match(kept)
            await match(10 - kept)
            book = msgspec.json.decode((await client.table("m").get("snapshot")).value, type=matcher.Book)
    assert book.orders == len(book.resting) == trimmed + 10


@needs("curl")
@follows("record.md")
def test_an_import_that_is_repeated_is_matched_once_and_old_orders_are_upcast(guide: Guide) -> None:
    client = guide.start_node("--no-pusher")
    assert guide.take("def run_matcher") in MATCHER.read_text()
    guide.start(f"{sys.executable} {MATCHER} london {guide.server}")
    payloads = [order("ada", "buy", 3, 10), order("ben", "sell", 3, 10)]
    lines = [json.dumps({"topic": "market.orders", "payload": payload.decode()}) for payload in payloads]
    Path("orders.ndjson").write_text("\n".join(lines) + "\n")
    upload = guide.take("curl")
    for _ in range(2):
        guide.shell(upload)
    with client.subscribe("market.fills") as fills:
        assert fills.next_batch(WAIT_S)[0].json()["buyer"] == "ada"
    assert len(client.history("market.orders").messages) == 2

    Path("upcaster.py").write_text(guide.take("def read_order"))
    program = runpy.run_path("upcaster.py")
    client.publish_many("old", [{"trader": "ada", "qty": 3}, {"trader": "ada", "lots": 3}])
    with client.subscribe("old", until="last") as messages:
        old, new = messages
    assert program["read_order"](old) == program["read_order"](new) == program["Order"]("ada", 3)
    with pytest.raises(ValueError, match="lots"):
        old.json(program["Order"])

    guide.run("log set")
    rules = {rule["topics"]: rule["max_age_s"] for rule in client.log_info()["rules"]}
    assert (rules["market.results"], rules["$table.market"]) == (90 * 86_400, 7 * 86_400)
