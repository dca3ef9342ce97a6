"""Streams a copy of a log's files to a client, for ``lanyinglog backup --server``, and its entries to an archiver.

A thread reads one part at a time, and the next only when the connection has accepted the previous one. A backup
therefore needs memory for only a few parts, whatever the size of the log, and the event loop never waits for the disk.

While the copy is open, LMDB can't reuse freed pages. It is closed when the connection ends or the client stops reading.
"""

from __future__ import annotations

import time
from contextlib import closing
from functools import partial

import structlog
import trio

from lanyinglog.errors import Busy, LanyingError, Unavailable
from lanyinglog.log.admin import LogAdmin
from lanyinglog.log.reader import LogReader
from lanyinglog.session.send_queue import SendQueue
from lanyinglog.store.external_readers import IDLE_S_MAX
from lanyinglog.store.hot_copy import PART_BYTES
from lanyinglog.wire.backup import Backup, BackupEnd, BackupPart, EntriesEnd, EntriesPart, ReadEntries
from lanyinglog.wire.codec import to_frame

STREAMS_MAX = 2
"""Concurrent backups per node. Each reads the whole log from the disk that commits wait for."""
CATCH_UP_S_MAX = 10.0
ENTRY_STREAMS_MAX = 16
"""Concurrent reads of entries per log. Each holds one part, or one entry that is larger."""
ENTRY_WAIT_S = 1.0
"""A follower learns of a commit with the next heartbeat at the latest."""

log = structlog.get_logger()


class Backups:
    def __init__(self, admin: LogAdmin, reader: LogReader) -> None:
        self._admin, self._reader = admin, reader
        self._streams = self._entry_streams = 0

    async def stream(self, request: int, asked: Backup, send_queue: SendQueue, client: str) -> None:
        """Streams a backup of the log to a client: all parts, and then `BackupEnd`. On failure, raises the
        `LanyingError` to send instead.
        """
        if self._streams >= STREAMS_MAX:
            raise Busy(f"this node is already streaming {STREAMS_MAX} backups")
        self._streams += 1
        log.info("backup_started", client=client)
        try:
            sent = await _stream(request, asked, self._admin, send_queue)
        except BaseException as error:
            why = error.message if isinstance(error, LanyingError) else "the connection ended"
            log.warning("backup_failed", client=client, why=why)
            raise
        finally:
            self._streams -= 1
        log.info("backup_sent", client=client, bytes=sent)

    async def stream_entries(self, request: int, asked: ReadEntries, send_queue: SendQueue) -> None:
        """Streams committed entries to an archiver, and then `EntriesEnd`. On failure, raises the error to send
        instead.

        It pins no page and holds back no trim, however slow the client is.
        """
        if self._entry_streams >= ENTRY_STREAMS_MAX:
            raise Busy(f"this node is already streaming entries to {ENTRY_STREAMS_MAX} archivers")
        self._entry_streams += 1
        try:
            with trio.move_on_after(ENTRY_WAIT_S):
                await self._admin.wait_stored(asked.commit)
            await _stream_entries(request, asked, self._reader, send_queue)
        finally:
            self._entry_streams -= 1


async def _stream_entries(request: int, asked: ReadEntries, reader: LogReader, send_queue: SendQueue) -> None:
    clock = time.time_ns()
    if asked.confirm:
        await reader.entries.confirm()
    extent = await reader.entries.extent()
    if not (eras := reader.announced_eras):
        raise Busy("this node does not know the log's era yet")
    through, sent = asked.after, 0
    while sent < asked.bytes_max and through < extent.commit:
        through, packed = await reader.entries.read(after=through, last=extent.commit)
        if not packed:
            break
        for at in range(0, len(packed), PART_BYTES):
            await _send(send_queue, to_frame(EntriesPart(packed[at : at + PART_BYTES]), request))
        sent += len(packed)
    route = reader.routes.get(reader.name)
    end = EntriesEnd(None if route is None else route.id, str(eras[-1]), through, *extent, clock)
    await _send(send_queue, to_frame(end, request))


async def _stream(request: int, asked: Backup, admin: LogAdmin, send_queue: SendQueue) -> int:
    commit = await _wait_stored(admin, asked.commit)
    sent = 0
    with closing(admin.hot_copy()) as parts:
        while (part := await trio.to_thread.run_sync(partial(next, parts, None))) is not None:
            message = BackupPart(*part)
            await _send(send_queue, to_frame(message, request))
            sent += len(message.content)
    await _send(send_queue, to_frame(BackupEnd(commit, sent), request))  # as a reply it could overtake the last part
    return sent


async def _wait_stored(admin: LogAdmin, goal: int) -> int:
    """Waits until entry ``goal`` is committed and on this node's disk, and returns the last such index."""
    with trio.move_on_after(CATCH_UP_S_MAX):
        await admin.wait_stored(goal)
    if admin.stored_commit < goal:
        raise Unavailable(f"it is behind: it is at entry {admin.stored_commit} of {goal}")
    return admin.stored_commit


async def _send(send_queue: SendQueue, frame: bytes) -> None:
    with trio.move_on_after(IDLE_S_MAX):
        async with send_queue.turn:
            await send_queue.put_push(frame)
        return
    raise Unavailable(f"the client read nothing for {IDLE_S_MAX:g} s")
