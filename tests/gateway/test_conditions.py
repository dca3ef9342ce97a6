"""Conditional writes over HTTP: ETags, batches with conditions, workers' transactions, and dropping a table."""

from __future__ import annotations

import itertools
import json
import math
import time
from typing import Any

import pytest
import trio
from gateway.web_port import Address, asked, request, served
from jsonschema import Draft202012Validator
from support.gateway.http_workers import NEW, fetch, publish
from support.gateway.openapi import DOCUMENT
from support.gateway.raw_responses import _response
from support.gateway.table_keys import _bearer, _keys, _service, _set
from support.memory_service import MemoryLogService, MemoryTicket
from support.virtual_time import all_idle

from lanyinglog.access.rights import Rights
from lanyinglog.errors import BY_CODE, Conflict, NoLeader, Outcome, UnsupportedVersion
from lanyinglog.format.batch import parse_batch
from lanyinglog.format.conditions import Condition, decode_conditions
from lanyinglog.format.increments import Increment
from lanyinglog.format.lineage import Era
from lanyinglog.format.notifications import notification_id
from lanyinglog.format.routes import NO_ROUTES
from lanyinglog.gateway.http.etags import Version
from lanyinglog.gateway.http.responses import status_of
from lanyinglog.gateway.routing import context
from lanyinglog.gateway.tables import tables
from lanyinglog.gateway.writes.batch_json import nothing_after
from lanyinglog.log.conditions.sums import NumberRow, with_sums

pytestmark = pytest.mark.trio
ERA = Era(0x3F2A91C0, 1)
RESULT = {"topic": "invoices", "payload": "x"}
NOTIFY = {"notify": {"user": "bob", "title": "Paid", "data": {"sum": 1.5}}}
SETTLE = "/v1/groups/billing/settle"


def _row(key: str, **fields: Any) -> dict[str, Any]:
    return {"table": "t", "key": key, **fields}


def _check(document: Any, schema: str) -> None:
    described = {"$ref": f"#/components/schemas/{schema}", "components": DOCUMENT["components"]}
    Draft202012Validator(described).validate(document)


async def _post(address: Address, *headers: str, path: str = "/v1/messages", **fields: Any) -> tuple[int, Any]:
    """Also checks the response, and a request that was accepted, against the OpenAPI document."""
    status, answer = await asked(address, request(f"POST {path}", json.dumps(fields).encode(), *headers))
    takes, gives = ("Words", "Confirmed") if path == SETTLE else ("Messages", "Stored")
    _check(answer, gives if status == 200 else "Problem")
    if status == 200:
        _check(fields, takes)
    return status, answer


async def _put(address: Address, value: bytes, *headers: str) -> tuple[int, Any]:
    return await asked(address, request("PUT /v1/tables/t/k", value, *headers))


@pytest.mark.parametrize(
    ("headers", "if_present", "if_absent"),
    [
        (['If-Match: "2@3f2a91c0"'], 200, 412),
        (['If-Match: "2"'], 200, 412),
        (['If-Match: "1@3f2a91c0"'], 412, 412),
        (['If-Match: "0"'], 412, 412),
        (['If-Match: W/"2@3f2a91c0"'], 412, 412),
        (['If-Match: "a,b", , "1", "2@3f2a91c0"'], 200, 412),
        (['If-Match: "1"', 'If-Match: "2"'], 200, 412),
        (['If-Match: "1", "2@0badc0de"'], 412, 412),
        (["If-Match: *"], 200, 412),
        (["If-None-Match: *"], 412, 200),
        (['If-None-Match: W/"2@3f2a91c0"'], 412, 200),
        (['If-None-Match: "1"'], 200, 200),
        (['If-Match: "2"', "If-None-Match: *"], 412, 412),
        (['If-Match: "2"', "If-Unmodified-Since: Sat, 29 Oct 1994 19:43:31 GMT"], 200, 412),
        (["If-Unmodified-Since: Sat, 29 Oct 1994 19:43:31 GMT"], 400, 400),
        (["If-Match: 2"], 400, 400),
        (["If-Match: "], 400, 400),
        (['If-None-Match: *, "2"'], 400, 400),
    ],
)
async def test_a_write_is_made_only_if_its_headers_hold(headers: list[str], if_present: int, if_absent: int) -> None:
    service = await _service()
    service.lineage = (ERA,)
    async with served(service) as address:
        await _set(address, other="1", k="old")
        assert (await asked(address, request("DELETE /v1/tables/t/k", b"", *headers)))[0] == if_present
        assert (await asked(address, request("PUT /v1/tables/t/new", b"x", *headers)))[0] == if_absent
        assert await _keys(address) == ["k"] * (if_present != 200) + ["new"] * (if_absent == 200) + ["other"]


