"""A position in several logs, as text: ``main:16@3f2a91c0,quotes:7@91aa02bc``.

Clients' ``place``, the command line's ``--from`` and the ids of server-sent events share this notation. Each part is a
log's name and a position in it (`format.lineage`), whose era may be absent. ``main`` comes first, the others by name.

A position in ``main`` alone has no name, so one that was saved before any other log existed keeps its meaning. A log
that a position lacks was created later, and is read from its first message.
"""

from __future__ import annotations

import re
from collections.abc import Mapping

from lanyinglog.errors import BadRequest
from lanyinglog.format.lineage import SEQ_MAX, Era, Lineage

_MAIN = "main"
_LOGS_MAX = 32
LOG_PATTERN = r"[a-z][a-z0-9-]{0,31}(\.[0-9]{1,2})?"
_PART = re.compile(rf"(?:(?P<log>{LOG_PATTERN}):)?(?P<seq>[0-9]{{1,19}})(?:@(?P<era>[0-9a-f]{{8}}))?")


def names_logs(text: str) -> bool:
    """Whether ``text`` is meant as a position with the names of logs, and not as a seq or a time."""
    return re.match(rf"{LOG_PATTERN}:", text) is not None


def parse_positions(text: str, *, seq_min: int = 1) -> dict[str, tuple[int, Lineage]]:
    """Parses a position in one or more logs into each log's seq and partial lineage. Raises `BadRequest`.

    ``seq_min`` is 1 where a position is the next seq to read, and 0 where it is the last that was read.
    """
    if text == "0" and seq_min:
        raise BadRequest("0 is not a position, because seqs begin at 1")
    parts = text.split(",", _LOGS_MAX - 1)
    positions: dict[str, tuple[int, Lineage]] = {}
    for part in parts:
        found = _PART.fullmatch(part)
        if found is None or not seq_min <= int(found["seq"]) <= SEQ_MAX or (len(parts) > 1 and not found["log"]):
            raise BadRequest(
                f"{text!r:.99} is not a position: write SEQ@ERA, such as 16@3f2a91c0, or for several logs"
                " main:16@3f2a91c0,quotes:7@91aa02bc"
            )
        log = found["log"] or _MAIN
        if log in positions:
            raise BadRequest(f"the position names the log {log} twice")
        positions[log] = int(found["seq"]), (Era(int(found["era"], 16), 1),) if found["era"] else ()
    return positions


def format_positions(positions: Mapping[str, str]) -> str:
    """Joins each log's ``SEQ@ERA`` or ``SEQ`` into one position, such as ``main:16,quotes:7``. One in ``main`` alone
    has no name.
    """
    if len(positions) == 1 and _MAIN in positions:
        return positions[_MAIN]
    return ",".join(f"{log}:{positions[log]}" for log in sorted(positions, key=lambda log: (log != _MAIN, log)))
