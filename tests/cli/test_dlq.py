"""On real nodes: an operator works through dead letters, at the command line and in the dashboard."""

from __future__ import annotations

import json
import shlex
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest
import requests
from support.browser import Browser
from support.cli_process import Cluster, run
from support.ports import free_port
from support.prerequisites import needs
from support.waiting import until

from lanyinglog import sync
from lanyinglog.cli import program
from lanyinglog.client.consumer import outcomes
from lanyinglog.format.ranges import RangeSet
from lanyinglog.wire.groups import AckKind, AckRange

TRACE = "shop.py:9 in bill\n<tax>.py:4 in \x1brate"
VAT, IBAN = "<b>order</b> * lacks 'vat'", "<b>order</b> * lacks 'iban'"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    made = Cluster(tmp_path_factory.mktemp("dlq") / "cluster", free_port())
    try:
        assert made.start().code == 0
        yield made
    finally:
        made.stop()


def _with_trace(*values: Any, **named: Any) -> AckRange:
    ack = AckRange(*values, **named)
    if ack.kind is AckKind.REJECT:
        return ack._replace(trace=TRACE)
    return ack


@pytest.fixture
def group(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> str:
    """A group with 12 dead letters, of which every third lacks vat."""
    name = uuid4().hex
    monkeypatch.setattr(outcomes, "AckRange", _with_trace)
    with sync.connect(cluster.server) as client:
        for number, missing in enumerate(["vat", "iban", "iban"] * 4):
            client.publish(f"{name}.{missing}", f"<b>order</b> {number} lacks '{missing}'", key=f"k{number}")
        with client.work(name, f"{name}.*") as jobs:
            for _ in range(12):
                job = jobs.next_job(60)
                job.reject(job.payload.decode())
        until(lambda: client.ask("group_info", group=name)["letters"] == 12)
    return name


@pytest.fixture
def dlq(cluster: Cluster, group: str, capsys: pytest.CaptureFixture[str]):
    def rows_of(*arguments: str, code: int = 0) -> list[dict[str, Any]]:
        assert program.run(["dlq", *arguments, "--server", cluster.server, group]) == code
        return [json.loads(line) for line in capsys.readouterr().out.splitlines()]

    return rows_of


def token_with(cluster: Cluster, directory: Path, *rights: str) -> str:
    key = directory / uuid4().hex
    assert run("key", "add", key.name, *rights, "--file", str(key), "--server", cluster.server).code == 0
    return run("token", str(key), "anna", "--server", cluster.server).out.decode().strip()


def test_only_the_selected_dead_letters_are_redriven_or_dropped(dlq) -> None:
    assert dlq("reasons") == [{"letters": 8, "pattern": IBAN}, {"letters": 4, "pattern": VAT}]
    assert dlq("redrive", "--reason", "vat")[0]["failed"] == 4
    assert dlq("reasons") == [{"letters": 8, "pattern": IBAN}]
    seqs = [row["seq"] for row in dlq("list")]
    assert dlq("drop", *(f"--seq={seq}" for seq in seqs[::2]))[0]["failed"] == 4
    assert [row["seq"] for row in dlq("list")] == seqs[1::2]


def test_a_selector_that_is_empty_repeated_or_unmatched_acts_on_none(dlq) -> None:
    for action in ("redrive", "drop"):
        for selector in ("--reason=no", "--pattern=vat", "--topic=no", "--key=k", "--until=0ns", "--since=2200-01-01"):
            assert dlq(action, selector)[0]["selected"] == 0
        for option in ("--reason", "--pattern", "--topic", "--key", "--since", "--until", "--seq"):
            dlq(action, option, "", code=2)
        dlq(action, "--key=k1", "--key=k2", code=2)
    assert len(dlq("list")) == 12


def test_a_dead_letter_that_a_colleague_takes_first_is_not_counted(cluster, group, dlq, monkeypatch, capsys) -> None:
    seqs, real_ask = [row["seq"] for row in dlq("list")], sync.Client.ask

    def ask(client, verb, **arguments):
        if verb == "letters_redrive_seqs":
            real_ask(client, "letters_drop_seqs", group=group, seqs=seqs[:1])
        return real_ask(client, verb, **arguments)

    monkeypatch.setattr(sync.Client, "ask", ask)
    assert program.run(["dlq", "redrive", "--reason=vat", "--server", cluster.server, group]) == 0
    assert "3 of the 4 selected were redriven" in capsys.readouterr().err


def test_pages_go_beyond_the_seqs_of_group_info(dlq, monkeypatch) -> None:
    everything, real_ask = dlq("list"), sync.Client.ask

    def ask(client, verb, **arguments):
        answer = real_ask(client, verb, **arguments)
        if verb == "group_info":
            answer["letter_seqs"] = RangeSet.of_numbers([everything[0]["seq"]]).flat()
        return answer

    monkeypatch.setattr(sync.Client, "ask", ask)
    assert dlq("list", "--limit=5") == everything[:5]
    assert dlq("list", f"--after={everything[4]['seq']}") == everything[5:]
    assert dlq("drop", "--seq=1", code=1) == []
    assert dlq("drop", f"--seq={everything[9]['seq']}")[0]["letters"] == 11


def test_dropping_without_a_selection_needs_a_yes(cluster: Cluster, group: str) -> None:
    drop = ("dlq", "drop", group, "--server", cluster.server)
    refused = run(*drop)
    assert refused.code == 2 and "(12) in the log main? Confirm with --yes" in refused.err
    assert len(run("dlq", "list", *drop[2:]).rows) == 12
    assert run(*drop, "--yes").rows[0]["letters"] == 0
    assert run(*drop).code == 0


def test_a_trace_is_shown_with_a_line_for_each_frame(cluster: Cluster, group: str) -> None:
    shown = run("dlq", "list", group, "--key=k3", "--full", "--format=table", "--server", cluster.server).out.decode()
    assert "trace          shop.py:9 in bill\n               <tax>.py:4 in \\x1brate\n" in shown
    assert "original time  20" in shown


def test_a_payload_is_whole_with_full_and_marked_where_a_table_cuts_it(cluster: Cluster, capsys, monkeypatch) -> None:
    payload = "张伟\x1b" + "x" * 300
    with sync.connect(cluster.server) as client, client.work("long", "long") as jobs:
        client.publish("long", payload.encode() + b"\xff")
        jobs.next_job(60).reject("why " * 30)

    def listed(*options: str, columns: int = 80) -> str:
        monkeypatch.setenv("COLUMNS", str(columns))
        assert program.run(["dlq", "list", "long", *options, "--server", cluster.server]) == 0
        return capsys.readouterr().out

    assert json.loads(listed())["payload"] == r"\u5f20\u4f1f\x1b" + "x" * 53
    assert json.loads(listed("--full"))["payload"] == payload + r"\xff"
    assert r"张伟\x1b" + "x" * 300 + r"\xff" in listed("--full", "--format=table")
    assert listed("--format=table", columns=300).endswith(r"张伟\x1b" + "x" * 49 + "...\n")
    narrow = listed("--format=table").splitlines()[-1]
    assert (len(narrow), narrow[-3:]) == (80, "...")


@pytest.mark.parametrize(("readable", "status"), [("$dead.other", 403), ("$dead.>", 200)])
def test_a_search_needs_the_right_to_read_the_dead_letters(cluster, group, tmp_path, readable, status) -> None:
    token = token_with(cluster, tmp_path, "--watch", "--subscribe", readable)
    url = f"http://127.0.0.1:{cluster.port + 200}/v1/do/letters_search"
    headers = {"authorization": f"Bearer {token}"}
    until(lambda: requests.post(url, json={"group": group}, headers=headers, timeout=30).status_code == status)


BUTTONS = "[...document.querySelectorAll('#letters button')]"
LETTERS = "document.querySelector('#letters')?.innerText"
KEYS = "[...document.querySelectorAll('#letters li .key')].map((key) => key.textContent).join()"


@pytest.fixture
def page(cluster: Cluster, group: str, tmp_path: Path) -> Iterator[Browser]:
    """The dashboard's view of ``group``, for an administrator."""
    token = token_with(cluster, tmp_path, "--admin", "--subscribe", ">", "--subscribe", "$dead.>")
    address = f"http://127.0.0.1:{cluster.port + 200}/#/groups?group={group}#token={token}"
    with Browser(tmp_path / "browser", address) as browser:
        browser.wait(f"{LETTERS}.includes('12 found')")
        yield browser


def click(page: Browser, label: str) -> None:
    button = f"{BUTTONS}.find((button) => button.textContent === {json.dumps(label)} && !button.disabled)"
    page.wait(f"Boolean({button})")
    page.value(f"{button}.click()")


def reject_next(cluster: Cluster, group: str, reason: str) -> None:
    with sync.connect(cluster.server) as client, client.work(group, f"{group}.*") as jobs:
        jobs.next_job(60).reject(reason)


@needs("Chromium")
def test_the_dashboard_pages_and_redrives_one_reason(page: Browser, dlq) -> None:
    click(page, "Older")
    page.wait("document.querySelectorAll('#letters li .reason').length === 2")
    assert page.value("document.querySelector('#letters .trace').textContent") == TRACE.replace("\x1b", "\\x1b")
    page.value("document.querySelector('#letters [name=key]').value = 'nobody'")
    click(page, "Search")
    page.wait("document.querySelector('#letters').textContent.includes('0 found')")
    assert page.value("document.querySelectorAll('#letters .action').length") == 0
    click(page, "Clear filter")
    click(page, VAT)
    page.wait("document.querySelectorAll('#letters li .reason').length === 4")
    suggested = shlex.split(page.value("document.querySelector('#letters code').textContent"))
    assert suggested[:5] == ["lanyinglog", "dlq", "redrive", "--pattern", VAT]
    click(page, "Redrive 4 selected")
    page.wait("document.querySelector('#letters .outcome').textContent.startsWith('Redriven: 4.')")
    assert dlq("reasons") == [{"letters": 8, "pattern": IBAN}]


@needs("Chromium")
def test_a_reload_back_and_a_link_keep_the_filter_of_dead_letters(page: Browser, group: str) -> None:
    since = "2020-02-03T04:05:06"
    page.run(f"""
        const {{ key, since }} = document.querySelector("#letters form").elements
        key.value = "k3"
        since.value = "{since}"
    """)
    click(page, "Search")
    is_selected = f"{KEYS} === 'k3' && {LETTERS}.includes('Redrive 1 selected') && !{LETTERS}.includes('Redrive all')"
    page.wait(is_selected)
    page.reload()
    page.wait(is_selected)
    typed = page.value("Object.fromEntries(new FormData(document.querySelector('#letters form')))")
    assert typed == {"reason": "", "topic": "", "key": "k3", "since": since, "until": ""}
    link, token = page.value("[location.href, sessionStorage.token]")
    assert token not in link
    click(page, "Clear filter")
    page.wait(f"{LETTERS}.includes('12 found')")
    page.value("history.back()")
    page.wait(is_selected)
    page.value("history.back()")
    page.wait(f"location.hash === '#/groups?group={group}' && {LETTERS}.includes('12 found')")
    page.open(f"{link}#token={token}")
    page.wait(is_selected)
    assert page.value("location.href") == link


@needs("Chromium")
def test_redrive_all_asks_first(page: Browser, group: str, dlq) -> None:
    page.run("window.confirm = (question) => void (window.question = question)")
    click(page, "Redrive all")
    assert page.value("window.question").startswith(f"Redrive all dead letters of {group} (12)?")
    assert len(dlq("list")) == 12
    page.run("window.confirm = () => true")
    click(page, "Redrive all")
    page.wait("!document.querySelector('#letters li')")
    assert dlq("list") == []


@needs("Chromium")
def test_a_dead_message_leads_to_its_dead_letter_also_when_it_is_dead_again(page, cluster, group, dlq) -> None:
    page.value(f"location.hash = '#/messages?filter={group}.*&text=k4'")
    page.wait("!!document.querySelector('#messages summary')")
    page.value("document.querySelector('#messages summary').click()")
    page.wait("!!document.querySelector('.fate a')")
    page.value("document.querySelector('.fate a').click()")
    page.wait(f"{KEYS} === 'k4'")
    [letter] = dlq("list", "--key=k4")
    assert f"dlq redrive --seq {letter['seq']} " in page.value(LETTERS)
    click(page, "Redrive 1 selected")
    page.wait(f"/0 found.*Redriven: 1/s.test({LETTERS})")
    reject_next(cluster, group, "still broken")
    page.wait(f"/Redriven: 1. Dead again, or new since then: 1.*still broken/s.test({LETTERS})")
    assert page.value(KEYS) == "k4"


@needs("Chromium")
def test_a_selection_does_not_grow_by_itself_and_shows_what_is_dead_again(page, cluster, group) -> None:
    click(page, VAT)
    click(page, "Redrive 4 selected")
    page.wait(f"/0 found.*Redriven: 4/s.test({LETTERS})")
    reject_next(cluster, group, "<b>order</b> 1 lacks 'vat'")
    page.wait(f"{LETTERS}.includes('Dead again, or new since then: 1.')")
    reject_next(cluster, group, "<b>order</b> 2 lacks 'vat'")
    page.wait(f"/The group has newer dead letters.*Redrive 1 selected/s.test({LETTERS})")
    click(page, "Search")
    page.wait(f"{LETTERS}.includes('Redrive 2 selected') && !{LETTERS}.includes('has newer')")


@needs("Chromium")
def test_a_viewer_without_an_admin_token_learns_how_to_get_the_buttons(cluster, group, tmp_path) -> None:
    with Browser(tmp_path, f"http://127.0.0.1:{cluster.port + 200}/#/groups?group={group}") as page:
        page.wait(f"{LETTERS}.includes('Only a token with --admin gets buttons')")
        page.value("document.querySelector('#letters .steps summary').click()")
        assert "lanyinglog key add operators --admin" in page.value(LETTERS)