@pytest.mark.parametrize("path", ["/v1/topics/a", "/v1/messages", SETTLE])
async def test_a_post_does_not_ignore_if_match(path: str) -> None:
    service = await _service()
    async with served(service) as address:
        status, answer = await asked(address, request(f"POST {path}", json.dumps(RESULT).encode(), 'If-Match: "1"'))
    assert (status, service.last_seq) == (400, 0) and "can't have the header If-Match" in str(answer)


async def test_a_put_a_get_and_a_scan_give_the_same_etag_and_it_wins_once() -> None:
    service = await _service()
    service.lineage = (ERA,)
    async with served(service) as address:
        etag = (await _response(address, request("PUT /v1/tables/t/k", b"1"))).headers["etag"]
        assert etag == (await _response(address, request("GET /v1/tables/t/k"))).headers["etag"] == '"1@3f2a91c0"'
        assert (await asked(address, request("GET /v1/tables/t")))[1]["rows"][0]["etag"] == etag
        assert (await _put(address, b"2", f"If-Match: {etag}"))[0] == 200
        status, problem = await _put(address, b"3", f"If-Match: {etag}")
    assert (status, problem["error"], problem["outcome"]) == (412, "conflict", "definite")
    assert (problem["condition"], problem["position"], problem["seq"]) == (_row("k", seq=1), 0, 2)


async def test_an_etag_has_the_era_of_its_put() -> None:
    restored = (ERA, Era(7, 10))
    assert [Version.of(seq, restored).etag for seq in (9, 10)] == ['"9@3f2a91c0"', '"10@00000007"']
    assert Version(9, ERA.id).is_put(9, restored) and not Version(10, ERA.id).is_put(10, restored)


async def test_the_log_gets_the_era_that_the_user_gave_and_no_other(monkeypatch: pytest.MonkeyPatch) -> None:
    service, sent = await _service(), list[Condition]()
    service.lineage, test = (ERA,), service._test_conditions

    def noting(batch: Any) -> Any:
        sent.extend(decode_conditions(batch.conditions)[0] if batch.conditions else ())
        return test(batch)

    monkeypatch.setattr(service, "_test_conditions", noting)
    given = [_row("a", seq=1), _row("a", etag='"1@00000007"'), {"filter": "x", "after": "main:1@00000008,other:9"}]
    async with served(service) as address:
        await _set(address, a="1")
        for headers in ((), ("Idempotency-Key: 1",)):
            await _post(address, *headers, messages=[RESULT], conditions=given)
    assert sent == 2 * [("t", "a", 1, None), ("t", "a", 1, 7), ("x", None, 1, 8)]
    assert nothing_after("x", "0", NO_ROUTES) == ("x", None, 0, None)


async def test_writers_that_need_only_an_existing_row_take_turns() -> None:
    service = await _service()

    async def write() -> None:
        assert (await _put(address, b"x", "If-Match: *"))[0] == 200

    async with served(service) as address:
        await _put(address, b"x")
        async with trio.open_nursery() as nursery:
            for _ in range(5):
                nursery.start_soon(write)
    assert service.last_seq == sum(map(len, service._acks.values())) == 6  # so none was refused


async def test_a_topic_takes_a_message_only_after_what_its_writer_has_read() -> None:
    async with served(await _service()) as address:
        await publish(address, "one")
        after = (await asked(address, request("GET /v1/messages?filter=seat")))[1]["after"]
        results = [
            await asked(address, request(f"POST /v1/topics/seat?if_last_seq={one}", b"anna"))
            for one in (after, after, 99, -1, "", "other:2", "2&delay=5")
        ]
    assert [status for status, _ in results] == [200, 412, 422, 400, 400, 400, 400]
    assert (results[1][1]["condition"], results[1][1]["seq"]) == ({"filter": "seat", "last_seq": 1}, 2)


