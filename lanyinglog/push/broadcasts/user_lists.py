"""Reads a list of users as people and spreadsheets save it: one user in each line, or CSV with optional scores.

A misread list notifies the wrong people, so what is ambiguous is an error that names the line and the remedy. What
is left out, and what is taken for a header or a score, is reported in `UserList.warnings`.
"""

from __future__ import annotations

import codecs
import csv
import io
import math
import re
import unicodedata
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import chain, islice
from typing import NamedTuple

from lanyinglog.errors import BadRequest
from lanyinglog.format import text_files
from lanyinglog.format.notifications import user_key

LIST_BYTES_MAX = 256 << 20
_HEAD_ROWS = 20
"""The header, and the separator, must show within this many rows."""

_PERSON = (
    "user|subscriber|customer|client|member|contact|recipient|account|person|profile|student|employee"
    "|用户|会员|客户|顾客|学生|员工|用戶|會員|客戶"
)
_ID = "ids?|uuid|guid|key|number|no|编号|号|标识|編號|號"
_CERTAIN_TITLE = re.compile("users?|userids?|用[户戶](id)?")
_LIKELY_TITLE = re.compile("usernames?|sub|用[户戶]名")
_PERSON_ID_TITLE = re.compile(
    f"(external|app|end)?({_PERSON})({_ID})|uid|externalid|openid|unionid|学号|工号|[账帐]号|帳號"
)
_USER_TITLE = re.compile(
    f"{_CERTAIN_TITLE.pattern}|{_LIKELY_TITLE.pattern}|{_PERSON_ID_TITLE.pattern}|(customer|member|recipient)s?"
    "|account|login|ids?|uuid|emails?|emailaddress|names?|会员|客户|编号|姓名|邮箱|电子邮[箱件]|手机号?码?"
    f"|[\u4e00-\u9fff]{{0,4}}(会员|用户|客户|顾客|买家|會員|用戶|客戶|買家)(名|名称|名稱|姓名|昵称|暱稱|[账帐]号|帳號|{_ID})"
)
_ANY_ID_TITLE = re.compile(
    r"(?i:(^|[\W_])(id|uuid|guid|key|number|no)\W*$)|[a-z]I[dD]$|[^\x00-\x7f](?i:id)$|编号$|編號$"
)
"""Matches a title as it is written, because ``paid`` is no id."""
_SCORE_TITLES = ("score", "scores", "分数", "得分", "评分", "分數", "評分")
_TOTALS = ("total", "grand total", "sum", "合计", "总计", "合計", "總計")
_WIDE_SEPARATORS = {"\uff0c": "full-width comma", "\uff1b": "full-width semicolon", "\u3001": "enumeration comma"}
_GLUED_SCORE = re.compile(r"\S.*[ |:]\d*\.\d+")
_SURELY_UTF8 = re.compile(r"[\u0800-\U0010ffff]|[A-Za-z][\xc0-\u017f]|[\xc0-\u017f][A-Za-z]")
"""Two bytes of GBK are often valid UTF-8 by chance, but hardly ever these."""
_BLANKS = " \t\xa0\u2007\u202f\u3000\u200b\ufeff\x1a"
_TEXT_FORMULA = re.compile(r'="([^"]*)"')
"""How exports keep a spreadsheet from dropping an id's leading zeros."""
_BY_CHANCE_BYTES_MAX = 4_096
"""A longer text in GBK is never valid UTF-8 by chance."""
_ROUNDED_ID = re.compile(r"\d[.,]\d+E\+\d\d")
_FORMATTED_ID = re.compile(r"\d+[.,]0+|[1-9]\d{0,2}(?:[,.\s]\d{3})+")
_FRAME = re.compile(r"[-+|=:\s\u2500-\u257f]{3,}|\(\d+ rows?(?: affected)?\)|\d+ rows? (?:in set|selected)\b.*")
"""The rulers and footers that psql, mysql and their like print around a result."""
_NO_VALUE = re.compile(r"NULL|null|\\N|NaN|None|undefined|N/A|<NA>|#N/A|#NAME\?|#(?:REF|VALUE|DIV/0|NULL|NUM|SPILL)!")
_THOUSANDS = re.compile(r"[+-]?[1-9]\d{0,2}[.,]\d{3}")
_SIGNATURES = {
    b"PK\x03\x04": "a workbook or a zip file: save the sheet as CSV",
    b"\xd0\xcf\x11\xe0": "a workbook: save the sheet as CSV",
    b"{\\rtf": "rich text: save it as plain text",
}

Line = tuple[int, list[str]]
"""A line's number and its cells."""


class _Remedies(NamedTuple):
    which_column: str
    late_header: str
    odd_first_line: str
    name_encoding: str
    omit_encoding: str
    replace_anyway: str


