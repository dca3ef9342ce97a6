"""Checks reads and conditional writes of rows: every verdict is right, and the history is linearizable.

The log gives the order of all writes, also of those whose outcome is unknown, so no order has to be searched for. A
*position* is the state of a table after some seq. A read or a conflict fits a range of positions, and a stored write
moves the table from one to another. The history is linearizable in the log's order exactly if each operation can be
given a position that is not before that of any operation which ended before it began. Taking the earliest one is best.
"""

from __future__ import annotations

import heapq
import math
from bisect import bisect_right
from collections import Counter
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from lanyinglog.format.tables import Row
from suite.checkers.findings import Checker, Findings
from suite.final_log import FinalLog
from suite.history import REGISTER, TABLES, WHOLE_TABLE, History, Line


class Changes:
    """The changes that the log has for one table."""

    def __init__(self, rows: Sequence[Row]) -> None:
        self.by_seq = {row.seq: row for row in rows}
        self.by_write: dict[str, list[Row]] = {}
        """By the id of their write, in the log's order."""
        self._seqs: dict[str, list[int]] = {WHOLE_TABLE: list(self.by_seq)}
        for row in rows:
            self.by_write.setdefault(_write_of(row), []).append(row)
            self._seqs.setdefault(row.key, []).append(row.seq)

    def next_after(self, key: str, seq: int) -> float:
        """The seq of the first later change of ``key``, or infinity."""
        seqs = self._seqs.get(key, [])
        position = bisect_right(seqs, seq)
        return seqs[position] if position < len(seqs) else math.inf

    def value_at(self, key: str, seq: int) -> str | None:
        """The value that message ``seq`` gave to ``key``; None if it did not change that row. It is empty for seq 0."""
        if not seq:
            return ""
        row = self.by_seq.get(seq)
        return _text(row) if row is not None and key in (row.key, WHOLE_TABLE) else None


def _text(row: Row) -> str:
    return row.value.decode(errors="replace")


def _write_of(row: Row) -> str:
    return _text(row).partition(" ")[0]


class _Placed(NamedTuple):
    """An operation. Whatever begins after its end must see ``seen``. It missed everything from ``missed`` on."""

    line: Line
    seen: int
    missed: float


def check_tables(history: History, log: FinalLog, findings: Findings) -> None:
    """lost-update, conflict-stored, false-conflict, not-linearizable, and what `writers` finds for messages."""
    for table in TABLES:
        changes, writes = Changes(log.rows.get(table, [])), history.writes.get(table, [])
        for identity in changes.by_write.keys() - {line["id"] for line in writes}:
            findings.add("phantom", f"nobody sent the change of {table} at seq {changes.by_write[identity][0].seq}")
        placed = [_check_write(line, changes, findings) for line in writes]
        placed += [_check_read(line, changes, findings) for line in history.row_reads.get(table, [])]
        _check_real_time(filter(None, placed), findings)


def _add(findings: Findings, anomaly: str, line: Line, what: str, *more: Line) -> None:
    name = f"write {line['id']}" if line["f"] == "write" else "a read"
    where = f" over HTTP at {line['http']}" if "http" in line else ""
    findings.add(anomaly, f"{name} of {line['table']}{where} {what}", line, *more, t_ns=line["t1"])


def _check_write(line: Line, changes: Changes, findings: Findings) -> _Placed | None:
    stored = changes.by_write.get(line["id"])
    if stored is None:
        if line["r"] == "ok":
            _add(findings, "lost-write", line, f"was acknowledged at seq {line['seq']} and is not in the log")
        return _check_conflict(line, changes, findings) if "conflict" in line else None
    first, seqs = stored[0].seq, [row.seq for row in stored]
    if "conflict" in line:
        _add(findings, "conflict-stored", line, f"was answered with a conflict, and is at seq {first}")
    elif line["r"] == "fail":
        _add(findings, "aborted-read", line, f"was definitely rejected, and is at seq {first}")
    elif line["r"] == "ok" and line["seq"] != first:
        _add(findings, "inconsistent-offsets", line, f"was acknowledged at seq {line['seq']} and is at seq {first}")
    if any(line["set"].get(row.key) != _text(row) for row in stored):
        _add(findings, "phantom", line, f"is stored with other rows than were sent, at {seqs}")
    elif len({row.key for row in stored}) < len(stored):
        _add(findings, "duplicate", line, f"is stored more than once, at {seqs}")
    elif seqs != list(range(first, first + len(line["set"]))):
        _add(findings, "torn-batch", line, f"has {len(line['set'])} rows, and is stored at {seqs}")
    for key, seq in line["if"].items():
        if (changed := changes.next_after(key, seq)) < first:
            _add(findings, "lost-update", line, f"is at seq {first}, but {key} had changed at seq {changed}")
    return _Placed(line, seen=seqs[-1], missed=first)


