"""The pages in docs/examples show what the log has, although the leader is killed while people look at them."""

from __future__ import annotations

import json
import os
import re
import signal
import subprocess
import sys
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import pytest
from browser import Browser
from cli_process import Dev
from ports import free_port
from prerequisites import needs

import lanyinglog.sync

EXAMPLES = Path(__file__).parents[2] / "docs" / "examples"
pytestmark = needs("Chromium")


class Cluster:
    """A cluster that lets the pages in."""

    def __init__(self) -> None:
        port = free_port()
        self.servers = [f"127.0.0.1:{port + place}" for place in range(3)]
        self.dev = Dev("--port", str(port), "--pages", str(EXAMPLES))
        self.dev.wait("ready")

    @contextmanager
    def without_leader(self) -> Iterator[None]:
        """Kills the leader, and starts it again after the block."""
        with lanyinglog.sync.connect(self.servers) as client:
            leader = client.log_info()["node"]  # unlike a status, this waits for the end of an election
        self.dev.type(f"kill {leader}")
        try:
            yield
        finally:
            self.dev.type(f"start {leader}")
            self.dev.wait("returned")

    def wait_for(self, topic: str, count: int, *, having: bytes = b"") -> None:
        """Returns when ``topic`` has ``count`` messages whose payload contains ``having``."""
        with lanyinglog.sync.connect(self.servers) as client, client.subscribe(topic) as messages:
            while count > 0:
                count -= sum(having in message.payload for message in messages.next_batch(60))

    def read(self, run: str) -> Mapping[str, Sequence[Any]]:
        """The messages of one run of a program: topic -> payloads."""
        found = defaultdict(list)
        with lanyinglog.sync.connect(self.servers) as client, client.subscribe(f"{run}.>", until="last") as messages:
            for message in messages:
                found[message.topic.removeprefix(f"{run}.")].append(message.payload)
        return found


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    started = Cluster()
    yield started
    assert started.dev.end() == 0


@pytest.fixture(scope="module")
def page(cluster: Cluster, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Browser]:
    with Browser(tmp_path_factory.mktemp("browser"), "about:blank") as browser:
        yield browser


@contextmanager
def running(
    cluster: Cluster, page: Browser, program: str, seconds: str, *, questions: int = 0
) -> Iterator[tuple[str, Callable[[], None]]]:
    """Starts ``program``, pauses it after it has asked that many ``questions``, and opens its page. Otherwise it could
    end before a slow browser shows anything. Yields the name of the run, and a function that resumes the program."""
    command = [sys.executable, "-u", str(EXAMPLES / program), cluster.servers[0], seconds]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, process_group=0) as process:
        try:
            assert process.stdout is not None
            address = next(found[0] for line in process.stdout if (found := re.search(r"http://\S+", line)))
            name = address.partition("#")[2]
            if questions:
                cluster.wait_for(f"{name}.questions", questions)
            process.send_signal(signal.SIGSTOP)
            page.value(f"location.href = '{address}'")
            yield name, lambda: process.send_signal(signal.SIGCONT)
            process.communicate(timeout=120)
            assert process.returncode == 0
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)  # with the shop's relay


def say(page: Browser, text: str) -> None:
    page.run(f"const form = document.querySelector('form'); form.text.value = '{text}'; form.requestSubmit()")


def rows(page: Browser) -> list[list[str]]:
    """The texts in all tables of the page."""
    found: list[list[str]] = page.value(
        "[...document.querySelectorAll('tr')].map((row) => [...row.cells].map((cell) => cell.textContent))"
    )
    return found


def wall_of(marks: Sequence[bytes]) -> dict[str, dict[str, str]]:
    """Pupil -> question -> sign."""
    wall: dict[str, dict[str, str]] = defaultdict(dict)
    for mark in map(json.loads, marks):
        is_first = all(signs.get(mark["question"]) != "★" for signs in wall.values())
        wall[mark["pupil"]][mark["question"]] = "×" if not mark["right"] else "★" if is_first else "✓"
    return wall


