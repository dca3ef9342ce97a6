"""Changing groups and managing delayed messages on real nodes: by command, over HTTP, in Python and in JavaScript."""

from __future__ import annotations

import json
import os
import signal
import subprocess
from datetime import UTC, datetime, timedelta
from http.client import HTTPConnection

import pytest
from support.cli_process import Cluster, run
from support.waiting import until
from web.node import ROOT, needs_node

import lanyinglog.sync
from lanyinglog.access import tokens
from lanyinglog.format.json_lines import utc_time

WAIT = timedelta(minutes=1)


@pytest.fixture(scope="module")
def client(cluster: Cluster):
    with lanyinglog.sync.connect([f"127.0.0.1:{cluster.port + n}" for n in range(3)], timeout=WAIT) as client:
        yield client


def cli(cluster: Cluster, line: str, stdin: bytes = b""):
    return run(*line.split(), "--dir", str(cluster.directory), "--timeout", "1m", stdin=stdin)


def http(cluster: Cluster, line: str, body: bytes = b"", **headers: str):
    connection = HTTPConnection("127.0.0.1", cluster.port + 200, timeout=60)
    try:
        connection.request(*line.split(), body, {name.replace("_", "-"): text for name, text in headers.items()})
        response = connection.getresponse()
        return response.status, json.loads(response.read())
    finally:
        connection.close()


def bearer(cluster: Cluster, client, key: str, **rights) -> str:
    private, public = tokens.new_key()
    name = client.ask("key_set", key=key, public=public, **rights)["cluster"]
    token = "Bearer " + tokens.sign(private, key=key, cluster=name, user="anna", life_s=600)
    until(lambda: http(cluster, "GET /v1/rights", Authorization=token)[0] == 200)  # that node may lag
    return token


def test_jobs_from_before_a_seek_settle_nothing(cluster: Cluster, client) -> None:
    first = client.publish_many("seek.in", [b"1", b"2", b"3"]).first_seq
    with client.work("seek", "seek.in") as jobs:
        done, acked_late, committed_late = (jobs.next_job(WAIT) for _ in range(3))
        done.ack()
        jobs.flush()
        assert cli(cluster, f"group seek seek --to {first}").rows[0]["floor"] == first - 1
        again = [jobs.next_job(WAIT) for _ in range(3)]
        assert [job.payload for job in again] == [b"1", b"2", b"3"]
        assert acked_late.lost and committed_late.lost
        acked_late.ack()
        with jobs.transaction(committed_late) as stale:
            stale.publish("seek.out", b"stale")
        assert stale.stored is None
        for job in again:
            with jobs.transaction(job) as result:
                result.publish("seek.out", job.payload)
    with client.subscribe("seek.out", until="last") as results:
        assert [one.payload for one in results] == [b"1", b"2", b"3"]


def test_filters_that_discard_unfinished_jobs_need_a_yes(cluster: Cluster, client) -> None:
    with client.work("narrow", ["narrow.a", "narrow.b", "narrow.c"]):
        pass
    client.publish_many("narrow.a", ["order"] * 3)
    assert cli(cluster, "group set narrow --filter narrow.a --filter narrow.b").code == 0
    refused = cli(cluster, "group set narrow --filter narrow.b")
    assert refused.code == 2 and "Discard 3 unfinished jobs in the log main?" in refused.err
    assert client.ask("group_info", group="narrow")["filters"] == ["narrow.a", "narrow.b"]
    assert cli(cluster, "group set narrow --filter narrow.b --yes").rows[0]["missed"] == 3


def test_new_filters_go_on_where_the_group_is(cluster: Cluster, client) -> None:
    client.publish("set.a", b"done")
    with client.work("set", "set.a", ack_timeout=timedelta(seconds=50)) as jobs:
        jobs.next_job(WAIT).ack()
        client.publish_batch([("set.b", b"skipped"), ("set.a", b"in progress")])
        held = jobs.next_job(WAIT)
        changed = cli(cluster, "group set set --filter set.a --filter set.b --ack-timeout 2m --backoff 0s,1h")
        options = changed.rows[0]["options"]
        assert (options["ack_timeout_s"], options["backoff_ms"]) == (120, [0, 3_600_000])
        client.publish("set.b", b"new")
        job = jobs.next_job(WAIT)
        if job.seq == held.seq:  # on a busy machine, the worker may have been too slow to claim it
            held, job = job, jobs.next_job(WAIT)
        held.ack()
        assert job.payload == b"new"
        job.fail()
        jobs.next_job(WAIT).fail()
    with client.work("set", "set.a", ack_timeout=50) as jobs:  # a restart with the old options
        client.publish("set.a", b"next")
        while (job := jobs.next_job(WAIT)).seq == held.seq:
            job.ack()
        assert job.payload == b"next"
    assert client.ask("group_info", group="set")["failed"] == 1


