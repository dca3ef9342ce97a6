"""Takes deleted messages out of a run, for a reader and for the disk. No I/O.

A reader gets the *pieces* of the run between its deleted messages. A block keeps the run whole, but with those messages
*blank*: they have no payload, key or headers. So a run never changes its seqs, and the topic index stays right. Readers
skip a blank message because its seq stays deleted for as long as the log has it (`machine.deletions`).
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from lanyinglog.errors import BadBatch
from lanyinglog.format.batch import BATCH_BYTES_MAX
from lanyinglog.format.decoded_run import DecodedRun
from lanyinglog.format.results import Item
from lanyinglog.machine.purge import Purged
from lanyinglog.store.blocks import KeptRun


def pieces_of(item: Item, remaining: Sequence[range], *, reverse: bool = False) -> Iterator[Item]:
    """Yields the messages of ``item`` with the seqs ``remaining`` as runs of their own. Each is encoded only when it is
    asked for. A malformed run, which only an early release can have stored, has no pieces.
    """
    if not remaining:
        return
    spans = list(remaining if reverse else reversed(remaining))  # a stack
    try:
        run = DecodedRun(item.run)
        while spans:
            seqs = spans.pop()
            start = seqs.start - item.first_seq
            piece = run.extract(start, start + len(seqs))
            if len(piece) > BATCH_BYTES_MAX and len(seqs) > 1:  # its producer has compressed it better
                halves = [seqs[: len(seqs) // 2], seqs[len(seqs) // 2 :]]
                spans += halves if reverse else halves[::-1]
                continue
            yield Item(seqs.start, item.timestamp + start, len(seqs), memoryview(piece))
    except BadBatch:
        return


def cleaned_run(run: KeptRun, purged: Purged) -> KeptRun | None:
    """What a block may keep of ``run``: nothing, the run with blank messages, or ``run`` itself if it is clean."""
    if purged.hides(run.topic, run.last_seq):
        return None  # purges and rules hide a topic up to a seq, so the run's earlier messages are hidden too
    deleted = purged.deleted.within(run.first_seq, run.last_seq + 1)
    if not deleted:
        return run
    if len(deleted) == run.messages:
        return None
    indexes = [seq - run.first_seq for seq in deleted]
    try:
        decoded = DecodedRun(run.encoded)
    except BadBatch:
        return None  # as in `pieces_of`, no reader gets any of it
    if all(map(decoded.is_blank, indexes)):
        return run  # returning the same object tells the cleaner that the block needs no rewrite
    return run._replace(encoded=decoded.with_blanks(indexes))
