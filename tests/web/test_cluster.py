"""The JavaScript client against real nodes: in Node.js while the leader is killed, and in a browser that reloads."""

from __future__ import annotations

import itertools
import json
import os
import random
import re
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from client.loopback import loopback
from support.browser import Browser
from support.certificates import Authority
from support.cli_process import Cluster
from support.ports import free_port
from support.prerequisites import needs
from web.node import ROOT, needs_node, start

from lanyinglog.net.tls.context import Tls


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    cluster = Cluster(tmp_path_factory.mktemp("web") / "cluster", free_port())
    try:
        assert cluster.start().code == 0
        yield cluster
    finally:
        cluster.stop()


@needs("Chromium")
def test_a_page_goes_on_after_a_reload_without_a_gap_or_a_repetition(cluster: Cluster, tmp_path: Path) -> None:
    """It knows one follower. Its messages get to the leader all the same."""
    _, [follower, _] = cluster.roles()
    begin = """
        const { connect } = await import("/lanyinglog.js")
        window.client = await connect()
        window.feed = client.subscribe("chat.>", { start: "new", remember: "chat" })
        await feed.ready()
    """
    read = "const m = (await feed.next()).value; return [m.topic, m.text]"
    loaded = "document.readyState === 'complete' && document.title && !window.feed"
    with Browser(tmp_path, f"http://127.0.0.1:{cluster.port + 199 + int(follower['node'][1:])}") as page:
        page.wait(loaded)
        page.run(begin + 'await Promise.all(["1", "2", "3"].map((text) => client.publish("chat.a", text)))')
        assert [page.run(read) for _ in range(2)] == [["chat.a", "1"], ["chat.a", "2"]]
        page.run(read)  # the page dies while it deals with this one, so it comes again
        page.value("location.reload()")
        page.wait(loaded)
        page.run(begin + 'await client.publish("chat.b", "4")')
        assert [page.run(read) for _ in range(2)] == [["chat.a", "3"], ["chat.b", "4"]]
        table = 'const table = client.table("page"), rows = table.watch(); await table.put("k", "5");'
        assert page.run(table + 'return [(await table.get("k")).text, (await rows.next()).value.text]') == ["5", "5"]


@needs_node
def test_the_blocks_of_the_document_run(cluster: Cluster) -> None:
    page = "".join((ROOT / "docs" / name).read_text() for name in ("javascript-client.md", "reference/clients.md"))
    blocks = re.findall(r"```js\n(.*?)```", page, re.DOTALL)
    calls = re.findall(r"\| `((?:const|await|client)[^`]*)` \|$", page, re.MULTILINE)
    assert len(blocks) >= 7 and len(calls) >= 9
    blocks += calls
    output, _ = start("blocks.mjs", cluster.server).communicate(json.dumps(blocks), timeout=120)
    assert output.endswith("done\n")


@needs_node
def test_a_program_that_does_it_wrong_loses_nothing_and_is_told(cluster: Cluster) -> None:
    output, _ = start("mistakes.mjs", cluster.server).communicate(timeout=120)
    assert json.loads(output) == {
        "two loops over one subscription": "bad_request definite",
        "a message, and then lists": "1 2 3",
        "close inside the loop": "1",
        "the place after that": "2",
        "more than may wait": "outcome_unknown unknown",
        "a delay that is over": "bad_request definite",
        "no word of when": "bad_request definite",
        "a time that no log can have": "bad_request definite",
        "a time without an end": "bad_request definite",
        "a topic that is far too long": "bad_batch definite",
        "headers with half a character": "bad_batch definite",
        "a topic with half a character": "bad_batch definite",
        "more headers than others read": "bad_batch definite",
        "a topic that is missing": "bad_request definite",
        "a filter that its escapes make too long": "bad_topic",
        "more filters than a node takes": "bad_request definite",
        "more old messages than a node looks for": "bad_request definite",
        "closed while a node does not answer": "true",
        "a token that never comes": "stored",
        "workers without a cluster": "3",
        "messages for the same time": "123456789",
        "a job that is confirmed inside its transaction, and again": "1 true bad_request",
        "a transaction with too much": "null true",
        "closed before a job is confirmed": "unavailable unknown",
        "closed while there is no cluster": "unavailable true,true",
        "a subscription of a closed client": "not_sent definite",
    }


@needs_node
def test_tables_are_written_read_and_watched(cluster: Cluster) -> None:
    output, _ = start("tables.mjs", cluster.server).communicate(timeout=120)
    assert output == "done\n"


