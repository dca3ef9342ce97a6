"""However a message ends a JavaScript handler, it reaches the dead letters. A shutdown counts as no failure."""

from __future__ import annotations

import pytest
from support.client.handler_server import WAIT_S, letters, name, server
from web.node import needs_node, start

import lanyinglog.sync

__all__ = ["name", "server"]
pytestmark = needs_node


def live(case: str, server: str, name: str, *, times: int) -> None:
    for _ in range(times):
        with start("handlers.mjs", case, server, name) as program:
            try:
                assert program.wait(WAIT_S) == 0
            finally:
                program.kill()


@pytest.mark.parametrize(("case", "times"), [("throws what has no text", 1), ("throws in the loop", 3)])
def test_a_bad_message_becomes_a_dead_letter(server: str, name: str, case: str, times: int) -> None:
    live(case, server, name, times=times)
    with lanyinglog.sync.connect(server) as client, client.subscribe(f"$dead.{name}") as dead:
        assert [letter.payload for letter in dead.next_batch(WAIT_S)] == [b"bad"]


def test_leaving_counts_no_failure(server: str, name: str) -> None:
    live("shuts down", server, name, times=4)
    assert letters(server, name) == 0
