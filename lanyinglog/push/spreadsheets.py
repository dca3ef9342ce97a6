"""Reads lists as people and spreadsheets save them: separators, encodings, titles, and the cells that name users."""

from __future__ import annotations

import csv
import io
import re
import unicodedata
from collections.abc import Iterable, Iterator
from itertools import chain, islice

from lanyinglog.errors import BadRequest
from lanyinglog.format.notifications import user_key
from lanyinglog.text.text_files import TextDecoder

HEAD_ROWS = 20
"""The header, and the separator, must show within this many rows."""
LINE_CHARACTERS_MAX = 1 << 20
"""Each cell takes far more memory than its separator. A spreadsheet has at most 16,384 columns."""
_BLOCK_BYTES = 1 << 16

_PERSON = (
    "user|subscriber|customer|client|member|contact|recipient|account|person|profile|student|employee"
    "|用户|会员|客户|顾客|学生|员工|用戶|會員|客戶"
)
_ID = "ids?|uuid|guid|key|number|no|编号|号|标识|編號|號"
_USERS_TITLES = ("user", "userid", "用户")
"""Only these select the users' column among several."""
USER_TITLE = re.compile(
    f"(external|app|end)?({_PERSON})({_ID})|uid|externalid|openid|unionid|学号|工号|[账帐]号|帳號"
    "|(user|username|customer|member|recipient|email|name|id)s?|sub|account|login|uuid|emailaddress"
    "|用[户戶]名?|会员|客户|编号|姓名|邮箱|电子邮[箱件]|手机号?码?"
    f"|[\u4e00-\u9fff]{{0,4}}(会员|用户|客户|顾客|买家|會員|用戶|客戶|買家)(名|名称|名稱|姓名|昵称|暱稱|[账帐]号|帳號|{_ID})"
)
"""Shows that a row is a header. It selects no column."""
ROSTER_TITLE = re.compile(
    "(pupil|student|learner|child|children|participant|attendee|employee|subscriber|person|people)(s|s?names?|ids?)?"
    "|(full|first|last|sur|nick|display)name|schüler(in|innen)?|teilnehmer|élèves?|alumn[oa]s?|estudiantes?"
    "|(学生|學生|学员|學員|同学|成员|成員|员工|員工)(姓名|名单|名單)?|名单|名單|名字"
)
"""Heads a list of one column. In any later line it is a user's name."""
OWNER_TITLE = re.compile(f"({_PERSON}|owner|buyer|pupil)({_ID}|ref)?")
WIDE_SEPARATORS = {"\uff0c": "full-width comma", "\uff1b": "full-width semicolon", "\u3001": "enumeration comma"}
_BLANKS = " \t\xa0\u2007\u202f\u3000\u200b\ufeff\x1a"
_KEPT_AS_TEXT = re.compile(r"""="([^"]*)"|'([0-9]+)""")
"""How exports keep a spreadsheet from making a number of an id."""
ROUNDED_ID = re.compile(r"\d[.,]\d+E\+\d\d")
FORMATTED_ID = re.compile(r"\d+[.,]0+|[1-9]\d{0,2}(?:[,.\s]\d{3})+")
_FRAME = re.compile(r"[-+|=:\s\u2500-\u257f]{3,}|\(\d+ rows?(?: affected)?\)|\d+ rows? (?:in set|selected)\b.*")
"""The rulers and footers that psql, mysql and their like print around a result."""
NO_VALUE = re.compile(r"NULL|null|\\N|NaN|None|undefined|N/A|<NA>|#N/A|#NAME\?|#(?:REF|VALUE|DIV/0|NULL|NUM|SPILL)!")
_SIGNATURES = {
    b"PK\x03\x04": "a workbook or a zip file: save the sheet as CSV",
    b"\xd0\xcf\x11\xe0": "a workbook: save the sheet as CSV",
    b"{\\rtf": "rich text: save it as plain text",
}

Line = tuple[int, list[str]]
"""A line's number and its cells."""


class Sheet:
    """The rows of a CSV file, which is read only once. ``head`` has the first of them. Raises `BadRequest`.

    ``name_encoding`` is how the user names an encoding.
    """

    def __init__(self, file: io.BufferedIOBase, encoding: str | None, name_encoding: str = "--encoding gbk") -> None:
        texts = _texts(file, encoding, f"save it as UTF-8, or name its encoding, as in {name_encoding}")
        start = next(texts)
        if re.match(r'\s*(?:\[\s*["{\d]|\{\s*")', start):
            raise BadRequest("it is JSON: save it as CSV")
        self.separator = _separator_of(start)
        self._rest = _rows_of(_lines_of(chain([start], texts)), self.separator)
        self.head = list(islice(self._rest, HEAD_ROWS))

    def below(self, header: Line | None) -> Iterator[Line]:
        """Yields the rows below ``header``, except for its repetitions in files that were joined."""
        for number, cells in chain(self.head, self._rest):
            if header is None or (number > header[0] and cells != header[1]):
                yield number, cells

    def check_has_no_frame(self) -> None:
        """Refuses a printed table, before its frame is taken for a header, or for a reason to ask for one."""
        for number, cells in self.head:
            if _FRAME.fullmatch(cells[0]):
                raise BadRequest(f"line {number}: {_not_a_list(cells[0])}")


