"""A real log with a wrong wall clock: revocations, delayed messages, retention and reading from a time."""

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
from support.encoded_runs import encode_columns

from lanyinglog.access import tokens
from lanyinglog.access.authenticator import Authenticator
from lanyinglog.access.rejections import Revoked
from lanyinglog.format.batch import encode_batch, parse_batch
from lanyinglog.groups.admin import GroupAdmin
from lanyinglog.groups.coordinator import GroupCoordinator
from lanyinglog.log.cluster_clock import HOLD_S
from lanyinglog.log.core import LogCore
from lanyinglog.log.driver import Driver
from lanyinglog.log.hooks import CoreHooks
from lanyinglog.log.service import LogService
from lanyinglog.log.status import NodeEnvironment
from lanyinglog.log.tokens import revocations
from lanyinglog.machine.commands import KIND_GROUP
from lanyinglog.machine.feature_level import FeatureLevel
from lanyinglog.machine.groups import encode_change
from lanyinglog.machine.members import Members
from lanyinglog.raft.election import ElectionTiming
from lanyinglog.store.lmdb_store import LmdbStore
from lanyinglog.wire.requests import Delay

pytestmark = pytest.mark.trio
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


# -------------------------------------------------------------------------------------------------------- revocations
@pytest.mark.parametrize("user", ["anna", None])
async def test_timestamps_in_the_future_lock_nobody_out(
    site: Site, autojump_clock: trio.testing.MockClock, user: str | None
) -> None:
    async with site.running():
        await site.authenticator.key_set("web", public=PUBLIC)
        await site.publish_two_days_ahead()
        old = site.token()
        await site.authenticator.key_set("web", life_s=3 * DAY_S)
        assert site.admits(old)
        await site.authenticator.key_revoke("web", user)
        await trio.sleep(5.01)
        assert (site.admits(old), site.admits(site.token())) == (False, True)
        await site.authenticator.key_remove("web")
        await site.authenticator.key_set("web", public=PUBLIC)
        assert (site.admits(old), site.admits(site.token())) == (False, True)


@pytest.mark.parametrize("level", [8, FeatureLevel.KNOWN])
async def test_a_stored_revocation_from_the_future_is_corrected_for_good(
    site: Site, autojump_clock: trio.testing.MockClock, level: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(revocations, "STEADY_NS", 20 * 10**9)
    old, site.wrong_s = site.token(), DAY_S // 2
    with monkeypatch.context() as older:
        older.setattr(FeatureLevel, "KNOWN", level)
        async with site.running():
            await site.authenticator.key_set("web", public=PUBLIC)
            await site.authenticator.key_revoke("web", "anna")
    site.wrong_s = 0
    async with site.running():
        await trio.sleep(6)
        new = site.token()
        assert (site.admits(old), site.admits(new)) == (False, True)
        await trio.sleep(20)
    autojump_clock.jump(DAY_S // 2 + 60)
    async with site.running():
        assert (site.admits(old), site.admits(new)) == (False, True), "the wrong time has passed, and counts no more"


@pytest.mark.parametrize("is_during", [False, True])
async def test_a_clock_that_was_behind_brings_no_token_back(
    site: Site, autojump_clock: trio.testing.MockClock, is_during: bool
) -> None:
    async with site.running():
        await site.authenticator.key_set("web", public=PUBLIC)
        await trio.sleep(10)
        old = site.token()
        site.wrong_s = -2 * DAY_S * is_during
        await site.authenticator.key_revoke("web", "anna")
        site.wrong_s = -2 * DAY_S
        await trio.sleep(3)
        site.wrong_s = 0
        assert not site.admits(old)
        await trio.sleep(3)
        assert site.admits(site.token())


async def test_a_token_that_was_admitted_early_stays_void_after_a_restart_and_its_iat(
    site: Site, autojump_clock: trio.testing.MockClock
) -> None:
    async with site.running():
        await site.authenticator.key_set("web", public=PUBLIC)
        early = site.token(ahead_s=20)
        assert site.admits(early)
        await trio.sleep(0.2)
    async with site.running():
        await site.authenticator.key_revoke("web", "anna")
        assert not site.admits(early)
        await trio.sleep(20)
        assert (site.admits(early), site.admits(site.token())) == (False, True)


async def test_a_connection_ends_although_its_token_is_dated_after_the_revocation(
    site: Site, autojump_clock: trio.testing.MockClock
) -> None:
    async with site.running():
        await site.authenticator.key_set("web", public=PUBLIC)
        ended: list[Exception] = []
        site.authenticator.watch(site.authenticator.admit(site.token(ahead_s=59)), ended.append)
        await site.authenticator.key_revoke("web", "anna")
        await trio.sleep(1)
        assert [type(one) for one in ended] == [Revoked]


# --------------------------------------------------------------------------------------------------- delayed messages
@pytest.mark.parametrize("restarts", [False, True])
async def test_a_delay_that_began_on_a_clock_that_was_ahead_lasts_as_long_as_it_should(
    site: Site, autojump_clock: trio.testing.MockClock, restarts: bool
) -> None:
    async def check() -> None:
        await trio.sleep(7)
        assert site.log.reader.last_seq == 0
        await trio.sleep(4)
        assert site.log.reader.last_seq == 1

    async with site.running():
        site.wrong_s = 2 * DAY_S
        await site.delay(delay=10 * 10**9)
        site.wrong_s = 0
        if not restarts:
            return await check()
    async with site.running():
        return await check()


async def test_a_jump_forwards_publishes_nothing_unless_it_lasts(
    site: Site, autojump_clock: trio.testing.MockClock
) -> None:
    async with site.running():
        await site.delay(due=site.true_ns() + DAY_S * 10**9)
        site.wrong_s = 2 * DAY_S
        await trio.sleep(HOLD_S - 1)
        assert site.log.reader.last_seq == 0
        await trio.sleep(2)
        assert site.log.reader.last_seq == 1


# ------------------------------------------------------------------------------------------------- the age of messages
async def test_messages_that_are_dated_in_the_future_have_their_true_age(
    site: Site, autojump_clock: trio.testing.MockClock
) -> None:
    async with site.running():
        await site.log.proposer.commit(KIND_GROUP, encode_change("create", "mail", {"filters": ["t"]}, 1))
        await site.publish_two_days_ahead()
        await trio.sleep(10.5)
        stamp = await site.publish()
        await trio.sleep(1)
        assert [await site.log.reader.seq_at_time(site.true_ns() - ago_s * 10**9) for ago_s in (20, 5, 0)] == [1, 2, 3]
        assert await site.log.reader.seq_at_time(stamp) == 2, "its own timestamp still finds a message"
        assert (await GroupAdmin(site.log, site.coordinator).group_info("mail"))["oldest_s"] == 11
        await site.log.admin.log_set(age_s=20)
        await trio.sleep(8)
        assert site.log.reader.first_seq == 1
        await trio.sleep(9)
        assert site.log.reader.first_seq == 2
