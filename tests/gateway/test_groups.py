"""Workers over HTTP: each message is one worker's until its time is up, and what is confirmed never comes again."""

from __future__ import annotations

import json
import time
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest
import trio
import trio.testing
from gateway.web_port import Address, asked, request, served
from support.gateway.http_workers import NEW, fetch, publish
from support.memory_service import MemoryLease, MemoryLogService
from support.virtual_time import all_idle

from lanyinglog.access.tokens import new_key, sign
from lanyinglog.errors import NotLeader
from lanyinglog.gateway.endpoints import groups
from lanyinglog.limits import Limits
from lanyinglog.machine.commands import KIND_ACCESS, KIND_GROUP
from lanyinglog.machine.groups import encode_change
from lanyinglog.machine.tokens.access import encode_access
from lanyinglog.session.groups import fetch as fetch_module
from lanyinglog.wire.fetch import Fetch

pytestmark = pytest.mark.trio


@pytest.fixture
def service() -> MemoryLogService:
    """A log whose node hands out messages."""
    found = MemoryLogService()
    found.led = MemoryLease()
    return found


async def settle(address: Address, group: str = "billing", **expected_text: Any) -> Any:
    status, document = await asked(
        address, request(f"POST /v1/groups/{group}/settle", json.dumps(expected_text).encode())
    )
    return document if status == 200 else (status, document["error"], document["detail"])


async def test_a_message_is_one_workers_and_never_comes_again_once_it_is_confirmed(service: MemoryLogService) -> None:
    async with served(service) as address:
        await publish(address, "one", "two")
        (first,) = await fetch(address, NEW)
        assert (first["seq"], first["topic"], first["payload"], first["key"]) == (1, "orders.eu", "one", "42")
        assert (first["deliveries"], first["ack_timeout_s"]) == (1, 60)
        (second,) = await fetch(address, "max=9")
        assert second["seq"] == 2
        assert await fetch(address) == []
        document = (await asked(address, request("POST /v1/do/group_info", b'{"group": "billing"}')))[1]
        assert (document["why"], document["held"], document["failed"]) == ("working", 2, 0)
        assert await settle(address, ack=[first["delivery"]]) == {"confirmed": 1, "before": 0}
        assert await settle(address, ack=[first["delivery"], second["delivery"]]) == {"confirmed": 1, "before": 1}
        group = service.group_table["billing"]
        assert (group.acked, group.failed, group.floor) == (2, {}, 2)


async def test_each_kind_of_ack_works_as_for_other_workers(service: MemoryLogService) -> None:
    async with served(service) as address:
        await publish(address, "one", "two", "three")
        one, two, three = await fetch(address, f"{NEW}&max=3&max_deliver=2")
        assert (await settle(address, release=[one["delivery"]]))["confirmed"] == 1
        assert (await settle(address, fail=[two["delivery"]], delay=0))["confirmed"] == 1
        assert (await settle(address, reject=[three["delivery"]], reason="nobody lives there"))["confirmed"] == 1
        found: dict[int, Any] = {}
        while len(found) < 2:
            found |= {row["seq"]: row for row in await fetch(address, "max=9&wait=5")}
        assert {seq: row["deliveries"] for seq, row in found.items()} == {1: 1, 2: 2}
        assert (await settle(address, fail=[found[2]["delivery"]], ack=[found[1]["delivery"]]))["confirmed"] == 2
        letters = (await asked(address, request("GET /v1/messages?filter=$dead.%3E")))[1]["messages"]
    about = [(row["payload"], row["headers"]["dead-reason"], row["headers"]["dead-deliveries"]) for row in letters]
    assert about == [("three", "nobody lives there", "1"), ("two", "", "2")]


