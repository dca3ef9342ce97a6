"""Fences a survivor's log during a takeover, and serves its last entries to the node that takes over.

The command opens a peer link in the name of its stopped node. The link then has these frames::

    command  -> fence {fence, after}
    survivor -> fence {fenced_by, first, last, last_term, previous_term}, the next entries after ``after``

Invariants

1. A fenced log sends and receives no Raft message, so it helps to commit nothing beyond the end that it has reported.
2. The fence is on disk before the reply, so it outlasts a restart.
3. The fence ends when the node that set it runs again and accepts the survivor as a peer. That node has then changed no
   log: it can't start in the middle of a takeover, and afterwards it tells the survivor that it was removed.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import structlog

from lanyinglog.errors import ProtocolError
from lanyinglog.node.markers import FENCED_PREFIX, fenced_by, remove_marker, write_marker
from lanyinglog.raft.journal import Journal
from lanyinglog.store.entry_stream import pack_entries
from lanyinglog.wire.frames import Frame, encode_frame

FENCE = 142
PAGE_BYTES = 1 << 20
"""A reply ends with the entry that reaches this size."""

log = structlog.get_logger()


class TakeoverFence:
    """Keeps the log in ``directory`` out of Raft during a takeover. ``by`` names the nodes that have set this fence,
    and is usually empty.
    """

    def __init__(self, directory: Path, journal: Callable[[], Journal]) -> None:
        self._directory, self._journal = directory, journal
        self.by = fenced_by(directory)
        for node in self.by:
            _warn(node)

    def answer(self, sender: str, request: Frame) -> bytes:
        """Sets the fence if ``request`` asks for it, and returns the reply, with the log's end and any entries asked
        for.

        Raises `ProtocolError`, or `OSError` if the fence can't be stored.
        """
        journal, after = self._journal(), request.header.get("after")
        first, last = journal.first_index, journal.last_index
        if after is not None and (type(after) is not int or not first <= after <= last):
            raise ProtocolError(f"{sender} asks for the entries after {after!r:.30}, but the log has {first} to {last}")
        if request.header.get("fence") is True and sender not in self.by:
            write_marker(self._directory / f"{FENCED_PREFIX}{sender}")
            self.by.add(sender)
            _warn(sender)
        header = {"fenced_by": sorted(self.by), "first": first, "last": last, "last_term": journal.last_term}
        page = bytearray()
        if after is not None:
            header["previous_term"] = journal.term(after)
            while after < last and len(page) < PAGE_BYTES:
                after += 1
                page += pack_entries([journal.entry(after)])
        return encode_frame(FENCE, 0, header, [page])

    def lift(self, node: str) -> None:
        """Ends the fence of ``node``, if that has set one."""
        if node in self.by:
            remove_marker(self._directory / f"{FENCED_PREFIX}{node}")
            self.by.remove(node)
            log.info("node_unfenced", peer=node)


def _warn(node: str) -> None:
    advice = f"start {node}; if its takeover was interrupted, repeat that first"
    log.warning("node_fenced", peer=node, why=f"{node} has begun a takeover", advice=advice)
