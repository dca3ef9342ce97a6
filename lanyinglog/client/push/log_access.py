"""What the push API needs of its client. `Client` imports that API, so the API can't import it."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Protocol

from lanyinglog.client.history import HistoryPage
from lanyinglog.client.producer.acks import Acks
from lanyinglog.client.producer.batching import BatchItem
from lanyinglog.client.tables.table import Table
from lanyinglog.format.conditions import Condition
from lanyinglog.format.tables import RowPage


class LogAccess(Protocol):
    async def publish_batch(
        self, messages: Iterable[BatchItem], *, conditions: Iterable[Condition] = (), timeout: float | None = None
    ) -> Acks: ...
    def table(self, name: str) -> Table: ...
    async def count(self, filter: str, *, after: int, limit: int, timeout: float) -> int: ...
    async def history(self, filter: str, *, limit: int, timeout: float) -> HistoryPage: ...


async def first_rows(
    table: Table, prefix: str = "", *, after: str | None = None, linearizable: bool = False, **options: Any
) -> RowPage:
    """A page that is empty only if there are no such rows. `Table.page` is also empty if its rows were just deleted."""
    page = await table.page(prefix, after=after, linearizable=linearizable, **options)
    while not page.rows and page.after is not None:
        page = await table.page(prefix, after=page.after, linearizable=False)
    return page
