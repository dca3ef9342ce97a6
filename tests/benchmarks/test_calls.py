"""``benchmarks calls`` and the scenario *get* make the calls that they count, on real nodes with a tiny load."""

from __future__ import annotations

import asyncio

import pytest
from web.node import needs_node

from benchmarks.commands import calls, calls_http, calls_python
from benchmarks.harness.callers import in_tasks, in_threads
from benchmarks.scenario import Scale
from benchmarks.scenarios import get
from benchmarks.systems.lanyinglog import Lanyinglog

ALL = {*calls.WITH_PUSHER, *calls.READS, *calls.WRITES}
MISSING = {
    "async": {"fetch and settle"},
    "blocking": {"fetch and settle"},
    "http": {"causal get_many", "get_many", "push.inbox", "push.register", "typed publish"},
    "javascript": {"fetch and settle", "push.inbox", "push.register", "typed publish"},
}


def test_threads_and_tasks_count_their_calls_and_never_repeat_a_number() -> None:
    numbers: list[int] = []

    async def call(number: int) -> None:
        numbers.append(number)

    assert in_threads([numbers.append] * 3, -1) == 3
    assert asyncio.run(in_tasks([call] * 4, -1)) == 4
    assert len(set(numbers)) == 7


def test_every_call_is_in_a_table() -> None:
    assert {*calls_python.CALLS, *calls_http.CALLS} == ALL


@pytest.mark.parametrize("interface", ["async", "blocking", "http", pytest.param("javascript", marks=needs_node)])
def test_each_call_of_an_interface_is_measured(interface: str) -> None:
    tables: list[str] = []
    calls.PARTS[interface](calls.Sizes(rounds=1, seconds=0, callers=[2]), tables.append)
    rows = [line.rsplit(maxsplit=4) for table in tables for line in table.splitlines()[2:]]
    assert {name.strip() for name, *_ in rows} == ALL - MISSING[interface]


def test_gets_are_measured_at_a_follower_and_at_the_leader() -> None:
    scale = Scale(quick=True)
    with Lanyinglog().running() as cluster:
        rates = [variant.measure(cluster, scale)["calls/s"] for variant in get.variants(scale)]
    assert len(rates) == 4
    assert min(rates) > 0
