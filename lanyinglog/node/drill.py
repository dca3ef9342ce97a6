"""Tells a node whether its cluster is a drill (`push.drill`), in which nothing expires.

The mark is a row of ``main``, so a drill needs no feature level, and leaves the limits as they are. The supervisor
passes the answer on to the processes of the other logs.
"""

from __future__ import annotations

from contextlib import suppress

from lanyinglog.errors import LanyingError
from lanyinglog.log.driver import Driver
from lanyinglog.log.reader import LogReader
from lanyinglog.push.drill import DRILL_KEY
from lanyinglog.push.names import SETUP_TABLE


class DrillMark:
    """Reads the mark from this node's copy of ``main``."""

    def __init__(self, driver: Driver, reader: LogReader) -> None:
        self._driver = driver
        self._reader = reader
        self._is_drill: bool | None = None

    def is_drill(self) -> bool | None:
        """Whether the cluster is a drill, or None while that is not known. After a failed read, the last answer holds.

        A missing mark counts only once the node has applied all that it knows to be committed, because a restore
        appends the mark to the backup's entries.
        """
        engine = self._driver.replica.engine
        with suppress(LanyingError):
            if self._has_mark():
                self._is_drill = True
            elif self._reader.has_state and engine.applied >= engine.commit:
                self._is_drill = False
        return self._is_drill

    def _has_mark(self) -> bool:
        tables = self._reader.tables
        if not tables.may_have_rows(SETUP_TABLE):
            return False
        page = tables.get_now(SETUP_TABLE, [DRILL_KEY.encode()])
        return page is not None and bool(page.rows)
