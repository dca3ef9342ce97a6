"""Checks that `doctor` would report no healthy node: as of one entry, all nodes have the same checksums of state."""

from __future__ import annotations

from lanyinglog.errors import Busy, CorruptEntry
from lanyinglog.format.comparison import StateChecksum
from lanyinglog.log.state_checksum import StateScan, is_replaced
from simulator.checkers.node_view import NodeView
from simulator.history import Violation

ENTRIES_APART = 7
"""It has no factor in common with the distances of checkpoints."""


class StateChecksumAudit:
    def __init__(self) -> None:
        self._first: dict[tuple[int, int], tuple[str, StateChecksum]] = {}

    def applied(self, node: NodeView, history: int) -> None:
        """``node`` has applied an entry. ``history`` tells a restored log from the one before it."""
        applier = node.core.applier
        index = applier.machine.applied
        if index % ENTRIES_APART or is_replaced(applier, node.store):
            return
        if applier.machine.compaction.hidden_seq > applier.tail.last_seq:  # the tail gets this entry only afterwards
            return
        try:
            with node.store.long_read() as tables:
                scan = StateScan(applier, tables)
                while scan.result is None:
                    scan.read_slice()
        except (Busy, CorruptEntry):  # it is catching up, or has met damage
            return
        name, expected = self._first.setdefault((history, index), (node.name, scan.result))
        if scan.result != expected:
            detail = f"{node.name} has {scan.result}, but {name} had {expected}"
            raise Violation("state-machine safety", detail, ("entry", index))
