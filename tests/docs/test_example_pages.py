"""The pages in docs/examples show what the log has, although the leader is killed while people look at them."""

from __future__ import annotations

import json
import os
import re
import signal
import subprocess
import sys
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import pytest
from support.browser import Browser
from support.cli_process import Dev
from support.ports import free_port
from support.prerequisites import needs
from support.waiting import until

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
            # That is reported before the node listens, and the next program is given only the first address.
            with lanyinglog.sync.connect(self.servers[0], timeout=60) as client:
                client.log_info()

    def wait_for(self, topic: str, count: int) -> None:
        """Returns when ``topic`` has ``count`` messages."""
        with lanyinglog.sync.connect(self.servers) as client, client.subscribe(topic) as messages:
            while count > 0:
                count -= len(messages.next_batch(60))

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
def running(cluster: Cluster, page: Browser, program: str, seconds: str) -> Iterator[tuple[str, Callable[[], None]]]:
    """Starts ``program``, pauses it, and opens its page. Otherwise it could end before a slow browser shows anything.
    Yields the name of the run, and a function that resumes the program."""
    command = [sys.executable, "-u", str(EXAMPLES / program), cluster.servers[0], seconds]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, process_group=0) as process:
        try:
            assert process.stdout is not None
            address = next(found[0] for line in process.stdout if (found := re.search(r"http://\S+", line)))
            name = address.partition("#")[2]
            process.send_signal(signal.SIGSTOP)
            page.value(f"location.href = '{address}'")
            yield name, lambda: process.send_signal(signal.SIGCONT)
            process.communicate(timeout=120)
            assert process.returncode == 0
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)  # with the shop's relay


def rows(page: Browser) -> list[list[str]]:
    """The texts in all tables of the page."""
    found: list[list[str]] = page.value(
        "[...document.querySelectorAll('tr')].map((row) => [...row.cells].map((cell) => cell.textContent))"
    )
    return found


def test_the_trading_desk_shows_each_fill_once_and_both_matchers(cluster: Cluster, page: Browser) -> None:
    with running(cluster, page, "trading_desk.py", "3") as (market, resume):
        resume()
        page.wait("document.querySelectorAll('#prices tr').length > 0")
        with cluster.without_leader():
            page.wait("document.querySelector('#more').textContent.startsWith('300 orders, 300 decided')")
    lots, cents = Counter[str](), Counter[str]()
    log = cluster.read(market)
    for fill in map(json.loads, log["fills"]):
        for trader, bought in ((fill["buyer"], fill["lots"]), (fill["seller"], -fill["lots"])):
            lots[trader] += bought
            cents[trader] -= bought * fill["price"]
    matchers = Counter(json.loads(result)["matcher"] for result in log["results"])
    expected = [
        ["", "lots", "money"],
        *([trader, str(lots[trader]), f"{cents[trader] / 100:,.2f}"] for trader in sorted(lots)),
        ["", "orders"],
        *([name, str(count)] for name, count in matchers.items()),
    ]
    until(lambda: rows(page)[: len(expected)], lambda shown: shown == expected)
    assert len(matchers) == 2
    assert page.value("document.querySelector('#title').textContent") == "Each order is decided once"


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


ROOM = "document.querySelector('section:not([hidden])')"


def texts(selector: str, within: str = ROOM) -> str:
    """A script for the texts of some elements, in the room that is shown."""
    return f"[...{within}?.querySelectorAll({json.dumps(selector)}) ?? []].map((one) => one.textContent)"


def wait_for_texts(page: Browser, selector: str, expected: Sequence[str], within: str = ROOM) -> None:
    page.wait(f"JSON.stringify({texts(selector, within)}) === JSON.stringify({json.dumps(expected)})")


def submit(page: Browser, form: str, text: str) -> None:
    page.run(f"const form = {ROOM}.querySelector('{form}'); form[0].value = {json.dumps(text)}; form.requestSubmit()")


def click(page: Browser, label: str, beside: str = "") -> None:
    page.run(f"""[...document.querySelectorAll("nav button, section:not([hidden]) button")]
        .filter((one) => one.textContent.startsWith("{label}"))
        .find((one) => (one.closest("li") ?? one).textContent.includes("{beside}"))
        .click()""")


