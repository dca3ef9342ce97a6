"""The programs in docs/examples keep their promises, although the leader is killed in the middle of each."""

from __future__ import annotations

import json
import os
import re
import signal
import sqlite3
import subprocess
import sys
from collections import defaultdict
from collections.abc import Iterator, Mapping
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import pytest
from support.cli_process import Cluster
from support.ports import free_port

import lanyinglog.sync

EXAMPLES = Path(__file__).parents[2] / "docs" / "examples"
WAIT_S = 60.0
KILLS_THE_LEADER = """
import os, runpy, signal, sys
from lanyinglog.client.transaction import Transaction

_, leader, sign, middle, *sys.argv = sys.argv
publish, count = Transaction.publish, 0

def counted(transaction, topic, *more, **options):
    global count
    if topic.endswith(sign):
        count += 1
        if count == int(middle):
            os.kill(int(leader), signal.SIGKILL)
    publish(transaction, topic, *more, **options)

Transaction.publish = counted
sys.path.insert(0, os.path.dirname(sys.argv[0]))
runpy.run_path(sys.argv[0], run_name="__main__")
"""
"""Runs a program, and kills from inside it. If the test killed, the program could end first."""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    started = Cluster(tmp_path_factory.mktemp("examples") / "c", free_port(), with_pusher=True, election_timeout_s=None)
    assert started.start().code == 0
    yield started
    assert started.stop().code == 0


def run_through_a_crash(
    cluster: Cluster, program: str, *more: str, sign: str, middle: int
) -> tuple[str, Mapping[str, Any]]:
    """Runs ``program``, and kills the leader at message number ``middle`` for the topic ``sign``. Returns what the
    program printed, and what the log has: topic -> messages."""
    leader = cluster.leader_pid()
    killer = ["-c", KILLS_THE_LEADER, str(leader), sign, str(middle)]
    command = [sys.executable, *killer, str(EXAMPLES / program), cluster.server, *more]
    with (
        lanyinglog.sync.connect(cluster.server) as client,
        subprocess.Popen(
            command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, process_group=0
        ) as process,
    ):
        try:
            seen: list[lanyinglog.Message] = []
            with client.subscribe(f"*.{sign}") as messages:
                while len(seen) < middle:
                    seen += messages.next_batch(WAIT_S)
            started = cluster.start()
            assert started.code == 0 and leader not in [row["pid"] for row in started.rows]
            printed, errors = process.communicate(timeout=2 * WAIT_S)
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)  # with the shop's relay
        assert (process.returncode, errors) == (0, "")
        log = defaultdict(list)
        run = seen[0].topic.removesuffix(sign)
        with client.subscribe([f"{run}>", f"$dead.{run}>"], until="last") as messages:
            for message in messages:
                log[message.topic.replace(run, "")].append(message)
    return printed, log


def payloads(messages: list[lanyinglog.Message]) -> list[Any]:
    return [json.loads(message.payload) for message in messages]


def test_the_trading_desk_decides_each_order_once_although_its_matcher_changes(cluster: Cluster) -> None:
    printed, log = run_through_a_crash(cluster, "trading_desk.py", "0", sign="results", middle=100)
    results = payloads(log["results"])
    assert [result["order"] for result in results] == [order.seq for order in log["orders"]]
    assert {result["matcher"] for result in results} == {"london", "tokyo"}
    assert f"300 orders have 300 results and {len(log['fills'])} fills\nA replay gives the same" in printed


def test_the_shop_sends_each_order_once_and_the_dead_letter_too(cluster: Cluster, tmp_path: Path) -> None:
    database = f"--database=sqlite:///{tmp_path}/shop.db?timeout=60"
    printed, log = run_through_a_crash(cluster, "shop.py", "0", database, sign="orders.packed", middle=50)
    with closing(sqlite3.connect(tmp_path / "shop.db")) as sql:
        orders = sql.execute("SELECT number, wants FROM shop_orders ORDER BY number").fetchall()
        assert sql.execute("SELECT boxes FROM shop_stock").fetchall() == [(0,)]
    assert [(order["number"], order["wants"]) for order in payloads(log["orders.placed"])] == orders
    for status in ("placed", "paid", "packed", "sent"):
        assert sorted(order["number"] for order in payloads(log[f"orders.{status}"])) == list(range(1, 301))
    [promotion] = log["promotion"]
    assert promotion.seq < log["orders.placed"][150].seq  # the earlier ones may still have been in the outbox
    [letter] = log["$dead.paid"]
    assert json.loads(letter.payload)["wants"] == "a dozen"
    assert "320 customers wanted one of 300 boxes, and SQL has 300 orders" in printed
    assert "300 placed, 300 paid, 300 packed, 300 sent: 0 of them twice" in printed
    assert "30 customers were told that it is on its way, and the accountant has booked 300 orders" in printed
    assert re.search(r"-10: .*turned offers off", printed) and re.search(r"-20: .*consent", printed)