@needs_node
@pytest.mark.parametrize("mode", ["shared", "key_shared"])
@pytest.mark.parametrize("why", ["busy", "stopped", "asked"])
def test_a_worker_gives_back_the_jobs_that_it_has_not_started(cluster: Cluster, mode: str, why: str) -> None:
    output, _ = start("free_slots.mjs", cluster.server, mode, why).communicate(timeout=50)
    assert output == "done\n"


@needs_node
@pytest.mark.parametrize("mode", ["shared", "key_shared"])
def test_one_bad_job_of_a_batch_is_reported_and_comes_back_with_its_origin(cluster: Cluster, mode: str) -> None:
    output, _ = start("failing_jobs.mjs", cluster.server, mode).communicate(timeout=50)
    assert output == "done\n"


@needs_node
def test_each_job_of_an_exclusive_group_names_the_one_before_it(cluster):
    output, _ = start("standby.mjs", cluster.server).communicate(timeout=50)
    assert output == "done\n"


@needs_node
def test_a_handler_goes_on_only_after_a_transaction_that_was_committed(cluster):
    output, _ = start("lost_transaction.mjs", cluster.server).communicate(timeout=50)
    assert output == "done\n"


RIGHT_OR_ERROR_CASES = {
    "options": "every call refuses an unknown option",
    "lists": "a text is no list",
    "times": "a time to send at needs a zone",
    "json": "a value that JSON can't hold is refused at any depth",
    "update": "an update keeps the headers, and only DELETE deletes",
    "roles": "a member who is added again keeps her role",
    "count": "a count without a limit is exact, or throws",
    "guards": "only the outermost guard of a job swallows an exception",
    "close": "closing rejects a queued publish",
    "starts": "a subscription at new gets what its client publishes after the call",
    "places": "a remembered position belongs to its name, its filters and its user",
    "storage": "a read throws the error of an asynchronous storage",
}


@needs_node
@pytest.mark.parametrize("case", RIGHT_OR_ERROR_CASES, ids=RIGHT_OR_ERROR_CASES.values())
def test_a_call_does_what_it_says_or_throws(cluster: Cluster, case: str) -> None:
    output, _ = start("right_or_error.mjs", case, cluster.server).communicate(timeout=120)
    assert output == "done\n"


CONDITION_CASES = {
    "neighbours": "a conflict keeps the producer's id, and fails or doubles no call beside it",
    "retries": "a retry gets the first verdict",
    "identity": "publishOnce recognises a repetition",
    "topics": "a condition on topics takes the seq at which a read ended",
    "transactions": "a conflict leaves the job open",
    "updates": "updates lose no increment, and a dropped table is gone",
    "given": "a read asks for the commit of a job or a message",
    "sums": "each increment gets its own sum, also after a lost reply",
    "refills": "an update gets its turn among the increments of its own client",
    "increments": "an increment is added once, and never goes below its floor",
    "joint": "joined calls keep their order, sums and verdicts",
    "dependent": "a call sees the write of an earlier one that waits with it",
    "reduced": "invalid calls fail alone after the reply to their joint batch was lost",
    "jointly": "joined transactions keep their results, and commit once",
    "mistakes": "a wrong or misplaced condition is an error, and never dropped",
}


@needs_node
@pytest.mark.parametrize("case", CONDITION_CASES, ids=CONDITION_CASES.values())
def test_conditions(cluster: Cluster, case: str) -> None:
    output, _ = start("conditions.mjs", case, cluster.server).communicate(timeout=120)
    assert output == "done\n"


def check_all_seen(program: subprocess.Popen[str]) -> None:
    output, _ = program.communicate(timeout=120)
    published, seen = json.loads(output.splitlines()[-1])
    assert seen == published == sorted(published)


@needs_node
def test_nothing_is_missing_or_doubled_while_the_leader_is_killed(cluster: Cluster) -> None:
    program = start("failover.mjs", cluster.server)
    assert program.stdout is not None
    assert program.stdout.readline() == "half\n"
    os.kill(cluster.leader_pid(), signal.SIGKILL)
    check_all_seen(program)
    assert cluster.start().code == 0


@needs_node
def test_nothing_is_missing_or_doubled_when_connections_break_anywhere(tmp_path: Path) -> None:
    """They are encrypted."""
    authority = Authority(tmp_path)
    ours = authority.issue("admin")
    with loopback(3, tls=Tls(authority.issue("node", "127.0.0.1"))) as nodes:
        # The subscriber's backlog comes as one frame of up to 100 kB, so later connections must carry more.
        most = itertools.count(50_000, 5_000)
        for proxy in nodes.proxies:
            proxy.bytes_max = lambda: random.randrange(15_000, next(most))
        check_all_seen(start("failover.mjs", ",".join(nodes.servers), *map(str, (ours.ca, ours.cert, ours.key))))
