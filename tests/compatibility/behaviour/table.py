"""Formats the verdicts: a table of the order, one of the costs, and a line for each reason to fail."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from statistics import median

from compatibility.behaviour.verdict import COST_MARGINS, ORDER_MARGINS, Change, Verdict

WARNINGS_SHOWN = 5


def lines(verdicts: Mapping[str, Verdict]) -> Iterator[str]:
    yield from _table(verdicts, ORDER_MARGINS)
    yield from _table(verdicts, COST_MARGINS)
    for program, verdict in verdicts.items():
        yield from _reasons(program, verdict)


def _table(verdicts: Mapping[str, Verdict], counts: Collection[str]) -> Iterator[str]:
    rows = [["program", *counts]]
    for program, verdict in verdicts.items():
        cells = [_cell(verdict.changes.get(count)) for count in counts]
        if any(cells):
            rows.append([program, *cells])
    if len(rows) == 1:
        return
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    for row in rows:
        yield "  ".join(map(str.ljust, row, widths)).rstrip()
    yield ""


def _cell(change: Change | None) -> str:
    if change is None:
        return ""
    values = f"{_number(median(change.baseline))} -> {_number(median(change.candidate))}"
    if change.is_worse:
        return f"{values} WORSE"
    if change.is_better:
        return f"{values} better"
    return values


def _reasons(program: str, verdict: Verdict) -> Iterator[str]:
    if verdict.failure:
        yield f"{program}: FAILED: {verdict.failure}"
    for count, change in verdict.changes.items():
        if change.is_worse:
            values = " / ".join(map(_number, change.candidate))
            yield f"{program}: {count} is {values}, and the limit is {_number(change.limit)}"
            if count == "warnings":
                yield from verdict.warnings[:WARNINGS_SHOWN]


def _number(value: float) -> str:
    if value >= 10:
        return f"{value:,.0f}"
    return f"{round(value, 2):g}"