async def test_a_message_whose_time_is_up_comes_again_and_belongs_to_the_next_worker(
    service: MemoryLogService, monkeypatch: pytest.MonkeyPatch
) -> None:
    passed_s, now_ns = 0.0, time.time_ns
    monkeypatch.setattr(time, "time_ns", lambda: now_ns() + int(passed_s * 1e9))
    async with served(service) as address:
        await publish(address, "one")
        (first,) = await fetch(address, f"{NEW}&ack_timeout_s=60&max_deliver=2")
        passed_s = 50
        assert (await settle(address, extend=[first["delivery"]]))["confirmed"] == 1
        passed_s = 100
        assert await fetch(address) == []
        passed_s = 111
        (again,) = await fetch(address, "wait=5")
        assert (again["seq"], again["deliveries"]) == (1, 2)
        status, code, _ = await settle(address, ack=[first["delivery"]])
        assert (status, code) == (409, "lost")
        assert service.group_table["billing"].acked == 0
        passed_s = 200
        assert await fetch(address) == []  # that was the last time
        letters = (await asked(address, request("GET /v1/messages?filter=$dead.%3E&wait=9")))[1]["messages"]
        assert letters[0]["headers"]["dead-reason"] == "nobody confirmed it within 60 s"
        assert service.group_table["billing"].dead == 1


async def test_options_in_the_body_get_an_error_that_says_where_they_belong(service: MemoryLogService) -> None:
    """They were ignored, so a worker that wanted ten messages got one."""
    async with served(service) as address:
        await publish(address, "one", "two")
        path = f"POST /v1/groups/billing/fetch?{NEW}"
        status, document = await asked(address, request(path, b'{"max": 10}'))
        assert (status, document["error"]) == (400, "bad_request")
        assert "fetch?max=10" in document["detail"]
        status, document = await asked(address, request(path, b"{}"))
        assert (status, len(document["messages"])) == (200, 1)


@pytest.mark.parametrize(("mode", "seqs"), [("shared", [1, 2, 3, 4]), ("key_shared", [1, 3]), ("exclusive", [1])])
async def test_an_order_is_kept(service: MemoryLogService, mode: str, seqs: list[int]) -> None:
    """Whoever goes on after a failure must not have the next message of its lane."""
    async with served(service) as address:
        await publish(address, "one", "two")
        await publish(address, "three", "four", key="43")
        rows = await fetch(address, f"{NEW}&mode={mode}&max=9&wait=1")
        assert [row["seq"] for row in rows] == seqs
        left = [seq for seq in range(1, 5) if seq not in seqs]
        assert await fetch(address, "max=9") == []
        await settle(address, ack=[row["delivery"] for row in rows])
        assert [row["seq"] for row in await fetch(address, "max=9")] == left[: len(seqs)]


async def test_another_leader_knows_who_has_what(service: MemoryLogService) -> None:
    async with served(service) as address:
        await publish(address, "one", "two")
        (first,) = await fetch(address, f"{NEW}&mode=exclusive")
        assert service.led is not None
        service.led.lasts = False
        service.led = MemoryLease()
        assert await fetch(address, "wait=4") == []
        assert (await settle(address, ack=[first["delivery"]]))["confirmed"] == 1
        assert [row["seq"] for row in await fetch(address, "wait=4")] == [2]


