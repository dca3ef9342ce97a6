"""A revocation, a change of a key and an expiry take no work for the clients that they do not concern."""

from __future__ import annotations

import time
from contextlib import asynccontextmanager
from functools import partial
from types import SimpleNamespace

import pytest
import trio
from support.memory_service import MemoryLogService
from support.work_count import counting_lines

from lanyinglog.access import authenticator, tokens
from lanyinglog.access.authenticator import Authenticator
from lanyinglog.access.rights import LEEWAY_S, Rights, Token
from lanyinglog.log.cluster_clock import WallTime
from lanyinglog.machine import recent_changes

pytestmark = pytest.mark.trio
_, PUBLIC = tokens.new_key()


@asynccontextmanager
async def connected(others, monkeypatch):
    """Anna's token is the only one of the key ``app``, and ends first. Yields a list of the disconnected users."""
    service, offset_s, ended = MemoryLogService(), time.time() - trio.current_time(), []
    monkeypatch.setattr(authenticator, "time", SimpleNamespace(time=lambda: offset_s + trio.current_time()))
    service.wall_time = lambda: WallTime(*[int(authenticator.time.time() * 1e9)] * 3)
    node, now = Authenticator(service, "shop"), int(time.time())
    for key in ("web", "app"):
        await node.key_set(key, public=PUBLIC, subscribe=["user.{sub}"])
    others = [Token("web", f"u{number}", now - 60, now + 3_600) for number in range(others)]
    for token in (Token("app", "anna", now - 60, int(now + 5 - LEEWAY_S)), *others):
        node.watch(node.admit_verified(token), lambda _, user=token.user: ended.append(user))
    async with trio.open_nursery() as tasks:
        tasks.start_soon(node.run)
        await trio.sleep(0.5)
        yield node, ended
        tasks.cancel_scope.cancel()


async def wait(seconds, node):
    await trio.sleep(seconds)


@pytest.mark.parametrize(
    ("action", "users"),
    [
        pytest.param(partial(wait, 1), [], id="nothing"),
        pytest.param(lambda node: node.key_revoke("web", "u1"), ["u1"], id="revocation"),
        pytest.param(lambda node: node.key_revoke("app"), ["anna"], id="revocation of a key"),
        pytest.param(lambda node: node.key_set("app", subscribe=[]), ["anna"], id="change of a key"),
        pytest.param(lambda node: node.key_set("anyone", subscribe=["a"]), [], id="change of a rule"),
        pytest.param(partial(wait, 5), ["anna"], id="expiry"),
    ],
)
async def test_ten_times_the_tokens_add_no_work(action, users, monkeypatch, autojump_clock):
    lines = []
    for count in (100, 1_000):
        async with connected(count, monkeypatch) as (node, ended):
            with counting_lines() as work:
                await action(node)
                await trio.sleep(0.5)
        assert ended == users
        lines.append(work.lines)
    assert lines[1] < 1.2 * lines[0]


async def test_no_revocation_is_missed_among_more_than_are_remembered(monkeypatch, autojump_clock):
    monkeypatch.setattr(recent_changes, "REMEMBERED_MAX", 2)
    async with connected(9, monkeypatch) as (node, ended):
        for number in range(5):
            await node.key_revoke("web", f"u{number}")
        await trio.sleep(0.5)
    assert ended == [f"u{number}" for number in range(5)]


async def test_a_new_quota_takes_no_more_work_among_ten_times_the_busy_users(monkeypatch, autojump_clock):
    monkeypatch.setattr(authenticator, "ACCOUNTS_MAX", 10)
    lines = []
    for count in (100, 1_000):
        node = Authenticator(MemoryLogService(), "shop")
        with counting_lines() as work:
            for number in range(count):
                node.quota(Rights(user=f"u{number}", messages_s=1)).spend(1, 1, trio.current_time())
        lines.append(work.lines / count)
    assert lines[1] < 1.2 * lines[0]
