"""`Job`: a message delivered to a worker, which must acknowledge it."""

from __future__ import annotations

import logging
from collections.abc import Generator, Mapping
from contextlib import AbstractContextManager
from sys import modules
from types import TracebackType
from typing import Any, Protocol, Self, overload

from lanyinglog.client import tracing
from lanyinglog.client.consumer.handler_errors import Cause, cause_of, describe, is_contained
from lanyinglog.errors import BadRequest
from lanyinglog.format.content import Parsed, as_json, as_text
from lanyinglog.text.values import Duration, seconds
from lanyinglog.wire.groups import DELAY_S_MAX, REASON_BYTES_MAX, AckKind

_log = logging.getLogger("lanyinglog")


class Owner(Protocol):
    @property
    def log(self) -> str:
        """The log of its group."""

    def _enter_handler(self) -> None:
        """See `GivenJobs.enter`."""

    def end(self, job: Job, kind: AckKind, reason: str = "", delay_ms: int | None = None) -> None:
        """Records the outcome of ``job``."""

    def interrupt(self, job: Job, error: BaseException) -> None:
        """Reports that ``error`` interrupted a handler. What the worker does next decides whether ``job`` failed."""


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

    ``deliveries`` counts the message's deliveries, as far as the leader knows. ``lost`` becomes true when this worker
    no longer holds the message. Another worker may then have it, and ending the job has no effect. ``original_seq`` is
    ``seq``, except that for a dead letter it is the seq of the message that failed.
    """

    __slots__ = (
        "_owner",
        "_span",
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
    ) -> None:
        self._owner = owner
        self.seq = seq
        self.original_seq = original_seq or seq
        self.timestamp = timestamp
        self.topic = topic
        self.key = key
        self.headers = headers
        self.payload = payload
        self.deliveries = deliveries
        self.lane = lane
        self.kept_at = 0.0
        self._span: AbstractContextManager[object] | None = None
        self.ended = self.lost = self.guarded = self.in_transaction = False

    def __repr__(self) -> str:
        return f"<Job {self.seq} of {self.topic!r}, delivery {self.deliveries}>"

    @property
    def log(self) -> str:
        """The log that stores it, and in which ``seq`` counts."""
        return self._owner.log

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
            self._owner.end(self, AckKind.ACK)
        return _RECORDED

    def release(self) -> Any:
        """Returns the job to the group unprocessed. This does not count as a failure."""
        self._owner.end(self, AckKind.RELEASE)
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
        self._owner.end(self, AckKind.FAIL, reason, delay_ms)
        return _RECORDED

    def reject(self, reason: str = "") -> Any:
        """Makes the message a dead letter at once, without retries."""
        self._owner.end(self, AckKind.REJECT, clipped(reason))
        return _RECORDED

    def __enter__(self) -> Self:
        self._owner._enter_handler()  # this may be another thread than the one that has taken the job
        self.guarded = True  # the ack deadline is extended while the block runs
        if tracing.API in modules and self._span is None and not self.in_transaction:
            self._span = tracing.process_span(self)
            self._span.__enter__()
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
        if self._span is not None:
            span, self._span = self._span, None
            span.__exit__(kind, error, trace)
        return self.end_block(error)

    def end_block(self, error: BaseException | None) -> bool:
        """Ends the job after a block that has raised ``error``, or nothing. Returns whether that is dealt with."""
        if error is None:
            if not self.ended:
                self.ack()
            return False
        cause = cause_of(error)
        if cause is Cause.FAILURE:
            fail_with(self, error)
            return is_contained(error)
        if not self.ended:
            if cause is Cause.SIGNAL:
                self.release()
            else:
                self._owner.interrupt(self, error)
        return False


def fail_with(job: Job, error: BaseException) -> None:
    """Logs ``error``, which has ended the handler of ``job``, and counts it as a failed attempt."""
    _log.warning("message %d of %r failed", job.seq, job.topic, exc_info=error)
    if not job.ended:
        job.fail(describe(error))


def clipped(reason: str) -> str:
    """``reason``, cut to the size that a frame allows."""
    if not isinstance(reason, str):
        raise TypeError(f"a reason must be text, not {reason!r:.99}")
    return reason.encode(errors="replace")[:REASON_BYTES_MAX].decode(errors="ignore")
