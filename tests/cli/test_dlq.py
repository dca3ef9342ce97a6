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


@needs("Chromium")
def test_the_dashboard_pages_and_redrives_one_reason(cluster: Cluster, group: str, dlq, tmp_path: Path) -> None:
    token = token_with(cluster, tmp_path, "--admin", "--subscribe", "$dead.>")
    with Browser(tmp_path / "browser", f"http://127.0.0.1:{cluster.port + 200}/#token={token}") as page:

        def click(label: str) -> None:
            buttons = "[...document.querySelectorAll('#letters button')]"
            button = f"{buttons}.find((button) => button.textContent === {json.dumps(label)} && !button.disabled)"
            page.wait(f"Boolean({button})")
            page.value(f"{button}.click()")

        page.wait("document.querySelector('#from')?.textContent")
        page.value(f"location.hash = '#/groups?group={group}'")
        click("Older")
        page.wait("document.querySelectorAll('#letters li .reason').length === 2")
        assert page.value("document.querySelector('#letters .trace').textContent") == TRACE.replace("\x1b", "\\x1b")
        page.value("document.querySelector('#letters [name=key]').value = 'nobody'")
        click("Search")
        page.wait("document.querySelector('#letters').textContent.includes('0 found')")
        assert page.value("document.querySelectorAll('#letters .action').length") == 0
        click("Clear filter")
        click(VAT)
        page.wait("document.querySelectorAll('#letters li .reason').length === 4")
        suggested = shlex.split(page.value("document.querySelector('#letters code').textContent"))
        assert suggested[:5] == ["lanyinglog", "dlq", "redrive", "--pattern", VAT]
        click("Redrive 4 selected")
        page.wait("document.querySelector('#letters .outcome').textContent.startsWith('Redriven: 4.')")
    assert dlq("reasons") == [{"letters": 8, "pattern": IBAN}]