def _texts(file: io.BufferedIOBase, encoding: str | None, remedy: str) -> Iterator[str]:
    """Yields the text of ``file`` in at least one part, with LF at the end of lines."""
    block = file.read(_BLOCK_BYTES)
    for signature, what in _SIGNATURES.items():
        if block.startswith(signature):
            raise BadRequest(f"it is {what}")
    newlines = io.IncrementalNewlineDecoder(None, translate=True)
    try:
        decoder = TextDecoder(encoding, remedy)
        while block:
            yield newlines.decode(decoder.decode(block))
            block = file.read(_BLOCK_BYTES)
        yield newlines.decode(decoder.decode(b"", final=True), final=True)
    except ValueError as error:
        raise BadRequest(str(error)) from None


def _separator_of(text: str) -> str:
    if declared := re.match(r'"?sep=(.)', text):
        return declared[1]
    lines = [line for line in re.sub(r'"[^"]*"', "", text).splitlines() if line.strip()][:HEAD_ROWS]
    # Of equals the comma is last, since the others come with decimal commas.
    found = max("\t;,", key=lambda separator: sum(separator in line.strip(" \t") for line in lines))
    if any(found in line.strip(" \t") for line in lines):
        return found
    return next((separator for separator in WIDE_SEPARATORS if all(separator in line for line in lines)), ",")


def _lines_of(texts: Iterable[str]) -> Iterator[str]:
    rest = ""
    for text in texts:
        *lines, rest = (rest + text).split("\n")
        yield from (line + "\n" for line in lines)
        if len(rest) >= LINE_CHARACTERS_MAX:
            break  # `_rows_of` refuses it
    yield rest


def _rows_of(text: Iterable[str], separator: str) -> Iterator[Line]:
    """Parses ``text`` as CSV, and yields the number and cells of each row that has content, without empty cells at its
    end.
    """
    number, characters = 1, 0
    has_ended = False

    def checked_lines() -> Iterator[str]:
        nonlocal characters, has_ended
        for line in text:
            if (characters := characters + len(line)) >= LINE_CHARACTERS_MAX:  # quoted line breaks continue a row
                raise BadRequest(f"line {number} has over a million characters: is it the right file?")
            yield line
        has_ended = True

    # With ``strict`` it would also refuse "Annie" Lee, which people do type.
    reader = csv.reader(checked_lines(), delimiter=separator, skipinitialspace=True)
    try:
        for row in reader:
            if has_ended:  # the reader has asked for a line after the last, which it does only inside quotes
                opened_in = number + "".join(row[:-1]).count("\n")
                raise BadRequest(f"line {opened_in}: a quotation mark is not closed, so the file ends inside quotes")
            cells = [_unwrapped(cell.strip(_BLANKS)) for cell in row]
            while cells and not cells[-1]:
                cells.pop()
            if cells and not cells[0].startswith(("# ", "```")) and not (number == 1 and cells[0].startswith("sep=")):
                yield number, cells
            number, characters = reader.line_num + 1, 0
    except csv.Error as error:
        raise BadRequest(f"line {number}: {error}: is a quotation mark not closed?") from None


def _unwrapped(cell: str) -> str:
    kept = _KEPT_AS_TEXT.fullmatch(cell)
    return (kept[1] or kept[2] or "").strip(_BLANKS) if kept else cell


def title_of(cell: str) -> str:
    return re.sub(r"[\W_]", "", unicodedata.normalize("NFKC", cell).casefold())


def user_column(header: Line, free: Iterable[int], column: str | None, remedy: str = "Name it with --column") -> int:
    """The position of the users' column: the one that ``column`` names, or else the one with one of `_USERS_TITLES`, or
    else the only one of the ``free`` columns, which have no other meaning. Raises `BadRequest`, which lists them.
    """
    number, cells = header
    candidates = [at for at in free if title_of(cells[at])]
    titles = (title_of(column),) if column else _USERS_TITLES
    found = [at for at in candidates if title_of(cells[at]) in titles]
    if not found and not column:
        found = candidates
    if len(found) != 1:
        listed = ", ".join(repr(cells[at]) for at in found or range(len(cells)))
        raise BadRequest(f"line {number}: which of the columns {listed:.300} has the users? {remedy}")
    return found[0]


def check_user_cell(user: str) -> None:
    """Raises `BadRequest` unless a cell that is not empty names a user."""
    if "\n" in user:
        raise BadRequest("a quotation mark is not closed in this line")
    if re.search(r"[\x00-\x1f\x7f]", user):
        raise BadRequest(f"the user {user!r:.99} has a control character")
    if ROUNDED_ID.fullmatch(user):
        raise BadRequest(f"a spreadsheet has rounded the user {user}: export that column as text")
    if FORMATTED_ID.fullmatch(user):
        raise BadRequest(
            f"a spreadsheet has made the number {user:.40} of the user: export that column as text. A user of that"
            " name is added by name"
        )
    if _FRAME.fullmatch(user):
        raise BadRequest(_not_a_list(user))
    if NO_VALUE.fullmatch(user):
        raise BadRequest(f"{user} stands for a missing value: remove the line. A user of that name is added by name")
    user_key(user)


def _not_a_list(cell: str) -> str:
    return f"{cell!r:.40} is part of a printed table: export the result as CSV, as with psql --csv or mysql --batch"
