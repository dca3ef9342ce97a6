"""What the program prints: commands that run, text that a terminal does not obey, and options that it ignores."""

from __future__ import annotations

import json
import os
import pty
import re
import shlex
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest
from support.cli_process import Cluster, run

import lanyinglog
import lanyinglog.sync
from lanyinglog.cli import program
from lanyinglog.cli.terminal import output
from lanyinglog.cli.terminal.terminal_table import shortened, table_lines

CONTROLS = "\x1b]0;x\x07\x9b2J\u202e"


def on_terminal(*arguments: str) -> str:
    """Both streams of the program, as a terminal without colours gets them."""
    ours, theirs = pty.openpty()
    command = [sys.executable, "-m", "lanyinglog", *arguments]
    shown = b""
    with subprocess.Popen(command, stdout=theirs, stderr=theirs, env=os.environ | {"TERM": "dumb"}):
        os.close(theirs)
        with suppress(OSError):  # that is how a terminal says that the program has ended
            while part := os.read(ours, 4096):
                shown += part
    os.close(ours)
    return shown.decode().replace("\r\n", "\n")


def test_advice_for_a_group_runs_and_does_not_reorder_the_screen(
    cluster: Cluster, capsys: pytest.CaptureFixture[str]
) -> None:
    with lanyinglog.sync.connect(cluster.server) as client:
        client.publish("advice", b"x")
        for name in ("-eu's", "z\u202eba"):
            with client.work(name, "advice") as jobs:
                jobs.next_job(60).reject("why")
    assert program.run(["doctor", "--timeout", "20", "--format", "table", "--server", cluster.server]) == 4
    shown = capsys.readouterr().out
    assert "z\\u202eba" in shown and "\u202e" not in shown
    (advised,) = re.findall(r"lanyinglog (dlq list [^;]*);", shown)
    assert program.run(shlex.split(advised)) == 0
    assert json.loads(capsys.readouterr().out)["reason"] == "why"
    assert program.run(["dlq", "drop", "--seq", "1", "--server", cluster.server, "--", "-eu's"]) == 1
    assert capsys.readouterr().err.endswith(f"lanyinglog {advised}\n")


@pytest.mark.parametrize("form", ["table", "json", "raw"])
def test_a_terminal_gets_no_control_characters_and_a_pipe_gets_all(cluster: Cluster, form: str) -> None:
    topic = f"{form}.a\u202eb"
    with lanyinglog.sync.connect(cluster.server) as client:
        client.publish(topic, CONTROLS.encode(), key=CONTROLS.encode(), headers={CONTROLS: CONTROLS})
    arguments = ("subscribe", topic, "--until", "last", "--format", form, "--server", cluster.server)
    shown = on_terminal(*arguments).removesuffix("\n")
    assert shown.isprintable() and "2J\\u202e" in shown
    if form == "json":
        piped = run(*arguments).out
        assert "\x9b2J\u202e".encode() in piped and json.loads(piped) == json.loads(shown)
    if form == "raw":
        assert run(*arguments).out == CONTROLS.encode() + b"\n"


