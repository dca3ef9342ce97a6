"""Durations, sizes, counts and times as people type them, in flags, settings, variables and HTTP parameters.

Each kind has one parser. It returns None for text that it can't read, and the caller raises its own kind of error, with
its own bounds. docs/configuration.md lists the spellings.
"""

from __future__ import annotations

import re
from datetime import UTC, datetime, timedelta
from typing import TypeVar

from lanyinglog.errors import BadRequest

Duration = float | timedelta
"""A number of seconds, or a `timedelta`."""
T = TypeVar("T")

TEXT_MAX = 100
"""No longer text is a value. This bounds the work on text from the network."""
TIME_NS_MAX = (1 << 63) - 1
_NS = 10**9
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_NUMBER = r"([0-9]+(?:_[0-9]+)*(?:\.[0-9]+)?|\.[0-9]+)"
_PART = re.compile(rf"{_NUMBER} ?([A-Za-z]+) ?")
_AMOUNT = re.compile(rf"{_NUMBER} ?([A-Za-z]*)")
_SECONDS = re.compile(r"(?:[0-9]+\.?[0-9]*|\.[0-9]+)(?:[eE][-+]?[0-9]{1,3})?")
_UNITS_NS = {
    name: size
    for names, size in (
        ("ms msec", _NS // 1_000),
        ("s sec secs second seconds", _NS),
        ("m min mins minute minutes", 60 * _NS),
        ("h hr hrs hour hours", 3_600 * _NS),
        ("d day days", 86_400 * _NS),
        ("w week weeks", 7 * 86_400 * _NS),
    )
    for name in names.split()
}
_DECIMAL = {"": 1} | {prefix: 1_000**power for power, prefix in enumerate("kmgt", 1)}
_BINARY = {f"{prefix}i": 1_024**power for power, prefix in enumerate("kmgt", 1)}
_BYTES = {prefix + suffix: size for prefix, size in (_DECIMAL | _BINARY).items() for suffix in ("", "b")}


def _scaled(number: str, unit: int) -> tuple[int, bool]:
    """``number`` times ``unit``, rounded, and whether that is exact. A float would lose the last digits."""
    whole, _, fraction = number.replace("_", "").partition(".")
    product, divisor = int(whole + fraction) * unit, 10 ** len(fraction)
    return (product + divisor // 2) // divisor, product % divisor == 0


def _duration_ns(text: str) -> int | None:
    """The sum of numbers with units. The units must descend, because ``1m1h`` is probably a typo."""
    total, at, last_unit = 0, 0, None
    while at < len(text) <= TEXT_MAX:
        part = _PART.match(text, at)
        unit = None if part is None or part[2] == "M" else _UNITS_NS.get(part[2].lower())  # M may mean months
        if part is None or unit is None or (last_unit is not None and unit >= last_unit):
            return None
        total, at, last_unit = total + _scaled(part[1], unit)[0], part.end(), unit
    return None if last_unit is None else total


def parse_duration(text: str, *, needs_unit: bool = False) -> float | None:
    """Seconds, from ``250ms``, ``1.5h``, ``1h30m`` or ``2 days``. A bare number is seconds, unless ``needs_unit``."""
    text = text.strip()
    if len(text) <= TEXT_MAX and _SECONDS.fullmatch(text):
        return None if needs_unit else float(text)
    nanoseconds = _duration_ns(text)
    return None if nanoseconds is None else nanoseconds / _NS


def _amount(text: str, units: dict[str, int]) -> tuple[int, bool] | None:
    found = _AMOUNT.fullmatch(text.strip()) if len(text) <= TEXT_MAX else None
    return None if found is None or found[2].lower() not in units else _scaled(found[1], units[found[2].lower()])


def parse_size(text: str) -> int | None:
    """Bytes, from ``512``, ``10G`` or ``10gb`` (powers of 1,000), or ``10Gi`` or ``10GiB`` (powers of 1,024)."""
    found = _amount(text, _BYTES)
    return None if found is None else found[0]


def parse_count(text: str) -> int | None:
    """A whole number, from ``500``, ``10_000``, ``2.5k`` or ``1M``."""
    if re.fullmatch(r"\s*[0-9]+\.[0-9]+\s*", text):  # in much of the world, 1.000 is a thousand
        return None
    found = _amount(text, _DECIMAL)
    return found[0] if found is not None and found[1] else None


def parse_time(text: str, *, now_ns: int, is_local: bool) -> int | None:
    """Nanoseconds since the epoch, from an ISO 8601 date or time, ``-1h30m``, ``2h ago``, or a number with ``ns``.

    A time without a zone is local time if ``is_local``, which is for what people type. Otherwise it raises
    `BadRequest`. A bare number is never a time, because it would be taken for a seq. The result lies between 1970 and
    2262.
    """
    text = text.strip()
    if len(text) > TEXT_MAX or text.isdigit():
        return None
    if re.fullmatch(r"[0-9]+ns", text):
        found = int(text.removesuffix("ns"))
    elif text.startswith("-") or text.endswith(" ago"):
        ago = _duration_ns(text[1:] if text.startswith("-") else text.removesuffix(" ago"))
        return None if ago is None else max(0, now_ns - ago)
    else:
        try:
            # In a URL, the + of a zone arrives as a space unless it was escaped.
            moment = datetime.fromisoformat(re.sub(r"(:[0-9.]+) (?=[0-9]{2}:?[0-9]{2}$)", r"\1+", text))
            if moment.tzinfo is None:
                if not is_local:
                    example = f"{moment.isoformat()}Z"
                    raise BadRequest(
                        f"the time {text} has no zone: write {example} for UTC, or an offset such as +08:00"
                    )
                moment = moment.astimezone()
            found = (moment - _EPOCH) // timedelta(microseconds=1) * 1_000
        except (ValueError, OverflowError, OSError):
            return None
    return found if 0 <= found <= TIME_NS_MAX else None


def as_datetime(time_ns: int) -> datetime:
    """``time_ns`` in UTC, rounded down to the microsecond."""
    return _EPOCH + timedelta(microseconds=time_ns // 1_000)


def seconds(value: T | timedelta) -> T | float:
    """A `timedelta` in seconds. Any other value is returned as it is, for the caller to check."""
    return value.total_seconds() if isinstance(value, timedelta) else value


def whole_seconds(value: T | timedelta) -> T | float:
    """A `timedelta` in seconds, as an `int` if it has no fraction. A `float` without one becomes an `int` too, and any
    other value is returned as it is.
    """
    found = seconds(value)
    return int(found) if isinstance(found, float) and found.is_integer() else found


def is_data_frame(value: object) -> bool:
    """Whether it is a table of pandas, Polars or Arrow. To iterate over one gives its columns, and not its rows."""
    return hasattr(value, "columns") and hasattr(value, "shape")
