"""What a worker has been given, so that the reads of its handlers include it, through any client of the process.

Clients share nothing else of what they have seen. One that has read a restored copy of a cluster, as in a drill, would
otherwise make the reads of the original fail for the life of the process.
"""

from __future__ import annotations

from contextvars import ContextVar
from itertools import count
from typing import NamedTuple

from lanyinglog.format.lineage import Lineage
from lanyinglog.format.per_log import MAIN

_moments = count(1)


def next_moment() -> int:
    """A number that orders events across the threads of the process."""
    return next(_moments)


class GivenSeq(NamedTuple):
    """Jobs up to ``seq`` of a log with ``lineage``, which arrived at ``moment``. ``main_lineage`` names the cluster."""

    log: str
    lineage: Lineage
    seq: int
    main_lineage: Lineage
    moment: int

    def seq_in(self, log: str, lineage: Lineage | None) -> int:
        """The seq that a read of that log must include. It is 0 for any other log, cluster or era."""
        if lineage and (log, lineage) == (self.log, self.lineage):
            return self.seq
        return 0

    def is_beside(self, main_lineage: Lineage) -> bool:
        """Whether the jobs may be of an additional log of the cluster with that ``main``."""
        return self.log != MAIN and self.main_lineage in (main_lineage, ())


class GivenJobs:
    """The newest seq that one worker has been given.

    Other threads read ``newest``, so it is only ever replaced. It is None once the worker has left.
    """

    def __init__(self) -> None:
        self.newest: GivenSeq | None = None

    def note(self, log: str, lineage: Lineage, seq: int, main_lineage: Lineage) -> None:
        if self.newest is not None:  # an older job may be delivered again
            seq = max(seq, self.newest.seq_in(log, lineage))
        self.newest = GivenSeq(log, lineage, seq, main_lineage, next_moment())

    def enter(self) -> None:
        """Marks the calling task or thread as one that handles these jobs."""
        if HANDLED.get() is not self:
            HANDLED.set(self)


HANDLED: ContextVar[GivenJobs | None] = ContextVar("handled_jobs", default=None)


def callers_delivery() -> GivenSeq | None:
    """Returns the newest delivery of the worker whose jobs the calling task or thread handles, if any. Its reads must
    include that.
    """
    given = HANDLED.get()
    if given is None:
        return None
    return given.newest
