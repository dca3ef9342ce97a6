"""Connects to a node by its host name, even while DNS fails or is stale. It works under asyncio and trio.

Each connection asks DNS. If that fails or is slow, the name's last answer in this process serves instead. A slow lookup
goes on in its thread, so a later connection has its answer. Callers check who has answered, as they must with DNS too.
"""

from __future__ import annotations

import asyncio
import math
import socket
import threading
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from ipaddress import ip_address
from typing import Protocol, TypeVar

import anyio
import anyio.to_thread
from anyio.lowlevel import RunVar

from lanyinglog.net.address import Address

LOOKUP_S_MAX = 15.0
"""The DNS timeout. A lookup takes 5 s if the first name server is down, and 10 s if the second is too."""
STALE_AFTER_S = 0.5
"""How long a name with an earlier answer waits for a new one. It is shorter than any caller's timeout."""
HEAD_START_S = 0.25
"""How long an address is tried before the next one is too. It may be unroutable, as IPv6 is in some networks."""
NAMES_MAX = 1_024
"""The names whose answers are kept. The oldest answer is dropped first."""
LOOKUPS_MAX = 16
"""The lookups that one event loop waits for at a time."""


class _Closable(Protocol):
    async def aclose(self) -> None: ...


S = TypeVar("S", bound=_Closable)

# All event loops and lookup threads share these, by atomic operations. A lock could be held at a fork.
_answers: dict[str, list[str]] = {}
_asked_at: dict[str, float] = {}
_moved: dict[str, str] = {}
_unconfirmed: set[str] = set()  # the names whose last answer has had to serve again
_clusters: dict[Address, str] = {}

_lookups = RunVar[anyio.CapacityLimiter]("lookups")


async def dial(
    address: Address,
    connect: Callable[[str, int], Awaitable[S]],
    *,
    lookup_s: float = LOOKUP_S_MAX,
    waits_for_dns: bool = False,
) -> S:
    """The first stream that ``connect(ip, port)`` opens to one of the host's addresses.

    With ``waits_for_dns``, an earlier answer serves only after DNS has failed, and not if it is merely slow. Raises the
    first error of ``connect``, or the lookup's `OSError` or `UnicodeError`.
    """
    if is_name(address.host):
        ips = await _look_up(address.host, lookup_s, waits_for_dns)
    else:
        ips = [address.host]
    moved = _moved.get(address.host)
    if moved is not None:
        ips = list(dict.fromkeys([moved, *ips]))
    if len(ips) == 1:
        return await connect(ips[0], address.port)
    return await _connect_first(ips, address.port, connect)


def is_name(host: str) -> bool:
    with suppress(ValueError):
        ip_address(host)
        return False
    return True


def expected_cluster(address: Address, found: str) -> str:
    """The cluster that DNS has last led to, given that ``found`` has just answered at ``address``.

    They differ if an old answer has served, and its IP address belongs to another cluster by now.
    """
    if address.host in _unconfirmed:
        return _clusters.get(address, found)
    if address.host in _answers:
        _clusters[address] = found
        for oldest in list(_clusters)[:-NAMES_MAX]:
            _clusters.pop(oldest, None)
    return found


@contextmanager
def moved_to(host: str, ip: str) -> Iterator[None]:
    """Has ``host`` dialled first at ``ip``, where its node has proved who it is, whatever DNS says."""
    _moved[host] = ip
    _answers.setdefault(host, [ip])
    try:
        yield
    finally:
        _moved.pop(host, None)


async def _look_up(host: str, within_s: float, waits_for_dns: bool) -> list[str]:
    known = _answers.get(host)
    if known and not waits_for_dns:
        if STALE_AFTER_S <= _unanswered_s(host) < LOOKUP_S_MAX:
            _unconfirmed.add(host)
            return known  # more lookups would only use up the threads
        within_s = min(within_s, STALE_AFTER_S)
    try:
        with anyio.move_on_after(within_s):
            return await _ask_in_thread(host)
    except OSError:
        if not known:
            raise
    else:
        if not known or (waits_for_dns and within_s < LOOKUP_S_MAX):
            raise TimeoutError(f"no name server answered for {host} within {within_s:g} s")
    _unconfirmed.add(host)
    return known


def _unanswered_s(host: str) -> float:
    """The age of the running lookup of ``host``. Infinite if there is none."""
    return time.monotonic() - _asked_at.get(host, -math.inf)


async def _ask_in_thread(host: str) -> list[str]:
    """Resolves ``host`` in a thread. The application may have used up the loop's executor and its default limiter, so
    this needs neither.
    """
    limiter = _lookups.get(None)
    if limiter is None:
        limiter = anyio.CapacityLimiter(LOOKUPS_MAX)
        _lookups.set(limiter)
    try:
        if anyio.get_cancelled_exc_class() is asyncio.CancelledError:
            async with limiter:
                return await asyncio.wrap_future(_start_lookup(host))
        return await anyio.to_thread.run_sync(_ask_dns, host, abandon_on_cancel=True, limiter=limiter)
    except RuntimeError:  # Python 3.12 starts no thread once the main thread has ended
        return _ask_dns(host)


def _start_lookup(host: str) -> Future[list[str]]:
    """Starts resolving ``host`` in a daemon thread, and returns the future of its addresses. Under asyncio, a thread of
    anyio would keep the process from exiting if the loop stops with a client open.
    """
    answer: Future[list[str]] = Future()
    answer.set_running_or_notify_cancel()  # so that a caller's timeout does not cancel it

    def look_up() -> None:
        try:
            answer.set_result(_ask_dns(host))
        except Exception as error:
            answer.set_exception(error)

    threading.Thread(target=look_up, name="lanyinglog lookup", daemon=True).start()
    return answer


def _ask_dns(host: str) -> list[str]:
    if _unanswered_s(host) >= LOOKUP_S_MAX:
        _asked_at[host] = time.monotonic()
    try:
        found = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    finally:
        _asked_at.pop(host, None)
    _answers.pop(host, None)
    ips = _answers[host] = list(dict.fromkeys(str(sockaddr[0]) for *_, sockaddr in found))
    for oldest in list(_answers)[:-NAMES_MAX]:
        _answers.pop(oldest, None)
        _unconfirmed.discard(oldest)
    _unconfirmed.discard(host)
    return ips


async def _connect_first(ips: Sequence[str], port: int, connect: Callable[[str, int], Awaitable[S]]) -> S:
    opened: list[S] = []
    errors: list[Exception] = []

    async def attempt(ip: str, failed: anyio.Event) -> None:
        try:
            opened.append(await connect(ip, port))
            tasks.cancel_scope.cancel()
        except Exception as error:
            errors.append(error)
            failed.set()

    try:
        async with anyio.create_task_group() as tasks:
            for ip in ips:
                failed = anyio.Event()
                tasks.start_soon(attempt, ip, failed)
                with anyio.move_on_after(HEAD_START_S):
                    await failed.wait()
        if not opened:
            raise errors[0]
        return opened.pop(0)
    finally:
        with anyio.CancelScope(shield=True):
            for stream in opened:
                await stream.aclose()
