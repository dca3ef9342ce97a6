"""``benchmarks calls`` and the scenario *get* make the calls that they count, on real nodes with a tiny load."""

from __future__ import annotations

import asyncio

import pytest
from support.prerequisites import needs
from web.node import needs_node

from benchmarks.commands import calls, calls_http, calls_python
from benchmarks.harness.callers import in_tasks, in_threads
from benchmarks.scenario import Scale
from benchmarks.scenarios import get
from benchmarks.systems.lanyinglog import Lanyinglog

ALL = {*calls.WITH_PUSHER, *calls.READS, *calls.WRITES, *calls.REMOVALS}
MISSING = {
    "async": {"fetch and settle"},
    "blocking": {"fetch and settle"},
    "http": {"causal get_many", "get_many", "push.inbox", "push.register", "typed publish", *calls.REMOVALS[1:]},
    "javascript": {"fetch and settle", "push.inbox", "push.register", "typed publish", *calls.REMOVALS[1:]},
    "java": {
        "causal get_many", "get_many", "push.inbox", "push.register", "typed publish", "publish_later",
        "publish_later and cancel", "conditional put", "update", "rooms.add", "request", *calls.REMOVALS[1:],
    },
}  # fmt: skip
INTERFACES = [
    "async",
    "blocking",
    "http",
    pytest.param("javascript", marks=needs_node),
    pytest.param("java", marks=needs("Java", "Maven")),
]


def test_threads_and_tasks_count_their_calls_and_never_repeat_a_number() -> None:
    numbers: list[int] = []

    async def call(number: int) -> None:
        numbers.append(number)

    assert in_threads([numbers.append] * 3, -1) == 3
    assert asyncio.run(in_tasks([call] * 4, -1)) == 4
    assert len(set(numbers)) == 7


def test_every_call_is_in_a_table() -> None:
    assert {*calls_python.CALLS, *calls_http.CALLS} == ALL


@pytest.mark.parametrize("interface", INTERFACES)
def test_each_call_of_an_interface_is_measured(interface: str) -> None:
    tables: list[str] = []
    calls.PARTS[interface](calls.Sizes(rounds=1, seconds=0, callers=[2], watchers=[10]), tables.append)
    rows = [line.rsplit(maxsplit=4) for table in tables for line in table.splitlines()[2:]]
    assert {name.strip() for name, *_ in rows} == ALL - MISSING[interface] | {"put, 10 watchers"}


def test_gets_are_measured_at_a_follower_and_at_the_leader() -> None:
    scale = Scale(quick=True)
    with Lanyinglog().running() as cluster:
        rates = [variant.measure(cluster, scale)["calls/s"] for variant in get.variants(scale)]
    assert len(rates) == 4
    assert min(rates) > 0
