"""Reads a list of users as people and spreadsheets save it: one user in each line, or CSV with optional scores.

A misread list notifies the wrong people, so what is ambiguous is an error that names the line and the remedy. What
is left out, and what is taken for a header or a score, is reported in `UserList.warnings`.
"""

from __future__ import annotations

import io
import math
import re
import unicodedata
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from lanyinglog.errors import BadRequest
from lanyinglog.push import spreadsheets
from lanyinglog.push.spreadsheets import ROSTER_TITLE, USER_TITLE, WIDE_SEPARATORS, Line, Sheet, title_of

LIST_BYTES_MAX = 256 << 20

_SCORE_TITLES = ("score", "scores", "分数", "得分", "评分", "分數", "評分")
_TOTALS = ("total", "grand total", "sum", "合计", "总计", "合計", "總計")
_GLUED_SCORE = re.compile(r"\S.*[ |:]\d*\.\d+")
_FORMS = tuple(map(re.compile, (" ", "^[A-ZÀ-Þ]", r"\d", "[._]", "[:\uff1a]$", "[A-Za-z]")))
_THOUSANDS = re.compile(r"[+-]?[1-9]\d{0,2}[.,]\d{3}")


class _Remedies(NamedTuple):
    which_column: str
    late_header: str
    odd_first_line: str
    name_encoding: str
    no_header: str


_BY_OPTIONS = _Remedies(
    "Name it with --column",
    "If it is, skip the lines above it with --column; if it is a user, say --no-header",
    "Say --header or --no-header",
    "--encoding gbk",
    "Add a header such as user,score, or say --no-header if that is their order",
)
_BY_EDITING = _Remedies(
    "Give that column the title user, and no other",
    "If it is, remove the lines above it; if it is a user, send the users as JSON",
    "If it is a header, give the users' column the title user; if not, add such a header",
    "Content-Type: text/csv; charset=gbk",
    "Add a header such as user,score",
)


@dataclass(frozen=True, slots=True)
class UserList:
    """A parsed list of users: each user's score, or None, and the number of the header's line."""

    users: dict[str, float | None]
    header_line: int | None = None
    warnings: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class _Columns:
    user: int = 0
    score: int | None = None
    header: Line | None = None


def parse_user_list(
    content: bytes,
    *,
    column: str | None = None,
    score_column: str | None = None,
    header: bool | None = None,
    encoding: str | None = None,
    has_options: bool = True,
) -> UserList:
    """Parses a file with one user in each line, or CSV with optional scores. Raises `BadRequest`.

    ``header`` says whether the first row is one; by default it is recognised. ``column`` and ``score_column`` are
    titles in the header. Without a header, a second column is the score. Errors name the command line's options as
    remedies, unless ``has_options`` is false.
    """
    remedies = _BY_OPTIONS if has_options else _BY_EDITING
    sheet = open_list(content, encoding, remedies.name_encoding)
    sheet.check_has_no_frame()
    head = sheet.head
    if header is not False and not column:
        _check_separated(head)
    columns = _columns(head, column, score_column, header, remedies)
    header_line = columns.header[0] if columns.header else None
    users: dict[str, float | None] = {}
    scores = _ScoreParser(sheet.separator)
    for number, cells in sheet.below(columns.header):
        try:
            user, score = _member(cells, columns, scores)
            last = number, user, cells
            if users.setdefault(user, score) != score:
                raise BadRequest(f"{user!r} is listed twice, with different scores")
        except BadRequest as error:
            raise BadRequest(f"line {number}: {error.message}") from None
    scores.check_unambiguous()
    if not users:
        raise BadRequest("it lists no user")
    number, user, cells = last
    if _is_total(user) and (score is not None or any(map(_is_number, cells))):
        raise BadRequest(f"line {number}: {user!r} looks like a sum: remove the line, or move it up if it is a user")
    given = [score for score in users.values() if score is not None]
    if header is None and columns.header is None and given and all(map(float.is_integer, given)):
        # Whole numbers may be ids, after a name or a row's number.
        raise BadRequest(f"line {head[0][0]}: does the first or the second column have the users? {remedies.no_header}")
    return UserList(users, header_line, tuple(_warnings(head, columns, has_scores=bool(given))))


