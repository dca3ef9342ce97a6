"""The scenarios in which a subscription or a new group is given a start that would skip messages, and refuses it.

Each then gives a valid start, so that a driver that fails for any reason does not pass.
"""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

from acceptance.assertions import require
from acceptance.contract.cell import Cell
from acceptance.contract.driver import Line

BEYOND = 10_000_000
"""All cells together publish far fewer messages to the log that they share."""


async def _prepare(cell: Cell) -> int:
    """Publishes "coffee" and then "tea", and returns the seq of "tea"."""
    await cell.connect()
    cell.added += ["coffee", "tea"]
    await cell.backend.client.publish(cell.name, "coffee")
    return (await cell.backend.client.publish(cell.name, "tea")).seq


async def _refusal(cell: Cell, **start: object) -> Line:
    await _start(cell, **start)
    await cell.until(lambda: cell.end or cell.received, f"{start} is not refused")
    require(not cell.received, f"{start} is accepted, and has yielded {cell.received}")
    require("error" in cell.end, f"{start} has ended the stream without an error")
    return cell.end["error"]


async def _start(cell: Cell, **start: object) -> None:
    if cell.role == "worker":
        await cell.work(**start)
    else:
        cell.end = None
        await cell.do("subscribe", name=cell.name, **start)


async def _require_first(cell: Cell, expected: str, **start: object) -> None:
    await _start(cell, **start)
    await cell.receive(expected)
    require(cell.received[0] == expected, f"{start} has begun with {cell.received[0]!r} instead of {expected!r}")


async def start_beyond_end(cell: Cell) -> None:
    seq = await _prepare(cell)
    error = await _refusal(cell, start_seq=seq + BEYOND)
    require(error.get("code") == "rewound", f"a start beyond the end has failed with {error}")
    await _require_first(cell, "tea", start_seq=seq)


async def zoneless_start(cell: Cell) -> None:
    await _prepare(cell)
    yesterday = datetime.now(UTC).replace(microsecond=0) - timedelta(days=1)
    error = await _refusal(cell, start_at=yesterday.replace(tzinfo=None).isoformat())
    require("zone" in error["message"], f"a time without a zone has failed with {error}")
    await _require_first(cell, "coffee", start_at=yesterday.isoformat())
