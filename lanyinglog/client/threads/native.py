"""Threads of the operating system, even in a program that gevent has patched.

gevent turns threads into greenlets of one thread. An event loop in a greenlet would count as running in all the others,
which breaks a second loop and frameworks that test for one. So the blocking client's loop always gets a real thread,
and callers wait for it through gevent's hub.
"""

from __future__ import annotations

import _thread
import sys
import threading
from collections.abc import Callable
from queue import Empty, SimpleQueue
from typing import Any, Generic, Protocol, TypeVar

T = TypeVar("T")


def _monkey() -> Any:
    """gevent's module for patching, if it has patched threads."""
    monkey = sys.modules.get("gevent.monkey")
    return monkey if monkey is not None and monkey.is_module_patched("threading") else None


def native_lock() -> _thread.LockType:
    """A lock for short sections that never wait."""
    monkey = _monkey()
    lock: _thread.LockType = (monkey.get_original("_thread", "allocate_lock") if monkey else threading.Lock)()
    return lock


def start_thread(function: Callable[[], None], name: str) -> Callable[[], None]:
    """Runs ``function`` in a daemon thread. Returns a function that waits for the thread, once ``function`` is over."""
    if (monkey := _monkey()) is not None:
        monkey.get_original("_thread", "start_new_thread")(function, ())
        return lambda: None
    thread = threading.Thread(target=function, name=name, daemon=True)
    thread.start()
    return thread.join


class ResultQueue(Protocol[T]):
    """Takes a result from any thread to the one that created it. ``get`` raises `queue.Empty` after ``timeout``."""

    def put(self, item: T, /) -> None: ...
    def get(self, *, timeout: float) -> T: ...


def result_queue() -> ResultQueue[Any]:
    return SimpleQueue() if _monkey() is None else _GeventResult()


class _GeventResult(Generic[T]):
    def __init__(self) -> None:
        import gevent.event

        self._loop, self._arrived = gevent.get_hub().loop, gevent.event.Event()
        self._items: list[T] = []

    def put(self, item: T, /) -> None:
        self._items.append(item)
        self._loop.run_callback_threadsafe(self._arrived.set)

    def get(self, *, timeout: float) -> T:
        if not self._items:
            self._arrived.clear()
            self._arrived.wait(timeout)
        if not self._items:
            raise Empty
        return self._items.pop(0)
