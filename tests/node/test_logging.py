"""A node's log is one JSON object a line, whatever happens, and says why the node ended."""

from __future__ import annotations

import json
import logging
import os
import pty
import select
import signal
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path
from types import MappingProxyType
from unittest.mock import Mock

import pytest
from structlog.testing import capture_logs
from support.certificates import Authority
from support.ports import free_port

from lanyinglog.process.log_output import _Forward, _NonBlockingStream, _TextRenderer


def _node(
    directory: Path, *arguments: str, environment: Mapping[str, str] = MappingProxyType({})
) -> subprocess.Popen[str]:
    port = free_port(nodes=1)
    command = [
        sys.executable, "-m", "lanyinglog", "node", "--id", "n1", "--data", str(directory), "--client-listen",
        f"127.0.0.1:{port}", "--peers", f"n1=127.0.0.1:{port + 100}", *arguments,
    ]  # fmt: skip
    return subprocess.Popen(command, stderr=subprocess.PIPE, text=True, env={**os.environ, **environment})


def test_a_life_in_json_has_the_events_of_a_life(tmp_path: Path) -> None:
    with _node(tmp_path / "n1") as node:
        assert node.stderr is not None
        reported = [json.loads(node.stderr.readline())]
        while not {"ready", "leader"} <= {one["event"] for one in reported}:
            reported.append(json.loads(node.stderr.readline()))
        node.send_signal(signal.SIGTERM)
        reported += [json.loads(line) for line in node.stderr]
        assert node.wait(60) == 0
    assert reported[-1]["event"] == "stopping"
    assert all({"event", "level", "timestamp"} <= set(one) for one in reported)
    assert {one.get("leader") for one in reported if one["event"] == "leader"} == {"n1"}


def test_a_node_says_which_certificate_it_shows_and_who_refuses_it(tmp_path: Path) -> None:
    """Otherwise only the other nodes' logs would have the reason."""
    files = Authority(tmp_path / "tls").issue("app", "app.invalid")
    names = ("LANYINGLOG_NODE_TLS_CERT", "LANYINGLOG_NODE_TLS_KEY", "LANYINGLOG_NODE_TLS_CA")
    environment = dict(zip(names, map(str, files.paths), strict=True))
    with _node(tmp_path / "n1", environment=environment) as node:
        assert node.stderr is not None
        settings, shown, unfit = (json.loads(node.stderr.readline()) for _ in range(3))
        node.kill()
    assert settings["places"] == [*names, "flags"]
    assert (shown["event"], shown["names"], shown["place"]) == ("certificate", "app.invalid", names[0])
    assert unfit["event"] == "certificate_unfit" and "not valid for '127.0.0.1'" in unfit["why"]


def test_a_node_that_can_not_go_on_says_why_in_one_line(tmp_path: Path) -> None:
    (tmp_path / "n1" / "main").mkdir(parents=True)
    (tmp_path / "n1" / "main" / "data.mdb").write_bytes(b"not a log" * 1000)
    with _node(tmp_path / "n1") as node:
        assert node.stderr is not None
        _, reported = [json.loads(line) for line in node.stderr]  # the first line says where the settings come from
        assert node.wait(60) == 1
    assert reported["event"] == "node_stops" and reported["level"] == "error"
    assert reported["kind"] == "StoreError" and "damaged" in reported["why"] and reported["advice"]


@pytest.mark.parametrize(("form", "is_json"), [("json", True), ("auto", True), ("text", False)])
def test_the_form_is_chosen(tmp_path: Path, form: str, is_json: bool) -> None:
    (tmp_path / "n1" / "main").mkdir(parents=True)
    (tmp_path / "n1" / "main" / "data.mdb").write_bytes(b"not a log" * 1000)
    with _node(tmp_path / "n1", "--log-format", form) as node:
        assert node.stderr is not None
        _, line = node.stderr
        assert node.wait(60) == 1
    assert line.startswith("{") == is_json
    assert "\x1b" not in line, "colours are for terminals"
    assert "node_stops" in line


@pytest.mark.parametrize("letter", ["x", "é"])
def test_a_stalled_log_collector_does_not_block_a_node(letter: str) -> None:
    """A log collector that hung stopped every node, one after the other."""
    reading, writing = os.pipe()
    with os.fdopen(reading), os.fdopen(writing, "w", encoding="utf-8") as file:
        log = _NonBlockingStream(file)
        for _ in range(99):
            log.write(9_999 * letter + "\n")
        assert len(os.read(reading, 1 << 20)) > 9_999
        log.write("goes on\n")
        assert os.read(reading, 1 << 20) == b"\ngoes on\n", "a line of its own, behind one that was cut off"


def test_what_a_library_says_again_and_again_is_logged_once_a_minute() -> None:
    """A node that could open no more files wrote half a gigabyte a day, to the disk with its data."""
    library = logging.Logger("trio")
    library.addHandler(_Forward())
    with capture_logs() as reported:
        for why in ("EMFILE", "EMFILE", "ENFILE", "EMFILE"):
            try:
                raise OSError(why)
            except OSError:
                library.exception("accept failed")
    assert [str(one["exc_info"][1]) for one in reported] == ["EMFILE", "ENFILE"]


def test_a_terminal_that_nobody_reads_does_not_stop_a_node() -> None:
    """A remote session that hung did."""
    master, terminal = pty.openpty()
    with open(terminal, "w") as file:
        log = _NonBlockingStream(file)
        log._writable = Mock(wraps=log._writable)
        for _ in range(300):
            log.write("a" * 999 + "\n")
        assert not os.get_blocking(log._descriptor)
        assert {call.args for call in log._writable.poll.call_args_list} == {(0,)}, "it never waits for room"
        read = b""
        while select.select([master], [], [], 0)[0]:
            read += os.read(master, 1 << 16)
        log.write("there is room again\n")
        assert os.read(master, 1 << 16).endswith(b"\nthere is room again\r\n") and read
    os.close(master)


def test_a_line_of_text_shows_the_control_characters_of_its_values() -> None:
    event = {"event": "refused", "user": "\x1b[2J", "group": "a\u202eb", "peer": "n2", "exception": "x\n\x1b[1A"}
    line = _TextRenderer(colors=False)(None, "info", event)
    assert line.split() == ["refused", r"group='a\u202eb'", "peer=n2", r"user='\x1b[2J'", "x", r"\x1b[1A"]