_BY_OPTIONS = _Remedies(
    "Name it with --column",
    "If it is, skip the lines above it with --column; if it is a user, say --no-header",
    "Say --header or --no-header",
    "or name its encoding, as in --encoding gbk",
    "omit --encoding",
    "If it was, say --yes; otherwise correct --column or --encoding",
)
_BY_EDITING = _Remedies(
    "Give that column the title user, and no other",
    "If it is, remove the lines above it; if it is a user, send the users as JSON",
    "If it is a header, give the users' column the title user; if not, add such a header",
    "or name its encoding, as in Content-Type: text/csv; charset=gbk",
    "omit the charset",
    "Send it as UTF-8, and give the users' column the title user",
)


@dataclass(frozen=True, slots=True)
class UserList:
    """Each user's score, or None, and the number of the line that was taken for a header.

    ``guess`` is what may have been misread in a way that yields other users, if anything.
    """

    users: dict[str, float | None]
    header_line: int | None = None
    warnings: tuple[str, ...] = ()
    guess: str | None = None

    def check_replaces(self, members: int, kept: int, *, has_options: bool = True) -> None:
        """Raises `BadRequest` if a list that rests on a guess has less than half of an audience's ``members``."""
        if self.guess is not None and 2 * kept < members:
            raise BadRequest(
                f"the list would remove {members - kept:,} of {members:,} members, so nothing was changed. Was it right"
                f" to read {self.guess}? {(_BY_OPTIONS if has_options else _BY_EDITING).replace_anyway}"
            )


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
    """Raises `BadRequest`. ``header`` says whether the first row is one; by default it is recognised.

    ``column`` and ``score_column`` are titles in the header. Without a header, a second column is the score.
    Errors name the command line's options as remedies, unless ``has_options`` is false.
    """
    remedies = _BY_OPTIONS if has_options else _BY_EDITING
    text, code_page = _decode(content, encoding, remedies)
    separator = _separator(text)
    lines = _lines(text, separator)
    head = list(islice(lines, _HEAD_ROWS))
    for number, cells in head:  # before a frame is taken for a header, or for a reason to ask for one
        if _FRAME.fullmatch(cells[0]):
            raise BadRequest(f"line {number}: {_not_a_list(cells[0])}")
    if header is not False and not column:
        _check_separated(head)
    columns = _columns(head, column, score_column, header, remedies)
    header_line = columns.header[0] if columns.header else None
    users: dict[str, float | None] = {}
    scores = _ScoreParser(separator)
    for number, cells in chain(head, lines):
        if columns.header and (number <= columns.header[0] or cells == columns.header[1]):  # also of joined files
            continue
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
    guess = _guessed_column(columns, users) if column is None else None
    guess = guess or (code_page and f"it as {code_page}")
    warnings = list(_warnings(head, columns, users))
    if formatted := next(filter(_FORMATTED_ID.fullmatch, users), None):
        warnings.append(f"the user {formatted!r} is taken as written: if a spreadsheet has formatted it, export text")
        guess = guess or f"{formatted!r} as a user"
    if encoding is None and (chinese := _as_gbk_by_chance(content)):
        warnings.append(
            f"it is read as UTF-8, but may be GBK for {chinese!r:.99}: save it as UTF-8, {remedies.name_encoding}"
        )
        guess = guess or "it as UTF-8"
    return UserList(users, header_line, tuple(warnings), guess)


def _is_total(cell: str) -> bool:
    return cell.casefold().rstrip(":\uff1a") in _TOTALS


def _as_gbk_by_chance(content: bytes) -> str | None:
    """``content`` as GBK, if it is also valid UTF-8, but then spells no words of one alphabet."""
    if len(content) > _BY_CHANCE_BYTES_MAX or content.isascii():
        return None
    try:
        text, chinese = content.decode(), content.decode("gb2312")  # the common characters of GBK
    except UnicodeDecodeError:
        return None
    scripts = {unicodedata.name(one, "").partition(" ")[0] for one in text if not one.isascii()}
    is_words = len(scripts) == 1 and scripts <= {"CYRILLIC", "GREEK", "ARMENIAN", "HEBREW", "ARABIC"}
    return None if is_words or _SURELY_UTF8.search(text) else chinese.strip()


def _guessed_column(columns: _Columns, users: dict[str, float | None]) -> str | None:
    if columns.header is None:
        scores = [score for score in users.values() if score is not None]
        return "the users from the first column" if scores and all(map(float.is_integer, scores)) else None
    title = columns.header[1][columns.user]
    is_certain = _CERTAIN_TITLE.fullmatch(_title(title)) or not _ignored(columns)
    return None if is_certain else f"the users from the column {title!r:.99}"


