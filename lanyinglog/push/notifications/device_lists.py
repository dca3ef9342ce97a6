"""Reads a list of devices as CSV, row by row, so that it may be larger than the memory.

A misread row would send one user's notifications to nobody, or to another's phone. So what is doubtful is an error that
names the line and the remedy. No error quotes a token, except one that has become a number.
"""

from __future__ import annotations

import gzip
import io
import json
import re
import zlib
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import chain
from typing import Any

from lanyinglog.errors import BadRequest
from lanyinglog.push import spreadsheets
from lanyinglog.push.notifications.device_states import StateReader, state_columns
from lanyinglog.push.notifications.imports import IMPORT_FIELDS, ImportedDevice, made_a_number
from lanyinglog.push.notifications.languages import check_language
from lanyinglog.push.notifications.quiet_hours import check_zone
from lanyinglog.push.notifications.registrations import if_known
from lanyinglog.push.notifications.repeated_tokens import RepeatedTokens
from lanyinglog.push.spreadsheets import NO_VALUE, Line, Sheet, title_of

ROWS_MAX = 5_000_000
"""Finding a token that is listed twice takes about 110 bytes of memory for each row."""
_WARNINGS_MAX = 20
_INACTIVE = "inactive"
_TOKEN_CHARACTERS_USUAL = 20
"""No provider's tokens are shorter."""
_TITLES = {
    "token": re.compile(
        "((device|push|registration|fcm|apns)?token|reg(istration)?id|pushid|identifier|endpoint|subscription)"
        "|(设备|推送)?(令牌|token)"
    ),
    "provider": re.compile("provider(name)?|platform|service|channel|vendor|(推送)?(厂商|通道|平台|渠道)"),
    "zone": re.compile("(time)?zone(id)?|tz|时区|時區"),
    "language": re.compile("language|lang|locale|语言|語言"),
    "p256dh": re.compile("(keys|web)?p256(dh)?(key)?"),
    "auth": re.compile("(keys|web)?auth(key|secret)?"),
}
_LIKE_TOKEN = re.compile(r".*(tokens?|reg(istration)?id|pushid|令牌)(v?\d+|old|new|ios|android|web|apns|fcm)?")
"""Titles such as ``ios_token`` and ``token_2``. Such a column is not taken unasked, but it casts doubt on another."""
_ONESIGNAL_TITLES = frozenset(("identifier", "invalididentifier"))
_ONESIGNAL_KINDS = {"0": "apns", "9": "apns", "1": "fcm", "13": "huawei-android"} | dict.fromkeys(
    ("5", "8", "17"), "webpush"
)
"""By ``device_type``. The others are e-mail, SMS, and channels that we do not have."""
_DIGITS_KEPT = 15
"""By a spreadsheet, which makes zeros of the others."""


class _RoundedNumbers:
    """Notices a column that a spreadsheet has rounded, because its long numbers all end in zeros. One alone may do so
    by chance.
    """

    def __init__(self, what: str) -> None:
        self._what = what
        self._first: tuple[int, str] | None = None
        self._zeros = 0
        self._has_exact = False

    def add(self, number: int, cell: str) -> None:
        if len(cell) <= _DIGITS_KEPT or not cell.isdecimal():
            return
        if cell[_DIGITS_KEPT:].strip("0"):
            self._has_exact = True
        elif len(cell) >= _DIGITS_KEPT + 8:
            raise BadRequest(made_a_number(self._what, cell))
        else:
            self._first = self._first or (number, cell)
            self._zeros += len(cell) - _DIGITS_KEPT

    def check(self) -> None:
        if self._first is not None and self._zeros >= 3 and not self._has_exact:
            raise BadRequest(f"line {self._first[0]}: {made_a_number(self._what, self._first[1])}")


