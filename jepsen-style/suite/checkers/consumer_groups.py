"""Checks consumer groups: every message is processed, in order, and never again after its acknowledgement is committed.

A worker's own timestamps bound what it knew. It started a message at ``t0`` at the latest, and had not acknowledged it
before ``t1``. The acknowledgement was committed at ``confirmed`` at the latest.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import product
from typing import Any

from suite.checkers.findings import Checker, Findings
from suite.final_log import FinalLog
from suite.history import ACK, JOB_RESULTS, OK, REJECTED, Attempt, History, Publish
from suite.message_ids import GROUPS, NAMES, PIPELINE, key_of, lane_of, result_of, topic_number
from suite.workloads import BACKLOG, queue

_ACK, _REJECTED = JOB_RESULTS.index(ACK), JOB_RESULTS.index(REJECTED)
Jobs = dict[int, list[Attempt]]
"""A group's attempts at each message, in order of time."""


def check_jobs(history: History, log: FinalLog, findings: Findings) -> None:
    """The anomalies that begin with job, and inconsistent-read for a job that the log lacks."""
    for read in history.job_reads:
        if read["as_of"] < read["seq"]:
            findings.add("job-unread", f"a worker had job {read['seq']}, and read as of seq {read['as_of']}", read)
    by_group: list[Jobs] = [{} for _ in GROUPS]
    for row in sorted(zip(*history.jobs, strict=True)):
        one = Attempt(*row)
        by_group[one.group].setdefault(one.seq, []).append(one)
        if one.seq > log.last_seq or log.identities[one.seq - 1] != one.identity:
            findings.add("inconsistent-read", f"a worker got another message {one.seq} than the log has", _line(one))
    for (name, (topic, mode)), jobs in zip(GROUPS.items(), by_group, strict=True):
        if not jobs:
            continue  # this workload did not run
        number = NAMES.index(topic)
        seqs = [seq for seq, one in enumerate(log.identities, 1) if one >= 0 and topic_number(one) == number]
        dead = {seq for group, seq in log.dead_letters.values() if group == name}
        _check_ends(name, seqs, jobs, dead, findings)
        lanes: dict[bytes | None, list[int]] = {}
        for seq in seqs:
            lanes.setdefault(key_of(log.identities[seq - 1]) if mode == "key_shared" else b"", []).append(seq)
        lanes.pop(None, None)
        if mode != "shared":
            for lane in lanes.values():
                _check_order(name, lane, jobs, findings)


def _check_ends(name: str, seqs: Sequence[int], jobs: Jobs, dead: set[int], findings: Findings) -> None:
    has_finished = findings.has_finished(name.partition(".")[0])
    for seq in seqs:
        attempts = jobs.get(seq, [])
        if has_finished and seq not in dead and all(one.result != _ACK for one in attempts):
            findings.add("job-lost", f"{name}: nobody acknowledged message {seq}", *map(_line, attempts))
        if seq in dead and not attempts:
            findings.add("job-unattempted", f"{name}: message {seq} is a dead letter, but no worker started it")
        sure = min(
            (one for one in attempts if one.confirmed and one.result in (_ACK, _REJECTED)), key=_confirmed, default=None
        )
        if sure is None:
            continue
        again = next((one for one in attempts if one.t0 > sure.confirmed), None)
        if again is not None:
            late_s = (again.t0 - sure.confirmed) / 1e9
            description = (
                f"{name}: message {seq} was started {late_s:.3f} s after a worker knew that its ack was committed"
            )
            findings.add("job-again", description, _line(sure), _line(again), t_ns=again.t0)
        elif seq in dead and sure.result == _ACK:
            description = f"{name}: message {seq} was acknowledged, and is also a dead letter"
            findings.add("job-again", description, *map(_line, attempts), t_ns=sure.confirmed)


def _confirmed(one: Attempt) -> int:
    return one.confirmed


def _check_order(name: str, seqs: Sequence[int], jobs: Jobs, findings: Findings) -> None:
    """Each message of a lane must start after all earlier ones were acknowledged, or on the same worker."""
    open_until: list[int] = []  # the latest time at which some message up to this position was certainly open
    for position, seq in enumerate(seqs):
        latest = open_until[-1] if open_until else 0
        for one in jobs.get(seq, []):
            if one.t0 < latest:
                ahead = next(_open_ahead(one, seqs, position, jobs, open_until), None)
                if ahead is not None:
                    description = f"{name}: message {seq} was started while another worker held message {ahead.seq}"
                    findings.add("job-overtaken", description, _line(one), _line(ahead), t_ns=one.t0)
        open_until.append(max([latest, *map(_open_at, jobs.get(seq, []))]))


def _open_at(one: Attempt) -> int:
    """The latest time at which the message was certainly open, by this proof alone."""
    return one.t1 if one.confirmed and one.result == _ACK else one.t0


def _open_ahead(
    late: Attempt, seqs: Sequence[int], position: int, jobs: Jobs, open_until: Sequence[int]
) -> Iterator[Attempt]:
    """Work that proves that a message before ``late`` was open when that was started, and had not been confirmed by the
    same worker."""
    while position and open_until[position - 1] > late.t0:
        position -= 1
        attempts = jobs.get(seqs[position], [])
        if any(one.worker == late.worker and one.result == _ACK and one.t1 <= late.t0 for one in attempts):
            continue
        yield from (one for one in attempts if _open_at(one) > late.t0)


def check_results(history: History, log: FinalLog, findings: Findings) -> None:
    """result-missing. `writers` finds results that are there twice, in the wrong order, or without a message."""
    if not findings.has_finished("pipeline"):
        return
    there = set(log.identities)
    for seq, identity in enumerate(log.identities, 1):
        if identity >= 0 and lane_of(identity) >> 12 == PIPELINE >> 12 and result_of(identity) not in there:
            findings.add("result-missing", f"message {seq} has no result")


def check_backlog(history: History, findings: Findings) -> None:
    """job-lost, for a log that is trimmed. It goes by ids, because a dead letter that is redriven has another seq."""
    if not findings.has_finished(BACKLOG):
        return
    attempts = (Attempt(*row) for row in zip(*history.jobs, strict=True))
    names = list(GROUPS)
    finished = {(names[attempt.group], attempt.identity) for attempt in attempts if attempt.result == _ACK}
    for publish in map(Publish._make, history.iter_publishes()):
        if publish.result != OK:
            continue
        for name, offset in product(queue.GROUPS, range(publish.count)):
            if (name, publish.identity + offset) not in finished:
                description = f"{name}: nobody acknowledged message {publish.seq + offset}, or its dead letter"
                findings.add("job-lost", description, t_ns=publish.t1)


def _line(one: Attempt) -> dict[str, Any]:
    """As a line of the history file."""
    line: dict[str, Any] = {"f": "job", "w": one.worker, "g": list(GROUPS)[one.group], "seq": one.seq}
    return line | {"t0": one.t0, "t1": one.t1, "r": JOB_RESULTS[one.result], "c": one.confirmed}


CHECKERS: tuple[Checker, ...] = (check_jobs, check_results)
