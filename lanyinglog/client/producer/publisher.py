"""`Publisher`: pipelined publishing that does not wait for each acknowledgement.

A publisher feeds the client's pipelines, one for each log, with its own batching options, buffer limit, timeout and
failure state. Within a log, its messages keep call order with all others from the same client (P5).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from inspect import iscoroutinefunction
from types import TracebackType
from typing import Self, TypeVar

import anyio
import anyio.lowlevel
from anyio.abc import TaskGroup

from lanyinglog.client import redirection
from lanyinglog.client.closing import raise_closed
from lanyinglog.client.misuse_errors import AsyncWithOnly
from lanyinglog.client.producer.acks import Pending
from lanyinglog.client.producer.batching import (
    BatchItem,
    BatchOptions,
    PublishCall,
    Source,
    prepare_batch,
    prepare_many,
    prepare_one,
)
from lanyinglog.client.producer.flight import Result
from lanyinglog.client.producer.sender import Sender
from lanyinglog.client.shared_errors import raise_again, stems_from
from lanyinglog.errors import BadRequest, LanyingError, NotSent, Outcome, OutcomeUnknown
from lanyinglog.format.content import MessageKey, Payload
from lanyinglog.format.results import Stored

C = TypeVar("C")


def check_callback(name: str, function: C) -> C:
    """Returns ``function`` if it is None or a synchronous callable. Raises `BadRequest` otherwise."""
    if function is not None and (not callable(function) or iscoroutinefunction(function)):
        raise BadRequest(f"{name} must be an ordinary function, not {function!r}: it is never awaited")
    return function


def is_flushed_after(error: BaseException | None) -> bool:
    """Whether a publisher's block that ends with ``error`` flushes. Only a cancellation and Ctrl-C don't."""
    if isinstance(error, BaseExceptionGroup):
        return all(map(is_flushed_after, error.exceptions))
    return error is None or isinstance(error, Exception | SystemExit | GeneratorExit)


class Publisher(Source, AsyncWithOnly):
    """Sends messages in order (P5), batched and pipelined. Created by `Client.publisher`; use it in ``async with``.

    Leaving the block waits for all outcomes and raises the first failure, even after an exception or `sys.exit`. Only
    a cancellation and Ctrl-C leave it at once. A publisher stops at its first failure, so the stored messages are a
    prefix of those sent. The remaining ones fail at once, and later calls raise the failure.
    An exception in ``on_ack`` counts as a failure. The client's other publishers are unaffected.

    With several logs, each has its own batches and send buffer. Order and prefix then hold for each log.
    """

    USAGE = "async with client.publisher(...) as publisher: await publisher.send(...)"

    def __init__(
        self,
        sender: Sender,
        tasks: TaskGroup,
        options: BatchOptions,
        *,
        timeout: float,
        on_ack: Callable[[Stored], None] | None = None,
        log: str | None = None,
    ) -> None:
        super().__init__(options, log=log)
        self._sender = sender
        """The pipeline of all messages, unless there are several logs. The blocking publisher uses it directly."""
        self._router = sender.router
        self._tasks = tasks
        self._timeout = timeout
        self._on_ack = check_callback("on_ack", on_ack)
        self._watching = anyio.CancelScope()
        self._ended = False  # closed, with all messages settled
        self._was_closed = False  # by `aclose`
        self._failure: Exception | None = None
        self.refusal = NotSent("the publisher is not open: use it inside its `with`, or `async with`")
        self._settled = 0  # messages, acknowledged or failed
        self._withdrawn = 0  # messages counted in `sent` but withdrawn
        self.acknowledged = 0
        """The number of messages that are acknowledged so far."""
        self._seqs: dict[str, tuple[int, int]] = {}
        self.unknown = 0
        """The number of failed messages that may have been stored. Final after the block."""

    @property
    def seqs(self) -> dict[str, tuple[int, int]]:
        """The lowest and the highest acknowledged seq of each log."""
        return self._seqs.copy()

    @property
    def first_seq(self) -> int | None:
        """The lowest acknowledged seq. None if there is none, or if several logs have acknowledged: see `seqs`."""
        seqs = list(self._seqs.values())
        return seqs[0][0] if len(seqs) == 1 else None

    @property
    def last_seq(self) -> int | None:
        """The highest acknowledged seq. See `first_seq`."""
        seqs = list(self._seqs.values())
        return seqs[0][1] if len(seqs) == 1 else None

    async def __aenter__(self) -> Self:
        if self._ended or self.refusal is None:
            raise BadRequest("a publisher can be entered only once: create another with client.publisher()")
        await self._sender.require_reachable()
        try:
            self._tasks.start_soon(self._watch_progress)
        except RuntimeError:  # the client's task group has ended
            await raise_closed(NotSent)
        self.refusal = None
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        must_flush = self._must_flush(error)
        try:
            if must_flush:
                await self.flush()
        except anyio.get_cancelled_exc_class():
            if error is None:
                raise
            return  # the cancellation would hide the error
        finally:
            await self.aclose()
        if must_flush:
            self.raise_failure()  # messages sent during the flush were dropped

    def _must_flush(self, error: BaseException | None) -> bool:
        """Whether the end of a block that has raised ``error`` flushes, and raises the failure.

        The program's exception stays if it has dropped the messages itself, or is dealing with that very failure.
        """
        if error is None:
            return True
        return is_flushed_after(error) and not self._was_closed and not stems_from(error, self._failure)

    async def aclose(self) -> None:
        """Closes without flushing. Outstanding messages fail, with an unknown outcome if they were already sent."""
        self._was_closed = True
        self._end("the publisher was closed", self.refusal or NotSent("the publisher is closed: create another"))

    def _end(self, reason: str, refusal: Exception | None = None) -> None:
        """Fails outstanding messages with ``reason``. Later sends raise ``refusal``, or else the failure."""
        self._watching.cancel()
        may_be_stored, dropped = self._router.refuse(self, refusal or self._failure or NotSent(reason), reason)
        if self._ended:
            return  # a repeat call only withdraws abandoned messages, so that none is stored after a rejected one
        self._ended = True
        self.unknown += may_be_stored
        if may_be_stored or dropped:
            self._note_failure((OutcomeUnknown if may_be_stored else NotSent)(reason))
        self.refusal = refusal or self._failure
        # last, so that a thread that sees everything settled also sees the failure
        self._settled += may_be_stored + dropped

    def _note_failure(self, failure: Exception) -> None:
        """Keeps the first failure, except that an unknown outcome replaces `NotSent` (P7)."""
        is_unknown = isinstance(failure, LanyingError) and failure.outcome is Outcome.UNKNOWN
        if self._failure is None or (is_unknown and isinstance(self._failure, NotSent)):
            self._failure = failure

    async def _watch_progress(self) -> None:
        """Fails the publisher if messages were due in a log for ``timeout`` seconds and nothing got through there."""
        with self._watching:
            stalled: dict[Sender, tuple[int, float]] = {}  # its count of steps, and since when it has that
            while True:
                await anyio.sleep(min(0.5, self._timeout / 4))
                now = anyio.current_time()
                before, stalled = stalled, {}
                for sender in filter(self._waits_for, list(self._router.pipelines.values())):
                    steps, since = before.get(sender, (-1, now))
                    stalled[sender] = sender.steps, since if steps == sender.steps else now
                    if now - stalled[sender][1] > self._timeout:
                        self._end(sender.timeout_message(self._timeout))

    def _waits_for(self, sender: Sender) -> bool:
        is_only = len(self._router.pipelines) == 1
        return self._settled != self._expected and sender.is_due and (is_only or sender.holds(self))

    def settled(self, count: int, result: Result) -> None:
        """Records the outcome of ``count`` messages. Ignored after the publisher has ended."""
        if self._ended:
            return
        if isinstance(result, LanyingError):
            self.unknown += count if result.outcome is Outcome.UNKNOWN else 0
            self._note_failure(result)
        else:
            self._note_ack(result)
        self._settled += count  # last, so that a thread that sees everything settled also sees the failure

    def _note_ack(self, result: Stored) -> None:
        last_seq = result.first_seq + result.count - 1
        self.acknowledged += result.count
        first, last = self._seqs.get(result.log) or (result.first_seq, last_seq)
        self._seqs[result.log] = min(first, result.first_seq), max(last, last_seq)
        if self._on_ack is not None and self._failure is None:
            try:
                self._on_ack(result)
            except Exception as error:  # raised in the user's task, not in the sending task
                self._note_failure(error)

    def conclude(self) -> None:
        """Stops the publisher after a failure, so that no later message is stored."""
        if self._failure is not None:
            failure = self._failure
            text = failure.message if isinstance(failure, LanyingError) else f"on_ack raised {failure!r}"
            self._end(f"a message before it failed: {text}")

    async def send(
        self, topic: str, payload: Payload, *, key: MessageKey | None = None, headers: Mapping[str, str] | None = None
    ) -> Pending:
        """Queues one message. Await the returned `Pending` for its `Ack`.

        Waits only while the send buffer is full. Raises `BadTopic`, `BadBatch` or `TypeError` for an invalid message,
        or the failure that stopped the publisher. Cancellation withdraws the message if no node can have it yet.
        """
        return await self._queue(prepare_one(self, topic, payload, key, headers))

    async def send_many(self, topic: str, payloads: Iterable[Payload]) -> Pending:
        """Queues ``payloads`` as messages of one topic. This is the fastest way to publish.

        `Pending.wait_all` returns all acknowledgements. See `send`.
        """
        return await self._queue(prepare_many(self, topic, payloads))

    async def send_batch(self, messages: Iterable[BatchItem]) -> Pending:
        """Queues an atomic batch (P3) of ``(topic, payload[, key[, headers]])`` messages.

        Raises `BadBatch` if they don't fit in one batch, and `BadRequest` if they are in several logs. See `send`.
        """
        return await self._queue(prepare_batch(self, messages))

    @property
    def _expected(self) -> int:
        """How many messages have an outcome, or will have one."""
        return self.sent - self._withdrawn

    def _may_be_closed(self) -> bool:
        """Whether a call may be refused: this or its client has ended, or a test keeps them from their cluster."""
        return self._ended or self._tasks.cancel_scope.cancel_called or self._tasks in redirection.blocked

    async def _prepare_refusal(self) -> None:
        """Yields to the event loop before a call is refused, and raises if a test blocks the client. Otherwise a caller
        that retries would block the event loop for ever.
        """
        await anyio.lowlevel.checkpoint()
        redirection.check_unblocked(self._tasks)

    async def _queue(self, call: PublishCall) -> Pending:
        self._sender.owner.check()
        if self._may_be_closed():
            await self._prepare_refusal()
        sender = self._router.pipeline_for(call) if self._router.is_split else self._sender
        yield_due = sender.yield_due
        if yield_due:
            await anyio.lowlevel.checkpoint_if_cancelled()  # it yields only to raise, so the routes stay the same
        sender.send(call)
        if yield_due or sender.queued_bytes >= self.options.buffer_bytes:
            await self._yield_and_wait(sender, call.pending)
        return call.pending

    async def _yield_and_wait(self, sender: Sender, pending: Pending) -> None:
        """Yields to the sending task, and waits while the buffer is full. The messages of ``pending`` are already
        queued, so no other call overtakes them.
        """
        try:
            sender.yield_due = False
            await anyio.lowlevel.cancel_shielded_checkpoint()
            if sender.queued_bytes >= self.options.buffer_bytes:
                await self.wait_capacity(sender)
        except anyio.get_cancelled_exc_class():
            self.withdraw(pending)
            raise

    def withdraw(self, pending: Pending) -> None:
        """Withdraws the messages of an interrupted call that no node can have yet."""
        self._withdrawn += self._router.withdraw(pending)
        self._sender.wake_all()  # the interrupt may have come before the wake-up, and others may share its batch

    async def wait_capacity(self, sender: Sender) -> None:
        """Waits until the send buffer of ``sender`` has space, or the publisher has stopped."""
        with sender.flushing():
            while sender.queued_bytes >= self.options.buffer_bytes and self.refusal is None:
                await sender.wait_progress()

    @property
    def is_full(self) -> bool:
        """Whether a send buffer is full."""
        return any(sender.queued_bytes >= self.options.buffer_bytes for sender in list(self._router.pipelines.values()))

    async def flush(self) -> None:
        """Waits until everything sent so far is acknowledged. Raises the failure that stopped the publisher.

        If it was closed with messages in flight that may be stored, that failure is `OutcomeUnknown`.
        """
        until, sent = self._expected, self.sent
        if self._failure is not None:
            await anyio.lowlevel.checkpoint()  # as in `_queue`
        with self._sender.flushing():
            while self._failure is None and (self._settled < min(until, self._expected) or self._is_behind(sent)):
                await self._sender.wait_progress()
        self.raise_failure()

    def _is_behind(self, sent: int) -> bool:
        """Whether one of the first ``sent`` messages is outstanding, although as many later ones were settled."""
        senders = self._router.pipelines.values()
        return (
            len(senders) > 1 and self._settled < self._expected and any(sender.holds(self, sent) for sender in senders)
        )

    def raise_failure(self) -> None:
        """Raises the failure that stopped the publisher, if any."""
        if self._failure is not None:
            raise_again(self._failure)

    def raise_closed(self, error: NotSent) -> None:
        """Completes a `flush` that could not start because the client is closed.

        Returns if all messages are acknowledged. Raises their failure otherwise, or ``error`` if none was sent.
        """
        if self._settled < self._expected:
            raise OutcomeUnknown(error.message)  # they are being settled right now
        if self._failure is not None or not self.sent:
            raise_again(self._failure or error)
