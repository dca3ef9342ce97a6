"""`Job`: a message delivered to a worker, which must acknowledge it."""

from __future__ import annotations

import logging
from collections.abc import Generator, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from sys import modules
from types import TracebackType
from typing import Any, Protocol, Self, overload

from lanyinglog.client import tracing
from lanyinglog.client.consumer.handler_errors import Cause, cause_of, describe, is_contained, trace_of
from lanyinglog.errors import BadRequest
from lanyinglog.format.content import REPLIES, Parsed, as_json, as_text
from lanyinglog.format.groups import DEAD_TIME
from lanyinglog.text.values import Duration, seconds
from lanyinglog.wire.groups import DELAY_S_MAX, REASON_BYTES_MAX, AckKind

_log = logging.getLogger("lanyinglog")
ACK = AckKind.ACK
"""`AckKind.ACK` as a global, for the path of each job. Looking up a member of an enum costs as much as a call."""
REPORTED_FAILURE = 10
"""Where retries are unlimited, this failure of a message is logged as an error."""


class Owner(Protocol):
    @property
    def log(self) -> str:
        """The log of its group."""

    def _describe_in(self, span: object) -> None:
        """Gives ``span`` the attributes of this worker's group and server."""

    def _enter_handler(self) -> None:
        """Notes that the current task or thread handles this worker's jobs. See `GivenJobs.enter`."""

    def end(self, job: Job, kind: AckKind, reason: str = "", delay_ms: int | None = None) -> None:
        """Records the outcome of ``job``."""

    def interrupt(self, job: Job, error: BaseException) -> None:
        """Reports that ``error`` interrupted a handler. What the worker does next decides whether ``job`` failed."""


@dataclass(slots=True, eq=False)
class BatchOutcome:
    """What the jobs of one batch share. If one of them succeeds, the batch ``exempts_failures`` (`batch_sizes`)."""

    exempts_failures: bool = False


class _Recorded:
    """The result of ending a job. It is false, like None, and awaiting it does nothing.

    The methods declare `Any`, so that they still fit where a program expects a function that returns None.
    """

    def __await__(self) -> Generator[Any, None, None]:
        yield from ()

    def __bool__(self) -> bool:
        return False


_RECORDED = _Recorded()