def open_list(content: bytes, encoding: str | None, name_encoding: str = _BY_OPTIONS.name_encoding) -> Sheet:
    """The rows of a list that is held in memory. Raises `BadRequest`."""
    if len(content) > LIST_BYTES_MAX:
        raise BadRequest(f"it has more than {LIST_BYTES_MAX >> 20} MiB: split it, and add each part")
    return Sheet(io.BytesIO(content), encoding, name_encoding)


def _is_total(cell: str) -> bool:
    return cell.casefold().rstrip(":\uff1a") in _TOTALS


def _warnings(head: Sequence[Line], columns: _Columns, *, has_scores: bool) -> Iterator[str]:
    if columns.header is None:
        if has_scores:
            yield "there is no header, so the first column is taken for the users, and the second for their scores"
        elif late := next((line for line in head if _is_roster_title(line[1])), None):
            yield f"line {late[0]}: {late[1][0]!r} is taken for a user, and not for a header"
        elif _first_stands_out([cells[0] for _, cells in head]):
            yield f"{head[0][1][0]!r:.99} is taken for a user, and not for a title"
        return
    number, titles = columns.header
    if head[0][0] < number:
        yield f"line {number} is taken for the header, and what is above it is ignored"
    elif _is_roster_title(titles):
        yield f"{titles[0]!r} is taken for the header, and not for a user"
    if ignored := [title for at, title in enumerate(titles) if at not in (columns.user, columns.score)]:
        scores = "" if columns.score is None else f" and scores from {titles[columns.score]!r:.99}"
        listed = ", ".join(map(repr, ignored))
        yield f"users are read from the column {titles[columns.user]!r:.99}{scores}; ignored: {listed:.300}"


def _is_roster_title(cells: Sequence[str]) -> bool:
    return len(cells) == 1 and ROSTER_TITLE.fullmatch(title_of(cells[0])) is not None


def _first_stands_out(names: Sequence[str]) -> bool:
    """Whether only the first name has, or lacks, one of the `_FORMS`. No list of titles knows every language."""
    found = ([bool(form.search(name)) for name in names] for form in _FORMS)
    return len(names) > 2 and any(first not in rest for first, *rest in found)


def _check_separated(head: Sequence[Line]) -> None:
    """Refuses columns that spaces or bars divide. These can't be separators, because users' names have them."""
    if not head or any(len(cells) > 1 for _, cells in head):
        return
    number, (first,) = head[0]
    words = [title_of(word) for word in re.split(r"[\s|:]+", first)]
    is_header = len(words) > 1 and not _is_title(title_of(first)) and all(map(_is_title, words))
    if is_header or all(_GLUED_SCORE.fullmatch(cells[0]) for _, cells in head):
        raise BadRequest(f"line {number}: {first!r:.99} looks like two columns: put a comma between them")


def _is_title(title: str) -> bool:
    return title in _SCORE_TITLES or USER_TITLE.fullmatch(title) is not None


def _columns(
    head: Sequence[Line], column: str | None, score_column: str | None, header: bool | None, remedies: _Remedies
) -> _Columns:
    if header is False and (column or score_column):
        raise BadRequest("a column can be named only if the list has a header")
    found = None if header is False or not head else _header(head, column, header, remedies)
    if found is None:
        if score_column:
            raise BadRequest(f"no header has the column {score_column!r}: name the users' column too")
        return _Columns(score=1)
    number, cells = found
    titles = [title_of(cell) for cell in cells]
    listed = ", ".join(map(repr, cells))
    if score_column and title_of(score_column) not in titles:
        raise BadRequest(f"line {number}: there is no column {score_column!r}, only {listed:.300}")
    score_titles = (title_of(score_column),) if score_column else _SCORE_TITLES
    scores = [at for at, title in enumerate(titles) if title in score_titles]
    if len(scores) > 1:
        raise BadRequest(f"line {number}: which of {listed:.300} has the scores? Rename the others")
    free = (at for at in range(len(cells)) if at not in scores)
    user = spreadsheets.user_column(found, free, column, remedies.which_column)
    return _Columns(user, scores[0] if scores else None, found)


