"""``dev --zones``: a cluster in several zones on one machine, with a distance between them, and what is typed there."""

from __future__ import annotations

import os
import time

import pytest
from support.cli_process import Dev, run
from support.ports import free_port

import lanyinglog.sync
from lanyinglog.cli.terminal import keyboard


def test_a_cluster_in_three_zones_takes_messages_while_one_is_dead() -> None:
    port = free_port(nodes=3)
    dev = Dev("--zones", "3", "--distance", "30ms", "--port", str(port))
    try:
        rows = dev.wait("ready")["nodes"]
        assert [row["zone"] for row in rows] == ["a", "b", "c"]
        leader = next(row for row in rows if row["role"] == "leader")
        servers = [f"127.0.0.1:{port + place}" for place in range(3)]
        with lanyinglog.sync.connect(servers) as client, client.subscribe("t") as messages:
            began = time.monotonic()
            client.publish("t", b"far")
            assert time.monotonic() - began >= 0.03, "a majority is one round trip away"
            dev.type("kill somebody")
            assert "n1, n2, n3, zone a, zone b, zone c" in dev.wait("refused")["why"]
            dev.type(f"kill zone {leader['zone']}")
            assert dev.wait("ended")["node"] == leader["node"]
            client.publish("t", b"after")
            assert [next(messages).payload for _ in range(2)] == [b"far", b"after"]
            dev.type(f"start {leader['node']}")
            assert dev.wait("returned")["node"] == leader["node"]
    finally:
        assert dev.end() == 0


@pytest.mark.parametrize(
    ("arguments", "why"),
    [
        (["--distance", "20ms"], "--zones"),
        (["--zones", "3", "--distance", "20"], "such as 20ms"),
        (["--zones", "3", "--distance", "9s"], "up to 2 s"),
        (["--zones", "4", "--nodes", "3"], "4 zones need at least as many nodes"),
    ],
)
def test_zones_that_make_no_sense_are_refused(arguments: list[str], why: str) -> None:
    refused = run("dev", "--port", str(free_port(nodes=3)), *arguments)
    assert refused.code == 2 and why in refused.err


def test_lines_are_taken_as_they_are_typed(monkeypatch: pytest.MonkeyPatch) -> None:
    reading, writing = os.pipe()
    monkeypatch.setattr(keyboard, "STDIN", reading)
    shown: list[str] = []
    with keyboard.typed(shown.append) as keys:
        os.write(writing, b"kill n3\x7f2\n\nsta")
        assert next(keys.lines(20)) == "kill n2"
        assert list(keys.lines(0.01)) == [] and keys.text == "sta"
        os.write(writing, b"rt n2\r")
        assert next(keys.lines(20)) == "start n2"
        os.close(writing)
        assert list(keys.lines(0.01)) == []
    os.close(reading)
    assert shown[-1] == ""
