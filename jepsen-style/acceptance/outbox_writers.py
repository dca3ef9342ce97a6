"""The application in the outbox's checks: writers that commit orders or roll them back, and what the log must have."""

from __future__ import annotations

import random
import threading
import time
from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from itertools import count
from typing import NamedTuple

from sqlalchemy import Connection, Engine, text
from sqlalchemy.exc import OperationalError

from acceptance.assertions import require
from lanyinglog import outbox

TOPICS = "orders.*"
WRITERS = 8
ROLLED_BACK_SHARE = 0.1
TRANSACTION_S_MAX = 0.04
"""A writer waits up to this long between its insert and its commit. All of them write about 300 orders a second."""
RETRY_S = 0.1


class Span(NamedTuple):
    """When a transaction began, and when it was over."""

    began: float
    ended: float


class Writers:
    """Each order has a name, which is both its row in the table ``orders`` and the payload of its message."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._lock = threading.Lock()
        self._inserts = count(1)
        self._newest_committed = 0
        self.spans: dict[str, Span] = {}
        self.outcomes = Counter({"committed": 0, "rolled back": 0, "failed": 0, "committed after a later one": 0})
        with engine.begin() as connection:
            connection.execute(text("CREATE TABLE orders (name VARCHAR(40) PRIMARY KEY)"))

    def write(self, writer: int, stopped: threading.Event) -> None:
        """Runs one transaction after another."""
        for number in count(1):
            if stopped.is_set():
                return
            pause_s = random.uniform(0, TRANSACTION_S_MAX)
            is_alone = self._engine.name == "sqlite"  # it has one transaction at a time
            try:
                with self.transaction(writer, number, commits=random.random() >= ROLLED_BACK_SHARE):
                    time.sleep(0 if is_alone else pause_s)
                time.sleep(pause_s if is_alone else 0)
            except OperationalError:  # the table says later whether it was committed
                with self._lock:
                    self.outcomes["failed"] += 1
                time.sleep(RETRY_S)

    @contextmanager
    def transaction(self, writer: int, number: int, *, commits: bool = True) -> Iterator[None]:
        """Inserts an order, and ends its transaction after the block."""
        name, began = f"{writer}-{number}", time.monotonic()
        try:
            with self._engine.connect() as connection:
                place = self._insert(connection, f"orders.{writer}", name)
                yield
                is_overtaken = place < self._newest_committed
                (connection.commit if commits else connection.rollback)()
        finally:
            self.spans[name] = Span(began, time.monotonic())
        with self._lock:
            self.outcomes["committed" if commits else "rolled back"] += 1
            if commits:
                self.outcomes["committed after a later one"] += is_overtaken
                self._newest_committed = max(self._newest_committed, place)

    def _insert(self, connection: Connection, topic: str, name: str) -> int:
        """Returns the order's place among all inserts."""
        connection.execute(text("INSERT INTO orders VALUES (:name)"), {"name": name})
        outbox.insert(connection, topic, name)
        return next(self._inserts)

    def committed(self) -> set[str]:
        """The orders in the database."""
        with self._engine.connect() as connection:
            return set(connection.scalars(text("SELECT name FROM orders")))


def require_once_in_order(published: Sequence[str], committed: Collection[str], spans: Mapping[str, Span]) -> None:
    """The log has each committed order once, and no other. None is behind one that began after it had ended, which
    includes the next order of its own writer.
    """
    times = Counter(published)
    wrong = {
        "committed orders are not in the log": [name for name in committed if name not in times],
        "orders are in the log more than once": [name for name in times if times[name] > 1],
        "orders are in the log but were not committed": [name for name in times if name not in committed],
    }
    for what, names in wrong.items():
        require(not names, f"{len(names)} {what}, such as {names[:3]}")
    latest = None
    for name in published:
        if latest is None or spans[name].began > spans[latest].began:
            latest = name
        require(
            spans[name].ended >= spans[latest].began, f"order {name} is behind {latest}, which began after its commit"
        )
