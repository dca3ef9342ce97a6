"""Reads a file of messages in JSON: one object on each line, or one array of them. No I/O."""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator

from lanyinglog.errors import BadBatch
from lanyinglog.format.json_lines import DECODER, LINE_BYTES_MAX, ForeignObject, Parsed, from_line, from_row
from lanyinglog.text.text_files import decode

ARRAY_BYTES_MAX = LINE_BYTES_MAX
"""An array is parsed whole, in memory."""
_AS_LINES = "write one object a line, as jq -c '.[]' does"

Located = tuple[str, Parsed]
"""A message, after its place in the file, such as ``line 3``."""


class JsonFile:
    """Parses the lines of a file as messages: one JSON object on each line, or one array of them.

    It raises `BadBatch`, in which ``as_payload`` is the way to publish a line as it is.
    """

    def __init__(self, as_payload: str) -> None:
        self._as_payload = as_payload
        self._number = 0
        self._is_array: bool | None = None
        self._array = bytearray()

    def feed(self, lines: Iterable[bytes]) -> Iterator[Located]:
        """Takes the next ``lines``, and yields the message on each, with its place. The lines of an array are kept
        until `end`.
        """
        for line in lines:
            self._number += 1
            if self._is_array is None and line.strip():
                self._is_array = line.lstrip().startswith(b"[")
                self._array += b"\n" * min(self._number - 1, ARRAY_BYTES_MAX)  # so that errors name the right line
            if self._is_array:
                self._array += line + b"\n"
                if len(self._array) > ARRAY_BYTES_MAX:
                    raise BadBatch(f"a JSON array may have {ARRAY_BYTES_MAX >> 20} MiB; for more, {_AS_LINES}")
            elif line.strip():
                yield f"line {self._number}", from_line(line, self._number, as_payload=self._as_payload)

    def end(self) -> list[Located]:
        """Returns the messages of a file that is one array, or none for any other. Call it at the end of the file."""
        if not self._is_array:
            return []
        try:
            rows = DECODER.decode(decode(bytes(self._array)))
        except json.JSONDecodeError as error:
            hint = f"; a file is one array, or else {_AS_LINES}" if error.msg == "Extra data" else ""
            where = f"line {error.lineno}, column {error.colno}"
            raise BadBatch(f"the JSON array is invalid or incomplete at {where}: {error.msg}{hint}") from error
        except (ValueError, RecursionError) as error:
            raise BadBatch(f"the JSON array can't be read: {error}") from error
        return [_element(row, number) for number, row in enumerate(rows, start=1)]


def _element(row: object, number: int) -> Located:
    where = f"element {number} of the array"
    try:
        return where, from_row(row)
    except ValueError as error:
        hint = ". To publish each element as it is: jq 'map({payload: .})'" if isinstance(error, ForeignObject) else ""
        raise BadBatch(f"{where} is not a message: {error}{hint}") from error
