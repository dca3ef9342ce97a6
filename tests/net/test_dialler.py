"""Which address is dialled while DNS works, fails and hangs."""

from __future__ import annotations

import asyncio
import threading
from dataclasses import dataclass
from typing import Any

import anyio
import anyio.to_thread
import pytest
from support.name_server import NameServer
from support.waiting import until

from lanyinglog.net import dialler
from lanyinglog.net.address import Address

pytestmark = pytest.mark.parametrize("backend", ["asyncio", "trio"])
OLD, NEW, SILENT, REFUSING = (f"127.0.0.{n}" for n in range(1, 5))


@dataclass
class Opened:
    ip: str


async def connect(ip: str, port: int) -> Any:
    if ip == SILENT:
        await anyio.sleep_forever()
    if ip == REFUSING:
        raise ConnectionRefusedError
    return Opened(ip)


async def reached(name: str = "n1", **options: Any) -> str:
    return (await dialler.dial(Address(f"{name}.example", 1), connect, **options)).ip


def test_last_answer_serves_only_while_dns_fails(backend: str, monkeypatch: pytest.MonkeyPatch) -> None:
    dns = NameServer(monkeypatch, n1=[OLD])
    monkeypatch.setattr(dialler, "STALE_AFTER_S", 20)
    assert anyio.run(reached, backend=backend) == OLD
    dns.names.clear()
    assert anyio.run(reached, backend=backend) == OLD
    dns.names["n1"] = [REFUSING]
    with pytest.raises(ConnectionRefusedError):
        anyio.run(reached, backend=backend)


def test_hung_lookup_delays_nobody_and_its_late_answer_counts(backend: str, monkeypatch: pytest.MonkeyPatch) -> None:
    dns = NameServer(monkeypatch, n1=[OLD])
    monkeypatch.setattr(dialler, "STALE_AFTER_S", 0.01)
    ask_dns = dialler._ask_dns
    asking_threads: set[int] = set()

    def ask_and_track(host: str) -> list[str]:
        asking_threads.add(threading.get_ident())
        try:
            return ask_dns(host)
        finally:
            asking_threads.remove(threading.get_ident())

    monkeypatch.setattr(dialler, "_ask_dns", ask_and_track)

    async def main() -> None:
        await reached()
        dns.answering.clear()
        while dns.asked == 1:
            assert await reached() == OLD
        assert {await reached() for _ in range(100)} == {OLD}
        assert dns.asked < 50
        with pytest.raises(TimeoutError, match="no name server answered"):
            await reached(lookup_s=0.01, waits_for_dns=True)
        dns.names["n1"] = [NEW]
        monkeypatch.setattr(dialler, "_ask_dns", fail)
        dns.answering.set()
        with anyio.fail_after(20):
            while await reached() != NEW:  # noqa: ASYNC110 - a thread brings the answer
                await anyio.sleep(0.001)

    def fail(host: str) -> None:
        raise OSError

    anyio.run(main, backend=backend)
    until(lambda: not asking_threads)  # or a late one would store its answer during the next test


def test_dead_addresses_do_not_hide_a_live_one(backend: str, monkeypatch: pytest.MonkeyPatch) -> None:
    NameServer(monkeypatch, n1=[REFUSING, SILENT, NEW])
    assert anyio.run(reached, backend=backend) == NEW


def test_oldest_answer_is_dropped_at_the_limit(backend: str, monkeypatch: pytest.MonkeyPatch) -> None:
    dns = NameServer(monkeypatch, n1=[OLD], n2=[NEW])
    monkeypatch.setattr(dialler, "NAMES_MAX", 1)
    assert [anyio.run(reached, name, backend=backend) for name in dns.names] == [OLD, NEW]
    dns.names.clear()
    assert anyio.run(reached, "n2", backend=backend) == NEW
    with pytest.raises(OSError, match="name resolution"):
        anyio.run(reached, "n1", backend=backend)


def test_a_lookup_needs_no_thread_of_the_application(backend: str, monkeypatch: pytest.MonkeyPatch) -> None:
    NameServer(monkeypatch, n1=[OLD])

    async def without_threads() -> str:
        if backend == "asyncio":
            await asyncio.get_running_loop().shutdown_default_executor()
        limiter = anyio.to_thread.current_default_thread_limiter()
        limiter.total_tokens = 1
        await limiter.acquire_on_behalf_of("the application")
        return await reached()

    assert anyio.run(without_threads, backend=backend) == OLD


def test_a_lookup_works_when_python_starts_no_more_threads(backend: str, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(thread: threading.Thread) -> None:
        raise RuntimeError("can't create new thread at interpreter shutdown")

    NameServer(monkeypatch, n1=[OLD])
    monkeypatch.setattr(threading.Thread, "start", refuse)
    assert anyio.run(reached, backend=backend) == OLD


def test_a_lookup_leaves_no_thread_that_keeps_the_process_alive(backend: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """A program may stop its loop while a client is open, as `run_forever` does at Ctrl-C."""
    NameServer(monkeypatch, n1=[OLD])

    async def new_threads() -> set[threading.Thread]:
        before = set(threading.enumerate())
        await reached()
        return set(threading.enumerate()) - before

    assert all(thread.daemon for thread in anyio.run(new_threads, backend=backend))
