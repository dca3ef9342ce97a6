"""The base of the blocking client's classes, which forward calls to the async objects on another thread."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial, update_wrapper
from typing import TYPE_CHECKING, Any, Concatenate, Generic, NoReturn, ParamSpec, TypeVar

from lanyinglog.client.misuse_errors import AsyncWithOnly
from lanyinglog.client.threads.callers_code import read_any, reader_for
from lanyinglog.client.threads.portal import LoopThread
from lanyinglog.text.values import Duration

A = TypeVar("A")
P = ParamSpec("P")
T = TypeVar("T")


class BlockingWrapper(Generic[A]):
    """A blocking wrapper around an object that lives on the event loop of ``loop``."""

    _timeout: Duration | None = None
    """Its own timeout, if it has another than the client's."""

    def __init__(self, loop: LoopThread, wrapped: A) -> None:
        self._loop = loop
        self._wrapped = wrapped
        if isinstance(wrapped, AsyncWithOnly):
            wrapped.USAGE = wrapped.USAGE.replace("async ", "").replace("await ", "")

    if not TYPE_CHECKING:  # type checkers report this mistake themselves

        def _explain(self, *_: object) -> NoReturn:
            raise TypeError("this is the blocking client: omit `async` and `await`, or use lanyinglog.connect()")

        __await__ = __aenter__ = __aexit__ = __aiter__ = _explain


def blocking_method(method: Callable[Concatenate[Any, P], Awaitable[T]]) -> Callable[Concatenate[Any, P], T]:
    """Wraps an async ``method`` in one that blocks until its result is ready."""
    readers = {name: reader_for(name) for name in method.__annotations__}
    code = method.__code__
    by_position = {at: readers[name] for at, name in enumerate(code.co_varnames[1 : code.co_argcount])}

    def call(self: BlockingWrapper[Any], /, *args: P.args, **named: P.kwargs) -> T:
        read: Any = [by_position.get(at, read_any)(argument) for at, argument in enumerate(args)]
        named_read: Any = {name: readers.get(name, read_any)(argument) for name, argument in named.items()}
        timeout = named_read.get("timeout", self._timeout)
        return self._loop.call(partial(method, self._wrapped, *read, **named_read), timeout=timeout)

    update_wrapper(call, method)
    return call
