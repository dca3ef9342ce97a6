"""Archives one era of one log: its entries in rounds, and beside them a base when one is due.

Invariants

1. It keeps nothing but a position, which it can find again in the store. So it may be killed at any time.
2. While the store hangs, memory holds one object for each of `ENTRY_UPLOADS_MAX`, and two for each base.
3. A `Confirmation` is stored only after the entries that it names. So a restart continues after the last one.
4. Uploads wait for a listing of entries only if the store is known to lack some.
"""

from __future__ import annotations

import math
import random
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field, replace
from itertools import islice
from typing import NamedTuple, TypeVar

import structlog
import trio

from lanyinglog.archive.catalog import Folder
from lanyinglog.archive.layout import (
    MANIFEST,
    NS,
    OBJECT_BYTES,
    Base,
    BaseName,
    Confirmation,
    EntryRange,
    log_folder,
    write_object,
)
from lanyinglog.archive.object_store import ArchiveUnavailable, ObjectStore
from lanyinglog.archive.s3 import BucketStore
from lanyinglog.archive.source import LogSource
from lanyinglog.errors import LanyingError, Unavailable
from lanyinglog.format.archive_report import Schedule, TaskHistory
from lanyinglog.store.layout import DATA_FILE
from lanyinglog.tasks.backoff import Backoff
from lanyinglog.tasks.racing import race
from lanyinglog.wire.backup import BackupPart, EntriesEnd

ENTRY_UPLOADS_MAX, BASE_UPLOADS_MAX, LISTINGS_MAX = 3, 2, 2
RETRY_S, BASE_RETRY_S_MAX = 0.25, 300.0
CALL_S_MIN = 120.0
"""The shortest timeout for a call to a directory."""
PART_RETRY_S_MAX, PART_PAUSE_S_MAX = 180.0, 2.0
"""How long one object of a base is repeated. Soon after that, the node would drop its copy."""
READ_AHEAD_S = 10.0
"""A node drops a copy that is not read for a minute. So during an upload, one part of it is read this often."""
RELIST_S = 3_600.0
"""Objects that somebody has deleted are noticed after this time, and replaced."""
PROGRESS_S, WARNING_S = 10.0, 60.0
T = TypeVar("T")

log = structlog.get_logger()


class _StoreHangs(ArchiveUnavailable):
    """A call to the store has timed out, and still holds its thread."""


class _BaseReach(NamedTuple):
    """A stored base, and the last index that the entries after it reach without a gap."""

    base: Base
    last: int


async def in_thread(call: Callable[..., T], *arguments: object) -> T:
    """Runs ``call`` in a thread that is abandoned on cancellation, so that a store that hangs does not keep the process
    from stopping.
    """
    return await trio.to_thread.run_sync(call, *arguments, abandon_on_cancel=True)


@dataclass
class ArchiveContext:
    """What the tasks of an archiver share. A step that has failed for ``patience_s`` ends them all."""

    store: ObjectStore
    schedule: Schedule
    patience_s: float = math.inf
    problems: dict[str, str] = field(default_factory=dict)
    """Why each step is failing now."""
    tasks: dict[str, TaskHistory] = field(default_factory=dict)
    """By step, even for those that are not failing now."""
    gap: str | None = None
    """The newest one that is not reported yet."""
    logs: list[str] = field(default_factory=list)
    """For `Base.logs`."""
    entry_uploads: trio.Semaphore = field(default_factory=lambda: trio.Semaphore(ENTRY_UPLOADS_MAX))
    base_uploads: trio.Semaphore = field(default_factory=lambda: trio.Semaphore(BASE_UPLOADS_MAX))
    listings: trio.Semaphore = field(default_factory=lambda: trio.Semaphore(LISTINGS_MAX))

    async def call(self, function: Callable[..., T], *arguments: object) -> T:
        """Runs a short, blocking use of the store in a thread, with a timeout. A mount that hangs has no timeout of its
        own.

        With endless patience this waits for ever, because each further attempt would leave a thread and an object.
        """
        if isinstance(self.store, BucketStore):  # it limits itself, and a limit here would cut off a slow upload
            limit_s = math.inf
        else:
            limit_s = max(self.patience_s, CALL_S_MIN)
        with trio.move_on_after(limit_s):
            return await in_thread(function, *arguments)
        raise _StoreHangs(f"{self.store.address} has not answered for {limit_s:g} s")

    async def retry(
        self,
        step: str,
        attempt: Callable[[], Awaitable[T]],
        *,
        pause_s_max: float = 2.0,
        final: tuple[type[LanyingError], ...] = (),
    ) -> T:
        """Repeats ``attempt`` until it succeeds, or fails with one of ``final``."""
        give_up_at = math.inf
        warn_at = -math.inf
        backoff = Backoff(RETRY_S, pause_s_max)
        self.tasks[step] = self.tasks.get(step, TaskHistory()).began(time.time_ns())
        try:
            while True:
                try:
                    result = await attempt()
                    self.tasks[step] = self.tasks[step].succeeded(time.time_ns())
                    return result
                except LanyingError as error:
                    self.tasks[step] = self.tasks[step].failed(time.time_ns(), error.message)
                    self.problems[step] = error.message
                    now = trio.current_time()
                    give_up_at = min(give_up_at, now + self.patience_s)
                    if now >= give_up_at or isinstance(error, final):
                        raise
                    if now >= warn_at:
                        log.warning("archive_waits", step=step, why=error.message)
                        warn_at = now + WARNING_S
                await trio.sleep(backoff.next_s())
        finally:
            self.problems.pop(step, None)


