"""Turns increments into puts, for one round of the gate.

Many increments of a row share an entry, so a sum builds on batches that are only queued. That is right if the state
machine stores those whenever it stores this one:

1. They are of the same round, so they time out together, and leave the queue in order.
2. Each is the next batch of its producer, and so is no retry. It is no transaction, whose jobs may be settled already.
3. No other pending command writes the row.

Otherwise the batch waits for a later round. Only an applied value refuses a batch.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Hashable, Mapping
from typing import Literal, NamedTuple

from lanyinglog.errors import BadRequest
from lanyinglog.format.batch import (
    BatchView,
    RunParts,
    encode_batch,
    encode_body,
    pack_headers,
    parse_batch,
    with_owner,
    wrap_body,
)
from lanyinglog.format.conditions import Refusal, RefusalReason
from lanyinglog.format.increments import HEADER_BYTES_MAX, NUMBERS, Increment, number_in
from lanyinglog.format.tables import changes_in, split_run, table_of
from lanyinglog.log.applier import Applier
from lanyinglog.log.conditions.pending_writes import PendingWrites, ids_of
from lanyinglog.log.tables.applied import GetQuery

RowName = tuple[str, bytes]


class NumberRow(NamedTuple):
    """A table row that holds a number, before or after an increment. ``seq`` is that of the applied row from which
    ``number`` was computed. The ``headers`` are packed.
    """

    number: int | None
    headers: bytes
    seq: int


Sums = dict[RowName, list[NumberRow]]
"""Each row after each of a batch's increments."""


class RoundSums:
    """The rows as they will be once the batches that this round has queued are applied."""

    def __init__(self, applier: Applier, pending: PendingWrites) -> None:
        self._applier, self._pending = applier, pending
        self._queued: dict[RowName, NumberRow] = {}
        self._certain = Counter[Hashable]()  # by row and by producer, the pending writes that are sure to be stored
        self._awaited: set[RowName] = set()

    def verdict(self, increments: Mapping[int, Increment]) -> Sums | Refusal | Literal[False]:
        """Computes the sums of a batch's ``increments``, or its refusal. Returns False if the batch has to wait. Later
        ones then leave its rows alone, or those might never all be free.
        """
        names = [increment.row for increment in increments.values()]
        if all(name not in self._awaited and self._pending.count(name) == self._certain[name] for name in names):
            found = self._add(increments)
            if not isinstance(found, Refusal) or increments[found.position].row not in self._queued:
                return found
        self._awaited.update(names)
        return False

    def _add(self, increments: Mapping[int, Increment]) -> Sums | Refusal:
        sums: Sums = {}
        for position, increment in increments.items():
            earlier = sums.setdefault(name := increment.row, [])
            number, headers, seq = earlier[-1] if earlier else self._queued.get(name) or self._applied(*name)
            if number is None:
                return Refusal(RefusalReason.NO_NUMBER, position, seq)
            if len(headers) > HEADER_BYTES_MAX:
                return Refusal(RefusalReason.LARGE_HEADERS, position, seq)
            if increment.min is not None and number + increment.by < increment.min:
                return Refusal(RefusalReason.CHANGED, position, seq)
            if number + increment.by not in NUMBERS:
                return Refusal(RefusalReason.OVERFLOW, position, seq)
            earlier.append(NumberRow(number + increment.by, headers, seq))
        return sums

    def _applied(self, table: str, key: bytes) -> NumberRow:
        for row in self._applier.tables.read(GetQuery(table, [key])).rows:
            return NumberRow(number_in(row.value), pack_headers(row.headers) if row.headers else b"", row.seq)
        return NumberRow(0, b"", 0)

    def note_queued(self, batch: BatchView, sums: Sums) -> None:
        """Lets later batches of this round build on ``sums``, if ``batch`` is sure to be stored. Call it for each
        command that takes the number of ``batch``, before that joins the pending writes.
        """
        machine, earlier = self._applier.machine, self._certain[batch.producer, batch.sender]
        key, alias = batch.idempotency_key, batch.alias
        if (
            self._pending.count((batch.producer,)) == earlier
            and not any(map(self._pending.count, ids_of(key, alias)))
            and machine.producers.surely_accepts(batch.producer, batch.sender, batch.number - earlier, key, alias)
            and not (machine.logs.is_active and machine.logs.refusal([run.topic for run in batch.runs]))
        ):
            self._certain[batch.producer, batch.sender] += 1
            for name, rows in sums.items():
                self._queued[name] = rows[-1]
                self._certain[name] += len(rows)


def check_placeholders(batch: BatchView, increments: Mapping[int, Increment]) -> None:
    """Raises `BadRequest` unless the changes to each incremented row are exactly the placeholders."""
    wanted: dict[RowName, list[bytes]] = {}
    for increment in increments.values():
        wanted.setdefault(increment.row, []).append(increment.placeholder)
    found: dict[RowName, list[bytes]] = {name: [] for name in wanted}
    for run in changes_in(batch):
        for key, value in zip(run.keys, run.values, strict=True):
            if (run.table, key) in found:
                found[run.table, key].append(value)
    for (table, key), values in found.items():
        if values != wanted[table, key]:
            raise BadRequest(f"a batch that increments the row {key.decode()!r} of {table} can't also put or delete it")


def with_sums(batch: BatchView, sums: Sums) -> bytes:
    """``batch`` as the log stores it: with ``sums`` for its placeholders, and without conditions."""
    left = {name: iter(rows) for name, rows in sums.items()}
    runs: list[bytes | RunParts] = []
    for run in batch.runs:
        if (table := table_of(run.topic)) is None:
            runs.append(batch.encoded[run.start : run.stop])
            continue
        changes = split_run(table, batch.encoded, run.start, run.stop, run.count)
        values, headers = list(changes.values), list(changes.headers)
        for at, key in enumerate(changes.keys):
            if (table, key) in left:
                row = next(left[table, key])
                values[at], headers[at] = str(row.number).encode(), row.headers
        runs.append(wrap_body(run.topic, run.count, encode_body(values, changes.keys, headers, list(map(len, values)))))
    encoded = encode_batch(batch.producer, batch.number, runs)
    return with_owner(parse_batch(encoded), batch.sender).encoded if batch.sender else encoded