@contextmanager
def classroom(cluster: Cluster) -> Iterator[Mapping[str, str]]:
    """Runs the school's backend. Yields each user's sign-in link."""
    command = [sys.executable, str(EXAMPLES / "classroom.py"), cluster.servers[0]]
    with subprocess.Popen(command, stdout=subprocess.PIPE, encoding="utf-8") as process:
        try:
            assert process.stdout is not None
            lines = [process.stdout.readline().strip() for _ in range(12)]
            yield dict(zip(lines[::3], lines[1::3], strict=True))
            assert process.poll() is None
        finally:
            process.kill()


def test_a_teacher_and_two_pupils_use_the_classroom(cluster: Cluster, page: Browser) -> None:
    """It is the last test, because it adds a log to the cluster."""
    said, markup = ".chat li > bdi", "<img src=x>"
    with classroom(cluster) as links, lanyinglog.sync.connect(cluster.servers) as client:
        jorg = page.open(links["Jörg"])
        wait_for_texts(page, "#status", ["You are in no room. A teacher can add you."], "document")
        li = page.open(links["李娜"])
        page.wait(f"{texts(said)}.length === 50")
        click(page, "Older")
        page.wait(f"{texts(said)}.length === 72 && {ROOM}.querySelector('.older').hidden")
        lesson = page.value(texts(said))
        assert lesson[:2] == ["2 × 2 等于几", "4"] and lesson[-1] == "81"

        teacher = page.open(links["王老师"])
        wait_for_texts(page, "nav button", ["Chess club", "三年级72"], "document")
        click(page, "三年级")
        wait_for_texts(page, ".name", ["Anna", "李娜", "王老师"])
        submit(page, ".add", "Jörg")
        wait_for_texts(page, ".online .name", ["李娜", "王老师", "Jörg"])
        page.turn_to(li)
        page.run(f"""const type = () => {ROOM}.querySelector(".say").dispatchEvent(new Event("input"))
            window.typing = setInterval(type, 100)""")
        page.turn_to(teacher)
        wait_for_texts(page, ".typing", ["李娜 typing…"])

        with cluster.without_leader():
            submit(page, ".say", markup)
            click(page, "Mute", "李娜")
            page.turn_to(li)
            page.wait(f"clearInterval(typing), {ROOM}.querySelector('.say input').disabled")
            submit(page, ".say", "muted")
            page.wait("document.querySelector('#status').textContent.includes('may not publish')")
            wait_for_texts(page, said, [*lesson, markup])
        until(lambda: [entry.read for entry in client.push.inbox("李娜")] == [True])
        [away] = client.push.inbox("Anna", unread=True)
        assert (away.notification.title, away.notification.body) == ("三年级 · 王老师", markup)

        page.turn_to(teacher)
        wait_for_texts(page, said, [*lesson[-50:], markup])
        [read] = client.history("class.*.*", limit=1).messages
        key = lanyinglog.room_topic("{sub}.{room}", "三年级", "王老师")
        until(lambda: (row := client.table("last-read").get(key)) and row.json() == {"log": "main", "seq": read.seq})
        click(page, "Remove", "李娜")
        click(page, "Chess club")
        page.turn_to(jorg)
        submit(page, ".say", "Hallo")
        wait_for_texts(page, said, [*lesson[-50:], markup, "Hallo"])
        page.turn_to(li)
        wait_for_texts(page, "#status, section", ["You are in no room. A teacher can add you."], "document")
        page.turn_to(teacher)
        page.value("window.isOld = true; location.reload()")
        page.wait("!window.isOld")
        wait_for_texts(page, "nav button", ["Chess club", "三年级1"], "document")

        # Jörg may only recall his own message, and the teacher may delete any.
        page.turn_to(jorg)
        submit(page, ".say", "Tippfehler")
        wait_for_texts(page, said, [*lesson[-50:], markup, "Hallo", "Tippfehler"])
        offered = f"[...{ROOM}.querySelectorAll('.chat li button')].filter((button) => button.offsetParent)"
        assert page.value(f"{offered}.map((button) => button.textContent)") == ["Recall", "Recall"]
        page.turn_to(teacher)
        wait_for_texts(page, "nav button", ["Chess club", "三年级2"], "document")
        page.turn_to(jorg)
        click(page, "Recall", "Tippfehler")
        page.turn_to(teacher)
        wait_for_texts(page, "nav button", ["Chess club", "三年级1"], "document")
        click(page, "三年级")
        click(page, "Delete", "Hallo")
        click(page, "Recall", markup)
        page.turn_to(jorg)
        wait_for_texts(page, said, lesson[-50:])
        until(lambda: not client.push.inbox("Anna") and not client.push.inbox("李娜"))