class LogArchiver:
    """Uploads the entries and bases of one era of one log. ``eras`` are those of the log ``main`` of ``cluster``."""

    def __init__(
        self, context: ArchiveContext, source: LogSource, *, name: str, id: str | None, cluster: str, eras: list[str]
    ) -> None:
        self._context, self._source, self._cluster, self._eras = context, source, cluster, eras
        self.name, self._id = name, id
        self._era = ""
        self.complete = 0
        """The time up to which the log can be restored, or 0."""
        self.led_at = 0
        """The last time at which the log had a leader, or 0. It advances also while the store takes nothing."""
        self._first = 0  # the oldest entry that the leader has
        self._has_gap = False
        self._position = 0  # the last entry that needs no upload
        self._unbroken_since = 0  # the entries after this one have no gap
        self._base: Base | None = None  # the newest that those entries continue
        self._unstored: Confirmation | None = None
        self._confirm_at = self._check_at = -math.inf
        self._is_taking_base = False
        self._round_wanted = trio.Event()
        self._base_share = random.uniform(0.9, 1.0)  # so that one of two archivers comes first, and the other sees it

    @property
    def folder(self) -> str:
        return f"{log_folder(self.name, self._id)}{self._era}/"

    async def run(self, *, once: bool = False) -> None:
        """Archives the log in rounds until it is cancelled. With ``once``, it returns when all that was committed
        before the call can be restored.
        """
        try:
            async with trio.open_nursery() as nursery:
                while True:
                    began = trio.current_time()
                    self._round_wanted = trio.Event()
                    is_complete = await self._context.retry(f"entries of {self.name}", lambda: self._round(nursery))
                    if is_complete and not self._is_taking_base and trio.current_time() >= self._check_at:
                        self._check_at = math.inf
                        if once:
                            await self._check_store()
                        else:
                            nursery.start_soon(self._check_store)
                    if once and is_complete and not (self._is_taking_base or self._has_gap):
                        return await self._context.retry(f"entries of {self.name}", self._store_confirmation)
                    with trio.move_on_at(began + self._context.schedule.every_s):
                        await self._round_wanted.wait()
        finally:
            with trio.move_on_after(2, shield=True), suppress(LanyingError):  # without it, the archive ends earlier
                await self._store_confirmation()

    async def _round(self, nursery: trio.Nursery) -> bool:
        """Uploads the newly committed entries, and starts a base if one is due. Returns whether the log can now be
        restored as it was when the round began.
        """
        asked_at = time.time_ns()
        try:
            head, welcome = await self._source.confirm()
        except LanyingError as error:
            await self._store_confirmation()
            if self._era:  # a node without a leader may still have more
                with suppress(Unavailable):
                    await self._upload_through(0)
            raise error
        is_same_log = welcome.cluster == self._cluster and head.log_id == self._id
        is_same_era = not self._era or head.era == self._era
        if not (is_same_log and is_same_era):
            raise Unavailable(f"the log {self.name} was restored, or created again")
        self._era = head.era
        self._first = head.first
        self.led_at = min(head.clock, asked_at)  # a clock that is ahead must not confirm the future
        if not self._position:
            await self._resume()
        if not self._position or self._has_gap or head.first > self._position + 1:
            await self._find_position(head)
        if self._is_due(self._base) and not self._is_taking_base:
            self._is_taking_base = True
            nursery.start_soon(self._renew_base)
        if self._position < head.commit:
            await self._upload_through(head.commit)
        if self._base is None or self._position < self._base.through:
            return False
        self._unstored = Confirmation(head.commit, self.led_at)
        self.complete = self._unstored.time
        if trio.current_time() >= self._confirm_at:
            await self._store_confirmation()
        return True

    def _is_due(self, base: Base | None) -> bool:
        period_ns = self._base_share * self._context.schedule.base_every_s * NS
        return base is None or abs(time.time_ns() - base.made) >= period_ns

    async def _resume(self) -> None:
        """Sets the position to the last confirmation in the store, whichever archiver wrote that. So a minute of
        entries may be stored twice.
        """

        def last_confirmed() -> tuple[int, Base | None]:
            folder = Folder(self._context.store, self.folder)
            newest_two = list(reversed(folder.base_names[-2:]))
            for name in newest_two:
                since_base = folder.confirmations_after(Confirmation(name.commit, name.made - 1))
                confirmed = max(since_base, default=None)
                if confirmed is not None:
                    return confirmed.commit, _first_manifest(folder, newest_two)
            return 0, None

        self._position, self._base = await self._context.call(last_confirmed)
        self._unbroken_since = self._position
        if self._base is not None:
            self._unbroken_since = min(self._position, self._base.commit)

    def _reaches(self) -> list[_BaseReach]:
        """The two newest bases, the older first, and where the entries after each end. The entries up to the newest
        may still have been under way.
        """
        folder = Folder(self._context.store, self.folder)
        newest_two = list(islice(folder.newest_bases(), 2))
        return [_BaseReach(base, folder.reach(base.commit)) for base in reversed(newest_two)]

    async def _check_store(self) -> None:
        """Lists the store, and starts a round if objects are missing. So it notices objects that were deleted."""

        async def lacks_objects() -> bool:
            async with self._context.listings:
                position, base = self._position, self._base
                found = await self._context.call(self._reaches)
            if not found:
                return True
            older, newest = found[0], found[-1]
            if base is not None and newest.base.key < base.key:
                return True
            if newest.last < position:
                return True
            return self._first <= older.last + 1 <= position  # an older gap matters only while it can be filled

        self._has_gap = await self._context.retry(f"check of {self.name}", lacks_objects, pause_s_max=BASE_RETRY_S_MAX)
        self._check_at = trio.current_time() + RELIST_S
        if self._has_gap:
            self._round_wanted.set()

    async def _find_position(self, head: EntriesEnd) -> None:
        """Sets the position to where the store's entries end. If retention has passed that, it notes the gap, and the
        archive goes on with a new base.
        """
        await self._store_confirmation()
        async with self._context.listings:
            found = await self._context.call(self._reaches)
        self._has_gap = False
        self._check_at = trio.current_time() + RELIST_S
        usable = [reach.last for reach in found if reach.last + 1 >= head.first]
        if usable:
            self._base = found[-1].base
            self._position = min(usable)
            self._unbroken_since = min(self._position, self._base.commit)
            return
        if found:
            log.warning("archive_gap", log=self.name, first=found[-1].last + 1, last=head.commit)
            self._context.gap = f"retention has passed the archiver of the log {self.name}"
        if not self._position or head.first > self._position + 1:
            self._position = head.commit
        self._base = None
        self._unbroken_since = self._position
        self._confirm_at = -math.inf

    async def _upload_through(self, commit: int) -> None:
        """Uploads the entries from the position through the index ``commit``. With 0, it uploads what one node has."""
        note_at = trio.current_time() + PROGRESS_S
        while True:
            async with self._context.entry_uploads:
                after = self._position
                end, packed = await self._source.read(era=self._era, after=after, commit=commit, bytes_max=OBJECT_BYTES)
                if not packed:
                    return
                await self._write(EntryRange(after + 1, end.through).name, packed)
                del packed  # before the next log's turn
            self._position = end.through
            if not commit:
                commit = end.commit
            if self._position >= commit:
                return
            if trio.current_time() >= note_at:
                log.info("archive_progress", log=self.name, done=f"entry {self._position:,} of {commit:,}")
                note_at = trio.current_time() + PROGRESS_S

    async def _store_confirmation(self) -> None:
        if self._unstored is not None:
            await self._write(self._unstored.name, b"")
            self._unstored = None
            self._confirm_at = trio.current_time() + self._context.schedule.report_s

    async def _write(self, name: str, content: bytes) -> None:
        await self._context.call(write_object, self._context.store, self.folder + name, content)

    async def _renew_base(self) -> None:
        def newest_stored() -> Base | None:
            return next(Folder(self._context.store, self.folder).newest_bases(), None)

        async def attempt() -> Base:
            stored = await self._context.call(newest_stored)
            if stored and not self._is_due(stored) and stored.commit >= self._unbroken_since:
                return stored  # another archiver came first
            taken = await self._take_base()
            log.info("archive_base", log=self.name, commit=taken.commit)
            return taken

        base = await self._context.retry(f"base of {self.name}", attempt, pause_s_max=BASE_RETRY_S_MAX)
        if base.commit >= self._unbroken_since:
            self._base = base
        self._is_taking_base = False
        self._round_wanted.set()

    async def _persist(self, step: Callable[..., Awaitable[T]], *arguments: object) -> T:
        """Runs a step of a base's upload, and repeats it for a limited time while the store is unavailable. Its failure
        would waste all earlier steps.
        """
        give_up_at = math.inf
        has_warned = False
        backoff = Backoff(RETRY_S, PART_PAUSE_S_MAX)
        while True:
            try:
                return await step(*arguments)
            except ArchiveUnavailable as error:
                give_up_at = min(give_up_at, trio.current_time() + min(self._context.patience_s, PART_RETRY_S_MAX))
                if error.is_full or isinstance(error, _StoreHangs) or trio.current_time() >= give_up_at:
                    raise
                if not has_warned:
                    has_warned = True
                    log.warning("archive_waits", step=f"base of {self.name}", why=error.message)
            await trio.sleep(backoff.next_s())

    async def _take_base(self) -> Base:
        base: Base
        waiting: list[BackupPart] = []
        to_upload, uploads = trio.open_memory_channel[tuple[str, bytes]](1)
        uploaded = trio.Event()
        uploaded.set()

        async def upload() -> None:
            copied = 0
            note_at = trio.current_time() + PROGRESS_S
            async for name, content in uploads:
                await self._persist(self._write, name, content)
                uploaded.set()
                copied += len(content)
                if trio.current_time() >= note_at:
                    log.info("archive_progress", log=self.name, done=f"{copied:,} bytes of a base")
                    note_at = trio.current_time() + PROGRESS_S

        async def flush() -> None:
            nonlocal uploaded
            await uploaded.wait()
            uploaded = trio.Event()
            base.parts.append(waiting[0].file)
            name = base.part_name(len(base.parts) - 1)
            to_upload.send_nowait((name, b"".join(part.content for part in waiting)))
            waiting.clear()

        async def copy() -> None:
            try:
                await self._source.copy(node, take)
                await flush()
            finally:
                await uploaded.wait()  # also after a failure, or this part would be stored after its deletion

        async def take(part: BackupPart) -> None:
            nonlocal base
            if part.file == DATA_FILE and not base.through:  # from here on, the copy's content is fixed
                end = await self._source.extent(node)
                if end.era != self._era:
                    raise Unavailable(f"{node.node} has another era of the log {self.name}")
                base = replace(base, through=end.commit, timestamp=end.timestamp, last_seq=end.last_seq)
            if waiting:
                waiting_bytes = sum(len(earlier.content) for earlier in waiting)
                if part.file != waiting[0].file or waiting_bytes >= OBJECT_BYTES:
                    await flush()
            waiting.append(part)
            with trio.move_on_after(READ_AHEAD_S):
                await uploaded.wait()

        async with self._context.base_uploads:
            node = await self._source.choose()
            node = replace(node, commit=max(node.commit, self._unbroken_since))
            base = Base(
                log=self.name,
                cluster=self._cluster,
                eras=self._eras,
                made=time.time_ns(),
                commit=node.commit,
                through=0,
                timestamp=0,
                last_seq=0,
                parts=[],
                logs=self._context.logs,
            )
            try:
                await race(copy, upload)
            except LanyingError:  # in a store that is nearly full, the parts would take the space of the entries
                names = [self.folder + base.part_name(number) for number in range(len(base.parts))]
                with suppress(ArchiveUnavailable):
                    await self._context.call(self._context.store.delete, names)
                raise
        await self._persist(self._write, base.name + MANIFEST, base.encode())
        if not await self._persist(self._context.call, self._confirm_parts, base):
            raise ArchiveUnavailable(f"parts of {self.folder}{base.name} were deleted during its upload")
        return base

    def _confirm_parts(self, base: Base) -> bool:
        """Returns whether all parts of ``base`` are in the store, and deletes the rest of it if not. If the upload has
        stalled, pruning may have taken its parts for those of a killed archiver.
        """
        store = self._context.store
        names = [stored.name for stored in store.objects(self.folder + base.name)]
        if len(names) > len(base.parts):  # the manifest is one more
            return True
        store.delete(list(reversed(names)))
        return False


def _first_manifest(folder: Folder, names: list[BaseName]) -> Base | None:
    """The manifest of the first of the bases ``names`` that has a readable one."""
    for name in names:
        if base := folder.manifest(name):
            return base
    return None
