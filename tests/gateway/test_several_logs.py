"""HTTP over several logs, which are in memory here."""

from __future__ import annotations

import re

import pytest
import trio
from gateway.web_port import streamed
from support.gateway.several_logs import LINES, SOURCE, Cluster, events_in, lines, read_events, running, topics_of
from support.memory_service import MemoryLease

from lanyinglog.access.tokens import new_key, sign
from lanyinglog.client.client import Client
from lanyinglog.errors import BadBatch, NoLeader, UnknownLog
from lanyinglog.gateway.reads import merged_cursor
from lanyinglog.machine.commands import KIND_ACCESS
from lanyinglog.machine.tokens.access import encode_access
from lanyinglog.session import log_leases

pytestmark = pytest.mark.trio


@pytest.fixture(autouse=True)
def _no_log_is_late(monkeypatch):
    for module in (log_leases, merged_cursor):
        monkeypatch.setattr(module, "OPEN_S_MAX", 40)


async def test_a_stream_resumes_each_log_exactly_after_any_event():
    async with running("a", "b") as cluster:
        topics = ["m.1", "a.1", "b.1", "a.2", "a.3", "m.2", "b.2"]
        cluster.put(*topics)
        async with streamed(cluster.address, "?until=last") as (_, stream):
            events = events_in(await stream.rest())
        assert sorted(row["topic"] for *_, row in events) == sorted(topics) and stream.is_whole
        assert {row["topic"][0]: row.get("log") for *_, row in events} == {"m": None, "a": "a", "b": "b"}
        assert events[-1][1] == "main:2@00000000,a:3@00000001,b:2@00000002"
        for done, (_, position, _) in enumerate(events, 1):
            async with streamed(cluster.address, "?until=last", f"Last-Event-ID: {position}") as (_, stream):
                rest = [row["topic"] for *_, row in events_in(await stream.rest())]
            assert sorted(rest) == sorted(row["topic"] for *_, row in events[done:])


async def test_pages_have_each_message_once_and_starve_no_log(monkeypatch):
    monkeypatch.setattr(merged_cursor, "GRACE_S", 60)
    async with running("a") as cluster:
        cluster.put("m.1", "a.1", "m.2", "m.3", "a.2")
        seen, page = [], {"after": "0", "more": True}
        while page["more"]:
            _, page = await cluster.get(f"messages?count=1&after={page['after']}")
            seen += topics_of(page)
        assert seen == ["m.1", "a.1", "m.2", "m.3", "a.2"]
        assert sorted(topics_of((await cluster.get("messages?from=-1"))[1])) == ["a.2", "m.3"]
        assert sorted(topics_of((await cluster.get("messages?from=main:3,a:2"))[1])) == ["a.2", "m.3"]
        async with trio.open_nursery() as nursery:
            nursery.start_soon(cluster.post, "topics/a.3", b"x")
            assert topics_of((await cluster.get(f"messages?wait=60&after={page['after']}"))[1]) == ["a.3"]


async def test_a_bare_seq_counts_in_the_only_log():
    async with running("a") as cluster:
        cluster.put("m.1", "a.1", "a.2")
        status, problem = await cluster.get("messages?from=2")
        assert status == 400 and "main and a" in problem["detail"]
        for query in ("filter=a.%3E", "log=a"):
            _, page = await cluster.get(f"messages?from=2&{query}")
            assert (topics_of(page), page["after"]) == (["a.2"], "a:2@00000001")
        page = (await cluster.get("messages?filter=m.*"))[1]
        assert page.keys() == {"messages", "after", "last_seq"} and page["after"] == "1@00000000"
        assert (await cluster.get("messages?log=b"))[0] == 404
        assert (await cluster.get("messages?log=a&filter=m.1"))[1]["error"] == "wrong_log"
        for text in ("a:", "a:1,a:2", "a:new", "1,a:1", "a:-0"):
            assert (await cluster.get(f"messages?after={text}"))[0] == 400


