"""A state machine with consumer groups."""

from __future__ import annotations

from dataclasses import dataclass, field

from lanyinglog.format.batch import encode_batch
from lanyinglog.format.ranges import RangeSet
from lanyinglog.format.results import Stored
from lanyinglog.machine.commands import (
    KIND_BATCH,
    KIND_GROUP,
    KIND_LEVEL,
    KIND_SETTLEMENT,
    KIND_TRANSACTION,
    encode_entry,
    join_transaction,
)
from lanyinglog.machine.feature_level import FeatureLevel, encode_level
from lanyinglog.machine.groups import Group, Settlement, encode_change, encode_settlements
from lanyinglog.machine.state_machine import Result, StateMachine
from lanyinglog.machine.transaction import Preconditions
from support.encoded_runs import OutgoingMessage, encode_run

MESSAGES = 12


@dataclass
class Log:
    """A log with `MESSAGES` messages and the group ``g``, which begins with the first."""

    machine: StateMachine = field(default_factory=StateMachine)
    level: int = FeatureLevel.KNOWN

    def __post_init__(self) -> None:
        self.give(KIND_LEVEL, encode_level(self.level, "1.0"))
        self.give(KIND_BATCH, _batch("orders", MESSAGES))
        self.give(KIND_GROUP, encode_change("create", "g", {"filters": ["orders"]}, 1))

    @property
    def group(self) -> Group:
        return self.machine.groups.table["g"]

    def give(self, kind: int, body: bytes) -> Result:
        [result] = self.machine.apply(self.machine.applied + 1, encode_entry(1, [(kind, body)])).results
        return result

    def settle(self, *ranges: tuple[int, int], failures: list[tuple[int, int, int]] | None = None) -> None:
        settlement = Settlement("g", self.group.number, RangeSet(ranges), failures=failures or [])
        assert isinstance(self.give(KIND_SETTLEMENT, encode_settlements([settlement])), Stored)

    def transact(self, *seqs: int, is_dead_letter: bool = False, number: int | None = None) -> Result:
        preconditions = Preconditions(
            [("g", number or self.group.number, seq) for seq in seqs], is_dead_letter
        ).encode()
        return self.give(KIND_TRANSACTION, join_transaction(preconditions, _batch("invoices", 1)))

    def open(self) -> set[int]:
        return {seq for seq in range(1, MESSAGES + 1) if self.group.is_open(seq)}


def _batch(topic: str, count: int) -> bytes:
    return encode_batch(bytes(16), 1, [encode_run(topic, [OutgoingMessage(b"x")] * count)])
