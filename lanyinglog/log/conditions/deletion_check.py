"""Checks that each deletion of a batch names its message's own topic, in steps of bounded work. No I/O of its own.

The permission to delete is one for a topic, and the state hides whatever has the seq. So this check is what keeps a
client from deleting the messages of others. A message never changes its topic, and one that is gone never returns, so
the result holds whatever is committed before the batch.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from operator import attrgetter

from lanyinglog.errors import BadBatch
from lanyinglog.format.batch import topic_in
from lanyinglog.format.deletions import MessageRef
from lanyinglog.log.applier import Applier
from lanyinglog.log.page import BoundedPage

_SEQ = attrgetter("seq")


class DeletionCheck:
    """The check of ``targets`` in the log of ``applier``."""

    def __init__(self, targets: Sequence[MessageRef], applier: Applier) -> None:
        self._targets = sorted(targets, key=_SEQ)  # those that are left to check
        self._applier = applier
        self._page: BoundedPage | None = None

    def next_page(self) -> BoundedPage | None:
        """Returns a page that has to be read before the next call, or None if all deletions are right. Raises
        `BadBatch` for one that is not.
        """
        machine = self._applier.machine
        if self._targets and self._targets[-1].seq > machine.last_seq:
            raise _refusal(self._targets[-1], f"the log ends at seq {machine.last_seq}")
        if self._page is not None:
            self._check_found(self._page)
        self._drop_through(self._applier.trimmer.first_seq - 1)
        if not self._targets:
            self._page = None
        else:
            self._page = BoundedPage.around([target.seq for target in self._targets])
        return self._page

    def _check_found(self, page: BoundedPage) -> None:
        """Checks the targets that ``page`` has reached. One that has no run there has been erased."""
        purged, targets = self._applier.machine.purges.purged, self._targets
        found = page.page()
        for item in found.items:
            start = bisect_left(targets, item.first_seq, key=_SEQ)
            stop = bisect_left(targets, item.first_seq + item.count, key=_SEQ)
            for target in targets[start:stop]:
                topic = topic_in(item.run)
                if topic != target.topic and not purged.hides_message(topic, target.seq):
                    # The other topic is not named, because the client may have no permission to know it.
                    raise _refusal(target, "that seq belongs to another topic")
        self._drop_through(found.through)

    def _drop_through(self, seq: int) -> None:
        del self._targets[: bisect_left(self._targets, seq + 1, key=_SEQ)]


def _refusal(target: MessageRef, why: str) -> BadBatch:
    error = BadBatch(f"the batch deletes message {target.seq} of {target.topic!r}, but {why}")
    error.advice = "give the topic and the seq of one message, as a read or its acknowledgement has them"
    return error
