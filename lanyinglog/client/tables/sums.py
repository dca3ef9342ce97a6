"""Finds the sum that a stored increment has made.

The log stores an increment as a put of its sum, and every retry is acknowledged with the seq of that put. So any node
can tell the sum for as long as retention keeps the message, and no state has to remember it.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from lanyinglog.client.producer.acks import Ack
from lanyinglog.errors import LanyingError, SumUnknown
from lanyinglog.format.increments import number_in
from lanyinglog.format.tables import RowPage
from lanyinglog.wire.tables import RowsGet


async def read_sum(read: Callable[[RowsGet], Awaitable[RowPage]], table: str, key: str, ack: Ack) -> int:
    """Returns the sum that the increment acknowledged by ``ack`` has made. Raises only `SumUnknown`, because after
    another error a caller might add again.
    """
    unknown = f"the increment of the row {key!r} of {table} is stored, but its sum is unknown"
    try:
        page = await read(RowsGet(table, (key,), put_seq=ack.seq))
    except LanyingError as error:
        raise SumUnknown(f"{unknown}: {error.message}") from error
    for row in page.rows:
        number = number_in(row.value)
        # A restore may have given the seq to another message.
        if number is not None and (row.seq, row.timestamp) == (ack.seq, ack.timestamp):
            return number
    raise SumUnknown(f"{unknown}: the log no longer has its message")
