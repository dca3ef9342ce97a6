"""Reads lists as people and spreadsheets save them: separators, encodings, titles, and the cells that name users."""

from __future__ import annotations

import codecs
import csv
import re
import unicodedata
from collections.abc import Iterable, Iterator

from lanyinglog.errors import BadRequest
from lanyinglog.format.notifications import user_key

HEAD_ROWS = 20
"""The header, and the separator, must show within this many rows."""
LINE_CHARACTERS_MAX = 1 << 20
"""Each cell takes far more memory than its separator. A spreadsheet has at most 16,384 columns."""
_LINE = re.compile(rf"([^\r\n]{{,{LINE_CHARACTERS_MAX}}})(\r\n?|\n)?")

_PERSON = (
    "user|subscriber|customer|client|member|contact|recipient|account|person|profile|student|employee"
    "|用户|会员|客户|顾客|学生|员工|用戶|會員|客戶"
)
_ID = "ids?|uuid|guid|key|number|no|编号|号|标识|編號|號"
CERTAIN_TITLE = re.compile("users?|userids?|用[户戶](id)?")
_LIKELY_TITLE = re.compile("usernames?|sub|用[户戶]名")
_PERSON_ID_TITLE = re.compile(
    f"(external|app|end)?({_PERSON})({_ID})|uid|externalid|openid|unionid|学号|工号|[账帐]号|帳號"
)
USER_TITLE = re.compile(
    f"{CERTAIN_TITLE.pattern}|{_LIKELY_TITLE.pattern}|{_PERSON_ID_TITLE.pattern}|(customer|member|recipient)s?"
    "|account|login|ids?|uuid|emails?|emailaddress|names?|会员|客户|编号|姓名|邮箱|电子邮[箱件]|手机号?码?"
    f"|[\u4e00-\u9fff]{{0,4}}(会员|用户|客户|顾客|买家|會員|用戶|客戶|買家)(名|名称|名稱|姓名|昵称|暱稱|[账帐]号|帳號|{_ID})"
)
ROSTER_TITLE = re.compile(
    "(pupil|student|learner|child|children|participant|attendee|employee|subscriber|person|people)(s|s?names?|ids?)?"
    "|(full|first|last|sur|nick|display)name|schüler(in|innen)?|teilnehmer|élèves?|alumn[oa]s?|estudiantes?"
    "|(学生|學生|学员|學員|同学|成员|成員|员工|員工)(姓名|名单|名單)?|名单|名單|名字"
)
"""Heads a list of one column. In any later line it is a user's name."""
ROW_TITLE = re.compile("ids?|uuid|guid|key|number|no|编号|編號")
"""That of a table's own key, which names users only in a table of users."""
OWNER_TITLE = re.compile(f"({_PERSON}|owner|buyer|pupil)({_ID}|ref)?")
_ANY_ID_TITLE = re.compile(
    r"(?i:(^|[\W_])(id|uuid|guid|key|number|no)\W*$)|[a-z]I[dD]$|[^\x00-\x7f](?i:id)$|编号$|編號$"
)
"""Matches a title as it is written, because ``paid`` is no id."""
WIDE_SEPARATORS = {"\uff0c": "full-width comma", "\uff1b": "full-width semicolon", "\u3001": "enumeration comma"}
SURELY_UTF8 = re.compile(r"[\u0800-\U0010ffff]|[A-Za-z][\xc0-\u017f]|[\xc0-\u017f][A-Za-z]")
"""Two bytes of GBK are often valid UTF-8 by chance, but hardly ever these."""
_BLANKS = " \t\xa0\u2007\u202f\u3000\u200b\ufeff\x1a"
_TEXT_FORMULA = re.compile(r'="([^"]*)"')
"""How exports keep a spreadsheet from dropping an id's leading zeros."""
_BY_CHANCE_BYTES_MAX = 4_096
"""A longer text in GBK is never valid UTF-8 by chance."""
ROUNDED_ID = re.compile(r"\d[.,]\d+E\+\d\d")
FORMATTED_ID = re.compile(r"\d+[.,]0+|[1-9]\d{0,2}(?:[,.\s]\d{3})+")
FRAME = re.compile(r"[-+|=:\s\u2500-\u257f]{3,}|\(\d+ rows?(?: affected)?\)|\d+ rows? (?:in set|selected)\b.*")
"""The rulers and footers that psql, mysql and their like print around a result."""
NO_VALUE = re.compile(r"NULL|null|\\N|NaN|None|undefined|N/A|<NA>|#N/A|#NAME\?|#(?:REF|VALUE|DIV/0|NULL|NUM|SPILL)!")
_SIGNATURES = {
    b"PK\x03\x04": "a workbook or a zip file: save the sheet as CSV",
    b"\xd0\xcf\x11\xe0": "a workbook: save the sheet as CSV",
    b"{\\rtf": "rich text: save it as plain text",
}

Line = tuple[int, list[str]]
"""A line's number and its cells."""


def check_is_text(content: bytes) -> None:
    """Raises `BadRequest` if ``content`` is the start of a workbook or the like."""
    for signature, what in _SIGNATURES.items():
        if content.startswith(signature):
            raise BadRequest(f"it is {what}")


