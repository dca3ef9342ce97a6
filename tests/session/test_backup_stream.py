"""A node streams a copy of its files to an admin, at the client's pace, and lets go of it when the client does."""

from __future__ import annotations

from collections.abc import Generator

import pytest
import trio
import trio.testing
from session.harness import Client, open_sessions
from support.memory_service import MemoryLogService
from support.virtual_time import all_idle

from lanyinglog.access.rights import OPEN, Rights
from lanyinglog.errors import Forbidden, ProtocolError, StoreError
from lanyinglog.session import backup
from lanyinglog.session.requests import REQUEST_ROWS
from lanyinglog.store.hot_copy import Part
from lanyinglog.wire.backup import Backup, BackupEnd, BackupPart
from lanyinglog.wire.codec import from_frame
from lanyinglog.wire.frames import Frame
from lanyinglog.wire.replies import Error

pytestmark = pytest.mark.trio
PARTS = [("wal", b"w"), *[("data.mdb", bytes([number]) * 100_000) for number in range(50)]]


class Copied(MemoryLogService):
    """A log whose files are `PARTS`. It counts the parts that were read, and the copies that are open."""

    stored_commit = 7
    parts_read = open_copies = 0
    failure: Exception | None = None

    def hot_copy(self) -> Generator[Part, None, None]:
        self.open_copies += 1
        try:
            for part in PARTS:
                self.parts_read += 1
                yield part
            if self.failure is not None:
                raise self.failure
        finally:
            self.open_copies -= 1


async def _rest(client: Client) -> tuple[list[Part], object]:
    parts = []
    while isinstance(message := (await client.receive()).message, BackupPart):
        parts.append((message.file, message.content))
    return parts, message


async def _begin(client: Client) -> None:
    await client.ask(Backup(7), 1, BackupPart)
    await all_idle()


@pytest.mark.usefixtures("streams")
async def test_all_parts_come_in_order_and_then_the_end() -> None:
    async with open_sessions(Copied()) as at:
        client = await at.client()
        await client.send(Backup(7), 1)
        assert await _rest(client) == (PARTS, BackupEnd(7, sum(len(part) for _, part in PARTS)))
        assert await client.is_served()


async def test_a_copy_that_fails_has_no_end() -> None:
    service = Copied()
    service.failure = StoreError("the disk can't be read")
    async with open_sessions(service) as at:
        client = await at.client()
        await client.send(Backup(), 1)
        assert (await _rest(client))[1] == Error.of(service.failure)


async def test_the_node_reads_no_faster_than_the_client_and_closes_the_copy_on_disconnect() -> None:
    service = Copied()
    async with open_sessions(service) as at:
        client = await at.client(lockstep=True)
        await _begin(client)
        assert service.open_copies == 1 and service.parts_read <= 4
        await client.stream.aclose()
        await at.wait_ended()
        assert service.open_copies == 0


async def test_a_client_that_stops_reading_loses_its_copy(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(backup, "IDLE_S_MAX", 0.05)
    ended = trio.Event()
    monkeypatch.setattr(backup.log, "warning", lambda *_, **__: ended.set())
    service = Copied()
    async with open_sessions(service) as at:
        client = await at.client(lockstep=True)
        await client.send(Backup(), 1)
        with trio.fail_after(30):
            await ended.wait()
        assert service.open_copies == 0
        end = (await _rest(client))[1]
        assert isinstance(end, Error) and "read nothing" in end.message


async def test_backups_at_a_time_are_limited() -> None:
    async with open_sessions(Copied()) as at:
        clients = [await at.client(lockstep=True) for _ in range(backup.STREAMS_MAX + 1)]
        for client in clients[1:]:
            await _begin(client)
        assert (await clients[0].ask(Backup(), 1, Error)).code == "busy"
        assert isinstance((await _rest(clients[1]))[1], BackupEnd)
        await clients[0].ask(Backup(), 2, BackupPart)


async def test_a_node_that_stays_behind_sends_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(backup, "CATCH_UP_S_MAX", 0)
    async with open_sessions(Copied()) as at:
        refused = await (await at.client()).ask(Backup(8), 1, Error)
        assert "at entry 7 of 8" in refused.message


async def test_a_backup_takes_admin_rights() -> None:
    check = REQUEST_ROWS[Backup].right
    async with open_sessions() as at:
        for rights in (OPEN, Rights(subscribe=[">"], watch=True, user="anna")):
            with pytest.raises(Forbidden, match="--admin"):
                check(rights, Backup(), at.context.reader, at.context.authenticator)
        assert check(Rights(admin=True), Backup(), at.context.reader, at.context.authenticator) == Backup()


@pytest.mark.parametrize(("file", "body", "text_part"), [("../x", b"a", "no file"), ("wal", b"b", "CRC32C")])
async def test_a_client_accepts_only_valid_parts_of_a_logs_files(file: str, body: bytes, text_part: str) -> None:
    with pytest.raises(ProtocolError, match=text_part):
        from_frame(Frame(BackupPart.KIND, 1, BackupPart(file, b"a").header(), body))