@pytest.mark.parametrize("logs", [(), ("a",)])
async def test_a_stream_reads_a_new_log_from_its_first_message(logs):
    async with running(*logs) as cluster, streamed(cluster.address, "") as (_, stream):
        cluster.put("m.1")
        ((_, before, _),) = await read_events(stream, 1)
        cluster.create("b")
        cluster.put("b.1", "b.2")
        assert [row["topic"] for *_, row in await read_events(stream, 3)] == ["m.1", "b.1", "b.2"]
        assert topics_of((await cluster.get(f"messages?after={before}"))[1]) == ["b.1", "b.2"]


async def test_a_log_that_is_down_holds_up_no_other_and_loses_nothing(monkeypatch):
    monkeypatch.setattr(log_leases, "OPEN_S_MAX", 0)
    monkeypatch.setattr(merged_cursor, "RETRY_S", 0.01)
    async with running("a") as cluster:
        cluster.put("a.old")
        down = cluster.others.pop("a")
        async with streamed(cluster.address, "") as (_, stream):
            cluster.put("m.1")
            cluster.put("a.1", log=down)
            (name, _, notice), (_, position, row) = await read_events(stream, 2)
            assert (name, notice["log"], row["topic"]) == ("unavailable", "a", "m.1")
            _, page = await cluster.get("messages")
            assert (topics_of(page), page["unavailable"]) == (["m.1"], ["a"])
            for path in ("messages?filter=a.*", "latest", "topics"):
                status, problem = await cluster.get(path)
                assert status == 503 and "log a" in problem["detail"]
            cluster.others["a"] = down
            assert (await read_events(stream, 3))[2][2]["topic"] == "a.1"
        assert topics_of((await cluster.get(f"messages?wait=60&after={position}"))[1]) == ["a.1"]
        assert topics_of((await cluster.get(f"messages?wait=60&after={page['after']}"))[1]) == ["a.old", "a.1"]


async def test_a_frozen_log_holds_up_no_other():
    async def frozen(**_):
        await trio.sleep_forever()

    async with running("a") as cluster:
        cluster.put("a.1", "m.1")
        cluster.others["a"].read = frozen
        _, page = await cluster.get("messages")
        assert (topics_of(page), page["after"], page["more"]) == (["m.1"], "main:1@00000000,a:0", True)
        async with streamed(cluster.address, "?from=first") as (_, stream):
            assert (await read_events(stream, 1))[0][2]["topic"] == "m.1"


@pytest.mark.parametrize("is_made_again", [False, True])
async def test_a_removed_log_ends_its_readers(is_made_again):
    async with running("a") as cluster, streamed(cluster.address, "?from=first") as (_, stream):
        cluster.put("a.1")
        await read_events(stream, 1)
        cluster.remove("a")
        if is_made_again:
            cluster.create("a")
            cluster.put("a.x", "a.y")
        name, position, row = events_in(await stream.rest())[-1]
        assert name == "removed" and "the log a was removed" in row["message"] and stream.is_whole
        async with streamed(cluster.address, "", SOURCE, f"Last-Event-ID: {position}") as (head, _):
            assert head.status_code == 404
        status, problem = await cluster.get(f"messages?after={position}")
        assert (status, problem["error"], problem["hint"]) == (404, "unknown_log", row["after"])
        assert topics_of((await cluster.get(f"messages?after={row['after']}"))[1]) == ["a.x", "a.y"] * is_made_again
        assert problem["advice"] == f"repeat the request with after={row['after']}"
        for text in (row["message"], problem["detail"]):
            assert problem["advice"] in text and ("the new log from its first message" in text) is is_made_again


async def test_a_stream_of_one_log_is_told_to_drop_the_parameter_when_that_log_is_removed():
    async with running("a") as cluster, streamed(cluster.address, "?from=first&log=a") as (_, stream):
        cluster.put("a.1")
        await read_events(stream, 1)
        cluster.remove("a")
        assert "after=main:first and without the parameter log" in events_in(await stream.rest())[-1][2]["message"]