def _ignored(columns: _Columns) -> list[str]:
    titles = columns.header[1] if columns.header else []
    return [title for at, title in enumerate(titles) if at not in (columns.user, columns.score)]


def _warnings(head: Sequence[Line], columns: _Columns, users: dict[str, float | None]) -> Iterator[str]:
    if columns.header is None:
        if any(score is not None for score in users.values()):
            yield "there is no header, so the first column is taken for the users, and the second for their scores"
        elif len(head) > 2 and [" " in cells[0] for _, cells in head] == [True] + [False] * (len(head) - 1):
            yield f"{head[0][1][0]!r:.99} is taken for a user, and not for a title"
        return
    number, titles = columns.header
    if head[0][0] < number:
        yield f"line {number} is taken for the header, and what is above it is ignored"
    if ignored := _ignored(columns):
        scores = "" if columns.score is None else f" and scores from {titles[columns.score]!r:.99}"
        listed = ", ".join(map(repr, ignored))
        yield f"users are read from the column {titles[columns.user]!r:.99}{scores}; ignored: {listed:.300}"


def _check_separated(head: Sequence[Line]) -> None:
    """Refuses columns that spaces or bars divide. These can't be separators, because users' names have them."""
    if not head or any(len(cells) > 1 for _, cells in head):
        return
    number, (first,) = head[0]
    words = [_title(word) for word in re.split(r"[\s|:]+", first)]
    is_header = len(words) > 1 and not _is_title(_title(first)) and all(map(_is_title, words))
    if is_header or all(_GLUED_SCORE.fullmatch(cells[0]) for _, cells in head):
        raise BadRequest(f"line {number}: {first!r:.99} looks like two columns: put a comma between them")


def _not_a_list(cell: str) -> str:
    return f"{cell!r:.40} is part of a printed table: export the result as CSV, as with psql --csv or mysql --batch"


def _decode(content: bytes, encoding: str | None, remedies: _Remedies) -> tuple[str, str | None]:
    """The text, and ``encoding`` if the text depends on it."""
    if len(content) > LIST_BYTES_MAX:
        raise BadRequest(f"it has more than {LIST_BYTES_MAX >> 20} MiB: split it, and add each part")
    for signature, what in _SIGNATURES.items():
        if content.startswith(signature):
            raise BadRequest(f"it is {what}")
    codec, used = "utf-8" if encoding is None else _codec(encoding), None
    try:
        if content.startswith((codecs.BOM_UTF32_LE, codecs.BOM_UTF32_BE)):
            text = content.decode("utf-32")
        elif content.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):  # PowerShell, and Excel's "Unicode text"
            text = content.decode("utf-16")
        elif codec.startswith("utf-8") or content.startswith(codecs.BOM_UTF8):
            text = text_files.decode(content)
        else:
            text = _decode_as(content, codec, remedies)
            used = None if text.isascii() else encoding
    except ValueError as error:
        is_unnamed = codec == "utf-8" and str(error).endswith("save it as UTF-8")
        raise BadRequest(f"{error}, {remedies.name_encoding}" if is_unnamed else str(error)) from None
    if re.match(r'\s*(?:\[\s*["{\d]|\{\s*")', text):
        raise BadRequest("it is JSON: write one user in each line, or CSV")
    return text, used


def _codec(encoding: str) -> str:
    try:
        "".encode(encoding)  # unlike a lookup, this refuses codecs such as base64
        name = codecs.lookup(encoding).name
    except (LookupError, ValueError):
        raise BadRequest(f"{encoding!r:.40} is no encoding, such as gbk, big5, shift_jis or windows-1252") from None
    return "gb18030" if name in ("gb2312", "gbk") else name  # programs use these names for the superset too


def _decode_as(content: bytes, codec: str, remedies: _Remedies) -> str:
    with suppress(UnicodeDecodeError):
        text = content.decode()
        if len(text) < len(content) == len(content.decode(codec, "replace")):
            return text  # some HTTP clients call all text ISO-8859-1, in which such bytes make no sense
        if _SURELY_UTF8.search(text):
            raise BadRequest(f"it is UTF-8: {remedies.omit_encoding}")
    try:
        return content.decode(codec)
    except UnicodeDecodeError as error:
        line = content.count(b"\n", 0, error.start) + 1
        raise BadRequest(f"line {line} is not valid in that encoding: save the file as UTF-8") from None


def _separator(text: str) -> str:
    if declared := re.match(r'"?sep=(.)', text):
        return declared[1]
    lines = [line for line in re.sub(r'"[^"]*"', "", text[:65_536]).splitlines() if line.strip()][:_HEAD_ROWS]
    # Of equals the comma is last, since the others come with decimal commas.
    found = max("\t;,", key=lambda one: sum(one in line.strip(" \t") for line in lines))
    if any(found in line.strip(" \t") for line in lines):
        return found
    return next((one for one in _WIDE_SEPARATORS if all(one in line for line in lines)), ",")


