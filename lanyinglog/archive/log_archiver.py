"""Archives one era of one log: its entries in rounds, and beside them a base when one is due.

Invariants

1. It keeps nothing but a position, which it can find again in the store. So it may be killed at any time.
2. Nothing is read ahead of the store. While that hangs, memory holds `ENTRY_UPLOADS_MAX` + `BASE_UPLOADS_MAX` objects.
3. A `Confirmation` is stored only after the entries that it names.
"""

from __future__ import annotations

import math
import random
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import TypeVar

import structlog
import trio

from lanyinglog.archive.catalog import Folder
from lanyinglog.archive.layout import (
    MANIFEST,
    NS,
    OBJECT_BYTES,
    Base,
    Confirmation,
    EntryRange,
    log_folder,
    write_object,
)
from lanyinglog.archive.object_store import ArchiveUnavailable, ObjectStore
from lanyinglog.archive.source import LogSource
from lanyinglog.errors import LanyingError, Unavailable
from lanyinglog.format.archive_report import Schedule
from lanyinglog.store.layout import DATA_FILE
from lanyinglog.wire.backup import BackupPart, EntriesEnd

ENTRY_UPLOADS_MAX, BASE_UPLOADS_MAX = 3, 2
RETRY_S, BASE_RETRY_S_MAX = 0.25, 300.0
CALL_S_MIN = 120.0
"""The shortest timeout for a call to the store. It is twice that of one request to S3."""
RELIST_S = 3_600.0
"""Objects that somebody has deleted are noticed after this time, and replaced."""
PROGRESS_S, WARNING_S = 10.0, 60.0
T = TypeVar("T")

log = structlog.get_logger()


async def in_thread(call: Callable[..., T], *arguments: object) -> T:
    """A store that hangs does not keep the process from stopping."""
    return await trio.to_thread.run_sync(call, *arguments, abandon_on_cancel=True)


@dataclass
class ArchiveContext:
    """What the tasks of an archiver share. A step that has failed for ``patience_s`` ends them all."""

    store: ObjectStore
    schedule: Schedule
    patience_s: float = math.inf
    problems: dict[str, str] = field(default_factory=dict)
    """Why each step is failing now."""
    gap: str | None = None
    """The newest one that is not reported yet."""
    logs: list[str] = field(default_factory=list)
    """For `Base.logs`."""
    entry_uploads: trio.Semaphore = field(default_factory=lambda: trio.Semaphore(ENTRY_UPLOADS_MAX))
    base_uploads: trio.Semaphore = field(default_factory=lambda: trio.Semaphore(BASE_UPLOADS_MAX))

    async def call(self, function: Callable[..., T], *arguments: object) -> T:
        """A short use of the store. A mount that hangs has no timeout of its own.

        With endless patience this waits for ever, because each further attempt would leave a thread and an object.
        """
        with trio.move_on_after(limit_s := max(self.patience_s, CALL_S_MIN)):
            return await in_thread(function, *arguments)
        raise ArchiveUnavailable(f"{self.store.address} has not answered for {limit_s:g} s")

    async def retry(
        self,
        step: str,
        attempt: Callable[[], Awaitable[T]],
        *,
        pause_s_max: float = 2.0,
        final: tuple[type[LanyingError], ...] = (),
    ) -> T:
        """Repeats ``attempt`` until it succeeds, or fails with one of ``final``."""
        give_up_at, warn_at, pause_s = math.inf, -math.inf, RETRY_S
        try:
            while True:
                try:
                    return await attempt()
                except LanyingError as error:
                    now, self.problems[step] = trio.current_time(), error.message
                    give_up_at = min(give_up_at, now + self.patience_s)
                    if now >= give_up_at or isinstance(error, final):
                        raise
                    if now >= warn_at:
                        log.warning("archive_waits", step=step, why=error.message)
                        warn_at = now + WARNING_S
                await trio.sleep(pause_s)
                pause_s = min(2 * pause_s, pause_s_max)
        finally:
            self.problems.pop(step, None)


