"""Objects and arrays inside a JSON message, which become its payload.

They are stored without whitespace. Numbers keep their spelling, because a float would turn 1.10 into 1.1, and drop the
last digits of a long decimal.
"""

from __future__ import annotations

import json
import secrets

import msgspec

_MARK = secrets.token_hex(16)
"""`json` can't write raw text. So it writes a number as a string between marks, which no input can contain."""


class _Spelt(msgspec.Struct, frozen=True):
    text: str


def parse_number(text: str) -> object:
    """Parses a JSON number as a float, or keeps its text if a float would change its spelling. It is the
    ``parse_float`` of JSON that is passed to `encode`.
    """
    return value if repr(value := float(text)) == text else _Spelt(text)


_ENCODER = json.JSONEncoder(
    ensure_ascii=False, allow_nan=False, separators=(",", ":"), default=lambda number: f"{_MARK}<{number.text}>{_MARK}"
)


def encode(value: object, name: str) -> str:
    """``value``, which is the field ``name``, as JSON. Raises `ValueError`."""
    try:
        return _ENCODER.encode(value).replace(f'"{_MARK}<', "").replace(f'>{_MARK}"', "")
    except ValueError:
        raise ValueError(f"{name} has NaN or Infinity, which JSON does not allow") from None
    except RecursionError:
        raise ValueError(f"{name} is nested too deeply") from None
