"""What a rejoin does to each kind of job. No I/O.

A worker that joins again *claims* its messages. The leader lists those that it has *lost*, and takes back any that it
did not claim. A new leader, whose state is only what was committed, grants a message to the first claim.

| the job is | the worker | the same leader | a new leader |
|---|---|---|---|
| prefetched | claims it | restarts its ack timeout | grants it |
| begun | claims it | keeps its ack timeout | grants it |
| lent to a transaction | claims it, and resends that | awaits the first attempt | grants it, unless it is settled |
| ended, and not sent | claims it, and sends the outcome | applies that | applies that |
| acknowledged or rejected | claims it, and resends that | applies it once | applies it, unless it is settled |
| failed | claims it weakly, and resends that | counts it once | counts it, unless a failure is recorded |
| released | forgets it | takes it back | delivers it after the claims |

Another worker may already run a released job, so its release is final.

If a failure is recorded, another worker may run the retry, so a weak claim (`Work.failed`) is lost. If nobody claims
that retry, it gets the delay of this failure, which may be a later one.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import Enum, auto

from lanyinglog.wire.groups import AckKind


class JobClaim(Enum):
    NONE = auto()
    WEAK = auto()
    FULL = auto()


SENT_OUTCOMES: Mapping[AckKind, JobClaim] = {
    AckKind.ACK: JobClaim.FULL,
    AckKind.REJECT: JobClaim.FULL,
    AckKind.FAIL: JobClaim.WEAK,
    AckKind.RELEASE: JobClaim.NONE,
    AckKind.EXTEND: JobClaim.NONE,  # its job is claimed as prefetched or begun, unless it is lost
}
"""The claim for each outcome that was sent and is not confirmed. An outcome with a claim is sent again."""
