"""Planted defects in the way in which a leader confirms a linearizable read."""

from __future__ import annotations

from collections.abc import Sequence

from lanyinglog.raft.read_index import ReadIndex, Witness
from lanyinglog.raft.replica import Replica
from simulator.defects import Change, defect

_begin = ReadIndex.__init__


@defect("a node that asks counts for the leader, whatever its term", caught_by=["linearizable reads"])
def reads_count_an_asker_of_any_term() -> Sequence[Change]:
    def begin(self: ReadIndex, replica: Replica, witness: Witness | None = None) -> None:
        if witness is not None:
            witness = witness._replace(term=replica.engine.term)
        _begin(self, replica, witness)

    return [(ReadIndex, "__init__", begin)]


@defect("a node that asks makes a majority with the leader, however many vote", caught_by=["linearizable reads"])
def reads_count_an_asker_as_a_majority() -> Sequence[Change]:
    def begin(self: ReadIndex, replica: Replica, witness: Witness | None = None) -> None:
        _begin(self, replica, witness)
        if witness is not None and witness.term == replica.engine.term:
            self._confirmed |= replica.guard.voters

    return [(ReadIndex, "__init__", begin)]


@defect("a node names the term that it had before the read arrived", caught_by=["linearizable reads"])
def reads_name_an_earlier_term() -> Sequence[Change]:
    of = Witness.of
    earlier: dict[str, Witness | None] = {}

    def remembered(replica: Replica) -> Witness | None:
        present = of(replica)
        witness = earlier.get(replica.node, present)
        earlier[replica.node] = present
        return witness

    return [(Witness, "of", remembered)]