def _check_conflict(line: Line, changes: Changes, findings: Findings) -> _Placed | None:
    """A conflict counts as a read of the seq that it names. On a topic, that may be any later message."""
    key, seq = line["conflict"]
    if seq <= line["if"][key] or changes.value_at(key, seq) is None:
        _add(findings, "false-conflict", line, f"lost to seq {seq}, which is no later change of {key}")
        return None
    return _Placed(line, seen=seq, missed=math.inf if key == WHOLE_TABLE else changes.next_after(key, seq))


def _check_read(line: Line, changes: Changes, findings: Findings) -> _Placed | None:
    for key, (seq, value) in line["rows"].items():
        if changes.value_at(key, seq) != value:
            _add(findings, "inconsistent-read", line, f"got a row {key} at seq {seq} that the log does not have")
            return None
    seen = max(seq for seq, _ in line["rows"].values())
    missed = min(changes.next_after(key, seq) for key, (seq, _) in line["rows"].items())
    if missed <= seen:
        _add(findings, "inconsistent-read", line, f"includes seq {seen}, but not seq {missed}")
    elif seen and changes.by_write[_write_of(changes.by_seq[seen])][-1].seq == missed:
        _add(findings, "torn-read", line, f"includes seq {seen}, but not seq {missed} of the same batch")
    else:
        return _Placed(line, seen, missed)
    return None


def _check_real_time(operations: Iterable[_Placed], findings: Findings) -> None:
    """A causal read may be stale, but what it has seen is committed. A write of unknown outcome never ends."""
    running: list[tuple[int, int, _Placed]] = []
    newest: _Placed | None = None
    for number, one in enumerate(sorted(operations, key=lambda one: one.line["t0"])):
        while running and running[0][0] < one.line["t0"]:
            ended = heapq.heappop(running)[2]
            if newest is None or ended.seen > newest.seen:
                newest = ended
        if newest is not None and newest.seen >= one.missed and one.line.get("linearizable", True):
            what = f"comes before seq {one.missed}, but began after another operation had ended at seq {newest.seen}"
            _add(findings, "not-linearizable", one.line, what, newest.line)
        if one.line.get("r") != "info":
            heapq.heappush(running, (one.line["t1"], number, one))


def counts(history: History, table: str) -> dict[str, int]:
    """The operations on ``table``. ``ok`` counts the writes with conditions, and ``plain`` those without."""
    found = Counter(dict.fromkeys(("ok", "plain", "conflict", "fail", "info", "transactions"), 0))
    for line in history.writes.get(table, []):
        outcome = "conflict" if "conflict" in line else line["r"]
        found["plain" if outcome == "ok" and not line["if"] else outcome] += 1
        found["transactions"] += line["r"] == "ok" and "order" in line
    reads = history.row_reads.get(table, [])
    return {**found, "reads": len(reads), "http_reads": sum("http" in line for line in reads)}


def untested(history: History, workloads: Sequence[str]) -> list[str]:
    """Why the run says nothing about conditions or about HTTP, for each of ``workloads`` that tests those."""
    reasons = [
        f"{table} is inconclusive: {what}"
        for table in TABLES
        for outcome, what in (("ok", "no conditional write succeeded"), ("conflict", "no write had a conflict"))
        if table in workloads and not counts(history, table)[outcome]
    ]
    if REGISTER in workloads and not counts(history, REGISTER)["http_reads"]:
        reasons.append(f"{REGISTER} is inconclusive: no read over HTTP succeeded")
    return reasons


CHECKERS: tuple[Checker, ...] = (check_tables,)