class Job:
    """A consumer-group message, held by one worker at a time. It has all attributes of a `Message`.

    End it with `ack`, `release`, `fail` or `reject`. Or use ``with job:``, which acknowledges it on success and fails
    it on an exception. None of these waits for the leader, even if it is awaited; `Jobs.flush` does.

    Only the outermost guard of a job, which is ``with job:``, a transaction or a handler, swallows the exception.
    """

    __slots__ = (
        "_allow_replies",
        "_batch",
        "_commit_error",
        "_failures",
        "_guards",
        "_has_raised",
        "_is_abandoned",
        "_max_deliver",
        "_outcome",
        "_owner",
        "_span",
        "_span_block",
        "_trace",
        "deliveries",
        "ended",
        "guarded",
        "headers",
        "in_transaction",
        "kept_at",
        "key",
        "lane",
        "lost",
        "original_seq",
        "payload",
        "previous_seq",
        "seq",
        "timestamp",
        "topic",
    )

    def __init__(
        self,
        owner: Owner,
        seq: int,
        timestamp: int,
        topic: str,
        key: bytes | None,
        headers: Mapping[str, str],
        payload: bytes,
        deliveries: int,
        lane: int | None,
        original_seq: int = 0,
        max_deliver: int = 0,
    ) -> None:
        self._owner = owner
        self.seq = seq
        """The message's sequence number in the log."""
        self.original_seq = original_seq or seq
        """The same as ``seq``, except that for a dead letter it is the seq of the message that failed."""
        self.previous_seq: int | None = None
        """In an exclusive group, the seq of the group's job before this one, whichever worker has had that. It is None
        for the first job, for one that comes after later ones have finished, for the job after that, and in other
        groups.
        """
        self.timestamp = timestamp
        """The time that the leader gave the message, in nanoseconds since the epoch."""
        self.topic = topic
        """The topic that the message was published to."""
        self.key = key
        """The message key that its publisher gave it, or None."""
        self.headers = headers
        """The message's headers, by name."""
        self.payload = payload
        """The message's content, as bytes."""
        self.deliveries = deliveries
        """How often the message has been delivered, including this time, as far as the leader knows."""
        self.lane = lane
        self.kept_at = 0.0
        self._failures = 0  # before this attempt
        self._guards = 0  # its open blocks: `with job:` and transactions
        self._max_deliver = max_deliver
        self._allow_replies = REPLIES  # the default of `allow` for its reply
        self._batch: BatchOutcome | None = None
        self._outcome: AckKind | None = None  # known at once, whereas the worker's thread sets `ended`
        self._has_raised = False
        self._is_abandoned = False  # whether the worker ends it, although its handler may still run in a thread
        self._commit_error: BaseException | None = None  # why its transaction is not known to be committed
        self._trace = ""
        self._span: object | None = None  # that of its own block, or of its transaction
        self._span_block: AbstractContextManager[object] | None = None
        self.ended = self.lost = self.guarded = self.in_transaction = False
        """``lost`` becomes true when this worker no longer holds the message. Another worker may then have it, and
        ending the job has no effect.
        """

    def __repr__(self) -> str:
        return f"<Job {self.seq} of {self.topic!r}, delivery {self.deliveries}>"

    @property
    def log(self) -> str:
        """The log that stores it, and in which ``seq`` counts."""
        return self._owner.log

    @property
    def original_timestamp(self) -> int | None:
        """The timestamp of the message ``original_seq``, in nanoseconds since the epoch.

        It is None for a dead letter that has no header ``dead-time``.
        """
        if self.original_seq == self.seq:
            return self.timestamp
        try:
            return int(self.headers[DEAD_TIME])
        except (KeyError, ValueError):
            return None

    @property
    def text(self) -> str:
        """The payload as text. Raises `ValueError` unless it is UTF-8."""
        return as_text(self.payload, self.seq)

    @overload
    def json(self) -> Any: ...

    @overload
    def json(self, kind: type[Parsed]) -> Parsed: ...

    def json(self, kind: Any = None) -> Any:
        """The payload, parsed as JSON, and as a ``kind`` such as a dataclass. Raises `ValueError` if it is none."""
        return as_json(self.payload, self.seq, kind)

    def ack(self) -> Any:
        """Acknowledges the job. Once the leader confirms this, the message is not redelivered.

        Inside a transaction this does nothing: the commit acknowledges the job.
        """
        if not self.in_transaction:  # an early ack would discard the transaction's messages
            self._outcome = self._outcome or ACK
            self._owner.end(self, ACK)
        return _RECORDED

    def release(self) -> Any:
        """Returns the job to the group unprocessed. This does not count as a failure."""
        self._end(AckKind.RELEASE)
        return _RECORDED

    def fail(self, reason: str = "", *, delay: Duration | None = None) -> Any:
        """Fails the job, which is redelivered after ``delay`` seconds, or else after the group's backoff.

        After the group's ``max_deliver`` failures the message becomes a dead letter.
        """
        delay = seconds(delay)
        if delay is not None and not (isinstance(delay, int | float) and 0 <= delay <= DELAY_S_MAX):
            raise BadRequest(f"delay must be 0 to {DELAY_S_MAX} seconds, not {delay!r}")
        reason = clipped(reason)
        delay_ms = None if delay is None else int(delay * 1_000)
        self._mark_span("fail", reason)
        self._end(AckKind.FAIL, reason, delay_ms)
        return _RECORDED

    def reject(self, reason: str = "") -> Any:
        """Makes the message a dead letter at once, without retries."""
        reason = clipped(reason)
        self._mark_span("reject", reason)
        self._end(AckKind.REJECT, reason)
        return _RECORDED

    def _end(self, kind: AckKind, reason: str = "", delay_ms: int | None = None) -> None:
        if self._outcome is None and not self.ended:
            self._outcome = kind
        self._owner.end(self, kind, reason, delay_ms)

    def _mark_span(self, error_type: str, reason: str) -> None:
        if self._span is not None and self._outcome is None and not self.ended:
            tracing.mark_failed(self._span, error_type, reason)

    def __enter__(self) -> Self:
        self._owner._enter_handler()  # this may be another thread than the one that has taken the job
        self.guarded = True  # the ack deadline is extended while the block runs
        self._guards += 1
        if tracing.API in modules and self._span is None and not self.in_transaction:
            self._span_block = span_of([self])
            self._span_block.__enter__()
        return self

    async def __aenter__(self) -> Self:
        return self.__enter__()

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool:
        return self.__exit__(kind, error, trace)

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool:
        self._guards -= 1
        try:
            return self.end_block(error)
        finally:
            if self._span_block is not None:
                block, self._span_block = self._span_block, None
                block.__exit__(kind, error, trace)

    def end_block(self, error: BaseException | None) -> bool:
        """Ends the job after a block that has raised ``error``, or nothing. Returns whether that is dealt with."""
        if error is None:
            if not self.ended:
                self.ack()
            return False
        cause = cause_of(error)
        if cause is Cause.FAILURE:
            return fail_block([self], error, is_outermost=not self._guards)
        if not self.ended:
            self._is_abandoned = True
            if cause is Cause.SIGNAL:
                self.release()
            else:
                self._mark_span(type(error).__qualname__, describe(error))
                self._owner.interrupt(self, error)
        return False


