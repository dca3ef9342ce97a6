"""``lanyinglog work``, as a real process."""

from __future__ import annotations

import json
import os
import signal
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from types import SimpleNamespace

import pytest
from support.cli_process import run
from support.manual import blocks

import lanyinglog
from lanyinglog.cli.local.temporary import temporary_cluster

HANDLERS = """
import asyncio, sys, lanyinglog
log = lanyinglog.sync.connect(sys.argv[sys.argv.index("--server") + 1])

def double(job):
    if job.deliveries == 1 and job.json() == ["flaky"]:
        raise ValueError("the first attempt")
    return 2 * job.json()

async def double_async(job):
    await asyncio.sleep(0)
    return double(job)

def commit(job):
    worker = lanyinglog.sync.current_worker()
    with worker.client as client, worker.transaction(job) as result:
        result.reply(job, [job.deliveries, client.table("menu").get("tea").text])
        assert job.deliveries > 1

async def commit_async(job):
    worker = lanyinglog.current_worker()
    if job.deliveries == 1:
        return await job.fail("not yet")
    row = await worker.client.table("menu").get("tea")
    async with worker.transaction(job) as result:
        result.reply(job, [job.deliveries, row.text])
        await job.ack()

def visit(job):
    with lanyinglog.sync.connect(job.text) as client:
        return client.cluster_name()

def wait(job):
    with log.subscribe(job.topic + "-go") as go:
        log.publish(job.topic + "-began", job.payload)
        next(go)
"""


@pytest.fixture
def client(cluster):
    with lanyinglog.sync.connect(cluster.server, timeout=60) as opened:
        yield opened


@contextmanager
def working(cluster, directory, *words):
    (directory / "handlers.py").write_text(HANDLERS)
    command = [sys.executable, "-m", "lanyinglog", "work", *words, "--server", cluster.server]
    with subprocess.Popen(command, cwd=directory, stderr=subprocess.PIPE, text=True) as process:
        try:
            yield process
        finally:
            process.kill()


@pytest.mark.parametrize("function", ["double", "double_async"])
def test_a_result_is_the_reply_and_an_exception_is_retried(cluster, client, tmp_path, function):
    with working(cluster, tmp_path, function, function, f"handlers:{function}") as process:
        assert client.request(function, ["flaky"]).json() == ["flaky", "flaky"]
        process.send_signal(signal.SIGINT)
        assert "ValueError: the first attempt" in process.communicate(timeout=60)[1]
        assert (process.returncode, client.ask("group_info", group=function)["acked"]) == (0, 1)


@pytest.mark.parametrize("function", ["commit", "commit_async"])
def test_a_handler_reads_with_the_workers_client_and_ends_its_job_in_a_transaction(cluster, client, tmp_path, function):
    client.table("menu").put("tea", "4.10")
    with working(cluster, tmp_path, function, function, f"handlers:{function}", "--backoff", "0s"):
        assert client.request(function, "price?").json() == [2, "4.10"]
        assert client.ask("group_info", group=function)["acked"] == 1


def test_options_for_retries_are_sent_only_if_they_are_given(cluster, client, tmp_path):
    words = ("retries", "retries", "handlers:double")
    for given in ("--ack-timeout 2m --max-deliver 3 --backoff 1s,1m", ""):
        with working(cluster, tmp_path, *words, *given.split()) as process:
            assert "working in" in process.stderr.readline()
    options = client.ask("group_info", group="retries")["options"]
    assert (options["ack_timeout_s"], options["max_deliver"], options["backoff_ms"]) == (120, 3, [1_000, 60_000])
    with working(cluster, tmp_path, *words, "--max-deliver", "4") as process:
        assert "lanyinglog group set --max-deliver 4 retries" in process.communicate(timeout=60)[1]


def test_hold_creates_a_group_that_holds_back_retention_and_need_not_be_repeated(cluster, client, tmp_path):
    for given in (["--hold"], []):
        with working(cluster, tmp_path, "kept", "kept", "handlers:double", *given) as process:
            assert "working in" in process.stderr.readline()
    assert client.ask("group_info", group="kept")["options"]["hold"] is True
    client.ask("group_remove", group="kept")


