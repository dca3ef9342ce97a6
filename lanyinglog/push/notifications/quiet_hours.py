"""Quiet hours: a daily span on the user's own clock, even on the days on which that clock changes."""

from __future__ import annotations

import re
from collections.abc import Sequence
from datetime import datetime
from functools import lru_cache
from typing import NamedTuple, Self
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from lanyinglog.errors import BadRequest

DAY_S = 86_400
_TIME = re.compile(r"([01]?[0-9]|2[0-3]):([0-5][0-9])|24:00")
_ZONE = re.compile(r"[A-Za-z][A-Za-z0-9_+/-]{0,63}")
_OFFSET = re.compile(r"(?:GMT|UTC)?([+-])([0-9]{1,2}):?([0-9]{2})?")
_SAME_CLOCK = {
    "+3:30": "Asia/Tehran", "+4:30": "Asia/Kabul", "+5:30": "Asia/Kolkata", "+5:45": "Asia/Kathmandu",
    "+6:30": "Asia/Yangon", "+8:45": "Australia/Eucla", "+9:30": "Australia/Darwin", "-9:30": "Pacific/Marquesas",
    "Asia/Hanoi": "Asia/Ho_Chi_Minh", "Asia/Beijing": "Asia/Shanghai", "Z": "UTC",
}  # fmt: skip
"""Zones without daylight saving, for what phones give and IANA has no name for."""
_SPANS_MAX = 16
"""Two spans and one change of the clock take fewer steps than this, unless the spans cover the whole day."""


class QuietHours(NamedTuple):
    """A daily span from ``start`` until before ``end``, in seconds after midnight. It may span midnight."""

    start: int
    end: int

    @classmethod
    def parse(cls, value: object) -> Self:
        """Reads ``"22:00-08:00"`` or ``["22:00", "08:00"]``. Raises `BadRequest`."""
        listed = value if isinstance(value, list | tuple) else ()
        parts = value.split("-") if isinstance(value, str) else listed
        found = [_TIME.fullmatch(part.strip()) if isinstance(part, str) else None for part in parts]
        times = [int(match[1] or 0) * 3_600 + int(match[2] or 0) * 60 for match in found if match]
        if not len(found) == len(times) == 2:
            raise BadRequest(f"quiet hours are two times of day, like 22:00-08:00, not {value!r:.99}")
        if times[0] == times[1]:
            raise BadRequest(f"quiet hours must not begin and end at the same time, as {value!r:.99} do")
        return cls(*times)

    def to_json(self) -> list[str]:
        return [f"{time // 3_600:02d}:{time // 60 % 60:02d}" for time in self]

    def __str__(self) -> str:
        return "-".join(self.to_json())

    def seconds_left(self, time_of_day: int) -> int:
        """How far the clock must advance from ``time_of_day`` until the span ends; 0 outside of it."""
        is_inside = (time_of_day - self.start) % DAY_S < (self.end - self.start) % DAY_S
        return (self.end - time_of_day) % DAY_S if is_inside else 0


@lru_cache(maxsize=1_024)
def find_zone(name: str) -> ZoneInfo | None:
    try:
        return ZoneInfo(name) if _ZONE.fullmatch(name) and name not in ("localtime", "posixrules") else None
    except (ZoneInfoNotFoundError, ValueError, OSError):
        return None


def check_zone(name: object) -> str:
    """Returns the IANA name of a zone or of an offset like ``GMT+08:00``. Raises `BadRequest` if there is none."""
    if not isinstance(name, str) or find_zone(zone := _iana_name(name)) is None:
        raise BadRequest(f"{name!r:.99} is not a known time zone: use an IANA name like Asia/Shanghai or UTC")
    return zone


def _iana_name(name: str) -> str:
    """Translates an offset like ``GMT+08:00``, or a phone's name for a zone, into an IANA name. Any other ``name`` is
    returned as it is.

    Only IANA names are stored, so that every reader of the row understands the zone.
    """
    if (offset := _OFFSET.fullmatch(name)) is None:
        return _SAME_CLOCK.get(name, name)
    sign, hours, minutes = offset.groups("00")
    if minutes == "00":
        return f"Etc/GMT{-int(sign + hours):+d}"  # these names have the opposite sign
    return _SAME_CLOCK.get(f"{sign}{int(hours)}:{minutes}", name)


def local_time(at: float, zone: str) -> datetime:
    """``at`` on the clock of ``zone``, or in UTC if this machine does not know that zone."""
    return datetime.fromtimestamp(at, find_zone(zone) or ZoneInfo("UTC"))


@lru_cache(maxsize=4_096)  # a broadcast asks the same for many users
def quiet_until(at: int, spans: Sequence[QuietHours], zone: str) -> int | None:
    """The first moment from ``at`` on that is in none of ``spans``. None if together they cover the whole day."""
    for _ in range(_SPANS_MAX):
        clock = local_time(at, zone)
        time_of_day = clock.hour * 3_600 + clock.minute * 60 + clock.second
        left = max((span.seconds_left(time_of_day) for span in spans), default=0)
        if not left:
            return at
        at = _next_change(at, at + left, zone)
    return None


def _next_change(start: int, stop: int, zone: str) -> int:
    """The moment after ``start`` at which the clock of ``zone`` is changed, or else ``stop``."""
    offset = local_time(start, zone).utcoffset()
    if local_time(stop, zone).utcoffset() == offset:
        return stop
    while stop - start > 1:
        middle = (start + stop) // 2
        start, stop = (middle, stop) if local_time(middle, zone).utcoffset() == offset else (start, middle)
    return stop
