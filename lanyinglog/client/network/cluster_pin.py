"""Keeps a client with one cluster and one history of it, whatever its addresses lead to. No I/O."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from lanyinglog.client.network.failures import ConnectionLost, FailureKind
from lanyinglog.client.network.node_table import SERVERS_MAX
from lanyinglog.format.lineage import Lineage, continues, has_split
from lanyinglog.net.address import Address
from lanyinglog.wire.replies import Welcome


class PinRefusal(NamedTuple):
    kind: FailureKind
    why: str

    def error_for(self, address: Address) -> ConnectionLost:
        return ConnectionLost(f"{address} {self.why}", self.kind)


ENDED_ERA = PinRefusal(FailureKind.DIVERGED, "is in an era that a takeover has ended")
RIVAL_ERA = PinRefusal(FailureKind.DIVERGED, "has another history of this cluster, from a second takeover or restore")


class ClusterPin:
    """Pins a client to the cluster of the first server that answers."""

    def __init__(self) -> None:
        self.cluster: str | None = None
        self._lineage: Lineage = ()
        self._holders: set[tuple[Address, str]] = set()  # up to `SERVERS_MAX` nodes that have answered with it
        self.own_lineage: Callable[[], Lineage] = tuple
        """Returns the lineage of the node in which this client runs, if any. Other clients may follow a cluster that
        was set up anew."""

    def accepts(self, welcome: Welcome, address: Address | None = None) -> bool:
        """Whether the server that sent ``welcome`` belongs to the pinned cluster.

        The user's list may mix two clusters by mistake. A cluster restored from a backup of the pinned one replaces it
        permanently. So does a takeover, although it keeps the name. Of two takeovers of one era, the first seen stays.
        But a node that had the known history at this ``address``, and now has another, was restored again. Its name
        counts too, because one address may lead to both sites of two takeovers.
        """
        lineage = welcome.lineage
        node = None
        if address and lineage:
            node = (address, welcome.node)
        if node in self._holders and has_split(lineage, self._lineage):
            self.cluster, self._lineage = welcome.cluster, ()
        if self.cluster is None or continues(self._lineage or lineage[:1], lineage):
            self.cluster = welcome.cluster
        if welcome.cluster != self.cluster or continues(lineage, self._lineage) or has_split(lineage, self._lineage):
            return False
        if lineage and lineage != self._lineage:
            self._lineage, self._holders = lineage, set()
        if node and len(self._holders) < SERVERS_MAX:
            self._holders.add(node)
        return True

    def is_unrelated(self, welcome: Welcome) -> bool:
        """Whether ``welcome`` is of another cluster. Names alone can't tell: staging may have that of production."""
        if self._lineage and welcome.lineage and self._lineage[0] != welcome.lineage[0]:
            return True
        return welcome.cluster != self.cluster

    def refusal(self, welcome: Welcome, address: Address | None = None) -> PinRefusal | None:
        """Says why the server that sent ``welcome`` is not accepted. None if it is."""
        own = {era.id for era in self.own_lineage()}
        if own and welcome.lineage and own.isdisjoint(era.id for era in welcome.lineage):
            return PinRefusal(FailureKind.OTHER_CLUSTER, "keeps another log than this node")
        if self.accepts(welcome, address):
            return None
        if welcome.cluster != self.cluster:
            return PinRefusal(FailureKind.OTHER_CLUSTER, f"belongs to cluster {welcome.cluster}, not to {self.cluster}")
        if continues(welcome.lineage, self._lineage):
            return ENDED_ERA
        return RIVAL_ERA