def codec_named(encoding: str) -> str:
    try:
        "".encode(encoding)  # unlike a lookup, this refuses codecs such as base64
        name = codecs.lookup(encoding).name
    except (LookupError, ValueError):
        raise BadRequest(f"{encoding!r:.40} is no encoding, such as gbk, big5, shift_jis or windows-1252") from None
    return "gb18030" if name in ("gb2312", "gbk") else name  # programs use these names for the superset too


def as_gbk_by_chance(content: bytes) -> str | None:
    """``content`` as GBK, if it is also valid UTF-8, but then spells no words of one alphabet."""
    if len(content) > _BY_CHANCE_BYTES_MAX or content.isascii():
        return None
    try:
        text, chinese = content.decode(), content.decode("gb2312")  # the common characters of GBK
    except UnicodeDecodeError:
        return None
    scripts = {unicodedata.name(character, "").partition(" ")[0] for character in text if not character.isascii()}
    is_words = len(scripts) == 1 and scripts <= {"CYRILLIC", "GREEK", "ARMENIAN", "HEBREW", "ARABIC"}
    return None if is_words or SURELY_UTF8.search(text) else chinese.strip()


def separator_of(text: str) -> str:
    if declared := re.match(r'"?sep=(.)', text):
        return declared[1]
    lines = [line for line in re.sub(r'"[^"]*"', "", text[:65_536]).splitlines() if line.strip()][:HEAD_ROWS]
    # Of equals the comma is last, since the others come with decimal commas.
    found = max("\t;,", key=lambda separator: sum(separator in line.strip(" \t") for line in lines))
    if any(found in line.strip(" \t") for line in lines):
        return found
    return next((separator for separator in WIDE_SEPARATORS if all(separator in line for line in lines)), ",")


def split_lines(text: str) -> Iterator[str]:
    """The lines of ``text``, for `lines_of`. `io.StringIO` would copy it, with four bytes for each character."""
    return (found[1] + "\n" if found[2] else found[1] for found in _LINE.finditer(text) if found.end() > found.start())


def lines_of(text: Iterable[str], separator: str) -> Iterator[Line]:
    """Parses ``text`` as CSV, and yields the number and cells of each row that has content, without empty cells at its
    end.
    """
    number, characters = 1, 0

    def checked(line: str) -> str:
        nonlocal characters
        if (characters := characters + len(line)) >= LINE_CHARACTERS_MAX:  # quoted line breaks continue a row
            raise BadRequest(f"line {number} has over a million characters: is it the right file?")
        return line

    reader = csv.reader(map(checked, text), delimiter=separator, skipinitialspace=True)
    try:
        for row in reader:
            cells = [_unwrapped(cell.strip(_BLANKS)) for cell in row]
            while cells and not cells[-1]:
                cells.pop()
            if cells and not cells[0].startswith(("# ", "```")) and not (number == 1 and cells[0].startswith("sep=")):
                yield number, cells
            number, characters = reader.line_num + 1, 0
    except csv.Error as error:
        raise BadRequest(f"line {number}: {error}: is a quotation mark not closed?") from None


def _unwrapped(cell: str) -> str:
    formula = _TEXT_FORMULA.fullmatch(cell)
    return formula[1].strip(_BLANKS) if formula else cell


def title_of(cell: str) -> str:
    return re.sub(r"[\W_]", "", unicodedata.normalize("NFKC", cell).casefold())


def user_columns(cells: dict[int, str]) -> list[int]:
    """The columns that may have the users. A name or an address never wins over a column of ids."""

    def titled(pattern: re.Pattern[str]) -> list[int]:
        return [at for at, cell in cells.items() if pattern.fullmatch(title_of(cell))]

    if certain := titled(CERTAIN_TITLE):
        return certain
    if person_ids := titled(_PERSON_ID_TITLE):
        return sorted({*person_ids, *titled(_LIKELY_TITLE)})
    named = titled(_LIKELY_TITLE) or titled(USER_TITLE) or list(cells)
    if titled(ROW_TITLE):
        named += titled(OWNER_TITLE)
    return sorted({*named, *(at for at, cell in cells.items() if _ANY_ID_TITLE.search(cell))})


def check_user_cell(user: str) -> None:
    """Raises `BadRequest` unless a cell that is not empty names a user."""
    if "\n" in user:
        raise BadRequest("a quotation mark is not closed in this line")
    if re.search(r"[\x00-\x1f\x7f]", user):
        raise BadRequest(f"the user {user!r:.99} has a control character")
    if ROUNDED_ID.fullmatch(user):
        raise BadRequest(f"a spreadsheet has rounded the user {user}: export that column as text")
    if FRAME.fullmatch(user):
        raise BadRequest(not_a_list(user))
    if NO_VALUE.fullmatch(user):
        raise BadRequest(f"{user} stands for a missing value: remove the line. A user of that name is added by name")
    user_key(user)


def not_a_list(cell: str) -> str:
    return f"{cell!r:.40} is part of a printed table: export the result as CSV, as with psql --csv or mysql --batch"