class DeviceList:
    """Reads the devices in ``file``, and can be iterated once. Iterating raises `BadRequest` if the whole file is
    unusable.

    ``kinds`` are those of the cluster's providers. ``providers`` renames the cells of that column; its key "" is for
    rows that have none. ``on_invalid`` gets the line and the fault of each row that is left out, and may raise.
    ``active`` is for `state_columns`, and ``keep_first`` for `RepeatedTokens`.
    """

    def __init__(
        self,
        file: io.BufferedReader,
        kinds: Mapping[str, str],
        on_invalid: Callable[[int, str], None],
        *,
        providers: Mapping[str, str],
        column: str | None = None,
        token_column: str | None = None,
        keep_first: bool = False,
        encoding: str | None = None,
        active: Sequence[str] = (),
    ) -> None:
        self._file = gzip.GzipFile(fileobj=file) if file.peek(2).startswith(b"\x1f\x8b") else file
        self._kinds, self._on_invalid, self._active = kinds, on_invalid, active
        self._states: dict[int, StateReader] = {}
        self._is_onesignal = False
        self.left_out: Counter[str] = Counter()
        """The rows that are valid, but not to be notified, by cause."""
        self._providers = {cell.casefold(): name for cell, name in providers.items()}
        self._user_title, self._encoding = column, encoding
        self._columns: dict[str, int] = {}
        self._header: Line | None = None
        self._long_users, self._long_tokens = _RoundedNumbers("user"), _RoundedNumbers("token")
        self.warnings: list[str] = []
        self._token_title = None if token_column is None else title_of(token_column)
        self._repeats = RepeatedTokens(kinds, keep_first=keep_first)
        self.contested = self._repeats.contested
        """The hashes of addresses whose rows contradict each other. The first of their rows has been yielded."""

    def __iter__(self) -> Iterator[ImportedDevice]:
        try:
            yield from self._devices()
        except (gzip.BadGzipFile, zlib.error, EOFError):
            raise BadRequest("its gzip data is damaged or incomplete: download it again") from None

    def _devices(self) -> Iterator[ImportedDevice]:
        sheet = Sheet(self._file, self._encoding)
        sheet.check_has_no_frame()
        self._find_columns(sheet.head)
        for number, cells in sheet.below(self._header):
            try:
                device = self._new_device(number, cells)
            except BadRequest as error:
                self._on_invalid(number, error.message)
                continue
            if len(self._repeats) > ROWS_MAX:
                raise BadRequest(f"it has more than {ROWS_MAX:,} devices: split it, and import each part")
            if device is not None:
                yield device
        left_out = [f"rows left out as {cause}: {count:,}" for cause, count in self.left_out.items()]
        if not self._repeats.has_active:
            raise BadRequest("; ".join(["it lists no valid device", *left_out]))
        self.warnings += left_out
        self._long_users.check()
        self._long_tokens.check()

    # --------------------------------------------------------------------------------------------------------- columns
    def _find_columns(self, head: Sequence[Line]) -> None:
        for at, (number, cells) in enumerate(head):
            titles = [title_of(cell) for cell in cells]
            if len(cells) > 1 and (self._token_title in titles or any(map(_TITLES["token"].fullmatch, titles))):
                if any(len(above) >= len(cells) for _, above in head[:at]):  # a title is narrower than its table
                    raise BadRequest(f"line {number} looks like a header: remove it, or the lines above it")
                if at:
                    self.warnings.append(f"line {number} is taken for the header, and what is above it is ignored")
                self._header = number, cells
                self._read_header(number, cells, titles)
                return
        if self._token_title is not None:
            raise BadRequest("--token-column needs a header that has this title")
        if self._user_title is not None or self._active:
            option = "--active" if self._active else "--column"
            raise BadRequest(f"{option} needs a header, in which the tokens' column has the title token")
        if head and any(spreadsheets.USER_TITLE.fullmatch(title_of(cell)) for cell in head[0][1]):
            raise BadRequest(f"line {head[0][0]} looks like a header: name the tokens' column with --token-column")
        fields = [name for name in IMPORT_FIELDS if name != "provider" or "" not in self._providers]
        self._columns = {name: at for at, name in enumerate(fields)}

    def _read_header(self, number: int, cells: list[str], titles: Sequence[str]) -> None:
        found = {
            name: [at for at, cell in enumerate(titles) if title.fullmatch(cell)] for name, title in _TITLES.items()
        }
        self._is_onesignal = _ONESIGNAL_TITLES.issubset(titles)
        self._states = state_columns(cells, self._active)
        if self._is_onesignal:  # its timezone is a number of seconds
            found["zone"] = [at for at in found["zone"] if titles[at] != "timezone"]
            if "devicetype" in titles and not found["provider"]:
                self._columns["type"] = titles.index("devicetype")
        found["token"] += [at for at, title in enumerate(titles) if title == self._token_title]
        found["user"] = [self._user_column((number, cells), titles, taken={*chain(*found.values())})]
        listed = f"{', '.join(map(repr, cells)):.300}"
        found["token"] = self._token_columns(number, cells, titles, taken={*found["user"], *self._states})
        for name, columns in found.items():
            columns = [at for at in columns if titles[at] == name] or columns
            if len(columns) > 1:
                raise BadRequest(f"line {number}: which of {listed} has the {name}? Give only that the title {name}")
            if columns:
                self._columns[name] = columns[0]
        if self._columns.keys().isdisjoint(("provider", "type")) and "" not in self._providers:
            raise BadRequest(f"line {number}: none of {listed} is the provider: add that column, or give --provider")
        used = {*self._columns.values(), *self._states}
        if ignored := [cell for at, cell in enumerate(cells) if cell and at not in used]:
            users = cells[self._columns["user"]]
            self.warnings.append(f"users are read from the column {users!r:.99}; ignored: {', '.join(ignored):.300}")

    def _user_column(self, header: Line, titles: Sequence[str], *, taken: set[int]) -> int:
        if self._user_title is not None:
            return spreadsheets.user_column(header, range(len(titles)), self._user_title)
        remedy = "Name it with --column"
        if self._is_onesignal:
            if "externaluserid" in titles:
                return titles.index("externaluserid")
            remedy += ", or export the extra field external_user_id"
        free = [at for at, title in enumerate(titles) if at not in taken and not _LIKE_TOKEN.fullmatch(title)]
        # --active may also name the users' column, to import only some users.
        free = [at for at in free if at not in self._states or _is_of_person(titles[at])]
        at = spreadsheets.user_column(header, free, None, remedy)
        if not _is_of_person(titles[at]):
            raise BadRequest(f"line {header[0]}: does the column {header[1][at]!r:.99} have the users? {remedy}")
        return at

    def _token_columns(self, number: int, cells: Sequence[str], titles: Sequence[str], *, taken: set[int]) -> list[int]:
        """Returns the positions of the tokens' column, and raises `BadRequest` unless exactly one title fits.

        Even the title token wins over no other: it may be a session's token, or only that of one platform.
        """
        if self._token_title is not None:
            columns = [at for at, title in enumerate(titles) if title == self._token_title]
        else:
            columns = [
                at
                for at, title in enumerate(titles)
                if _TITLES["token"].fullmatch(title) or _LIKE_TOKEN.fullmatch(title)
            ]
        columns = [at for at in columns if at not in taken]
        if len({titles[at] for at in columns}) != 1:
            listed = f"{', '.join(repr(cells[at]) for at in columns or range(len(cells))):.300}"
            remedy = "Name it with --token-column. If several have, import the list once for each"
            raise BadRequest(f"line {number}: which of the columns {listed} has the tokens? {remedy}")
        return columns

    # ------------------------------------------------------------------------------------------------------------ rows
    def _new_device(self, number: int, cells: list[str]) -> ImportedDevice | None:
        """Returns the device in a row, or None if the row is left out or repeats an earlier one.

        Raises `BadRequest`.
        """
        row = self._row(cells)
        if (cause := self._why_left_out(row, cells)) is None:
            device = self._device(number, row)
            return device if self._repeats.add_active(number, device) else None
        if cause == _INACTIVE and (inactive := self._inactive_device(row)):
            self._repeats.add_inactive(number, inactive)
        self.left_out[cause] += 1
        return None

    def _inactive_device(self, row: Mapping[str, str]) -> ImportedDevice | None:
        """Returns a device with only the user and address of an inactive row, or None if it lacks them. An inactive row
        need not be valid.
        """
        with suppress(BadRequest, KeyError):
            token = _token(row)
            if isinstance(address := token if isinstance(token, str) else token["endpoint"], str):
                return ImportedDevice(row["user"], self._provider_of(row), address, {}, None, None)
        return None

    def _row(self, cells: list[str]) -> dict[str, str]:
        width = len(self._columns if self._header is None else self._header[1])
        if len(cells) > width:
            raise BadRequest(
                f"it has {len(cells)} cells, and at most {width} are expected: quote those with separators"
            )
        return {name: cells[at] for name, at in self._columns.items() if at < len(cells) and cells[at]}

    def _why_left_out(self, row: Mapping[str, str], cells: list[str]) -> str | None:
        if not all(is_active(cells[at] if at < len(cells) else "") for at, is_active in self._states.items()):
            return _INACTIVE
        if self._is_onesignal and not ("user" in row and "token" in row):
            return "without a user or token"
        if (code := row.get("type", "")).isdecimal() and code not in _ONESIGNAL_KINDS and code not in self._providers:
            return "e-mail, SMS or another channel"
        return None

    def _device(self, number: int, row: Mapping[str, str]) -> ImportedDevice:
        for name in ("user", "token"):
            if name not in row:
                order = f"; without a header, the columns are {', '.join(self._columns)}" * (self._header is None)
                raise BadRequest(f"it has no {name}{order}")
        user, token = row["user"], row["token"]
        spreadsheets.check_user_cell(user)
        if self._header is None and len(token) < _TOKEN_CHARACTERS_USUAL <= len(user):
            raise BadRequest("its user and token may be swapped: add a header, such as user,provider,token")
        self._long_users.add(number, user)
        self._long_tokens.add(number, token)
        fields = {"user": user, "provider": self._provider_of(row), "token": _token(row)}
        for name, check in (("zone", check_zone), ("language", check_language)):
            if name in row and not NO_VALUE.fullmatch(row[name]) and row[name] != "Etc/Unknown":
                # In any other list, an unknown value suggests that the column means something else.
                fields[name] = if_known(check, row[name], self._warn_once) if self._is_onesignal else row[name]
        return ImportedDevice.of(fields, self._kinds)

    def _warn_once(self, warning: str) -> None:
        if len(self.warnings) < _WARNINGS_MAX and warning not in self.warnings:
            self.warnings.append(warning)

    def _provider_of(self, row: Mapping[str, str]) -> str:
        return self._provider_of_type(row["type"]) if "type" in row else self._provider(row.get("provider", ""))

    def _provider_of_type(self, code: str) -> str:
        if code in self._providers:
            return self._providers[code]
        kind = _ONESIGNAL_KINDS.get(code)
        names = [name for name in self._kinds if self._kinds[name] == kind]
        if self._providers.get("") in names:
            return self._providers[""]
        if len(names) != 1:
            raise BadRequest(
                f"which provider is for its device_type, {kind or 'unknown'}? Give --provider {code:.9}=NAME"
            )
        return names[0]

    def _provider(self, cell: str) -> str:
        name = self._providers.get(cell.casefold(), cell.casefold())
        if not name:
            raise BadRequest("it has no provider: fill it in, or give --provider NAME")
        if name not in self._kinds:
            shown, known = f"{name!r:.20}", ", ".join(self._kinds)
            raise BadRequest(f"no pusher has the provider {shown}, only {known}: add it, or give --provider CELL=NAME")
        return name


def _is_of_person(title: str) -> bool:
    """Whether a column with this ``title`` names the device's user. In a table of devices, a plain ``id`` or ``name``
    is the device's.
    """
    is_own = title in ("name", "names", "id", "ids", "uuid", "编号")
    return not is_own and bool(spreadsheets.USER_TITLE.fullmatch(title) or spreadsheets.OWNER_TITLE.fullmatch(title))


def _token(row: Mapping[str, str]) -> Any:
    """Returns the token in a row: text, or a browser's subscription as a mapping. A browser's subscription is JSON in
    one cell, or an endpoint with its keys in two others.
    """
    token = row["token"]
    if token.startswith("{"):
        try:
            return json.loads(token)
        except (ValueError, RecursionError) as error:
            raise BadRequest(f"its subscription is not JSON ({error}): quote that cell, as CSV does") from None
    keys = {name: row[name] for name in ("p256dh", "auth") if name in row and not NO_VALUE.fullmatch(row[name])}
    return {"endpoint": token, "keys": keys} if keys else token