@contextmanager
def span_of(jobs: Sequence[Job]) -> Iterator[None]:
    """A span for processing ``jobs``, which is marked if one of them fails."""
    with tracing.process_span(*jobs) as span:
        jobs[0]._owner._describe_in(span)
        without_span = [job for job in jobs if job._span is None]
        for job in without_span:
            job._span = span
        try:
            yield
        finally:
            for job in without_span:
                job._span = None


def fail_block(jobs: Sequence[Job], error: BaseException, *, is_outermost: bool) -> bool:
    """Fails ``jobs``, whose guard ``error`` has ended. Returns whether the guard swallows it.

    An inner guard fails them too. Otherwise a handler that catches the exception would have them acknowledged without
    the results of its transaction.
    """
    if any(job._commit_error is error for job in jobs):
        return _release_uncommitted(jobs, error, is_outermost=is_outermost)
    if not is_outermost:
        count_failure(jobs, error)
        return False
    fail_with(jobs, error)
    return is_contained(error)


def _release_uncommitted(jobs: Sequence[Job], error: BaseException, *, is_outermost: bool) -> bool:
    """Releases ``jobs``, whose transaction has raised ``error`` without a fault of theirs or of their handler. Returns
    whether the guard swallows it.
    """
    for job in jobs:
        job.release()
        if is_outermost:
            job._commit_error = None  # it would form a cycle with its traceback
    if is_outermost:
        _log.warning("the handler of message %d of %r ends at its transaction: %s", jobs[0].seq, jobs[0].topic, error)
    return is_outermost


def fail_with(jobs: Sequence[Job], error: BaseException) -> None:
    """Warns of ``error``, which has ended the handler of ``jobs``, and counts it as a failed attempt of each."""
    _log.warning("message %d of %r failed", jobs[0].seq, jobs[0].topic, exc_info=error)
    count_failure(jobs, error)


def count_failure(jobs: Sequence[Job], error: BaseException) -> None:
    """Counts ``error`` as a failed attempt of each of ``jobs``. Unlike `fail_with` it logs no warning, because the
    program gets the exception.
    """
    unreported = [job for job in jobs if not job._has_raised]
    reason = clipped(describe(error))
    trace = trace_of(error)
    for job in unreported:
        job._has_raised = True
        job._trace = trace
        job._mark_span(type(error).__qualname__, reason)
        job._end(AckKind.FAIL, reason)
    _log_error(unreported, error)


def _log_error(jobs: Sequence[Job], error: BaseException) -> None:
    """Logs ``error`` once if retries have not helped one of ``jobs``. Error trackers take nothing below this level."""
    for job in jobs:
        if job.lost or job._outcome not in (AckKind.FAIL, AckKind.REJECT):
            continue
        failures = job._failures + 1
        if job._outcome is AckKind.REJECT or 0 < job._max_deliver <= failures:
            _log.error("message %d of %r becomes a dead letter", job.seq, job.topic, exc_info=error)
            return
        if not job._max_deliver and failures == REPORTED_FAILURE:
            _log.error("message %d of %r has failed %d times", job.seq, job.topic, failures, exc_info=error)
            return


def clipped(reason: str) -> str:
    """``reason``, cut to the size that a frame allows."""
    if not isinstance(reason, str):
        raise TypeError(f"a reason must be text, not {reason!r:.99}")
    return reason.encode(errors="replace")[:REASON_BYTES_MAX].decode(errors="ignore")