class LogArchiver:
    """``eras`` are those of the log ``main`` of ``cluster``."""

    def __init__(
        self, context: ArchiveContext, source: LogSource, *, name: str, id: str | None, cluster: str, eras: list[str]
    ) -> None:
        self._context, self._source, self._cluster, self._eras = context, source, cluster, eras
        self.name, self._id = name, id
        self._era = ""
        self.complete = 0
        """The time up to which the log can be restored, or 0."""
        self._position = 0  # the last entry that needs no upload
        self._unbroken_since = 0  # the entries after this one have no gap
        self._base: Base | None = None  # the newest that those entries continue
        self._unstored: Confirmation | None = None
        self._confirm_at = self._list_at = -math.inf
        self._is_taking_base = False
        self._base_taken = trio.Event()
        self._base_share = random.uniform(0.9, 1.0)  # so that one of two archivers comes first, and the other sees it

    @property
    def folder(self) -> str:
        return f"{log_folder(self.name, self._id)}{self._era}/"

    async def run(self, *, once: bool = False) -> None:
        """With ``once``, it returns when all that was committed before the call can be restored."""
        try:
            async with trio.open_nursery() as nursery:
                while True:
                    began, self._base_taken = trio.current_time(), trio.Event()
                    is_complete = await self._context.retry(f"entries of {self.name}", lambda: self._round(nursery))
                    if once and is_complete and not self._is_taking_base:
                        return await self._context.retry(f"entries of {self.name}", self._store_confirmation)
                    with trio.move_on_at(began + self._context.schedule.every_s):
                        await self._base_taken.wait()
        finally:
            with trio.move_on_after(2, shield=True), suppress(LanyingError):  # without it, the archive ends earlier
                await self._store_confirmation()

    async def _round(self, nursery: trio.Nursery) -> bool:
        """Returns whether the log can now be restored as it was when the round began."""
        asked_at = time.time_ns()
        try:
            head, welcome = await self._source.confirm()
        except LanyingError as error:
            await self._store_confirmation()
            if self._era:  # a node without a leader may still have more
                with suppress(Unavailable):
                    await self._upload_through(0)
            raise error
        if (welcome.cluster, head.log_id, head.era) != (self._cluster, self._id, self._era or head.era):
            raise Unavailable(f"the log {self.name} was restored, or created again")
        self._era = head.era
        wants_listing = trio.current_time() >= self._list_at or self._is_base_due()
        if head.first > self._position + 1 or (wants_listing and not self._is_taking_base):
            await self._find_position(head)
        if self._is_base_due() and not self._is_taking_base:
            self._is_taking_base = True
            nursery.start_soon(self._renew_base)
        if self._position < head.commit:
            await self._upload_through(head.commit)
        if self._base is None or self._position < self._base.through:
            return False
        # A clock that is ahead must not confirm the future.
        self._unstored = Confirmation(head.commit, min(head.clock, asked_at))
        self.complete = self._unstored.time
        if trio.current_time() >= self._confirm_at:
            await self._store_confirmation()
        return True

    def _is_base_due(self) -> bool:
        period_ns = self._base_share * self._context.schedule.base_every_s * NS
        return self._base is None or abs(time.time_ns() - self._base.made) >= period_ns

    async def _find_position(self, head: EntriesEnd) -> None:
        """Continues where the store ends, whichever archiver wrote that, unless retention has passed it."""

        def reaches() -> list[tuple[Base, int]]:
            folder = Folder(self._context.store, self.folder)
            del folder.bases[:-2]  # the entries up to the newest may still have been under way
            return [(base, folder.reach(base.commit)) for base in folder.bases]

        await self._store_confirmation()
        async with self._context.entry_uploads:
            found = await self._context.call(reaches)
        self._list_at = trio.current_time() + RELIST_S
        if usable := [reach for _, reach in found if reach + 1 >= head.first]:
            self._base, self._position = found[-1][0], min(usable)
            self._unbroken_since = min(self._position, self._base.commit)
            return
        if found:
            log.warning("archive_gap", log=self.name, first=found[-1][1] + 1, last=head.commit)
            self._context.gap = f"retention has passed the archiver of the log {self.name}"
        self._base, self._position, self._unbroken_since = None, head.commit, head.commit
        self._confirm_at = -math.inf

    async def _upload_through(self, commit: int) -> None:
        """With 0, it uploads what one node has."""
        note_at = trio.current_time() + PROGRESS_S
        while True:
            async with self._context.entry_uploads:
                after = self._position
                end, packed = await self._source.read(era=self._era, after=after, commit=commit, bytes_max=OBJECT_BYTES)
                if not packed:
                    return
                await self._write(EntryRange(after + 1, end.through).name, packed)
                del packed  # before the next log's turn
            self._position, commit = end.through, commit or end.commit
            if self._position >= commit:
                return
            if trio.current_time() >= note_at:
                log.info("archive_progress", log=self.name, done=f"entry {self._position:,} of {commit:,}")
                note_at = trio.current_time() + PROGRESS_S

    async def _store_confirmation(self) -> None:
        if self._unstored is not None:
            await self._write(self._unstored.name, b"")
            self._unstored, self._confirm_at = None, trio.current_time() + self._context.schedule.report_s

    async def _write(self, name: str, content: bytes) -> None:
        await self._context.call(write_object, self._context.store, self.folder + name, content)

    async def _renew_base(self) -> None:
        base = await self._context.retry(f"base of {self.name}", self._take_base, pause_s_max=BASE_RETRY_S_MAX)
        log.info("archive_base", log=self.name, commit=base.commit)
        if base.commit >= self._unbroken_since:
            self._base = base
        self._is_taking_base = False
        self._base_taken.set()

    async def _take_base(self) -> Base:
        base: Base
        waiting: list[BackupPart] = []
        copied, note_at = 0, trio.current_time() + PROGRESS_S

        async def flush() -> None:
            nonlocal copied, note_at
            base.parts.append(waiting[0].file)
            content = b"".join(one.content for one in waiting)
            waiting.clear()
            await self._write(base.part_name(len(base.parts) - 1), content)
            copied += len(content)
            if trio.current_time() >= note_at:
                log.info("archive_progress", log=self.name, done=f"{copied:,} bytes of a base")
                note_at = trio.current_time() + PROGRESS_S

        async def take(part: BackupPart) -> None:
            nonlocal base
            if part.file == DATA_FILE and not base.through:  # from here on, the copy's content is fixed
                if (end := await self._source.extent(node)).era != self._era:
                    raise Unavailable(f"{node.node} has another era of the log {self.name}")
                base = replace(base, through=end.commit, timestamp=end.timestamp, last_seq=end.last_seq)
            if waiting and (part.file != waiting[0].file or sum(len(one.content) for one in waiting) >= OBJECT_BYTES):
                await flush()
            waiting.append(part)

        async with self._context.base_uploads:
            node = await self._source.choose()
            node = replace(node, commit=max(node.commit, self._unbroken_since))
            made, logs = time.time_ns(), self._context.logs
            base = Base(self.name, self._cluster, self._eras, made, node.commit, 0, 0, 0, [], logs)
            await self._source.copy(node, take)
            await flush()
        await self._write(base.name + MANIFEST, base.encode())
        return base
