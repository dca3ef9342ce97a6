"""The task that erases deleted data from a log's files, a step at a time in a worker thread (`store.erasure`).

A pass begins when entries or blocks were deleted since the last one began. So a log without retention costs nothing.
"""

from __future__ import annotations

from contextlib import closing

import structlog
import trio

from lanyinglog.errors import StorageFull, StoreError
from lanyinglog.log.driver import Driver
from lanyinglog.store.erasure import ErasureNeed
from lanyinglog.store.lmdb_store import LmdbStore

POLL_S = 1.0
STEP_PAUSES = 2
"""The pause after a step, as a multiple of the step's time. So a slow or busy disk is left alone for longer."""
PASS_PAUSES = 10
PASS_PAUSE_S_MAX = 300.0
"""The same after a pass. A busy log reuses most free pages within this time, which spares erasing them. A
request for compaction ends the pause."""

log = structlog.get_logger()


class Erasing:
    def __init__(self, store: LmdbStore, driver: Driver) -> None:
        self._store, self._driver = store, driver
        self._limiter = trio.CapacityLimiter(1)
        self.erased_seq = 0
        """The files have no message up to this seq. It is 0 after a start, until a pass has ended."""
        self.requested_at = 0
        """The last request for compaction (`machine.compaction`) of whose deletions the files have nothing."""
        self.progress: int | None = None
        """The most steps that an attempt at the pass has taken, or None if no pass is under way or failing."""
        self.steps = 0
        """The steps of all passes."""
        self.problem: str | None = None
        """Why the last pass has failed, or None."""

    async def run(self) -> None:
        """Erases deleted data from the files whenever there is some, for ever. Raises `OSError` if the data file could
        not be written.
        """
        erased, resume_at = (1, 0), 0.0
        while True:
            await trio.sleep(POLL_S)
            if self._driver.loop.installing:
                continue
            # First, because what the cleaner reports is deleted already.
            requested_at = self._driver.cleaner.cleaned.requested_at
            deleted, start = (self._store.bounds()[0], self._store.splices), self._store.start()
            if deleted == erased:
                self.requested_at = requested_at
                continue
            if trio.current_time() < resume_at and requested_at == self.requested_at:
                continue
            began = trio.current_time()
            try:
                await self._erase()
            except (StoreError, StorageFull) as error:
                if self.problem is None:
                    log.warning("erasure_failed", why=error.message)
                self.problem = error.message
                await trio.sleep(PASS_PAUSE_S_MAX)
            else:
                erased, self.problem, self.progress = deleted, None, None
                self.erased_seq, self.requested_at = start.seq, requested_at
                now = trio.current_time()
                resume_at = now + min(PASS_PAUSES * (now - began), PASS_PAUSE_S_MAX)

    async def _erase(self) -> None:
        taken = 0
        with closing(self._store.erase()) as steps:
            while True:
                self.progress = max(self.progress or 0, taken)
                began = trio.current_time()
                need = await trio.to_thread.run_sync(lambda: next(steps, None), limiter=self._limiter)
                if need is None:
                    return
                if need is ErasureNeed.TRANSACTION:
                    self._driver.checkpoint_soon()
                    with trio.move_on_after(POLL_S):
                        await self._driver.wait_checkpoint()
                elif need is ErasureNeed.READER_END:
                    await trio.sleep(POLL_S)
                else:
                    taken += 1
                    self.steps += 1
                    await trio.sleep(STEP_PAUSES * (trio.current_time() - began))
