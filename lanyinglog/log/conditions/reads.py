"""Does the disk reads that the conditions of waiting batches need (`gate`), one at a time."""

from __future__ import annotations

import trio

from lanyinglog.errors import LanyingError
from lanyinglog.format.tables import RowPage
from lanyinglog.log.driver import Driver
from lanyinglog.log.reader import LogReader
from lanyinglog.log.tables.applied import GetQuery


async def read_for_conditions(driver: Driver, reader: LogReader) -> None:
    """Runs until cancelled."""
    idle = trio.lowlevel.ParkingLot()
    driver.core.hooks.wants_read = idle.unpark_all
    while True:
        await trio.lowlevel.checkpoint()  # reads from memory do not yield
        gate = driver.core.gate
        if (one := gate.next_read()) is None:
            del gate  # or it would keep the state that a snapshot replaces
            await idle.park()
            continue
        result: RowPage | LanyingError | None = None
        try:
            if isinstance(one.read, GetQuery):
                result = await reader.tables.get(one.read.table, one.read.keys)
            elif one.read is not None:
                await reader.read_into(one.read)
        except LanyingError as error:
            result = error
        gate.has_read(one, result)
        driver.turn()
