"""The audit trail of a log, as replicated state: who has asked for which administrative change, and its outcome.

Records are not messages. So they take no seq, reach no subscriber, pass on a full disk, and can't be purged. Retention
takes only their ``personal`` arguments, because it must erase a person's name everywhere.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections import defaultdict
from collections.abc import Iterator, Mapping
from typing import NamedTuple

from lanyinglog.errors import BadRequest, ProtocolError
from lanyinglog.format import codec
from lanyinglog.machine.state_part import ApplyContext

RECORDS_MAX = 10_000
BEGUN = "begun"


class AuditedChange(NamedTuple):
    """An administrative change that somebody has asked for. ``via`` is the process that has named ``by``, or empty.
    Both kinds of arguments are JSON objects.
    """

    operation: str
    by: str
    address: str
    via: str
    arguments: str
    personal: str

    def encode(self) -> bytes:
        return codec.pack(list(self))


class AuditRecord(NamedTuple):
    change: AuditedChange
    entry: int
    timestamp: int
    outcome: str


def encode_outcome(number: int, outcome: str) -> bytes:
    return codec.pack([number, outcome])


class _OperationRecords:
    """The numbers of one operation's records. Callers are kept in order, so that `apply` need not scan them."""

    def __init__(self) -> None:
        self.count = 0
        self._numbers: dict[str, list[int]] = {}  # by caller, oldest first
        self._ranks: list[tuple[int, int, str]] = []  # sorted

    def _rank(self, by: str) -> tuple[int, int, str]:
        return len(self._numbers[by]), -self._numbers[by][0], by

    def add(self, by: str, number: int) -> None:
        if by in self._numbers:
            del self._ranks[bisect_left(self._ranks, self._rank(by))]
        self._numbers.setdefault(by, []).append(number)
        insort(self._ranks, self._rank(by))
        self.count += 1

    def pop(self) -> int:
        """Removes and returns the oldest number among those of the most frequent callers."""
        _, _, by = self._ranks.pop()
        number = self._numbers[by].pop(0)
        if self._numbers[by]:
            insort(self._ranks, self._rank(by))
        else:
            del self._numbers[by]
        self.count -= 1
        return number


class AuditTrail:
    def __init__(self) -> None:
        self.records: dict[int, AuditRecord] = {}
        """By number, oldest first."""
        self._operations: defaultdict[str, _OperationRecords] = defaultdict(_OperationRecords)
        self._personal: dict[int, None] = {}  # the records that have personal arguments, oldest first
        self._changed: set[int] = set()

    def __iter__(self) -> Iterator[int]:
        return iter(self.records)

    def record(self, body: bytes, at: ApplyContext) -> int:
        """Applies an `AuditedChange` or an outcome, and returns the number of its record."""
        try:
            values = codec.unpack(body)
        except ProtocolError as error:
            raise BadRequest(f"malformed audit record: {error}") from error
        types = list(map(type, values)) if type(values) is list else []
        if types == [int, str]:
            number: int = values[0]
            if number not in self.records:
                raise BadRequest(f"there is no audit record {number}")
            self.records[number] = self.records[number]._replace(outcome=values[1])
        elif types == [str] * len(AuditedChange._fields):
            number = next(reversed(self.records), 0) + 1
            if len(self.records) >= RECORDS_MAX:
                self._evict()
            self._add(number, AuditRecord(AuditedChange(*values), at.entry, at.timestamp, BEGUN))
        else:
            raise BadRequest("malformed audit record")
        self._changed.add(number)
        return number

    def _add(self, number: int, record: AuditRecord) -> None:
        self.records[number] = record
        self._operations[record.change.operation].add(record.change.by, number)
        if record.change.personal != "{}":
            self._personal[number] = None

    def _evict(self) -> None:
        """Drops a record of the most frequent operation's most frequent caller, so that a loop displaces only its own.

        Ties must not depend on the order of a dict, which differs after a restart.
        """
        operation = max(self._operations, key=lambda name: (self._operations[name].count, name))
        number = self._operations[operation].pop()
        del self.records[number]
        self._personal.pop(number, None)
        self._changed.add(number)

    def erase_personal(self, first_index: int) -> None:
        """Erases the personal arguments of the records whose entries precede ``first_index``. Call it after a trim."""
        while self._personal and self.records[number := next(iter(self._personal))].entry < first_index:
            record = self.records[number]
            self.records[number] = record._replace(change=record.change._replace(personal="{}"))
            del self._personal[number]
            self._changed.add(number)

    def take_changes(self) -> Mapping[bytes, bytes | None]:
        changed, self._changed = {number: self.records.get(number) for number in sorted(self._changed)}, set()
        return {
            number.to_bytes(8): None if record is None else codec.pack([list(record.change), *record[1:]])
            for number, record in changed.items()
        }

    def load(self, rows: Mapping[bytes, bytes]) -> None:
        for key in sorted(rows):
            change, *rest = codec.unpack(rows[key])
            self._add(int.from_bytes(key), AuditRecord(AuditedChange(*change), *rest))
