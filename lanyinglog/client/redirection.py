"""Keeps the clients of a test away from real clusters, and later tests from an ended one's cluster (docs/testing.md).

A client asks `servers_for` when it opens. One that is open already can't move, because its producers and positions
belong to its cluster, so it is *blocked*: its calls fail. Blocking clients open again (`threads.reopening`).

A client is known here by its task group, which everything that it opens has too. So they are all blocked together.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from typing import NamedTuple, TypeVar
from weakref import WeakKeyDictionary

import anyio.lowlevel
from anyio.abc import TaskGroup

from lanyinglog.client.network.discovery import Servers
from lanyinglog.errors import NotSent
from lanyinglog.net.address import Address

T = TypeVar("T")
OPENED_EARLIER = (
    "this was opened before the test began, so it would reach a real cluster: open it and its client in the test, or in"
    " a fixture that uses lanyinglog_cluster (docs/testing.md)"
)
TEST_HAS_ENDED = "this was opened with the cluster of a test that has ended: open it again (docs/testing.md)"
_THIS_MACHINE = ("localhost", "::1", "0.0.0.0")


class _Redirection(NamedTuple):
    target: Sequence[Address]
    replaced: Collection[TaskGroup]


class _OpenedWith(NamedTuple):
    addresses: frozenset[Address]
    is_redirected: bool


_active: list[_Redirection] = []
_shared: list[Sequence[Address]] = []
_temporary: set[Address] = set()
_running_test: object | None = None
_calling_test: ContextVar[object | None] = ContextVar("calling_test", default=None)
"""The test that makes this call. A task or thread that has begun earlier does not inherit it."""
_clients: WeakKeyDictionary[TaskGroup, _OpenedWith] = WeakKeyDictionary()
blocked: dict[TaskGroup, str] = {}
"""The reason for each blocked client. It is empty in a program without tests, which is all that a hot path checks."""


def servers_for(asked: Servers) -> Servers:
    """The servers that a client opens with: those that it has ``asked`` for, or a test's."""
    if _active and _may_be_real(asked.nodes.given):
        return Servers(_active[-1].target, log=asked.log, timing=asked.timing)
    return asked


def is_redirecting() -> bool:
    return bool(_active)


def current_target() -> Sequence[Address]:
    """The cluster of the running test, or no address."""
    if _active:
        return _active[-1].target
    return ()


@contextmanager
def sharing(target: Sequence[Address]) -> Iterator[None]:
    """Until the block ends, ``target`` belongs to a module or a session, so its clients may keep it between tests."""
    _shared.append(target)
    try:
        yield
    finally:
        _shared.remove(target)


def is_shared(addresses: Collection[Address]) -> bool:
    return any(set(addresses) == set(target) for target in _shared)


@contextmanager
def running_temporary(addresses: Collection[Address]) -> Iterator[None]:
    """Until the block ends, ``addresses`` are those of a temporary cluster, which tests need not keep away from."""
    _temporary.update(addresses)
    try:
        yield
    finally:
        _temporary.difference_update(addresses)


def canonical(address: Address) -> Address:
    """``address`` with one spelling for all names of this machine."""
    host = address.host.lower()
    if host in _THIS_MACHINE:
        host = "127.0.0.1"
    return Address(host, address.port)


def is_temporary(address: Address) -> bool:
    return canonical(address) in _temporary


def _may_be_real(addresses: Collection[Address]) -> bool:
    return not all(map(is_temporary, addresses))


def keeps_its_cluster(tasks: TaskGroup) -> bool:
    """Whether the client with these ``tasks`` names a running temporary cluster. What it has opened stays there."""
    opened = _clients.get(tasks)
    if opened is None or opened.is_redirected:
        return False
    if is_shared(opened.addresses):  # an application may have got that address from an earlier test's variable
        return False
    return all(map(is_temporary, opened.addresses))


def is_called_by_test() -> bool:
    """Whether the caller is the running test, and not a task or thread in the background."""
    return _running_test is not None and _calling_test.get() is _running_test


@contextmanager
def running_test() -> Iterator[None]:
    global _running_test
    _running_test = object()
    _calling_test.set(_running_test)
    try:
        _update_blocked()
        yield
    finally:
        _running_test = None
        _update_blocked()


def note_opened(tasks: TaskGroup, servers: Servers, *, is_redirected: bool) -> None:
    _clients[tasks] = _OpenedWith(servers.nodes.given, is_redirected)


def note_closed(tasks: TaskGroup) -> None:
    _clients.pop(tasks, None)
    blocked.pop(tasks, None)


def is_redirected(tasks: TaskGroup) -> bool:
    opened = _clients.get(tasks)
    return opened is not None and opened.is_redirected


def check_unblocked(tasks: TaskGroup) -> None:
    """Raises `NotSent` if the client with these ``tasks`` is blocked."""
    reason = blocked.get(tasks)
    if reason is None:
        return
    if reason == TEST_HAS_ENDED and not is_called_by_test():  # a shared cluster may still serve a background loop
        return
    raise NotSent(reason)


async def require_unblocked(tasks: TaskGroup) -> None:
    """Raises `NotSent` if the client is blocked, as `check_unblocked` does, in a call that is awaited. It suspends only
    if the client is blocked.
    """
    if tasks in blocked:
        await anyio.lowlevel.checkpoint()  # or a caller that retries would block the event loop for ever
        check_unblocked(tasks)


async def require_consumer_unblocked(tasks: TaskGroup) -> None:
    """Raises `NotSent` if the client is blocked, but only in the test's own calls. A consumer's loop from before the
    test must survive it.
    """
    if tasks in blocked and is_called_by_test():
        await require_unblocked(tasks)


def for_calling_test(function: Callable[..., Awaitable[T]]) -> Callable[..., Awaitable[T]]:
    """Wraps ``function`` for a task of another thread, where it counts as a call of the same test as here, or of
    none.
    """
    test = _calling_test.get()

    async def called(*args: object) -> T:
        _calling_test.set(test)
        return await function(*args)

    return called


@contextmanager
def redirecting(target: Sequence[Address], replaced: Collection[TaskGroup]) -> Iterator[None]:
    """Until the block ends, a client that names any address but a temporary cluster's opens with ``target``.

    Such clients that are open already are blocked, and so are the ``replaced`` ones.
    """
    _active.append(_Redirection(target, replaced))
    try:
        with running_test():
            yield
    finally:
        _active.pop()
        _update_blocked()


def _update_blocked() -> None:
    for tasks, opened in list(_clients.items()):
        reason = _why_blocked(tasks, opened)
        if reason is None:
            blocked.pop(tasks, None)
        else:
            blocked[tasks] = reason


def _why_blocked(tasks: TaskGroup, opened: _OpenedWith) -> str | None:
    if _is_active_target(opened.addresses):  # tests may share a cluster
        return None
    if keeps_its_cluster(tasks):
        return None
    if is_shared(opened.addresses) and not _active:
        return None
    if opened.is_redirected and _running_test is not None:
        return TEST_HAS_ENDED
    for redirection in _active:
        if tasks in redirection.replaced or _may_be_real(opened.addresses):
            return OPENED_EARLIER
    return None


def _is_active_target(addresses: frozenset[Address]) -> bool:
    return any(addresses.issubset(redirection.target) for redirection in _active)