def test_a_worker_holds_no_more_than_its_credit(cluster, client, tmp_path):
    client.publish_many("credit", ["1", "2", "3"])
    words = ("credit", "credit", "handlers:wait", "--credit", "1", "--concurrency", "3")
    with working(cluster, tmp_path, *words), client.subscribe("credit-began") as began:
        began.next_batch(timeout=60)
        assert client.ask("group_info", group="credit")["held"] == 1


def test_it_warns_once_of_a_client_of_another_cluster(cluster, client, tmp_path):
    with temporary_cluster() as other, working(cluster, tmp_path, "visit", "visit", "handlers:visit") as process:
        assert client.request("visit", cluster.server).text == client.cluster_name()
        for _ in range(2):
            assert client.request("visit", other.servers).text != client.cluster_name()
        process.terminate()
        [warning] = [line for line in process.stderr if "another cluster" in line]
    assert other.servers in warning


def test_a_request_for_a_reply_elsewhere_is_a_dead_letter_before_the_handler_runs():
    handled = []
    with temporary_cluster() as cluster, lanyinglog.sync.connect(cluster.servers) as client:
        client.publish("confined", "?", headers={"response-topic": "teacher"})
        cluster.handle("confined", "confined", handled.append)
        assert handled == []
        assert client.count("$dead.confined") == 1


def test_a_worker_replies_on_the_topics_that_it_allows_and_below_reply(cluster, client, tmp_path):
    with working(cluster, tmp_path, "wider", "wider", "handlers:double", "--allow-replies", "devices.*.replies"):
        assert client.request("wider", [1], reply_topic="devices.7.replies").json() == [1, 1]
        assert client.request("wider", [2]).json() == [2, 2]


def test_allow_replies_is_the_default_for_a_handler_that_replies_itself():
    def answer(job):
        worker = lanyinglog.sync.current_worker()
        with pytest.raises(lanyinglog.BadRequest, match="does not match 'other'"):
            worker.client.reply(job, "never", allow="other")
        worker.client.reply(job, "at once")
        with worker.transaction(job) as result:
            result.reply(job, "in the transaction")

    with temporary_cluster() as cluster, lanyinglog.sync.connect(cluster.servers) as client:
        client.publish("quotes", "?", headers={"response-topic": "user.anna.replies"})
        cluster.handle("quotes", "quotes", answer, allow_replies="user.*.replies")
        replies = client.history("user.anna.replies").messages
        assert [reply.text for reply in replies] == ["at once", "in the transaction"]


def test_sigterm_finishes_the_jobs_in_progress_and_takes_no_more(cluster, client, tmp_path):
    client.publish_many("slow", ["1", "2", "3", "4", "5"])
    with (
        working(cluster, tmp_path, "slow", "slow", "handlers:wait", "--concurrency", "3", "--grace", "2m") as process,
        client.subscribe("slow-began") as began,
    ):
        assert {next(began).text for _ in range(3)} == {"1", "2", "3"}
        process.terminate()
        assert any("stopping" in line for line in process.stderr)
        client.publish("slow-go", "")
        assert process.wait(60) == 0
    info = client.ask("group_info", group="slow")
    assert (info["acked"], info["failed"], client.topics("slow-began")[0].messages) == (3, 0, 3)


def test_a_job_that_outlasts_the_grace_is_returned_without_a_failure(cluster, client, tmp_path):
    client.publish("stuck", "1")
    with working(cluster, tmp_path, "stuck", "stuck", "handlers:wait", "--grace", "10ms") as process:
        with client.subscribe("stuck-began") as began:
            next(began)
        process.terminate()
        assert process.wait(60) == 1
    with client.work("stuck") as jobs:
        assert (jobs.next_job(60).text, client.ask("group_info", group="stuck")["failed"]) == ("1", 0)


def test_a_stop_ends_in_time_without_a_leader(tmp_path):
    with temporary_cluster() as alone, lanyinglog.sync.connect(alone.servers, timeout=60) as client:
        client.publish("lost", "1")
        address = SimpleNamespace(server=alone.servers)
        with working(address, tmp_path, "lost", "lost", "handlers:wait", "--grace", "10ms") as process:
            with client.subscribe("lost-began") as began:
                next(began)
            os.kill(client.status()[0]["pid"], signal.SIGSTOP)
            process.terminate()
            assert process.wait(60) == 1


