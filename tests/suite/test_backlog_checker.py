"""The checker of the workload `backlog` finds a lost job without the log, and accepts one that was redriven."""

from __future__ import annotations

import pytest
from suite import cli
from suite.checkers.consumer_groups import check_backlog
from suite.checkers.findings import Findings
from suite.history import ACK, INFO, JOB_RESULTS, OK, REJECTED, Attempt, History, Publish
from suite.message_ids import QUEUE, message_id

JOB = message_id(QUEUE + 1, 0)
SEQ, LETTER_SEQ = 7, 9


@pytest.mark.parametrize(
    ("outcome", "attempts", "lost"),
    [
        pytest.param(OK, [(SEQ, ACK)], 0, id="finished"),
        pytest.param(OK, [(SEQ, REJECTED), (LETTER_SEQ, ACK)], 0, id="redriven"),
        pytest.param(INFO, [], 0, id="perhaps never stored"),
        pytest.param(OK, [], 1, id="the job is trimmed"),
        pytest.param(OK, [(SEQ, REJECTED)], 1, id="its dead letter is trimmed"),
    ],
)
def test_each_group_must_finish_an_acknowledged_job(outcome: int, attempts: list[tuple[int, str]], lost: int) -> None:
    history, findings = History(), Findings()
    history.add_publish(Publish(1, 2, QUEUE + 1, outcome, JOB, 1, SEQ, 1, again=False))
    for other_group in (1, 2):
        history.add_job(Attempt(SEQ, 3, 4, 5, 1, other_group, JOB_RESULTS.index(ACK), JOB))
    for seq, result in attempts:
        history.add_job(Attempt(seq, 3, 4, 5, 1, 0, JOB_RESULTS.index(result), JOB))
    check_backlog(history, findings)
    assert findings.counts.get("job-lost", 0) == lost


def test_the_workload_runs_only_alone(tmp_path, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit):
        cli.main(["--workload", "backlog,tail", "--report", str(tmp_path)])
    assert "without other workloads" in capsys.readouterr().err
