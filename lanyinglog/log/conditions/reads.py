"""Does the disk reads that the conditions of waiting batches need (`gate`), one at a time."""

from __future__ import annotations

import trio

from lanyinglog.errors import LanyingError
from lanyinglog.format.tables import RowPage
from lanyinglog.log.driver import Driver
from lanyinglog.log.reader import LogReader
from lanyinglog.log.tables.applied import GetQuery


async def read_for_conditions(driver: Driver, reader: LogReader) -> None:
    """Does each read that the gate asks for, and gives the gate its result. Runs until cancelled."""
    idle = trio.lowlevel.ParkingLot()
    driver.core.hooks.wants_read = idle.unpark_all
    while True:
        await trio.lowlevel.checkpoint()  # reads from memory do not yield
        gate = driver.core.gate
        waiting = gate.next_read()
        if waiting is None:
            del gate  # a reference to the gate would keep the state that a snapshot replaces in memory
            await idle.park()
            continue
        result: RowPage | LanyingError | None = None
        try:
            if isinstance(waiting.read, GetQuery):
                result = await reader.tables.get(waiting.read.table, waiting.read.keys)
            elif waiting.read is not None:
                await reader.read_into(waiting.read)
        except LanyingError as error:
            result = error
        gate.has_read(waiting, result)
        driver.turn()
