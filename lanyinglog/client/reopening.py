"""Lets a blocking client serve a whole program: it opens at its first use, and again in each forked child.

A client's event loop runs in a thread, which a forked child lacks. So the wrapper's two attributes are absent until
they are needed, and absent again after a fork.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, TypeVar
from weakref import WeakSet

from lanyinglog.client.eventloop import after_fork, notice_fork
from lanyinglog.client.portal import LoopThread
from lanyinglog.client.wrappers import BlockingWrapper

A = TypeVar("A")
_ATTRIBUTES = ("_loop", "_wrapped")
_wrappers: WeakSet[ReopeningWrapper[Any]] = WeakSet()
_inherited: list[object] = []
"""What the parent had opened. It is kept, because its finalizers would wait for a thread that does not exist."""
_redirect: list[str] = []


class ReopeningWrapper(BlockingWrapper[A]):
    """A wrapper whose loop and wrapped object come from ``opener``. Its argument overrides the servers, if not None."""

    def __init__(self, opener: Callable[[str | None], tuple[LoopThread, A]]) -> None:
        self._opener = opener
        self._is_redirected = False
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
                    opened = BlockingWrapper(*self._opener(_redirect[-1] if self._is_redirected else None))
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
def redirected(servers: str) -> Iterator[None]:
    """Connects the blocking clients that exist now to ``servers`` until the block ends. For tests."""
    before = {wrapper: wrapper._detach() for wrapper in _wrappers}
    _redirect.append(servers)
    for wrapper in before:
        wrapper._is_redirected = True
    try:
        yield
    finally:
        _redirect.pop()
        for wrapper, opened in before.items():
            if loop := wrapper._detach().get("_loop"):
                loop.close()
            wrapper._is_redirected = False
            vars(wrapper).update(opened)
