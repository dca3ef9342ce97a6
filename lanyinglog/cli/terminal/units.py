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
    size = values.parse_size(text)
    if size is None:
        raise ConfigError(f"{option} must be a size such as 256MB or 1GiB, not {text!r}")
    return size


def parse_count(text: str) -> int:
    """Parses the value of ``--max-messages``. Raises `ConfigError`."""
    count = values.parse_count(text)
    if count is None:
        raise ConfigError(f"--max-messages must be a number such as 5000 or 1M, not {text!r}")
    return count


def counted(count: int, noun: str) -> str:
    """Returns ``count`` with ``noun`` in the singular or plural, such as ``1 topic`` or ``2,000 topics``."""
    if count == 1:
        return f"1 {noun}"
    return f"{count:,} {noun}s"


def shown_age(seconds: int) -> str:
    """An age in the largest unit that divides it, such as ``36h``."""
    unit = next(unit for unit in reversed(_SECONDS) if seconds % _SECONDS[unit] == 0)
    return f"{seconds // _SECONDS[unit]}{unit}"


def spelt_age(seconds: int) -> str:
    """An age with its unit as a word, because 6m may be meant as months."""
    shown = shown_age(seconds)
    return counted(int(shown[:-1]), _UNIT_NAMES[shown[-1]])


def shown_size(size: int | None) -> str | None:
    """A size in decimal units, with at most four digits, such as ``1.5MB``."""
    if size is None:
        return None
    for unit in _BYTES:
        if size >= _BYTES[unit]:
            return f"{size / _BYTES[unit]:.4g}{unit}"
    return f"{size}B"
