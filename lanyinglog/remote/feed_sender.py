"""Runs the sending end of a feed on trio: paces it, and drops a follower that has stopped."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import NoReturn

import trio

from lanyinglog.errors import LanyingError, Trimmed, Unavailable
from lanyinglog.format.results import Page
from lanyinglog.net import slow_link
from lanyinglog.remote.feed_encoder import FeedEncoder
from lanyinglog.remote.source import FeedSource
from lanyinglog.wire.feed import FeedRuns, Follow
from lanyinglog.wire.replies import ITEM_HEAD_BYTES

PAUSE_S = 0.005
"""The least time between two pushes to a follower that is up to date. A frame costs each end as much as fifty runs."""
PUSH_HEAD_BYTES = 80
SILENT_TIMEOUTS_MAX = 3
"""Election timeouts without a ping after which a follower is dropped. By then it has stopped serving."""


class FeedSender:
    """Sends one feed through ``send``, which waits while the follower does not read. Raises as `FeedEncoder` does.

    ``frame_after`` returns the frame in which the source got the runs after a seq, if it is a remote log that has it.
    """

    def __init__(
        self,
        request: int,
        follow: Follow,
        source: FeedSource,
        send: Callable[[bytes], Awaitable[None]],
        *,
        pause_s: float = PAUSE_S,
        frame_after: Callable[[int], FeedRuns | None] = lambda seq: None,
    ) -> None:
        self._encoder = FeedEncoder(request, follow, source, trio.current_time())
        self._source, self._send, self._pause_s, self._frame_after = source, send, pause_s, frame_after
        # Without messages, only pings wake it, so that a publish costs nothing.
        self._wait_change = source.wait_changed if follow.messages else trio.sleep_forever
        self._silent_ticks = 0
        self._silent_ticks_max = SILENT_TIMEOUTS_MAX * (slow_link.PATIENCE if follow.slow else 1)
        self._budget_bytes = slow_link.FEED_BYTES_MAX if follow.slow else None  # for pushes, until the next ping
        self._idle = trio.CancelScope()
        self._next_push_at = 0.0

    def ping(self, sent_us: int) -> None:
        self._encoder.ping(sent_us)
        self._silent_ticks = 0
        if self._budget_bytes is not None:
            self._budget_bytes = min(self._budget_bytes + slow_link.FEED_BYTES_PER_PING, slow_link.FEED_BYTES_MAX)
        self._idle.cancel()

    async def run(self) -> NoReturn:
        """Sends the feed until it fails. Raises `Unavailable` if the follower is silent, and any other `LanyingError`
        if the source can't go on.
        """
        error: LanyingError = Unavailable(f"it was silent for {self._silent_ticks_max * self._encoder.timeout_s:g} s")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._cancel_when_silent, nursery.cancel_scope)
            try:
                while True:
                    await self._send_next()
            except LanyingError as failure:
                error = failure  # raised outside, where the nursery does not wrap it
                nursery.cancel_scope.cancel()
        raise error

    async def _cancel_when_silent(self, scope: trio.CancelScope) -> None:
        """Cancels ``scope`` once the follower has not pinged for too long. It counts ticks, so that the follower is not
        blamed for a pause of this process.
        """
        while self._silent_ticks <= self._silent_ticks_max:
            await trio.sleep(self._encoder.timeout_s)
            self._silent_ticks += 1
        scope.cancel()

    def _spend(self, page: Page) -> bool:
        """Deducts ``page`` from the budget of a slow link, and returns whether that had room. If not, the feed rests
        until the next ping.
        """
        if self._budget_bytes is None:
            return True
        left = self._budget_bytes - page.bytes - PUSH_HEAD_BYTES - ITEM_HEAD_BYTES * len(page.items)
        self._budget_bytes = max(0, left)
        return left >= 0

    async def _next_runs(self) -> bytes | None:
        """The frame with the follower's next runs. None if they are gone, or if the link has no room for them."""
        encoder = self._encoder
        if encoder.sends_columns and (frame := self._frame_after(encoder.after)) is not None:
            return encoder.pass_on(frame)
        try:
            page = await self._source.read_into(encoder.next_page())
        except Trimmed:
            return None
        if page.purged:  # compaction has erased some, and the follower's ring needs every seq
            return None
        return encoder.push(page) if self._spend(page) else None

    async def _send_next(self) -> None:
        encoder = self._encoder
        if self._budget_bytes == 0:
            with trio.CancelScope() as self._idle:
                await trio.sleep_forever()
        if encoder.is_current and encoder.lacks_messages and trio.current_time() < self._next_push_at:
            await trio.sleep_until(self._next_push_at)
        frames, is_done = encoder.next_state(now := trio.current_time())
        if is_done and not encoder.is_current:
            self._next_push_at = now + self._pause_s
            if (runs := await self._next_runs()) is not None:
                frames.append(runs)
            else:
                encoder.skip()
                is_done = False
        if frames:
            await self._send(b"".join(frames))
        elif not is_done or encoder.has_work:
            await trio.lowlevel.checkpoint()
        else:
            with trio.CancelScope() as self._idle:
                await self._wait_change()
