"""What the workloads with conditions share: clients whose lanes race, and reads and writes of rows that are recorded.

A row's value begins with the random id of its write, so the checkers know which write a stored change belongs to.
"""

from __future__ import annotations

import secrets
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any

import trio

import lanyinglog
from lanyinglog.errors import Conflict, LanyingError, Outcome
from lanyinglog.format.tables import Row
from suite.client_session import OPERATION_S_MAX, Session

LIFE_S = (5.0, 30.0)

Step = Callable[[Session, lanyinglog.Client], Awaitable[None]]


async def race(session: Session, step: Step) -> None:
    """Repeats ``step`` in each lane until the run stops. The lanes share a client, which is replaced now and then."""
    while not session.stopping:
        connecting = lanyinglog.connect(session.server_list(), timeout=OPERATION_S_MAX)
        async with connecting as client, trio.open_nursery() as nursery:
            ends = trio.current_time() + session.rng.uniform(*LIFE_S)
            for lane in session.lanes:
                nursery.start_soon(_repeat_until, lane, client, step, ends)


async def _repeat_until(session: Session, client: lanyinglog.Client, step: Step, ends: float) -> None:
    while trio.current_time() < ends and await session.pace_together():
        await step(session, client)


async def read(
    session: Session, client: lanyinglog.Client, table: str, keys: Sequence[str], *, linearizable: bool
) -> dict[str, Row] | None:
    """Reads rows at one seq, and records them. None if that fails, which proves nothing.

    A linearizable read names no option, so that the client's defaults are what is checked.
    """
    options = {} if linearizable else {"linearizable": False}
    began = session.now()
    try:
        rows = await _by_any_call(session, client.table(table), keys, options)
    except LanyingError:
        return None
    seen = {key: [rows[key].seq, rows[key].text] if key in rows else [0, ""] for key in keys}
    record_read(session, began, table, seen, linearizable=linearizable)
    return rows


async def _by_any_call(
    session: Session, table: lanyinglog.Table, keys: Sequence[str], options: Mapping[str, bool]
) -> dict[str, Row]:
    """Reads several rows with ``get_many``, and a single one also with ``get`` or ``scan``."""
    call = session.rng.choice(("get", "get_many", "scan"))
    if call == "get_many" or len(keys) > 1:
        return await table.get_many(keys, **options)
    (key,) = keys
    if call == "scan":
        return {row.key: row async for row in table.scan(key, **options)}
    row = await table.get(key, **options)
    return {} if row is None else {key: row}


def record_read(session: Session, began: int, table: str, seen: Mapping[str, list[Any]], **more: Any) -> None:
    """Records a read that has just ended. ``seen`` has the seq and the text of each key, and seq 0 for no row."""
    line = {"f": "rows", "w": session.lane, "t0": began, "t1": session.now(), "table": table, "rows": seen}
    session.record(line | more)
    session.counters.read += sum(seq > 0 for seq, _ in seen.values())


def seq_of(rows: Mapping[str, Row], key: str) -> int:
    """The seq for a condition on that row."""
    return rows[key].seq if key in rows else 0


class Write:
    """One attempt to set rows to ``values``, if the rows in ``required`` have those seqs. ``more`` is recorded too."""

    def __init__(self, table: str, values: Mapping[str, object], required: Mapping[str, int], **more: Any) -> None:
        identity = secrets.token_hex(8)
        self.required = required
        self.values = {key: f"{identity} {value}" for key, value in values.items()}
        self.first_seq = 0
        """The caller sets it if the write is acknowledged."""
        self._line = {"table": table, "id": identity, "if": required, "set": self.values, **more}

    @contextmanager
    def recorded(self, session: Session) -> Iterator[None]:
        """Records the outcome of the block, also if it is cancelled. The product's errors end here."""
        began = session.now()
        outcome: dict[str, Any] = {"r": "info"}
        try:
            yield
            if self.first_seq:
                outcome = {"r": "ok", "seq": self.first_seq}
        except Conflict as conflict:
            outcome = {"r": "fail", "e": conflict.code, "conflict": [[*self.required][conflict.position], conflict.seq]}
        except LanyingError as error:
            outcome = {"r": "fail" if error.outcome is Outcome.DEFINITE else "info", "e": error.code}
        finally:
            session.counters.operations[outcome["r"]] += 1
            session.record({"f": "write", "w": session.lane, "t0": began, "t1": session.now(), **self._line, **outcome})
