"""Parses the values of settings. Each parser takes the key and the value as given, and raises `ConfigError`."""

from __future__ import annotations

import re
from collections.abc import Callable
from pathlib import Path
from typing import Any

from lanyinglog.errors import ConfigError
from lanyinglog.net.address import Address, parse_listen_address
from lanyinglog.text.values import parse_count, parse_duration, parse_size

OFF = "off"
"""As the value of an address, it overrides one from an earlier source."""
LOG_FORMATS = ("auto", "text", "json")
_ORIGIN = re.compile(r"https?://[A-Za-z0-9.-]+(:[0-9]{1,5})?|https?://\[[0-9A-Fa-f:]+\](:[0-9]{1,5})?")
_CLUSTER = re.compile(r"[A-Za-z0-9._-]{1,64}")


def parse_path(key: str, value: Any) -> Path:
    if not isinstance(value, str | Path) or not str(value):
        raise ConfigError(f"{key} must be a path, not {value!r}")
    return Path(value).expanduser()


def parse_address_or_off(key: str, value: Any) -> Address | None:
    return None if value == OFF else parse_listen_address(key, value)


def parse_cluster(key: str, value: Any) -> str:
    if not isinstance(value, str) or not _CLUSTER.fullmatch(value):
        raise ConfigError(f"{key} must be 1 to 64 of A-Z a-z 0-9 . _ -, not {value!r}")
    return value


def _kind_of(key: str) -> tuple[Callable[[str], float | None], str]:
    """The parser for a number with a unit, and an example. A key's name says what it measures."""
    if "bytes" in key:
        return parse_size, "64MiB"
    return (parse_duration, "500ms") if key.endswith(("_s", "_s_max")) else (parse_count, "10k")


def _as_number(key: str, value: Any) -> float | None:
    try:
        return float(value)
    except (TypeError, ValueError):
        return _kind_of(key)[0](value) if isinstance(value, str) else None


def parse_number(key: str, value: Any) -> float:
    if (number := _as_number(key, value)) is None:
        raise ConfigError(f"{key} must be a number, not {value!r}; it may have a unit, as in {_kind_of(key)[1]}")
    if isinstance(value, bool) or not 0 < number < float("inf"):
        raise ConfigError(f"{key} must be a number above 0, not {value!r}")
    return number


def parse_whole_number(key: str, value: Any) -> int:
    if (number := parse_number(key, value)) != int(number):
        raise ConfigError(f"{key} must be a whole number, not {value!r}")
    return int(number)


def parse_seconds(key: str, value: Any, *, most: int) -> float:
    number = _as_number(key, value)
    if number is None or isinstance(value, bool) or not 0 <= number <= most:
        raise ConfigError(f"{key} must be 0 to {most} seconds, not {value!r}")
    return number


def parse_hops(key: str, value: Any) -> int:
    if not re.fullmatch("[0-9]", str(value)):
        raise ConfigError(f"{key} must be the number of your proxies in front of the web port, 0 to 9, not {value!r}")
    return int(value)


def parse_log_format(key: str, value: Any) -> str:
    if value not in LOG_FORMATS:
        raise ConfigError(f"{key} must be {', '.join(LOG_FORMATS[:-1])} or {LOG_FORMATS[-1]}, not {value!r}")
    return str(value)


def parse_origins(key: str, value: Any) -> tuple[str, ...]:
    found = [origin.strip().lower() for origin in value.split(",")] if isinstance(value, str) else value
    for origin in found if isinstance(found, list) else [value]:
        if not isinstance(origin, str) or not _ORIGIN.fullmatch(origin):
            raise ConfigError(
                f"{key} must name origins such as http://localhost:5173, without a path, not {origin!r:.99}"
            )
    return tuple(map(str.lower, found))


def parse_switch(key: str, value: Any) -> bool:
    spellings = {"true": True, "1": True, "yes": True, "false": False, "0": False, "no": False, "": False}
    answer = spellings.get(str(value).lower())
    if answer is None:
        raise ConfigError(f"{key} must be true or false, not {value!r}")
    return answer