def _header(head: Sequence[Line], column: str | None, header: bool | None, remedies: _Remedies) -> Line | None:
    if column:
        for line in head:
            if title_of(column) in map(title_of, line[1]):
                return line
        raise BadRequest(f"there is no column {column!r}: the first row is {', '.join(head[0][1])!r:.300}")
    if header:
        return head[0]
    for at, (number, cells) in enumerate(head):
        if any(_is_title(title_of(cell)) for cell in cells) and not any(map(_is_number, cells)):
            if all(sum(map(bool, above)) < len(cells) for _, above in head[:at]):  # a title is narrower than its table
                return number, cells
            if len(cells) == 1:
                raise BadRequest(f"line {number}: {cells[0]!r} looks like a header. {remedies.late_header}")
    (number, first), rest = head[0], [cells for _, cells in head[1:]]
    if _is_roster_title(first):
        return head[0]
    for has_form in (_is_number, lambda cell: "@" in cell):
        if len(rest) >= 2 and not any(map(has_form, first)) and all(any(map(has_form, cells)) for cells in rest):
            raise BadRequest(
                f"line {number}: {', '.join(first)!r:.99} is unlike the lines below it. {remedies.odd_first_line}"
            )
    return None


def _is_number(cell: str) -> bool:
    return re.fullmatch(r"[+-]?[.,]?\d[\d.,]*(?:[eE][+-]?\d+)?", cell) is not None


def _member(cells: list[str], columns: _Columns, scores: _ScoreParser) -> tuple[str, float | None]:
    width = len(columns.header[1]) if columns.header else 2
    if len(cells) > width:
        remedy = (
            "quote cells that contain the separator" if columns.header else "add a header, or list one in each line"
        )
        raise BadRequest(f"it has {len(cells)} cells, and at most {width} are expected: {remedy}")
    user = cells[columns.user] if columns.user < len(cells) else ""
    if not user:
        if total := next(filter(_is_total, cells), None):
            raise BadRequest(f"{total!r} looks like a sum: remove the line")
        raise BadRequest("the user's cell is empty: fill it in, or remove the line")
    spreadsheets.check_user_cell(user)
    if len(cells) == 1 and not user.isascii() and (mark := next(filter(user.__contains__, WIDE_SEPARATORS), None)):
        raise BadRequest(
            f"{user!r:.99} has a {WIDE_SEPARATORS[mark]} ({mark}): use the same separator in all lines, and list one"
            " user in each. A user of that name is added by name"
        )
    has_score = columns.score is not None and columns.score < len(cells) and cells[columns.score]
    return user, scores.parse(cells[columns.score or 0]) if has_score else None


class _ScoreParser:
    """Reads numbers with a decimal point or a decimal comma. Scores such as 1,234 need another that shows which."""

    def __init__(self, separator: str) -> None:
        self._likely_mark = "," if separator == ";" else "."
        self._marks: set[str] = set()
        self._doubtful: dict[str, str] = {}

    def parse(self, cell: str) -> float:
        text = re.sub(r"[\s'’]|%$", "", unicodedata.normalize("NFKC", cell)).replace("\u2212", "-")
        mark = max(".,", key=text.rfind)
        if _THOUSANDS.fullmatch(text):
            self._doubtful.setdefault(mark, cell)
        elif text.count(mark) == 1:
            self._marks.add(mark)
        elif mark in text:
            mark = "." if mark == "," else ","
            self._marks.add(mark)
        try:
            score = float(text.replace("." if mark == "," else ",", "").replace(",", "."))
        except ValueError:
            score = math.nan
        if not math.isfinite(score):
            raise BadRequest(f"the score {cell!r:.99} is not a number. If it is part of the user, quote the whole name")
        return score

    def check_unambiguous(self) -> None:
        if len(self._marks) > 1:
            raise BadRequest("some scores have a decimal point, and others a decimal comma: use one of them")
        for mark, cell in self._doubtful.items():
            if mark not in (self._marks or {self._likely_mark}):
                raise BadRequest(f"the score {cell!r} is ambiguous: write scores without thousands separators")