async def test_what_a_worker_has_fetched_reaches_it_although_memory_is_short(
    service: MemoryLogService, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Nobody else would get these messages before their time is up."""
    async with served(service) as address:
        await publish(address, "x" * 300_000)
        monkeypatch.setattr("lanyinglog.gateway.routing.request.HELD_BYTES_MAX", 1_000)
        assert (await asked(address, request("GET /v1/messages")))[0] == 503
        assert [row["seq"] for row in await fetch(address, NEW)] == [1]


async def test_a_worker_that_waits_gets_the_next_message(service: MemoryLogService) -> None:
    async with served(service) as address, trio.open_nursery() as nursery:
        found: list[Any] = []

        async def work() -> None:
            found.extend(await fetch(address, f"{NEW}&wait=20"))

        nursery.start_soon(work)
        await all_idle()
        await publish(address, "one")
    assert [row["seq"] for row in found] == [1]


async def test_bad_input_is_rejected_and_changes_nothing(service: MemoryLogService) -> None:
    async with served(service) as address:
        await publish(address, "one")
        (row,) = await fetch(address, NEW)
        mine, (seq, mark, check) = row["delivery"], row["delivery"].split("-")
        before = service.group_table["billing"].row(), dict(service.group_table["billing"].failed)
        for expected_text, status, expected_detail in (
            ({"ack": [mine, mine]}, 400, "may be listed only once"),
            ({"ack": [mine], "fail": [f"2-{mark}-{check}"]}, 400, "is not a delivery of group 'billing'"),
            ({"ack": [f"{seq}-{int(mark) ^ 1}-{check}"]}, 400, "is not a delivery"),
            ({"ack": [mine] * 1_001}, 400, "1 to 1000 deliveries"),
            ({"ack": mine}, 400, "must be lists"),
            ({"ack": []}, 400, "1 to 1000 deliveries"),
            ({"ack": [7]}, 400, "is not a delivery"),
            ({"done": [mine]}, 400, "the body is an object with ack"),
            ({"fail": [mine], "delay": -1}, 400, "delay must be 0"),
            ({"fail": [mine], "reason": "x" * 2_000}, 400, "reason must be"),
        ):
            document = await settle(address, **expected_text)
            assert document[0] == status and expected_detail in document[2], document
        assert (await settle(address, "others", ack=[mine]))[0] == 400
        await fetch(address, NEW, "others")
        assert "not a delivery of group 'others'" in (await settle(address, "others", ack=[mine]))[2]
        assert (await fetch(address, "", "nobody"))[0] == 404
        assert "has mode = shared" in (await fetch(address, "mode=exclusive"))[2]
        assert (await fetch(address, "max=1001"))[0] == 400
        assert (service.group_table["billing"].row(), service.group_table["billing"].failed) == before


async def test_a_token_needs_the_right_for_the_group_and_its_topics(service: MemoryLogService) -> None:
    private, public = new_key()
    filters = {"publish": [], "subscribe": ["orders.>"], "groups": ["billing"]}
    async with served(service, is_open=False) as address:
        await service.commit(KIND_ACCESS, encode_access("set", "web", {"public": public, **filters}))
        token = sign(private, key="web", cluster="twin", user="anna", life_s=60)
        header = f"Authorization: Bearer {token}"
        assert await fetch(address, f"{NEW}&wait=0", "billing", header) == []
        assert await fetch(address, "", "billing", header) == []
        assert (await fetch(address, NEW, "shipping", header))[1] == "forbidden"
        service.group_table["salaries"] = service.group_table["billing"]
        assert "orders" not in (await fetch(address, "filter=a", "salaries", header))[2].partition("allowed")[0]
        assert (await fetch(address, "filter=%3E", "billing", header))[0] == 400  # the group has another filter
        service.group_table.clear()
        assert (await fetch(address, "filter=%3E", "billing", header))[1] == "forbidden"
        assert (await fetch(address, NEW))[0] == 401


async def test_a_stale_node_does_not_reject_an_ack_for_good(
    service: MemoryLogService, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It did not know the group yet, and said 404. So the message came again, and was billed twice."""
    private, public = new_key()
    header = f"Authorization: Bearer {sign(private, key='web', cluster='twin', user='anna', life_s=60)}"
    async with served(service, is_open=False) as address:
        await service.commit(KIND_ACCESS, encode_access("set", "web", {"public": public, "groups": ["billing"]}))
        assert (await fetch(address, "", "billing", header))[0] == 404
        document = service.status()
        late = replace(document, replica=replace(document.replica, catch_up="it is at entry 1 of 9"))
        monkeypatch.setattr(service, "status", lambda: late)
        assert (await fetch(address, "", "billing", header))[0] == 503


@pytest.mark.parametrize("subscribe, status", [("orders.>", 200), ("other", 403)])
async def test_a_group_that_only_the_leader_knows_yet_is_served(
    service: MemoryLogService, monkeypatch: pytest.MonkeyPatch, subscribe: str, status: int
) -> None:
    private, public = new_key()
    header = f"Authorization: Bearer {sign(private, key='web', cluster='twin', user='anna', life_s=60)}"
    check_rights = groups._check_rights
    late = SimpleNamespace(name="main", group_table={}, status=service.status)
    monkeypatch.setattr(groups, "_check_rights", lambda request, _, *others: check_rights(request, late, *others))
    async with served(service) as address:
        key = {"public": public, "groups": ["billing"], "subscribe": [subscribe]}
        await service.commit(KIND_ACCESS, encode_access("set", "web", key))
        await publish(address, "one")
        (job,) = await fetch(address, NEW)
        ack = json.dumps({"ack": [job["delivery"]]}).encode()
        assert (await asked(address, request("POST /v1/groups/billing/settle", ack, header)))[0] == status
        assert (await asked(address, request("POST /v1/groups/billing/fetch", b"", header)))[0] == status
        assert service.group_table["billing"].acked == (status == 200)


async def test_who_loses_the_right_gets_nothing_by_an_older_request(
    service: MemoryLogService,
) -> None:
    private, public = new_key()
    async with served(service, is_open=False) as address, trio.open_nursery() as tasks:
        key = {"public": public, "subscribe": ["orders.>"], "groups": ["billing"]}
        await service.commit(KIND_ACCESS, encode_access("set", "web", key))
        token = sign(private, key="web", cluster="twin", user="anna", life_s=60)
        answers = list[Any]()

        async def wait() -> None:
            answers.append(await fetch(address, f"{NEW}&wait=60", "billing", f"Authorization: Bearer {token}"))

        tasks.start_soon(wait)
        while "billing" not in service.group_table:  # noqa: ASYNC110 - nobody tells when it has come that far
            await trio.sleep(0.01)
        await service.commit(KIND_ACCESS, encode_access("revoke", "web", "anna"))
    assert answers[0][0] == 401


async def test_half_a_character_is_the_callers_mistake(service: MemoryLogService) -> None:
    async with served(service) as address:
        for line, body in (("settle", b'{"ack": ["1"], "reason": "\\ud800"}'), ("", b'{"group": "\\ud800"}')):
            path = f"/v1/groups/billing/{line}" if line else "/v1/do/group_info"
            status, document = await asked(address, request(f"POST {path}", body))
            assert (status, document["error"], document["outcome"]) == (400, "bad_request", "definite")


async def test_a_wait_that_is_sent_again_does_not_bring_back_a_removed_group(
    service: MemoryLogService, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def lose_leader_and_group(self: fetch_module._FetchMember, wanted: Fetch) -> list[Any]:
        if not wanted.wait_ms or removed:
            return []
        removed.append(await service.commit(KIND_GROUP, encode_change("remove", "billing")))
        raise NotLeader("it does not lead any more")

    removed: list[object] = []
    monkeypatch.setattr(fetch_module._FetchMember, "fetch", lose_leader_and_group)
    async with served(service) as address:
        assert (await fetch(address, f"{NEW}&wait=30"))[:2] == (404, "unknown_group")
        assert not service.group_table


async def test_fetches_beyond_the_leaders_share_hold_no_connection_and_still_get_messages(service) -> None:
    async with served(service, limits=Limits(connections_max=8)) as address, trio.open_nursery() as nursery:
        await fetch(address, NEW)
        answers = []

        async def wait() -> None:
            answers.append(await fetch(address, "wait=20"))

        for _ in range(7):
            nursery.start_soon(wait)
            await all_idle()
        await trio.sleep(4)
        _, info = await asked(address, request("POST /v1/do/group_info", b'{"group": "billing"}'))
        assert len(info["workers"]) == 6 and not answers
        await publish(address, *"abcdefg")
    assert sorted(message["payload"] for [message] in answers) == list("abcdefg")


async def waiting_workers(address, count):
    """The addresses from which the leader has got the waiting fetches, once there are ``count``."""
    while True:
        _, info = await asked(address, request("POST /v1/do/group_info", b'{"group": "billing"}'))
        if len(info["workers"]) == count:
            return {worker["address"] for worker in info["workers"]}
        await trio.sleep(0.1)


async def test_long_polls_share_a_connection_to_the_leader(service) -> None:
    async with served(service) as address, trio.open_nursery() as nursery:
        await fetch(address, NEW)
        for _ in range(80):
            nursery.start_soon(fetch, address, "wait=60")
        assert len(await waiting_workers(address, 80)) == 1
        nursery.cancel_scope.cancel()


async def test_a_long_poll_whose_caller_has_left_takes_no_message(service) -> None:
    async with served(service, within_s=30) as address:
        await fetch(address, NEW)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(fetch, address, "wait=60")
            await waiting_workers(address, 1)
            nursery.cancel_scope.cancel()
        await waiting_workers(address, 0)
        await publish(address, "one")
        assert [row["deliveries"] for row in await fetch(address)] == [1]
