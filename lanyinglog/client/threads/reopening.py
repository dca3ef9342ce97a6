"""Lets a blocking client serve a whole program: it opens at its first use, and again in each forked child.

A client's event loop runs in a thread, which a forked child lacks. So the wrapper's two attributes are absent until
they are needed, and absent again after a fork. They are also absent when a test begins or ends (`redirected`).

A wrapper that a test has made opens its real address only for the own calls of a later test. Fixtures and other threads
keep what it has opened, because they may be cleaning up after that first test. All callers keep a shared cluster
for as long as the wrapper's client does.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from enum import Enum, auto
from typing import TYPE_CHECKING, Any, TypeVar
from weakref import WeakSet

from lanyinglog.client import redirection
from lanyinglog.client.arguments import parse_servers
from lanyinglog.client.eventloop import after_fork, notice_fork
from lanyinglog.client.threads.portal import LoopThread
from lanyinglog.client.threads.wrappers import BlockingWrapper
from lanyinglog.errors import NotSent
from lanyinglog.net.address import Address

A = TypeVar("A")
_ATTRIBUTES = ("_loop", "_wrapped", "_is_closed")
_wrappers: WeakSet[ReopeningWrapper[Any]] = WeakSet()
_inherited: list[object] = []
"""What the parent had opened. It is kept, because its finalizers would wait for a thread that does not exist."""
generation = 0
"""Counts the beginnings and ends of tests. Only they move a client to another cluster."""


class _AfterTest(Enum):
    """What a wrapper has kept from the test that has made it."""

    NOTHING = auto()
    """No test has made it, or that test has not ended yet."""
    UNOPENED = auto()
    """The test has ended without using it. It opens in that test's cluster for whoever stays with the test."""
    OPENED = auto()
    """``_opened_by_test`` has its loop and its wrapped object for that test's cluster."""


class ReopeningWrapper(BlockingWrapper[A]):
    """A wrapper whose loop and wrapped object come from ``opener``. Its argument overrides the servers, if not None."""

    _owns_loop = False
    """True for a client from `connect`. Other wrappers use the loop of such a client, or of a worker."""
    _is_closed = False
    """Whether `_close` was called. A fork or a test resets it, like what was opened."""

    def __init__(self, opener: Callable[[str | None], tuple[LoopThread, A]]) -> None:
        self._opener = opener
        self._test_servers: str | None = None
        self._made_for = redirection.current_target()
        self._after_test = _AfterTest.NOTHING
        self._opened_by_test: dict[str, Any] = {}
        notice_fork()
        _wrappers.add(self)

    if not TYPE_CHECKING:  # to type checkers they are the attributes of the base class
        _loop = property(lambda self: self._opened("_loop"))
        _wrapped = property(lambda self: self._opened("_wrapped"))

    def _opened(self, name: str) -> Any:
        notice_fork()
        if self._stays_with_test():
            if self._after_test is _AfterTest.UNOPENED:
                self._opened_by_test = vars(BlockingWrapper(*self._opener(None)))
                self._after_test = _AfterTest.OPENED
            return self._opened_by_test[name]
        if name not in (own := vars(self)):
            # Made now, so that it is gevent's if a forked worker has been patched. `setdefault` is atomic.
            with own.setdefault("_lock", threading.Lock()):
                if name not in own:
                    self._open()
        return own[name]

    def _open(self) -> None:
        if self._is_closed:
            raise NotSent("the client is closed")
        opened = BlockingWrapper(*self._opener(self._test_servers))
        vars(self).update(vars(opened))
        if self._is_closed:  # by another thread, meanwhile
            opened._loop.close()

    def _stays_with_test(self) -> bool:
        if self._after_test is _AfterTest.NOTHING:
            return False
        return stays_with(self._made_for, self._borrowed_loop())

    def _close(self) -> None:
        """Closes its loop, and opens none for that. It takes no lock, because a finalizer may call it."""
        notice_fork()
        if self._stays_with_test():
            self._loop.close()
            return
        self._is_closed = True
        loop = vars(self).get("_loop")
        if loop is not None:
            loop.close()

    def _was_closed_unused(self) -> bool:
        notice_fork()
        return self._is_closed and "_loop" not in vars(self)

    def _borrowed_loop(self) -> LoopThread | None:
        """The loop of its client, in the test that has made this wrapper."""
        if self._owns_loop or self._after_test is not _AfterTest.OPENED:
            return None
        return self._opened_by_test.get("_loop")

    def _detach(self) -> dict[str, Any]:
        """Removes and returns what was opened."""
        return {name: vars(self).pop(name) for name in _ATTRIBUTES if name in vars(self)}


def _forget_parent() -> None:
    for wrapper in _wrappers:
        _inherited.append(wrapper._detach())
        _inherited.append(wrapper._opened_by_test)
        wrapper._after_test, wrapper._opened_by_test = _AfterTest.NOTHING, {}
        vars(wrapper).pop("_lock", None)


after_fork(_forget_parent)


def stays_with(target: Sequence[Address], borrowed_loop: LoopThread | None) -> bool:
    """Whether what a test has made for the cluster ``target`` uses it for this call, after that test has ended."""
    if redirection.is_redirecting():
        return False
    has_client_left = borrowed_loop is not None and not borrowed_loop.is_open
    if redirection.is_shared(target) and not has_client_left:
        return True
    return not redirection.is_called_by_test()


@contextmanager
def redirected(servers: str) -> Iterator[None]:
    """Connects clients to a test's ``servers`` until the block ends.

    Those are the blocking clients that exist now, and all that open with an address that is no temporary cluster's.
    """
    global generation
    before = {wrapper: wrapper._detach() for wrapper in _wrappers}
    clients = [opened.get("_wrapped") for wrapper, opened in before.items() if wrapper._owns_loop]
    replaced = {client._tasks for client in clients if client is not None}
    for wrapper in before:
        wrapper._test_servers = servers
    generation += 1
    try:
        with redirection.redirecting(parse_servers(servers), replaced):
            yield
    finally:
        for wrapper in set(_wrappers) - before.keys():
            _set_aside(wrapper)
        for wrapper, opened in before.items():
            _restore(wrapper, opened)
        generation += 1


def _set_aside(wrapper: ReopeningWrapper[Any]) -> None:
    """Detaches a wrapper from the cluster of the test that created it, so that it opens anew in a later test.

    What it had opened is kept in ``_opened_by_test``. A wrapper whose own client was not redirected stays as it is.
    """
    opened = {name: vars(wrapper)[name] for name in _ATTRIBUTES if name in vars(wrapper)}
    if wrapper._owns_loop:
        client = opened.get("_wrapped")
        if client is None or not redirection.is_redirected(client._tasks):
            return  # it is unused or closed, or has the cluster that it names
    wrapper._opened_by_test = opened
    wrapper._after_test = _AfterTest.OPENED if opened else _AfterTest.UNOPENED
    wrapper._detach()


def _restore(wrapper: ReopeningWrapper[Any], opened: dict[str, Any]) -> None:
    wrapper._test_servers = None
    loop = wrapper._detach().get("_loop")
    vars(wrapper).update(opened)
    if loop is not None and wrapper._owns_loop:
        loop.close()