@pytest.mark.parametrize(
    ("path", "advice"),
    [
        ("groups/g/fetch?filter=%3E", "add the query parameter log=NAME"),
        ("groups/g/fetch?filter=a.1&log=main", "set the query parameter log"),
        ("groups/g/fetch?log=b", "POST /v1/do/logs"),
        ("groups/g/fetch", "POST /v1/do/groups"),
    ],
)
async def test_advice_on_the_log_of_a_group_is_for_users_of_http(path, advice):
    async with running("a") as cluster:
        cluster.main.led, cluster.others["a"].led = MemoryLease(), MemoryLease()
        _, problem = await cluster.post(path)
        assert advice in problem["advice"] and not re.search(r"--log|client\.log", problem["detail"])


async def test_latest_and_topics_cover_all_logs():
    async with running("a") as cluster:
        cluster.put("m.1", "a.1", "a.1", "0.1")
        _, page = await cluster.get("latest")
        assert [(one["topic"], one["seq"]) for one in page["messages"]] == [("m.1", 1), ("0.1", 2), ("a.1", 2)]
        assert page["after"] == "main:2@00000000,a:2@00000001"
        rows = (await cluster.get("topics"))[1]["rows"]
        assert [(row["topic"], row.get("log")) for row in rows] == [("0.1", None), ("a.1", "a"), ("m.1", None)]


async def test_a_publish_finds_its_log_and_is_stored_once():
    async with running("a") as cluster:
        answers = [(await cluster.post("topics/a.1", b"x", "Idempotency-Key: k"))[1] for _ in range(2)]
        assert [(one["log"], one["first_seq"], one["duplicate"]) for one in answers] == [
            ("a", 1, False),
            ("a", 1, True),
        ]
        assert "log" not in (await cluster.post("topics/m.1", b"x"))[1]
        status, problem = await cluster.post("messages", [{"topic": one, "payload": "x"} for one in ("m.1", "a.1")])
        assert status == 400 and "log main" in problem["detail"] and "log a" in problem["detail"]
        assert (cluster.main.last_seq, cluster.others["a"].last_seq) == (1, 1)


async def test_a_producer_has_a_number_in_each_log():
    async def post(numbers, *topics, **more):
        body = {"messages": [{"topic": topic, "payload": "x"} for topic in topics], **more}
        status, answer = await cluster.post(f"messages?batch={numbers}", body, "Idempotency-Key: k")
        return status, answer.get("log"), answer.get("error") or answer["duplicate"]

    async with running("a") as cluster:
        assert await post("main:1", "m.1") == (200, None, False)
        assert await post("main:2", "a.1") == (200, "a", False)
        assert await post("main:2", "a.1") == (200, "a", True)
        assert await post("main:2", "a.1", "a.2") == (409, None, "bad_request")
        assert await post("main:2,a:2", "a.1", conditions=[{"filter": "a.1", "last_seq": 0}]) == (412, "a", "conflict")
        assert await post("main:2,a:3", "a.1") == (200, "a", False)
        assert await post("main:9", "m.1") == (400, None, "batch_out_of_order")
        for wrong in ("2", "main:0", "main:2&delay=5"):
            assert await post(wrong, "m.1") == (400, None, "bad_request")
        assert (cluster.main.last_seq, cluster.others["a"].last_seq) == (1, 2)


async def test_a_conflict_names_the_log_that_has_counted_it_also_after_a_removal(monkeypatch):
    async with running("a") as cluster:
        body = {"messages": [{"topic": "a.1", "payload": "x"}]}
        assert (await cluster.post("messages?batch=a:1", body, "Idempotency-Key: k"))[1]["log"] == "a"
        monkeypatch.setattr(Client, "routes", cluster.main.routes)  # a leader's own client may never hear of others
        cluster.remove("a")
        cluster.put("a.1")
        body["conditions"] = [{"filter": "a.1", "last_seq": 0}]
        status, answer = await cluster.post("messages?batch=main:1,a:2", body, "Idempotency-Key: k")
        assert (status, answer["log"]) == (412, "main")


