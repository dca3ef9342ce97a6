"""An edge's processes as one, asked through a node's registry of edges."""

from types import SimpleNamespace

import pytest
import trio

from lanyinglog.edge.answers import ProcessAnswers
from lanyinglog.edge.monitor import EdgeMonitor, OnlyProcess
from lanyinglog.edge.settings import EdgeConfig
from lanyinglog.format import codec
from lanyinglog.net.address import Address
from lanyinglog.process.watchdog import Watchdog
from lanyinglog.session.edges.registry import EdgeRegistry
from lanyinglog.session.registry import ClientInfo, ClientRegistry
from lanyinglog.wire.frames import HEADER_BYTES_MAX

pytestmark = pytest.mark.trio
CONFIG = EdgeConfig((Address("127.0.0.1", 1),), name="e")
DEAD = SimpleNamespace(number=2, restarts=1, last_exit="signal 9", channel=None)


def process(number, users, filters=("chat",)):
    registry, answers = ClientRegistry(), ProcessAnswers(number, has_metrics=False)
    for user in users:
        subscription = SimpleNamespace(filters=filters, behind=0, late_s=0)
        client = ClientInfo("127.0.0.1:1", user=user, subscriptions={1: subscription})
        registry.add(client)
        registry.admit(client)
    answers.serve(SimpleNamespace(registry=registry), None, Watchdog({}))
    without_feed = ProcessAnswers(number, has_metrics=False)
    return OnlyProcess(answers.handlers() | {"figures": without_feed.handlers()["figures"]}, number)


async def connect(nursery, edges, id, *processes):
    monitor = EdgeMonitor(CONFIG, processes)

    async def answer_all():
        answer = None
        while True:
            question, answer = (await edges.edge_report(id, 2_000, await monitor.report(), answer))["question"], None
            if question is not None:
                answer = {"number": question["number"], **await monitor.answer(question["name"], question["arguments"])}
                assert len(codec.pack(answer)) < HEADER_BYTES_MAX - 4_096, "a report must fit beside it"

    nursery.start_soon(answer_all)
    await trio.testing.wait_all_tasks_blocked()


async def all_pages(ask, key):
    rows, silent, page = [], {}, {"more": True}
    while page["more"]:
        page = await ask(rows[-1][key] if rows else None)
        rows += page["rows"]
        silent |= page.get("silent", {})
    return rows, silent


async def test_each_client_of_each_process_is_listed_once_and_a_dead_process_is_named(nursery, autojump_clock):
    edges, users = EdgeRegistry(lambda: 0), [f"u{number}" for number in range(400)]
    greedy = process(10, ["greedy"], tuple(f"{number:0255}" for number in range(1_000)))
    await connect(nursery, edges, "e/1", process(1, users[:300]), DEAD, process(3, []), greedy)
    await connect(nursery, edges, "e/2", process(1, users[300:]), process(2, []))
    rows, silent = await all_pages(edges.edge_clients, "place")
    assert [row["user"] for row in rows] == [*users[:300], "greedy", *users[300:]]
    assert [row["place"] for row in rows] == sorted(row["place"] for row in rows), "clients rely on that"
    assert silent == {"e": "process 2: it is restarting after signal 9"}
