"""The checksum of a range of committed entries, by which copies of a log are compared (`format.comparison`).

It covers the stored CRCs of a sample, so its cost hardly grows with the log. Two histories part where a term begins, so
the sample has the last entry of each term and the first two: the very first is empty, whoever leads. It also has
entries at even distances, which in a short range are all.

The sample of a range includes those entries of it that the sample of any wider range has. So a bisection never loses a
difference.
"""

from __future__ import annotations

import hashlib
from bisect import bisect_right

from lanyinglog.store.stored_log import StoredLog

SPACED_ENTRIES_MAX = 1_024
TERMS_MAX = 4_096
"""Only the oldest terms of a range are searched, at about 25 reads each."""


def range_checksum(store: StoredLog, first: int, last: int) -> int:
    """A checksum over a sample of the entries ``first`` to ``last``, as a positive number that JSON can hold. Any
    thread may call it. Raises what `StoredLog.term` does.
    """
    distance = 1 << ((last - first) // SPACED_ENTRIES_MAX).bit_length()
    sample = {last, *range(first + -first % distance, last, distance)}
    for _ in range(TERMS_MAX):
        following = bisect_right(range(last + 1), store.term(first), lo=first, key=store.term)
        sample.update((first, min(first + 1, last), following - 1))
        if (first := following) > last:
            break
    crcs = b"".join(store.crc(index).to_bytes(4) for index in sorted(sample))
    return 1 + int.from_bytes(hashlib.blake2b(crcs, digest_size=6).digest())