@pytest.mark.parametrize(("headers", "stored"), [((), (2, 4)), (("Idempotency-Key: k",), (1, 2))])
async def test_an_upload_may_mix_logs(headers, stored):
    async with running("a") as cluster:
        _, first = await cluster.post("messages", lines("a.1", "m.1", "a.2"), LINES, *headers)
        assert (first["acknowledged"], first["first_seq"]) == (3, None)
        assert first["logs"]["a"] == {"acknowledged": 2, "first_seq": 1, "last_seq": 2}
        assert (await cluster.post("messages", lines("a.1", "m.1", "a.2"), LINES, *headers))[0] == 200
        assert (cluster.main.last_seq, cluster.others["a"].last_seq) == stored


async def test_a_failed_upload_claims_no_line_that_another_log_lacks():
    async with running("a") as cluster:
        cluster.others["a"].submit = lambda *_, **__: (_ for _ in ()).throw(BadBatch("refused"))
        _, problem = await cluster.post("messages", lines("m.1", "a.1", "m.2"), LINES, "Idempotency-Key: k")
        assert (problem["last_line"], problem["acknowledged"], problem["outcome"]) == (1, 2, "unknown")


async def test_a_group_is_in_the_log_of_its_filter_and_rights_hold_there():
    async with running("a", is_open=False) as cluster:
        cluster.others["a"].led = MemoryLease()
        cluster.put("a.open", "a.closed")
        private, public = new_key()
        rights = {"subscribe": ["a.open", "m.*"], "groups": ["g"], "publish": ["a.open"]}
        await cluster.main.commit(KIND_ACCESS, encode_access("set", "web", {"public": public, **rights}))
        token = f"Authorization: Bearer {sign(private, key='web', cluster='twin', user='anna', life_s=600)}"
        for path in ("messages?filter=a.closed", "messages?log=a", "latest?filter=a.*", "stream?filter=a.%3E"):
            assert (await cluster.get(path, token))[0] == 403
        for path in ("topics/a.closed", "groups/h/fetch", "groups/g/fetch?filter=a.*", "do/log_info?log=a"):
            assert (await cluster.post(path, b"", token))[0] == 403
        assert [row["topic"] for row in (await cluster.get("topics", token))[1]["rows"]] == ["a.open"]
        status, problem = await cluster.post("groups/g/fetch?filter=a.open&filter=m.1", b"", token)
        assert status == 400 and "main and a" in problem["detail"]
        (job,) = (await cluster.post("groups/g/fetch?filter=a.open&wait=60", b"", token))[1]["messages"]
        assert job["log"] == "a" and job["delivery"].startswith("a:1-")
        assert (await cluster.post("groups/g/settle", {"ack": [job["delivery"][2:]]}, token))[0] == 400
        assert (await cluster.post("groups/g/settle", {"ack": [job["delivery"]]}, token))[1]["confirmed"] == 1
        assert await cluster.post("groups/g/fetch", b"", token) == (200, {"messages": []})
        async with streamed(cluster.address, "?filter=a.open", token) as (_, stream):
            await stream.until(lambda text: text.endswith("\n\n"))
            await cluster.main.commit(KIND_ACCESS, encode_access("revoke", "web", "anna"))
            assert "event: expired" in await stream.rest()


async def test_a_log_is_followed_only_while_it_is_used(autojump_clock):
    cluster, following, ended = Cluster(), [], []
    cluster.create("a")

    async def serve(route, *, task_status):
        following.append(route.id)
        try:
            await trio.sleep(log_leases.OPEN_S_MAX + 1)
            task_status.started(route.id)
            await trio.sleep_forever()
        finally:
            following.remove(route.id)

    leases = log_leases.LogLeases(cluster.main)
    async with trio.open_nursery() as nursery:
        await nursery.start(leases.run, serve)
        with leases.lease("a") as lease, leases.lease("a"):
            with pytest.raises(NoLeader, match="log a"):
                await lease.opened()
            await trio.sleep(2 * log_leases.IDLE_S)
            assert following == [await lease.opened()]
        await trio.sleep(log_leases.IDLE_S - 1)
        assert following
        await trio.sleep(2)
        assert not following
        leases.lease("a", ended.append)
        cluster.remove("a")
        cluster.create("a")
        await trio.sleep(1)
        assert [type(error) for error in ended] == [UnknownLog] and not following
        nursery.cancel_scope.cancel()