@pytest.mark.parametrize(
    ("target", "reason"),
    [
        ("ast:walk", "is a generator"),
        ("json", "must be MODULE:FUNCTION"),
        ("no.such:bill", "no module 'no.such'"),
        ("json:bill", "no function 'bill'"),
    ],
)
def test_a_wrong_target_is_named(cluster, target, reason):
    done = run("work", "billing", "orders", target, "--server", cluster.server)
    assert (done.code, reason in done.err) == (2, True)


HOSTED = """
import asyncio, contextvars, threading, anyio.from_thread
from anyio._backends._asyncio import WorkerThread
WorkerThread.MAX_IDLE_TIME = 0
tenant = contextvars.ContextVar("tenant")
tenant.set("nobody")
pair, kept = threading.Barrier(2), threading.local()

def plain(job):
    before = tenant.get()
    tenant.set(job.text)
    anyio.from_thread.run(asyncio.sleep, 0)
    anyio.run(anyio.sleep, 0)
    return [before, tenant.get(), threading.get_ident()]

async def awaiting(job):
    before = tenant.get()
    tenant.set(job.text)
    with anyio.move_on_after(0.001):
        await anyio.sleep_forever()
    return [before, tenant.get(), asyncio.current_task().get_name()]

def in_pairs(job):
    pair.wait(60)
    kept.jobs = getattr(kept, "jobs", 0) + 1
    return [kept.jobs]
"""


def test_without_isolation_an_async_job_has_the_context_that_the_previous_one_has_set_up(cluster, client, tmp_path):
    (tmp_path / "hosted.py").write_text(HOSTED)
    with working(cluster, tmp_path, "inheriting", "inheriting", "hosted:awaiting", "--no-isolate-context"):
        found = [client.request("inheriting", tenant).json()[0] for tenant in ("anna", "ben")]
    assert found == ["nobody", "anna"]


@pytest.mark.parametrize("function", ["plain", "awaiting"])
def test_each_job_starts_with_the_workers_context_in_the_same_slot(cluster, client, tmp_path, function):
    (tmp_path / "hosted.py").write_text(HOSTED)
    with working(cluster, tmp_path, function, function, f"hosted:{function}") as process:
        first, second = [client.request(function, tenant).json() for tenant in ("anna", "ben")]
        [worker] = client.ask("group_info", group=function)["workers"]
    assert second == ["nobody", "ben", first[2]]
    assert (worker["host"], worker["process"]) == (socket.gethostname(), process.pid)


def test_idle_threads_stay(cluster, client, tmp_path):
    (tmp_path / "hosted.py").write_text(HOSTED)
    with (
        working(cluster, tmp_path, "pairs", "pairs", "hosted:in_pairs", "--concurrency=2"),
        ThreadPoolExecutor() as pool,
    ):
        for jobs in (1, 2, 3):
            assert [reply.json() for reply in pool.map(client.request, ["pairs"] * 2, "ab")] == [[jobs]] * 2


LOCAL_SENTRY = """
import functools, json, logging.config, sys, sentry_sdk
logging.config.dictConfig({"version": 1})

class Local(sentry_sdk.Transport):
    def capture_envelope(self, envelope):
        if event := envelope.get_event():
            print(json.dumps(event), file=sys.stderr, flush=True)

sentry_sdk.init = functools.partial(sentry_sdk.init, transport=Local())

def bill(job):
    return job.json()["vat"]
"""


def test_the_guides_sentry_gets_the_exception_of_a_dead_letter_once(cluster, client, tmp_path):
    (tmp_path / "tracked.py").write_text(LOCAL_SENTRY + blocks("failing-jobs.md")[0])
    client.publish("tracked", {})
    with working(cluster, tmp_path, "tracked", "tracked", "tracked:bill", "--max-deliver=3", "--backoff=0s") as process:
        with client.subscribe("$dead.tracked", start="first") as letters:
            assert letters.next_batch(60)[0].headers["dead-trace"] == f"{tmp_path / 'tracked.py'}:13 in bill"
        process.terminate()
        lines = process.communicate(timeout=60)[1].splitlines()
    [event] = [json.loads(line) for line in lines if line.startswith("{")]
    assert event["exception"]["values"][0]["type"] == "KeyError"
