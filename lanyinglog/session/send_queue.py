"""Queues and prioritizes the frames that are sent to one client.

Replies (acknowledgements, errors, results) go before pushes, joined into one write. An acknowledgement therefore waits
for at most one push that is already being sent, even if subscriptions of the same connection have much history to read.
The queue holds one push, and subscriptions take turns for it.

If the queue is empty, a frame goes straight to the kernel (`net.writer.SocketWriter`).

Bounds (P8): replies are never refused, so callers wait for `wait_capacity` before they cause new ones.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import cached_property

import trio

from lanyinglog.net.writer import Part, Sending, SocketWriter


class SendQueue:
    """Queues the frames for one client, and sends replies before pushes.

    One writer task calls `run`, and all others add frames. `wait_capacity` blocks at ``replies_bytes_max``.

    With ``on_failure``, the writer task starts itself when a frame first has to wait, and reports its errors to that
    callback. Few clients ever need it, so it is a system task outside their nurseries.
    """

    def __init__(
        self, stream: trio.abc.Stream, *, replies_bytes_max: int, on_failure: Callable[[Exception], None] | None = None
    ) -> None:
        self._writer = SocketWriter(stream, None if on_failure is None else self._begin)
        self._on_failure = on_failure
        self._written: trio.Event | None = None  # set when the self-started writer task has ended
        self._replies_bytes_max = replies_bytes_max
        self._replies: list[bytes] = []
        self._replies_bytes = 0
        self._push: bytes | None = None
        self._finished = False

    # Created lazily: most connections never need these.
    @cached_property
    def turn(self) -> trio.Lock:
        """The lock that a sender of pushes must hold."""
        return trio.Lock()

    @cached_property
    def _writing(self) -> trio.CancelScope:
        return trio.CancelScope(shield=True)

    @cached_property
    def _capacity(self) -> trio.lowlevel.ParkingLot:
        return trio.lowlevel.ParkingLot()

    @cached_property
    def _taken(self) -> trio.lowlevel.ParkingLot:  # the push's owner waits here until it is taken
        return trio.lowlevel.ParkingLot()

    def put_reply(self, frame: bytes) -> None:
        """Sends a reply, or queues it. Never blocks."""
        self.queue_reply(frame)
        self.send_replies()

    def queue_reply(self, frame: bytes) -> None:
        """Queues a reply without sending it. The caller will call `send_replies` soon."""
        self._replies.append(frame)
        self._replies_bytes += len(frame)

    def send_replies(self) -> None:
        """Sends all queued replies, or leaves them to the writer."""
        if not self._replies:
            return
        if self._push is None and self._writer.is_free and self._writer.send_now(b"".join(self._replies)):
            self._forget_replies()
        else:
            self._writer.wake()

    @property
    def has_capacity(self) -> bool:
        return self._replies_bytes < self._replies_bytes_max

    async def wait_capacity(self) -> None:
        while not self.has_capacity:
            await self._capacity.park()

    async def put_push(self, frame: bytes) -> None:
        """Sends the push ``frame``, and waits until it is sent or taken by the writer. If cancelled before that, the
        frame is not sent.

        Only the holder of `turn` may call this.
        """
        assert self._push is None
        if self.try_push(frame):
            await trio.lowlevel.checkpoint()
            return
        self._push = frame
        self._writer.wake()
        try:
            while self._push is frame:
                await self._taken.park()
        finally:
            if self._push is frame:
                self._push = None

    def try_push(self, frame: bytes) -> bool:
        """Sends ``frame`` if the queue is empty. Returns True if it was sent, or sending has begun."""
        return self._push is None and not self._replies and self._writer.send_now(frame)

    def begin_push(self, frame: bytes) -> Sending | None:
        """Returns what the caller must write to the socket to send ``frame``, or None if it has to wait.

        With `end_push`, it is `try_push` in two halves: see `net.writer.SocketWriter.begin_send`.
        """
        return None if self._push is not None or self._replies else self._writer.begin_send(frame)

    def end_push(self, frame: bytes, taken: int) -> bool:
        return self._writer.end_send(frame, taken)

    def finish(self) -> None:
        """Makes `run` return once all replies are sent. No frame may be added afterwards."""
        self._finished = True
        self._writer.end()

    async def flush(self, seconds_max: float) -> None:
        """Calls `finish`, and waits for the self-started writer task to end.

        Queued frames get ``seconds_max`` to be sent, even if the caller is cancelled.
        """
        self.finish()
        if self._written is not None:
            self._writing.deadline = trio.current_time() + seconds_max
            with trio.CancelScope(shield=True):
                await self._written.wait()

    def release(self) -> None:
        """Forgets ``on_failure``, which refers to the queue's owner. Call it after `flush`."""
        self._on_failure = lambda _: None

    def _begin(self) -> None:
        self._written = trio.Event()
        trio.lowlevel.spawn_system_task(self._write, self._written)

    async def _write(self, written: trio.Event) -> None:
        assert self._on_failure is not None
        try:
            with self._writing:
                await self.run()
        except Exception as error:
            self._on_failure(error)
        finally:
            written.set()

    async def run(self) -> None:
        """Writes queued frames until `finish`. Raises the stream's errors."""
        await self._writer.run(self._take)

    def _take(self) -> Sequence[Part] | None:
        if self._replies:
            replies = b"".join(self._replies)
            self._forget_replies()
            return (replies,)
        if self._push is not None:
            push, self._push = self._push, None
            self._taken.unpark()
            return (push,)
        return None if self._finished else ()

    def _forget_replies(self) -> None:
        self._replies.clear()
        if not self.has_capacity:  # otherwise nobody waits for it
            self._capacity.unpark_all()
        self._replies_bytes = 0
