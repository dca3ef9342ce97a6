"""After healing, the topic index of every node must cover its whole log, without a damaged page."""

from __future__ import annotations

from collections import deque
from contextlib import suppress

from lanyinglog.log.topic_index.segment import SegmentDamaged
from lanyinglog.log.topic_index.time_slices import Steps
from simulator.cluster.node import Node
from simulator.final_checks.liveness import LivenessChecker
from simulator.history import Violation


def wait_until_indexed(liveness: LivenessChecker) -> None:
    """Reads every page, because only a read finds damage. Then waits for the indexers, and reads every page again."""

    def readable() -> list[Node]:
        return [node for node in liveness.healthy_nodes() if node.runs and not node.installing]

    # A file may have been damaged while it was being written, and no read finds that before it is a segment.
    begun = {steps for node in readable() for steps in _unfinished_writes(node)}
    liveness.within(
        "the index has ended the writes that it had begun",
        lambda: all(begun.isdisjoint(_unfinished_writes(node)) for node in readable()),
    )
    incarnations = {node.name: node.incarnation for node in readable()}
    for node in readable():
        _read_all_pages(node)
    liveness.within("all entries are indexed", lambda: not any(node.index.gaps() for node in readable()))
    for node in readable():
        _read_all_pages(node)
        # A node that has restarted meanwhile has forgotten which pages were found damaged.
        if incarnations.get(node.name) == node.incarnation and (gaps := node.index.gaps()):
            raise Violation("index is rebuilt", f"{node.name} has a damaged segment for {gaps}", ("node", node.name))


def _unfinished_writes(node: Node) -> list[Steps[None]]:
    return [write[1] for write in (*node.index._merges, node.index._backfill) if write is not None]


def _read_all_pages(node: Node) -> None:
    for segment in node.index.segments:
        segment._branches.clear()
        with suppress(SegmentDamaged):
            deque(segment.leaves(), maxlen=0)
