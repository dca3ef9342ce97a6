"""One log on this node, as the layers above see it: a reader, a proposer and an administrator.

Those layers speak the client protocols and know nothing of Raft. The log's loop knows nothing of sockets. Code that
serves clients takes only the parts that it needs.
"""

from __future__ import annotations

import trio

from lanyinglog.log.admin import LogAdmin
from lanyinglog.log.conditions.reads import read_for_conditions
from lanyinglog.log.disk_reads import DiskReads
from lanyinglog.log.driver import Driver
from lanyinglog.log.indexer import keep_indexed
from lanyinglog.log.mqtt.log import MqttLog
from lanyinglog.log.proposer import LogProposer
from lanyinglog.log.reader import LogReader
from lanyinglog.log.routes.admin import RoutesAdmin
from lanyinglog.log.state_checksum import StateChecksums
from lanyinglog.log.status import NodeEnvironment
from lanyinglog.log.topic_index.index import TopicIndex
from lanyinglog.log.watermarks import Watermarks
from lanyinglog.store.stored_log import StoredLog


class LogService:
    """Builds the parts that serve the log called ``name``, on top of its ``driver``."""

    def __init__(self, name: str, *, driver: Driver, store: StoredLog, environment: NodeEnvironment) -> None:
        self._driver = driver
        self._store = store
        self.index = TopicIndex(store)
        self.reader = LogReader(name, driver, store, self.index, environment)
        self.proposer = LogProposer(driver)
        self.watermarks = Watermarks(self.reader, self.proposer, driver, store)
        self.mqtt = MqttLog(driver, store)
        states = StateChecksums(driver, store, DiskReads(driver, environment.thread_usage))
        self.admin = LogAdmin(self.reader, driver, store, self.index, environment.connected, states)
        self.routes_admin = RoutesAdmin(self.reader, self.proposer, self.mqtt, driver, environment)
        hooks = driver.core.hooks
        hooks.leader_hint = lambda: self.reader.leader_client
        hooks.delays.round_trip_ms = environment.round_trip_ms

    async def run(self) -> None:
        """Keeps the topic index, counts and watermarks up to date, and reads for conditions, until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(keep_indexed, self.index, self._driver, self._store)
            nursery.start_soon(self.reader.catalog.run)
            nursery.start_soon(read_for_conditions, self._driver, self.reader)
            nursery.start_soon(self.watermarks.run)
