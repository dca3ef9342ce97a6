"""Planted defects in eras, which distinguish a restored log from the one that was backed up."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from lanyinglog.client.consumer import cursor as cursor_module
from lanyinglog.client.consumer.cursor import Cursor
from lanyinglog.client.producer import sequencer as producer_module
from lanyinglog.client.producer.sequencer import Sequencer
from lanyinglog.errors import Rewound
from lanyinglog.format.lineage import Era, Lineage, shared_with
from lanyinglog.log.core import LogCore
from lanyinglog.machine import eras
from lanyinglog.machine.commands import KIND_ERA, parse_entry
from lanyinglog.machine.eras import Eras
from lanyinglog.machine.members import Members
from simulator.defects import Change, defect


@defect("a restore begins no era", caught_by=["a restore is reported", "P9 liveness"])
def restore_without_era() -> Sequence[Change]:
    """Clients may refuse the restored cluster as a foreign one, and never finish."""
    original = eras.first_entries

    def first_entries(id: int, members: Members, **named: Any) -> list[bytes]:
        entries = original(id, members, **named)
        return [entry for entry in entries if parse_entry(entry).commands[0][0] != KIND_ERA]

    return [(eras, "first_entries", first_entries)]


@defect("a restored cluster continues the terms of the old one", caught_by=["log matching"])
def terms_go_on() -> Sequence[Change]:
    return [(eras, "first_term", lambda before, id: before + 1)]


@defect("the eras are missing from the checkpoint", caught_by=["a restore is reported"])
def eras_not_in_checkpoint() -> Sequence[Change]:
    return [(Eras, "take_changes", lambda self: {})]


@defect("Welcome announces only the first era of the log", caught_by=["a restore is reported", "P9 liveness"])
def welcome_tells_the_old_era() -> Sequence[Change]:
    """Clients may refuse the restored cluster as a foreign one, and never finish."""
    return [(LogCore, "announced_eras", property(lambda self: self.applier.machine.lineage[:1]))]


@defect(
    "a client that has joined a log before its first era compares nothing later", caught_by=["a restore is reported"]
)
def first_era_unknown() -> Sequence[Change]:
    def compare(known: Lineage | None, told: Lineage) -> int | None:
        return shared_with(known or None, told)

    return [(cursor_module, "shared_with", compare), (producer_module, "shared_with", compare)]


@defect("positions are compared by their seq alone", caught_by=["a restore is reported"])
def places_without_era() -> Sequence[Change]:
    original = cursor_module.parse_position

    def parse_position(text: str) -> tuple[int, tuple[Era, ...]]:
        return original(text)[0], ()

    return [(cursor_module, "parse_position", parse_position)]


@defect("a subscriber continues in a restored log as if it were the old one", caught_by=["a restore is reported"])
def reads_on_in_silence() -> Sequence[Change]:
    original = Cursor.joins

    def joins(self: Cursor, lineage: Lineage | None) -> bool:
        through = self.through
        try:
            return original(self, lineage)
        except Rewound:
            self.through = through
            return True

    return [(Cursor, "joins", joins)]


@defect(
    "a producer takes a restored log for the old one, and insists on its batch numbers",
    caught_by=["a producer continues"],
)
def numbers_outlive_a_restore() -> Sequence[Change]:
    original = Sequencer.joins

    def joins(self: Sequencer[Any], lineage: Lineage | None) -> bool:
        try:
            return original(self, lineage)
        finally:
            self._log_replaced = False

    return [(Sequencer, "joins", joins)]