def test_a_guest_in_the_classroom_sees_each_mark_once_also_after_a_reload(cluster: Cluster, page: Browser) -> None:
    title, noted = (f"document.querySelector('#{one}')?.textContent" for one in ("title", "noted"))
    is_asked = "document.querySelector('#main').className === 'asks'"
    seen = []
    with running(cluster, page, "classroom.py", "0.5", questions=2) as (room, resume):
        page.wait(f"{title} === 'Come in'")
        say(page, "Mia")
        page.wait(is_asked)
        say(page, "56")
        with cluster.without_leader():
            page.wait(is_asked)
            say(page, "55")
            cluster.wait_for(f"{room}.answers", 2, having=b"Mia")
            resume()
            page.wait("!!document.querySelector('.me :is(.right, .first)')")
            page.wait("!!document.querySelector('.me .wrong')")
            page.value("location.reload()")
            page.wait(f"{title} === '1 of 10 right'")
            seen.append((rows(page), page.value(noted)))
        page.value("sessionStorage.clear(); location.reload()")
        page.wait(f"{title} === 'The lesson is over'")  # for somebody who comes late
        seen.append((rows(page), page.value(noted)))
    log = cluster.read(room)
    assert [json.loads(one)["answer"] for one in log["answers"] if b"Mia" in one] == [56, 55]
    for (head, *pupils), counts in seen:
        signs = {name: {one: sign for one, sign in zip(head[1:], row, strict=True) if sign} for name, *row in pupils}
        assert signs == wall_of(log["marks"])
        assert counts == "10 questions, 52 answers, 52 marks"


def test_the_trading_desks_add_up_at_every_moment(cluster: Cluster, page: Browser) -> None:
    with running(cluster, page, "trading_desk.py", "3") as (market, resume):
        resume()
        page.wait("document.querySelector('#title')?.textContent === 'All adds up'")
        page.run("""
            const title = document.querySelector("#title")
            window.titles = new Set()
            new MutationObserver(() => titles.add(title.textContent)).observe(title, { childList: true })
        """)
        page.wait("document.querySelectorAll('#prices tr').length > 0")
        with cluster.without_leader():
            page.wait("document.querySelector('#more').textContent.startsWith('300 orders, 300 decided')")
        assert page.value("[...titles]") == ["All adds up"]
        shown = rows(page)
    with lanyinglog.sync.connect(cluster.servers) as client:
        accounts = {row.key: row.json() for row in client.table(market).scan(linearizable=True)}
    goods = shown[0][1:-1]
    assert shown[1:8] == [
        *([name, *(str(one[good]) for good in goods), f"{one['cents'] / 100:,.2f}"] for name, one in accounts.items()),
        ["all", "120", "120", "120", "12,000.00"],
    ]
    results = list(map(json.loads, cluster.read(market)["results"]))
    for desk, *counts in shown[9:12]:
        own = [result for result in results if result["desk"] == desk]
        filled, conflicts = (sum(result[name] for result in own) for name in ("filled", "conflicts"))
        assert list(map(int, counts)) == [filled, 100 - filled, conflicts]


def test_a_customer_sees_each_step_of_their_own_order_once(cluster: Cluster, page: Browser) -> None:
    times = "[...document.querySelectorAll('.done time')].map((one) => one.textContent.length)"
    with running(cluster, page, "shop.py", "2") as (token, resume):
        page.wait("document.querySelector('#title')?.textContent === 'You are in the queue'")
        shop = page.value("document.querySelector('#shop').textContent")
        resume()
        with cluster.without_leader():
            # This order is the last of all, and each stall costs an election. So only the time between two is limited.
            cluster.wait_for(f"{shop}.orders.sent", 300)
            page.wait("document.querySelector('#title').textContent === 'It is on its way'")
        assert page.value(times) == 4 * [len("12:34:56")]
        page.wait("document.querySelector('article h2')?.textContent === 'Half price'")
        page.value("document.querySelector('article button:last-of-type').click()")
        page.wait("document.querySelector('article p').textContent")
    refused = page.run(f"""
        const {{ connect }} = await import("/lanyinglog.js")
        const client = await connect("ws://127.0.0.1:" + (location.port - 100), {{ token: "{token}" }})
        return client.subscribe("{shop}.customers.{shop}-1").next().then(() => "", (error) => error.code)
    """)
    assert refused == "forbidden"
    assert cluster.read(shop)[f"customers.{shop}-300"] == [b"placed", b"paid", b"packed", b"sent"]
