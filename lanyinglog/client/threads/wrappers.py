"""The base of the blocking client's classes, which forward calls to the async objects on another thread."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from functools import partial, update_wrapper
from typing import TYPE_CHECKING, Any, Concatenate, Generic, NoReturn, ParamSpec, TypeVar

from lanyinglog.client.misuse_errors import AsyncWithOnly
from lanyinglog.client.threads.portal import LoopThread
from lanyinglog.text.values import Duration, is_data_frame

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


def _read(argument: object, takes_many: bool) -> object:
    """Returns ``argument``, as a list if it is a lazy iterable.

    Such an iterable, like a QuerySet, is the caller's code, so it must run in the caller's thread.
    """
    if takes_many and isinstance(argument, Iterable):
        is_kept = isinstance(argument, list | tuple | str | bytes | bytearray | Mapping) or is_data_frame(argument)
        return argument if is_kept else list(argument)
    return list(argument) if isinstance(argument, Iterator) else argument


def blocking_method(method: Callable[Concatenate[Any, P], Awaitable[T]]) -> Callable[Concatenate[Any, P], T]:
    """Wraps an async ``method`` in one that blocks until its result is ready."""
    # Only the annotation tells: a single payload, such as a model of pydantic, may be iterable too.
    many = {name for name, kind in method.__annotations__.items() if "Iterable[" in str(kind)}
    positions = {at for at, name in enumerate(method.__code__.co_varnames[1:]) if name in many}

    def call(self: BlockingWrapper[Any], /, *args: P.args, **named: P.kwargs) -> T:
        read: Any = [_read(argument, at in positions) for at, argument in enumerate(args)]
        named_read: Any = {name: _read(argument, name in many) for name, argument in named.items()}
        timeout = named_read.get("timeout", self._timeout)
        return self._loop.call(partial(method, self._wrapped, *read, **named_read), timeout=timeout)

    update_wrapper(call, method)
    return call
