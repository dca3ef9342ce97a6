"""Formats rows as a terminal table, in linear time.

Rich's tables measure and wrap each cell, which takes about 1 ms per row, and a log may have 100,000 topics. Cells are
never truncated here: the terminal wraps a line that is too wide. A command may pass long texts through `shortened`.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from lanyinglog.format.readable import all_readable
from lanyinglog.text.escaping import visible

CUT_MARK = "..."
_GAP = "  "
_BOLD, _DIM = "1", "2"
_ROLE_STYLES = {"leader": "1;32", "unreachable": "1;31", "candidate": "33"}
_WITH_ESCAPED_NAMES = ("topic", "filters", "key", "publish", "subscribe", "delete", "table_read", "table_write")


class _Column(NamedTuple):
    name: str
    values: list[Any]
    cells: list[str]
    """The heading, and the text of each value."""
    width: int


def table_lines(
    rows: Sequence[Mapping[str, Any]],
    columns: Sequence[str],
    *,
    width: int,
    droppable: Sequence[str] = (),
    styled: bool = False,
    rule: str = "─",
) -> list[str]:
    """Returns the heading, a ``rule`` and one line per row, with numbers right-aligned.

    The columns in ``droppable`` are omitted, in that order, until the table fits ``width``. Escape sequences are used
    only if ``styled``.
    """
    kept = {name: _column(name, rows) for name in columns}

    def total() -> int:
        return sum(column.width for column in kept.values()) + len(_GAP) * (len(kept) - 1)

    for name in droppable:
        if total() > width:
            kept.pop(name, None)
    padded = [_padded(column, styled=styled) for column in kept.values()]
    heading, *lines = (_GAP.join(cells).rstrip(" ") for cells in zip(*padded, strict=True))
    return [heading, rule * total(), *lines]


def width_left(rows: Sequence[Mapping[str, Any]], columns: Sequence[str], *, width: int) -> int:
    """How much of ``width`` a table of ``columns`` leaves for one further column."""
    return width - sum(_column(name, rows).width + len(_GAP) for name in columns)


def shortened(text: str, width: int) -> str:
    """``text``, or if a table would show it wider than ``width``, its beginning and `CUT_MARK`."""
    if len(text) <= width and _cell_width(visible(text)) <= width:
        return text
    kept = ""
    room = width - len(CUT_MARK)
    for character in text[:room]:
        room -= _cell_width(visible(character))
        if room < 0:
            break
        kept += character
    return kept + CUT_MARK


def _column(name: str, rows: Sequence[Mapping[str, Any]]) -> _Column:
    values = [row.get(name) for row in rows]
    texts = ["-" if value is None else str(value) for value in values]
    shown = all_readable(texts) if name in _WITH_ESCAPED_NAMES else {}
    cells = [name.replace("_", " "), *(visible(shown.get(text, text)) for text in texts)]
    return _Column(name, values, cells, max(map(_cell_width, cells)))


def _cell_width(text: str) -> int:
    if text.isascii():
        return len(text)
    from rich.cells import cell_len

    return cell_len(text)


def _padded(column: _Column, *, styled: bool) -> list[str]:
    numeric = all(value is None or isinstance(value, int | float) for value in column.values)
    styles = [_BOLD, *(_style(column.name, value) for value in column.values)]
    padded = []
    for cell, style in zip(column.cells, styles, strict=True):
        spaces = " " * (column.width - _cell_width(cell))
        shown = f"\x1b[{style}m{cell}\x1b[0m" if styled and style else cell
        padded.append(spaces + shown if numeric else shown + spaces)
    return padded


def _style(column: str, value: Any) -> str | None:
    if value is None:
        return _DIM
    return _ROLE_STYLES.get(value) if column == "role" else None