async def test_a_transfer_is_stored_whole_or_not_at_all() -> None:
    service = await _service()
    transfer = [_row("anna", value="90"), _row("bob", value="110"), RESULT, NOTIFY]
    async with served(service) as address:
        await _set(address, anna="100", bob="100")
        status, problem = await _post(address, messages=transfer, conditions=[_row("anna", seq=1), _row("bob", seq=1)])
        assert (status, problem["position"], problem["seq"], service.last_seq) == (412, 1, 2, 2)
        status, stored = await _post(
            address, messages=transfer, conditions=[_row("anna", etag="1"), _row("bob", seq=2)]
        )
        (sent,) = (await asked(address, request("GET /v1/messages?filter=$push.notify")))[1]["messages"]
    assert (status, stored["first_seq"], stored["last_seq"]) == (200, 3, 6)
    assert stored["notifications"] == [notification_id(sent["timestamp"])]
    assert json.loads(sent["payload"]) == NOTIFY["notify"]


@pytest.mark.parametrize(
    ("fields", "cause"),
    [
        ({"conditions": {}}, "conditions must be an array"),
        ({"conditions": [7]}, "conditions[0]: it must have"),
        ({"conditions": [_row("k")]}, "it must have"),
        ({"conditions": [_row("k", seq=0, etag="1")]}, "it must have"),
        ({"conditions": [_row("k", seq=0), _row("k", seq="1")]}, "conditions[1]: seq must be a whole number"),
        ({"conditions": [_row("k", seq=True)]}, "whole number"),
        ({"conditions": [_row("k", seq=1 << 63)]}, "from 0 to"),
        ({"conditions": [_row("\ud800", seq=0)]}, ""),
        ({"conditions": [_row("k", etag='W/"1"')]}, "not the etag of a row"),
        ({"conditions": [{"filter": "a..b", "last_seq": 0}]}, "a..b"),
        ({"conditions": [{"filter": "a", "after": "soon"}]}, "not a position"),
        ({"conditions": [_row("k", seq=0)] * 257}, "at most 256"),
        ({"conditions": [_row("k", seq=0)], "messages": []}, "something to guard"),
        ({"condition": []}, "conditions"),
        ({"messages": [{"notify": {"title": "x"}}]}, "message 1: a notification is like"),
        ({"messages": [{"notify": {"user": "a", "titel": "x"}}]}, "titel"),
        ({"messages": [{"notify": {"user": "a", "title": "\ud800"}}]}, ""),
    ],
)
async def test_a_malformed_batch_is_refused_with_its_cause(fields: dict[str, Any], cause: str) -> None:
    service = await _service()
    async with served(service) as address:
        await publish(address, "one")
        (job,) = await fetch(address, NEW)
        for more in ({}, {"path": SETTLE, "ack": [job["delivery"]]}):
            status, problem = await _post(address, **{"messages": [RESULT], **fields, **more})
            assert status == 400 and cause in problem["detail"]
    assert (service.last_seq, service.group_table["billing"].acked) == (1, 0)


async def test_a_stored_attempt_answers_every_retry_and_a_refusal_only_the_same_conditions() -> None:
    service, key = await _service(), "Idempotency-Key: 7"
    async with served(service) as address:
        await _put(address, b"old")
        assert (await _put(address, b"new", key, "If-None-Match: *"))[0] == 412
        await _set(address, k=None)
        assert (await _put(address, b"new", key, "If-None-Match: *"))[0] == 412
        assert (await _put(address, b"new", key, "If-Match: *"))[0] == 412
        await _put(address, b"old")
        assert (await _put(address, b"new", key, 'If-Match: "3"'))[1]["duplicate"] is False
        for condition in ('If-Match: "3"', "If-None-Match: *", 'If-Match: "1", "3"', "If-Match: *"):
            status, stored = await _put(address, b"new", key, condition)
            assert (status, stored["last_seq"], stored["duplicate"]) == (200, 4, True)
    assert service.last_seq == 4


