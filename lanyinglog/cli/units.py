"""Ages, sizes and counts, as users type them and as commands print them."""

from __future__ import annotations

from lanyinglog.errors import ConfigError
from lanyinglog.text import values

_SECONDS = {"s": 1, "m": 60, "h": 3_600, "d": 86_400, "w": 7 * 86_400}
_UNIT_NAMES = {"s": "second", "m": "minute", "h": "hour", "d": "day", "w": "week"}
_BYTES = {"TB": 10**12, "GB": 10**9, "MB": 10**6, "kB": 10**3}


def parse_age(text: str, option: str = "--max-age") -> int:
    """Parses an age into seconds. It needs a unit, because a bare 7 is more likely days. Raises `ConfigError`."""
    seconds = values.parse_duration(text, needs_unit=True)
    if seconds is None or not seconds.is_integer():
        raise ConfigError(f"{option} must be a duration in whole seconds with a unit, as in 7d or 1h30m, not {text!r}")
    return int(seconds)


def parse_size(text: str, option: str = "--max-bytes") -> int:
    """Parses a size into bytes. Raises `ConfigError`."""
    if (size := values.parse_size(text)) is None:
        raise ConfigError(f"{option} must be a size such as 256MB or 1GiB, not {text!r}")
    return size


def parse_count(text: str) -> int:
    if (count := values.parse_count(text)) is None:
        raise ConfigError(f"--max-messages must be a number such as 5000 or 1M, not {text!r}")
    return count


def counted(count: int, noun: str) -> str:
    return f"1 {noun}" if count == 1 else f"{count:,} {noun}s"


def shown_age(seconds: int) -> str:
    unit = next(unit for unit in reversed(_SECONDS) if seconds % _SECONDS[unit] == 0)
    return f"{seconds // _SECONDS[unit]}{unit}"


def spelt_age(seconds: int) -> str:
    """With its unit as a word, because 6m may be meant as months."""
    shown = shown_age(seconds)
    return counted(int(shown[:-1]), _UNIT_NAMES[shown[-1]])


def shown_size(size: int | None) -> str | None:
    if size is None:
        return None
    for unit in _BYTES:
        if size >= _BYTES[unit]:
            return f"{size / _BYTES[unit]:.4g}{unit}"
    return f"{size}B"
