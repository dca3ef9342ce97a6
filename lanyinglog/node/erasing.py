"""The task that erases trimmed data from a log's files, a step at a time in a worker thread (`store.erasure`).

A pass begins when the log's start has moved since the last one began. So a log without retention costs nothing.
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
"""The same after a pass. A busy log reuses most free pages within this time, which spares erasing them."""

log = structlog.get_logger()


class Erasing:
    def __init__(self, store: LmdbStore, driver: Driver) -> None:
        self._store, self._driver = store, driver
        self._limiter = trio.CapacityLimiter(1)
        self.erased_seq = 0
        """The files have no message up to this seq. It is 0 after a start, until a pass has ended."""
        self.progress: int | None = None
        """The most steps that an attempt at the pass has taken, or None if no pass is under way or failing."""

    async def run(self) -> None:
        """Erases trimmed data from the files whenever the log's start has moved, for ever. Raises `OSError` if the data
        file could not be written.
        """
        erased_before, has_failed = 1, False
        while True:
            await trio.sleep(POLL_S)
            base = self._store.base()
            if base.first == erased_before or self._driver.loop.installing:
                continue
            began = trio.current_time()
            try:
                await self._erase()
            except (StoreError, StorageFull) as error:
                if not has_failed:
                    log.warning("erasure_failed", why=error.message)
                has_failed = True
                await trio.sleep(PASS_PAUSE_S_MAX)
            else:
                erased_before, self.erased_seq, has_failed, self.progress = base.first, base.last_seq, False, None
                await trio.sleep(min(PASS_PAUSES * (trio.current_time() - began), PASS_PAUSE_S_MAX))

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
                    await trio.sleep(STEP_PAUSES * (trio.current_time() - began))