async def test_refusals_take_no_new_rows_of_the_producer_table() -> None:
    service = await _service()
    async with served(service) as address:
        await publish(address, "one")
        (job,) = await fetch(address, NEW)
        for seq in range(1, 6):
            refused = {"messages": [RESULT], "conditions": [_row("k", seq=seq)]}
            assert (await _post(address, **refused))[0] == 412
            assert (await _post(address, path=SETTLE, ack=[job["delivery"]], **refused))[0] == 412
    assert (len(service._acks), len(service._refused)) == (1, 1)  # the producer of the plain publish serves them too


async def test_a_keyed_publish_that_waits_for_its_condition_stalls_no_other(monkeypatch: pytest.MonkeyPatch) -> None:
    service, waiting, statuses = MemoryLogService(), list[MemoryTicket](), list[int]()
    submit = service.submit

    def hold_if_conditional(batch: Any, *, received: float, more: bool = False) -> MemoryTicket:
        if not batch.conditions:
            return submit(batch, received=received)
        waiting.append(MemoryTicket(batch))
        return waiting[-1]

    async def post(key: str, query: str = "") -> None:
        statuses.append(
            (await asked(address, request(f"POST /v1/topics/{key}{query}", b"x", f"Idempotency-Key: {key}")))[0]
        )

    monkeypatch.setattr(service, "submit", hold_if_conditional)
    async with served(service) as address, trio.open_nursery() as nursery:
        nursery.start_soon(post, "slow", "?if_last_seq=0")
        await all_idle()
        [ticket] = waiting
        await post("quick")
        assert statuses == [200]
        ticket.settle(await submit(ticket.batch, received=0).wait())
    assert statuses == [200, 200]