def _lines(text: str, separator: str) -> Iterator[Line]:
    """The rows that have content, without empty cells at their end."""
    reader = csv.reader(io.StringIO(text, newline=None), delimiter=separator, skipinitialspace=True)
    number = 1
    try:
        for row in reader:
            cells = [_unwrapped(cell.strip(_BLANKS)) for cell in row]
            while cells and not cells[-1]:
                cells.pop()
            if cells and not cells[0].startswith(("# ", "```")) and not (number == 1 and cells[0].startswith("sep=")):
                yield number, cells
            number = reader.line_num + 1
    except csv.Error as error:
        raise BadRequest(f"line {number}: {error}: is a quotation mark not closed?") from None


def _unwrapped(cell: str) -> str:
    formula = _TEXT_FORMULA.fullmatch(cell)
    return formula[1].strip(_BLANKS) if formula else cell


def _title(cell: str) -> str:
    return re.sub(r"[\W_]", "", unicodedata.normalize("NFKC", cell).casefold())


def _is_title(title: str) -> bool:
    return title in _SCORE_TITLES or _USER_TITLE.fullmatch(title) is not None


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
    titles = [_title(cell) for cell in cells]
    listed = ", ".join(map(repr, cells))
    if score_column and _title(score_column) not in titles:
        raise BadRequest(f"line {number}: there is no column {score_column!r}, only {listed:.300}")
    score_titles = (_title(score_column),) if score_column else _SCORE_TITLES
    scores = [at for at, title in enumerate(titles) if title in score_titles]
    if len(scores) > 1:
        raise BadRequest(f"line {number}: which of {listed:.300} has the scores? Rename the others")
    others = {at: cell for at, cell in enumerate(cells) if titles[at] and at not in scores}
    candidates = [at for at in others if titles[at] == _title(column)] if column else _user_columns(others)
    if len(candidates) != 1:
        raise BadRequest(f"line {number}: which of the columns {listed:.300} has the users? {remedies.which_column}")
    return _Columns(candidates[0], scores[0] if scores else None, found)


def _user_columns(cells: dict[int, str]) -> list[int]:
    """The columns that may have the users. A name or an address never wins over a column of ids."""

    def titled(pattern: re.Pattern[str]) -> list[int]:
        return [at for at, cell in cells.items() if pattern.fullmatch(_title(cell))]

    if certain := titled(_CERTAIN_TITLE):
        return certain
    if person_ids := titled(_PERSON_ID_TITLE):
        return sorted({*person_ids, *titled(_LIKELY_TITLE)})
    named = titled(_LIKELY_TITLE) or titled(_USER_TITLE) or list(cells)
    return sorted({*named, *(at for at, cell in cells.items() if _ANY_ID_TITLE.search(cell))})


def _header(head: Sequence[Line], column: str | None, header: bool | None, remedies: _Remedies) -> Line | None:
    if column:
        for line in head:
            if _title(column) in map(_title, line[1]):
                return line
        raise BadRequest(f"there is no column {column!r}: the first row is {', '.join(head[0][1])!r:.300}")
    if header:
        return head[0]
    for at, (number, cells) in enumerate(head):
        if any(_is_title(_title(cell)) for cell in cells) and not any(map(_is_number, cells)):
            if all(sum(map(bool, above)) < len(cells) for _, above in head[:at]):  # a title is narrower than its table
                return number, cells
            if len(cells) == 1:
                raise BadRequest(f"line {number}: {cells[0]!r} looks like a header. {remedies.late_header}")
    (number, first), rest = head[0], [cells for _, cells in head[1:]]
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
    if "\n" in user:
        raise BadRequest("a quotation mark is not closed in this line")
    if re.search(r"[\x00-\x1f\x7f]", user):
        raise BadRequest(f"the user {user!r:.99} has a control character")
    if len(cells) == 1 and not user.isascii() and (mark := next(filter(user.__contains__, _WIDE_SEPARATORS), None)):
        raise BadRequest(
            f"{user!r:.99} has a {_WIDE_SEPARATORS[mark]} ({mark}): use the same separator in all lines, and list one"
            " user in each. A user of that name is added by name"
        )
    if _ROUNDED_ID.fullmatch(user):
        raise BadRequest(f"a spreadsheet has rounded the user {user}: export that column as text")
    if _FRAME.fullmatch(user):
        raise BadRequest(_not_a_list(user))
    if _NO_VALUE.fullmatch(user):
        raise BadRequest(f"{user} stands for a missing value: remove the line. A user of that name is added by name")
    user_key(user)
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