@pytest.mark.parametrize(
    ("line", "text"),
    [
        ("group set wrong", "nothing to change"),
        ("group set wrong --ack-timeout 1.5s", "whole seconds"),
        ("group set wrong --backoff soon", "1s,30s,10m"),
        ("group set nobody --max-deliver 1", "no group 'nobody'"),
        ("group seek wrong --to 999999", "no seq 999999"),
        ("group seek wrong --to 2200-01-01", "in the future"),
        ("group seek wrong --to end", "first, new, a seq"),
        ("publish t x --delay 400d", "delay must be"),
        ("delayed cancel 7", "32 hexadecimal digits"),
    ],
)
def test_a_mistake_is_named(cluster: Cluster, line: str, text: str) -> None:
    assert http(cluster, "POST /v1/groups/wrong/fetch?filter=wrong")[0] == 200
    result = cli(cluster, line)
    assert result.code != 0 and text in result.err


def test_a_time_is_a_position_everywhere(cluster: Cluster, client) -> None:
    client.publish("time.t", b"old")
    time_ns = client.publish("time.t", b"new").timestamp
    text, admin = utc_time(time_ns), bearer(cluster, client, "admin", admin=True)
    assert [row["payload"] for row in cli(cluster, f"subscribe time.t --until {text}").rows] == ["old"]
    page = http(cluster, f"GET /v1/messages?filter=time.t&from={text}&wait=1m")[1]
    assert [row["payload"] for row in page["messages"]] == ["new"]
    old = http(cluster, "POST /v1/groups/time/fetch?filter=time.t&max=2&wait=30s")[1]["messages"][-1]
    assert http(cluster, f"POST /v1/groups/time/seek?to={text}")[0] == 403
    assert http(cluster, f"POST /v1/groups/time/seek?to={text}", Authorization=admin)[0] == 200
    assert http(cluster, "POST /v1/groups/time/settle", json.dumps({"ack": [old["delivery"]]}).encode())[0] == 409
    again = http(cluster, "POST /v1/groups/time/fetch?max=2&wait=30s")[1]["messages"]
    assert [row["payload"] for row in again] == ["new"]


def test_only_who_may_publish_a_delayed_message_may_cancel_it(cluster: Cluster, client) -> None:
    own, other = (bearer(cluster, client, name, publish=[f"later.{name}"]) for name in ("own", "other"))
    schedule = "POST /v1/topics/later.own?delay=1h30m"
    answers = [http(cluster, schedule, b"x", Authorization=own, Idempotency_Key="once")[1] for _ in range(2)]
    [id] = {answer["id"] for answer in answers}
    assert [row["id"] for row in http(cluster, "GET /v1/delayed?filter=later.own")[1]["rows"]] == [id]
    widened = json.dumps({"id": id, "within": [">"]}).encode()
    assert http(cluster, "GET /v1/delayed", Authorization=other)[0] == 403
    assert http(cluster, f"DELETE /v1/delayed/{id}", Authorization=other)[0] == 403
    assert http(cluster, "POST /v1/do/delayed_cancel", widened, Authorization=other)[0] == 403
    assert http(cluster, f"DELETE /v1/delayed/{id}", Authorization=own)[1]["outcome"] == "cancelled"


@needs_node
def test_javascript_changes_groups_and_cancels(cluster: Cluster) -> None:
    program = f"""
        const {{ connect }} = await import({json.dumps((ROOT / "lanyinglog/web/lanyinglog.js").as_uri())})
        const client = await connect("{cluster.server}"), seen = []
        await client.publish("js.a", "1")
        const jobs = client.work("js", "js.a", {{ backoff: [0.5, 60] }}), old = (await jobs.next()).value
        seen.push((await client.setGroup("js", {{ maxDeliver: 2 }})).options.backoff_ms)
        await client.seekGroup("js", new Date(0))
        seen.push((await jobs.next()).value.text, old.lost, await jobs.transaction(old, (r) => r.publish("js.b", "")))
        const later = await client.publishLater("js.later", "x", {{ delay: 600 }})
        seen.push((await client.delayed("js.*")).map((row) => row.topic), await client.cancelDelayed(later))
        for await (const one of client.subscribe("js.a", {{ until: new Date(1) }})) seen.push(one.text)
        console.log(JSON.stringify(seen))
        client.close()
    """
    done = subprocess.run(["node", "--input-type=module", "-e", program], capture_output=True, timeout=120, check=False)
    assert json.loads(done.stdout or "null") == [[500, 60_000], "1", True, None, ["js.later"], "cancelled"], done.stderr


