"""Lets a blocking client serve a whole program: it opens at its first use, and again in each forked child.

A client's event loop runs in a thread, which a forked child lacks. So the wrapper's two attributes are absent until
they are needed, and absent again after a fork. They are also absent when a test begins or ends (`redirected`).
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, TypeVar
from weakref import WeakSet

from lanyinglog.client import redirection
from lanyinglog.client.arguments import parse_servers
from lanyinglog.client.eventloop import after_fork, notice_fork
from lanyinglog.client.portal import LoopThread
from lanyinglog.client.wrappers import BlockingWrapper
from lanyinglog.net.address import Address

A = TypeVar("A")
_ATTRIBUTES = ("_loop", "_wrapped")
_wrappers: WeakSet[ReopeningWrapper[Any]] = WeakSet()
_inherited: list[object] = []
"""What the parent had opened. It is kept, because its finalizers would wait for a thread that does not exist."""
ended_loops: set[LoopThread] = set()
"""Closed loops of a test that is being torn down. What the test has opened on them stays closed meanwhile."""
generation = 0
"""Counts the beginnings and ends of tests. Only they move a client to another cluster."""


class ReopeningWrapper(BlockingWrapper[A]):
    """A wrapper whose loop and wrapped object come from ``opener``. Its argument overrides the servers, if not None."""

    _owns_loop = False
    """True for a client from `connect`. Other wrappers use the loop of such a client, or of a worker."""

    def __init__(self, opener: Callable[[str | None], tuple[LoopThread, A]]) -> None:
        self._opener = opener
        self._test_servers: str | None = None
        notice_fork()
        _wrappers.add(self)

    if not TYPE_CHECKING:  # to type checkers they are the attributes of the base class
        _loop = property(lambda self: self._opened("_loop"))
        _wrapped = property(lambda self: self._opened("_wrapped"))

    def _opened(self, name: str) -> Any:
        notice_fork()
        if name not in (own := vars(self)):
            # Made now, so that it is gevent's if a forked worker has been patched. `setdefault` is atomic.
            with own.setdefault("_lock", threading.Lock()):
                if name not in own:
                    opened = BlockingWrapper(*self._opener(self._test_servers))
                    own.update(vars(opened))
        return own[name]

    def _detach(self) -> dict[str, Any]:
        """Removes and returns what was opened."""
        return {name: vars(self).pop(name) for name in _ATTRIBUTES if name in vars(self)}


def _forget_parent() -> None:
    for wrapper in _wrappers:
        _inherited.append(wrapper._detach())
        vars(wrapper).pop("_lock", None)


after_fork(_forget_parent)


@contextmanager
def redirected(servers: str, applies_to: Callable[[Address], bool]) -> Iterator[None]:
    """Connects clients to a test's ``servers`` until the block ends.

    Those are the blocking clients that exist now, and all that open with an address which this ``applies_to``.
    """
    global generation
    before = {wrapper: wrapper._detach() for wrapper in _wrappers}
    replaced = {opened["_wrapped"]._tasks for wrapper, opened in before.items() if opened and wrapper._owns_loop}
    for wrapper in before:
        wrapper._test_servers = servers
    generation += 1
    with keeping_clients(servers):
        try:
            with redirection.redirecting(parse_servers(servers), applies_to, replaced):
                yield
        finally:
            for wrapper in before:
                wrapper._test_servers = None
            _close_clients(lambda client: client in before)
            for wrapper, opened in before.items():
                wrapper._detach()
                vars(wrapper).update(opened)


@contextmanager
def keeping_clients(servers: str) -> Iterator[None]:
    """Lets the clients that a test creates stay with its ``servers`` until the last such block ends."""
    global generation
    try:
        with redirection.redirecting(parse_servers(servers), lambda address: False, ()):
            yield
    finally:
        _close_clients(lambda client: redirection.blocked.get(client._wrapped._tasks) == redirection.TEST_HAS_ENDED)
        if not redirection.is_in_test():
            _detach_from_ended_loops()
        generation += 1


def _close_clients(is_selected: Callable[[ReopeningWrapper[Any]], bool]) -> None:
    for wrapper in list(_wrappers):
        if wrapper._owns_loop and "_wrapped" in vars(wrapper) and is_selected(wrapper):
            ended_loops.add(wrapper._loop)
            wrapper._loop.close()


def _detach_from_ended_loops() -> None:
    """Makes their wrappers open again at their next use."""
    for wrapper in list(_wrappers):
        if vars(wrapper).get("_loop") in ended_loops:
            wrapper._detach()
    ended_loops.clear()
