"""A node whose clock a test sets."""

from __future__ import annotations

import os
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import jwt
import pytest
import trio
import trio.testing
from log.writers import InlineWriter

from lanyinglog.access import tokens
from lanyinglog.access.authenticator import Authenticator
from lanyinglog.access.rejections import Revoked
from lanyinglog.format.batch import encode_batch, parse_batch
from lanyinglog.groups.coordinator import GroupCoordinator
from lanyinglog.log.core import LogCore
from lanyinglog.log.driver import Driver
from lanyinglog.log.hooks import CoreHooks
from lanyinglog.log.service import LogService
from lanyinglog.log.status import NodeEnvironment
from lanyinglog.machine.feature_level import FeatureLevel
from lanyinglog.machine.members import Members
from lanyinglog.raft.election import ElectionTiming
from lanyinglog.store.lmdb_store import LmdbStore
from lanyinglog.wire.requests import Delay
from support.encoded_runs import encode_columns

PRIVATE, PUBLIC = tokens.new_key()
DAY_S = 86_400


class Site:
    """A node that can be restarted, with virtual time. Its wall clock is off by ``wrong_s``."""

    log: LogService
    authenticator: Authenticator
    coordinator: GroupCoordinator

    def __init__(self, directory: Path, clock: trio.testing.MockClock) -> None:
        self._directory, self._clock = directory, clock
        self.wrong_s = 0

    def true_ns(self) -> int:
        return round((1_800_000_000 + self._clock.current_time()) * 1e9)

    def wall_ns(self) -> int:
        return self.true_ns() + self.wrong_s * 10**9

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        store = LmdbStore.open(self._directory, node="n1", map_bytes=1 << 30)
        members, now, is_new = Members.of({"n1": "n1:1"}), trio.current_time(), not store.joined()
        core = LogCore(
            node="n1",
            members=members,
            store=store,
            timing=ElectionTiming(),
            uniform=min,
            now=now,
            newcomer=is_new,
            hooks=CoreHooks(),
        )
        writer: Any = InlineWriter(store)
        driver = Driver(core=core, store=store, send=lambda to, message: None, wall_ns=self.wall_ns, writer=writer)
        addresses = ("x:1", "x:2")
        self.log = LogService(
            "main", driver=driver, store=store, environment=NodeEnvironment(*addresses, connected=bool)
        )
        self.authenticator, self.coordinator = Authenticator(self.log, "shop"), GroupCoordinator(self.log)
        try:
            async with trio.open_nursery() as nursery:
                for run in (driver.run, self.coordinator.run, self.authenticator.run):
                    nursery.start_soon(run)
                while not core.replica.leads or core.applier.machine.level < FeatureLevel.KNOWN:
                    await driver.wait_turn()
                await self.coordinator.term()
                yield
                nursery.cancel_scope.cancel()
            await driver.finish()
        finally:
            store.close()

    async def publish(self) -> int:
        return (await self.log.proposer.submit(parse_batch(_batch()), received=trio.current_time()).wait()).timestamp

    async def publish_two_days_ahead(self) -> None:
        self.wrong_s = 2 * DAY_S
        await self.publish()
        self.wrong_s = 0

    async def delay(self, **when: Any) -> None:
        await self.coordinator.delay(Delay(**{"id": 1, "batch": _batch(), "delay": None, "due": None, **when}))

    def token(self, ahead_s: int = 0) -> str:
        """One for anna, by a program whose clock is right but for ``ahead_s``."""
        now = self.true_ns() // 10**9 + ahead_s
        return jwt.encode(
            {"iss": "web", "aud": "shop", "sub": "anna", "iat": now, "exp": now + DAY_S}, PRIVATE, "ES256"
        )

    def admits(self, token: str) -> bool:
        try:
            self.authenticator.admit(token)
        except Revoked:
            return False
        return True


def _batch() -> bytes:
    return encode_batch(os.urandom(16), 1, [encode_columns("t", [b"x"])])


@pytest.fixture
def site(tmp_path: Path, autojump_clock: trio.testing.MockClock, monkeypatch: pytest.MonkeyPatch) -> Site:
    async def at_once(call: Callable[..., Any], *arguments: Any, **_: Any) -> Any:
        await trio.lowlevel.checkpoint()
        return call(*arguments)

    made = Site(tmp_path / "main", autojump_clock)
    monkeypatch.setattr(trio.to_thread, "run_sync", at_once)  # virtual time would run on while a thread works
    monkeypatch.setattr(time, "time_ns", made.wall_ns)
    monkeypatch.setattr(time, "time", lambda: made.wall_ns() / 1e9)
    return made