def test_a_cancellation_says_what_happened_even_under_a_new_leader(cluster: Cluster, client) -> None:
    [lines] = cli(cluster, "publish cancel.lines --delay 10m", b"a\nb\n").rows
    at_once = client.publish_later("cancel.now", b"x", at=datetime.now(UTC))
    with client.subscribe("cancel.now") as messages:
        seq = next(messages).seq
    listed = cli(cluster, "delayed list cancel.*").rows
    assert [(row["id"], row["topic"], row["messages"]) for row in listed] == [(lines["id"], "cancel.lines", 2)]
    assert client.cancel_delayed(lines["id"]) == "cancelled"
    os.kill(cluster.leader_pid(), signal.SIGKILL)
    result = cli(cluster, f"delayed cancel {lines['id']} {at_once.text_id} {'0' * 32}")
    outcomes = [(row["outcome"], row["seq"]) for row in result.rows]
    assert (result.code, outcomes) == (1, [("cancelled", None), ("published", seq), ("unknown", None)])
    assert cluster.start().code == 0


def test_a_seek_asks_before_it_skips_jobs_and_counts_them_as_missed(cluster: Cluster, client) -> None:
    with client.work("skipping", "skipping"):
        pass
    client.publish_many("skipping", ["tea"] * 5)
    refused = cli(cluster, "group seek skipping --to -2")
    assert refused.code == 2 and "Discard 3 unfinished jobs" in refused.err
    assert client.ask("group_info", group="skipping")["missed"] == 0
    assert cli(cluster, "group seek skipping --to -2 --yes").rows[0]["missed"] == 3
    client.ask("group_remove", group="skipping")


def test_a_group_that_has_a_worker_is_not_removed(cluster: Cluster, client) -> None:
    with client.work("staffed", "staffed"):
        refused = cli(cluster, "group remove staffed --yes")
        assert refused.code == 1 and "staffed has 1 worker" in refused.err
    assert cli(cluster, "group remove staffed --yes").rows == [{"group": "staffed", "removed": True}]


def test_a_job_that_blocks_an_ordered_group_is_named_and_can_be_rejected(cluster: Cluster, client) -> None:
    bad = client.publish_many("blocked", ["bad", "good"]).first_seq
    with client.work("blocked", "blocked", mode="exclusive") as jobs:
        for delay in [0] * 10 + [3_600]:
            job = jobs.next_job(WAIT)
            assert job.seq == bad
            job.fail("unreadable", delay=delay)
        jobs.flush()
        shown = cli(cluster, "group info blocked --format table")
        assert f"message {bad} has failed 11 times" in shown.err + shown.out.decode()
        assert cli(cluster, f"group reject blocked {bad}").rows[0]["rejected"]
        jobs.next_job(WAIT).ack()
    assert "is not an unfinished job" in cli(cluster, f"group reject blocked {bad}").err
    assert cli(cluster, "dlq list blocked").rows[0]["reason"] == "unreadable"
    client.ask("group_remove", group="blocked")


@pytest.mark.parametrize(("key", "backend", "holds"), [("service", None, True), ("browser", False, False)])
def test_a_group_that_is_created_over_http_holds_unless_its_token_is_an_end_users(
    cluster: Cluster, client, key, backend, holds
) -> None:
    token = bearer(cluster, client, key, subscribe=[key], groups=[key], backend=backend)
    assert http(cluster, f"POST /v1/groups/{key}/fetch?filter={key}", Authorization=token)[0] == 200
    assert client.ask("group_info", group=key)["options"]["hold"] == holds
    assert "over HTTP in the last 30 s" in cli(cluster, f"group remove {key} --yes").err


def test_a_group_cannot_start_or_seek_where_retention_has_passed(cluster: Cluster, client) -> None:
    assert cli(cluster, "log create short --topics short").code == 0
    short = client.log("short")
    short.set_retention(messages=100)

    def is_trimmed() -> bool:
        short.publish_many("short", ["x"] * 200)
        return short.log_info()["first_seq"] > 1

    until(is_trimmed)
    with pytest.raises(lanyinglog.Trimmed), short.work("short", "short", start=1):
        pass
    assert http(cluster, "POST /v1/groups/short/fetch?filter=short&from=1")[1]["error"] == "trimmed"
    with short.work("short", "short", start="first"), pytest.raises(lanyinglog.Trimmed):
        short.seek_group("short", 1)