def test_an_error_shows_control_characters(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert program.run(["status", "--dir", str(tmp_path / CONTROLS)]) == 2
    assert "\\x1b]0;x\\x07\\x9b2J\\u202e" in capsys.readouterr().err


def test_the_hint_behind_a_new_key_makes_a_token(
    cluster: Cluster, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file = tmp_path / "my key.pem"
    assert (
        program.run(["key", "add", "shop", "--file", str(file), "--format", "table", "--server", cluster.server]) == 0
    )
    assert program.run(shlex.split(capsys.readouterr().err.rpartition("user: lanyinglog ")[2])) == 0
    assert capsys.readouterr().out.count(".") == 2


def test_the_name_of_a_rule_is_not_expanded_in_advice(cluster: Cluster, capsys: pytest.CaptureFixture[str]) -> None:
    assert program.run(["key", "test", "cert:$(id)", "watch", "--format", "table", "--server", cluster.server]) == 2
    refusal = capsys.readouterr().err
    assert "depends on the certificate" in refusal and "lanyinglog key add 'cert:$(id)'\n" in refusal
    assert program.run(["key", "test", "cert:*", "watch", "--server", cluster.server]) == 1


def test_columns_line_up_with_wide_characters_and_only_roles_have_colours() -> None:
    rows = [{"topic": "注文", "messages": 5}, {"topic": "[red]leader", "messages": None}]
    assert table_lines(rows, ("topic", "messages"), width=80) == [
        "topic        messages",
        "─────────────────────",
        "注文                5",
        "[red]leader         -",
    ]
    row = {"topic": "leader", "role": "leader"}
    assert table_lines([row], ("topic", "role"), width=80, styled=True)[2] == "leader  \x1b[1;32mleader\x1b[0m"


@pytest.mark.parametrize(
    ("text", "shown"),
    [("12345678", "12345678"), ("123456789", "12345..."), ("注文注文注", "注文..."), ("\x1b" * 3, "\x1b...")],
)
def test_a_text_is_cut_by_its_width_on_the_screen_and_marked(text: str, shown: str) -> None:
    assert shortened(text, 8) == shown


def test_a_row_of_a_table_costs_few_calls(capsys: pytest.CaptureFixture[str]) -> None:
    """A table of rich takes thousands, and half a minute for 30,000 topics."""
    rows = [{"topic": f"user.{number}", "messages": number} for number in range(2_000)]
    output.print_table(rows[:1], ("topic",))  # imports don't count
    calls: list[str] = []
    sys.setprofile(lambda frame, event, argument: calls.append(event))
    try:
        output.print_table(rows, ("topic", "messages"), droppable=("messages",))
    finally:
        sys.setprofile(None)
    assert calls.count("call") < 40 * len(rows)
    assert capsys.readouterr().out.endswith("user.1999      1999\n")


def test_from_is_said_to_be_ignored_for_a_group_that_exists(cluster: Cluster) -> None:
    with lanyinglog.sync.connect(cluster.server) as client:
        first, *_ = (client.publish("again", payload).seq for payload in (b"1", b"2", b"3"))
    work = ("subscribe", "again", "--group", "g", "--from", str(first), "--count", "1", "--server", cluster.server)
    new, old = run(*work), run(*work, "--format", "json")
    assert (new.code, new.rows[0]["payload"], new.err) == (0, "1", "")
    assert (old.code, old.rows[0]["payload"]) == (0, "2")
    assert json.loads(old.err)["warning"].startswith("--from is ignored: group g already exists")


@pytest.mark.parametrize(
    ("line", "flag"),
    [
        ("publish zoned x --compress zstd", "--compress"),
        ("publish zoned x --batch 5", "--batch"),
        ("subscribe zoned --group zoned --count 1 --zone a", "--zone"),
        ("--tls-ca ca.pem topics", "--tls-ca before the command"),
    ],
)
def test_an_option_without_effect_is_named(
    cluster: Cluster, line: str, flag: str, capfd: pytest.CaptureFixture[str]
) -> None:
    with lanyinglog.sync.connect(cluster.server) as client:
        client.publish("zoned", b"x")
    assert program.run([*line.split(), "--dir", str(cluster.directory)]) == 0
    assert capfd.readouterr().err.startswith(f"lanyinglog: {flag} is ignored: ")


def test_a_certificate_before_the_verb_node_is_refused(capsys: pytest.CaptureFixture[str]) -> None:
    assert program.run(["--tls-cert", "n1.pem", "node"]) == 2
    assert "go after the command: move --tls-cert" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("options", "letters", "warns"),
    [((), 2_000, True), ((), 0, False), (("--seq", "7"), 1, True), (("--seq", "5"), 2, False)],
)
def test_a_redrive_warns_of_the_dead_letters_that_it_has_left(cluster, capsys, monkeypatch, options, letters, warns):
    def ask(client, verb, **_):
        if verb == "group_info":
            return {"letters": 4, "letter_seqs": [5, 4], "letters_missed": 0}
        return {"letters": letters, "letter_seqs": [7, letters], "letters_missed": 0}

    monkeypatch.setattr(lanyinglog.sync.Client, "ask", ask)
    assert program.run(["dlq", "redrive", "billing", *options, "--format", "json", "--server", cluster.server]) == 0
    assert (f"dead letters left: {letters:,}" in capsys.readouterr().err) == warns
