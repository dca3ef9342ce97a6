"""The workload `mixed` on real clients: it is clean, and finds a client that breaks its own order."""

from __future__ import annotations

import random
from pathlib import Path

import pytest
import trio
from client.loopback import Loopback, loopback
from suite import client_session, history
from suite.checkers import check
from suite.checkers.findings import Findings
from suite.client_session import Counters, Session
from suite.defects import DEFECTS
from suite.final_log import FinalLog
from suite.message_ids import SPREAD, identify
from suite.workloads import mixed

from lanyinglog.format.batch import decode_run

MESSAGES = 2_500
PATIENCE_S = 600.0


@pytest.fixture(autouse=True)
def _no_call_times_out(monkeypatch: pytest.MonkeyPatch) -> None:
    """The workload starts calls at a fixed rate. On a busy machine they queue up, and would fail after 5 s."""
    monkeypatch.setattr(client_session, "OPERATION_S_MAX", PATIENCE_S)
    monkeypatch.setattr(mixed, "OPERATION_S_MAX", PATIENCE_S)


class CountingSession(Session):
    """Stops the run when it has begun to publish enough messages, however many of them are still under way."""

    begun = 0

    def next_messages(self, count: int) -> tuple[int, list[tuple[str, bytes]]]:
        self.begun += count
        if self.begun >= MESSAGES:
            self._stop.set()
        return super().next_messages(count)


def run(cluster: Loopback, file: Path) -> Findings:
    """Runs one worker until it has published enough messages, and checks what it recorded."""
    servers = {node.node: node.address for node in cluster.nodes}
    recorder = history.Recorder(file)

    async def main() -> int:
        session = CountingSession(
            lane=SPREAD,
            servers=servers,
            all_nodes=servers,
            recorder=recorder,
            counters=Counters(),
            rng=random.Random(0),
            epoch_ns=0,
            interval_s=0.01,
            stop=trio.Event(),
        )
        await mixed.run(session)
        return session.begun

    begun = trio.run(main)
    recorder.close()
    final_log = FinalLog()
    for _, item in cluster.log._items:
        for message in decode_run(item.run, first_seq=item.first_seq, timestamp=item.timestamp):
            found = identify(message.topic, message.payload)
            final_log.add(-1 if found is None else found, message.timestamp)
    assert final_log.last_seq == begun >= MESSAGES
    return check(history.load([file]), final_log)


def test_a_client_that_keeps_its_order_has_no_findings(tmp_path: Path) -> None:
    with loopback() as cluster:
        assert not run(cluster, tmp_path / "history").counts


def test_a_client_whose_publishes_are_overtaken_is_detected(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for change in DEFECTS["publishes-late"].changes():
        monkeypatch.setattr(*change)
    with loopback() as cluster:
        findings = run(cluster, tmp_path / "history")
    assert set(findings.counts) == {"reordered"}