async def test_one_user_has_a_limited_number_of_conditional_writes_in_progress(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(context, "CONDITIONAL_WRITES_MAX", 1)
    service, statuses = await _service(table_read=["t"], table_write=["t"]), list[int]()

    async def write(user: str) -> None:
        statuses.append((await _put(address, b"x", _bearer(user), "If-None-Match: *"))[0])

    async with served(service, is_open=False) as address:
        service.held = True
        async with trio.open_nursery() as nursery:
            for user in ("anna", "anna", "ben"):
                nursery.start_soon(write, user)
            await all_idle()
            service.held = False
            service.release()
        await write("anna")
    assert sorted(statuses) == [200, 412, 412, 503]


@pytest.mark.parametrize(
    ("message", "condition"),
    [
        ({"topic": "other", "payload": "x"}, None),
        (NOTIFY, None),
        (_row("ben", value="x"), None),
        (_row("ben", delete=True), None),
        (RESULT, _row("ben", seq=0)),
        (RESULT, {"filter": "invoices", "last_seq": 0}),
    ],
)
async def test_every_part_needs_its_right(message: Any, condition: Any) -> None:
    own = ["t:{sub}"]
    service = await _service(
        publish=["orders.>", "invoices"], subscribe=["orders.>"], groups=["billing"], table_read=own, table_write=own
    )
    anna = _bearer("anna")
    async with served(service, is_open=False) as address:
        await _post(address, anna, topic="orders.eu", payload="x")
        (job,) = await fetch(address, NEW, "billing", anna)
        for more in ({}, {"path": SETTLE, "ack": [job["delivery"]]}):
            allowed = {"messages": [RESULT], "conditions": [_row("anna", seq=0)]}
            forbidden = {"messages": [RESULT, message], "conditions": [condition] if condition else []}
            assert (await _post(address, anna, **forbidden, **more))[0] == 403
            assert (await _post(address, anna, **allowed, **more))[0] == 200
    assert service.last_seq == 3


@pytest.mark.parametrize("header", ["If-None-Match: *", "If-Match: *"])
async def test_a_writer_that_may_not_read_a_row_cannot_test_it(header: str) -> None:
    async with served(await _service(table_write=["t"]), is_open=False) as address:
        assert (await _put(address, b"x", _bearer("anna"), header))[0] == 403


@pytest.mark.parametrize("outcome", ["definite", "unknown"])
async def test_a_transaction_is_refused_if_another_worker_has_done_its_job(outcome: str) -> None:
    service = await _service()
    async with served(service) as address:
        await publish(address, "one")
        (late,) = await fetch(address, NEW)
        await _post(address, path=SETTLE, release=[late["delivery"]])
        (job,) = await fetch(address, "wait=5")
        transaction = {"path": SETTLE, "messages": [_row("k", value="1")]}
        assert (await _post(address, **transaction, ack=[job["delivery"]]))[0] == 200
        if outcome == "unknown":
            service.receipts.note_incomplete(service.last_seq)
        status, problem = await _post(address, **transaction, ack=[late["delivery"]])
    assert (status, problem["error"], problem["outcome"], service.last_seq) == (409, "lost", outcome, 2)


async def test_a_transaction_commits_once_and_a_conflict_leaves_its_job_open() -> None:
    service = await _service()
    async with served(service) as address:
        await publish(address, "one", "two")
        (job,) = await fetch(address, f"{NEW}&mode=key_shared")
        transaction = {"path": SETTLE, "ack": [job["delivery"]], "messages": [_row("k", value="1"), NOTIFY]}
        assert (await _post(address, **transaction, conditions=[_row("k", seq=1)]))[0] == 412
        assert await fetch(address) == []
        status, stored = await _post(address, **transaction, conditions=[_row("k", seq=0)], fail=[])
        assert (status, stored["confirmed"], stored["first_seq"], stored["last_seq"]) == (200, 1, 3, 4)
        for conditions in ([_row("k", seq=0)], []):
            status, again = await _post(address, **transaction, conditions=conditions)
            assert (status, again["confirmed"], again["before"]) == (200, 0, 1)
            assert (again["first_seq"], again["last_seq"], again["timestamp"]) == (3, 4, stored["timestamp"])
        (second,) = await fetch(address, "wait=5")
        assert (second["seq"], second["deliveries"]) == (2, 1)
        assert (await _post(address, **transaction | {"ack": [job["delivery"], second["delivery"]]}))[0] == 409
        assert (await _post(address, **transaction, release=[second["delivery"]]))[0] == 400
    assert (service.last_seq, service.group_table["billing"].acked) == (4, 1)


async def test_with_a_key_a_refused_transaction_stays_refused() -> None:
    async with served(await _service()) as address:
        await publish(address, "one")
        (job,) = await fetch(address, NEW)
        transaction = {"path": SETTLE, "ack": [job["delivery"]], "messages": [RESULT], "conditions": [_row("k", seq=2)]}
        assert (await _post(address, "Idempotency-Key: 1", **transaction))[0] == 412
        await _set(address, k="x")
        assert (await _post(address, "Idempotency-Key: 1", **transaction))[0] == 412
        assert (await _post(address, "Idempotency-Key: 2", **transaction))[0] == 200


async def test_a_job_does_not_time_out_during_its_transaction_but_after_a_conflict(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    service: MemoryLogService = await _service()
    ticket, passed_s, now_ns = MemoryTicket(None), 0, time.time_ns
    monkeypatch.setattr(time, "time_ns", lambda: now_ns() + passed_s * 10**9)
    statuses = list[int]()

    async def transact() -> None:
        fields = {"ack": [job["delivery"]], "messages": [RESULT], "conditions": [_row("k", seq=1)]}
        statuses.append((await _post(address, path=SETTLE, **fields))[0])

    async with served(service) as address:
        await publish(address, "one")
        (job,) = await fetch(address, f"{NEW}&ack_timeout_s=60")
        async with trio.open_nursery() as nursery:
            with monkeypatch.context() as patch:
                patch.setattr(service, "transact_if", lambda *_: ticket)
                nursery.start_soon(transact)
                await all_idle()
            passed_s = 100
            nursery.start_soon(transact)  # a copy, which has to wait for that verdict
            assert (await fetch(address, "wait=1"), statuses) == ([], [])
            ticket.settle(Conflict("it has changed", hint="0:0"))
        (again,) = await fetch(address, "wait=5")
        await transact()
    assert (statuses[0], statuses[-1], again["deliveries"], service.last_seq) == (412, 409, 2, 1)


async def test_a_drop_needs_the_whole_table_and_a_clear_wish(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tables, "DELETES_WHEN_FULL_MAX", 2)
    both = ["t", "u:{sub}"]
    async with served(await _service(table_read=both, table_write=both), is_open=False) as address:
        anna = _bearer("anna")
        await _set(address, anna, a="1", b="2", c="3")
        for url, header, status in (
            ("t", "A: b", 400),
            ("t?all=true", "If-Match: *", 400),
            ("u?all=true", "A: b", 403),
        ):
            assert (await asked(address, request(f"DELETE /v1/tables/{url}", b"", anna, header)))[0] == status
        assert await asked(address, request("DELETE /v1/tables/t?all=true", b"", anna)) == (200, {"deleted": 3})
        assert await _keys(address, "", anna) == []


async def test_an_increment_follows_the_conditions_and_its_refusal_names_it() -> None:
    class SoldOut(MemoryLogService):
        def submit(self, batch, **more):
            sent.extend(decode_conditions(batch.conditions)[0])
            raise Conflict("sold out", hint="1:7")

    sent, sale = [], _row("tea", increment=-1, min=0)
    _check([sale], "Messages")
    async with served(SoldOut()) as address:
        status, answer = await _post(address, messages=[sale, RESULT], conditions=[_row("order", seq=0)])
        assert (status, answer["increment"], answer["position"], answer["seq"]) == (412, sale, 1, 7)
        for wrong in ({"increment": 1.5}, {"increment": True}, {"min": "0"}, {"value": "1"}, {"table": "push.devices"}):
            assert (await _post(address, messages=[sale | wrong]))[0] == 400
    assert sent == [Condition("t", "order", 0), Increment("t", "tea", -1, 0)]


class Adding(MemoryLogService):
    """A log in which every increment adds to 40."""

    def submit(self, batch, **more):
        [increment] = decode_conditions(batch.conditions)[0]
        sums = {increment.row: [NumberRow(40 + increment.by, b"", 0)]}
        return super().submit(parse_batch(with_sums(batch, sums)), **more)


@pytest.mark.parametrize(("failures", "timeout_s", "told"), [(3, 60, 41), (math.inf, 1, None)])
async def test_the_sum_is_read_again_until_the_timeout(monkeypatch, failures, timeout_s, told) -> None:
    attempts = itertools.count(1)
    read = tables.read

    async def read_while_lagging(*arguments, **options):
        if next(attempts) <= failures:
            raise NoLeader("this node has to catch up")
        return await read(*arguments, **options)

    monkeypatch.setattr(tables, "read", read_while_lagging)
    async with served(Adding()) as address:
        status, answer = await asked(address, request(f"POST /v1/tables/t/k?timeout={timeout_s}"))
    assert (status, answer["first_seq"], answer["sum"]) == (200, 1, told)


async def test_the_sum_is_told_although_the_rights_have_ended_since_the_write(monkeypatch) -> None:
    store_items = tables.store_items

    async def store_and_cut_off(write_request, *arguments):
        stored = await store_items(write_request, *arguments)
        write_request.rights = Rights(user="till")
        return stored

    monkeypatch.setattr(tables, "store_items", store_and_cut_off)
    async with served(Adding()) as address:
        assert (await asked(address, request("POST /v1/tables/t/k")))[1]["sum"] == 41


async def test_a_post_to_a_row_tells_its_sum_and_refuses_what_it_would_ignore() -> None:
    async with served(Adding()) as address:
        first = request("POST /v1/tables/t/k?increment=-2&min=0", b"", "Idempotency-Key: a")
        assert (await asked(address, first))[1]["sum"] == 38
        assert (await asked(address, request("POST /v1/tables/t/k")))[1]["sum"] == 41
        _, again = await asked(address, first)
        assert (again["sum"], again["duplicate"]) == (38, True)
        _check(again, "Incremented")
        assert (await asked(address, request("GET /v1/tables/t/k?format=json&put_seq=1")))[1]["value"] == "38"
        for query, body in [("increment=1.5", b""), ("min=9223372036854775808", b""), ("increment=1", b"5")]:
            assert (await asked(address, request(f"POST /v1/tables/t/k?{query}", body)))[0] == 400


async def test_no_definite_error_has_the_status_of_an_unknown_outcome() -> None:
    for kind in BY_CODE.values():
        assert (status_of(kind("why")) in (500, 504)) == (kind.outcome is Outcome.UNKNOWN), kind
    assert status_of(UnsupportedVersion("the level is held")) == 400
