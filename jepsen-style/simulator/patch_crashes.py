"""Notices when the patch of a planted defect crashes, which usually means that the product has changed under it.

The product survives many exceptions by closing a connection or failing a request. A crash of a patch could then look
like the violation that its defect should cause. So it is reported where it leaves the patch.
"""

from __future__ import annotations

import functools
import inspect
import traceback
from collections.abc import Callable, Iterator
from typing import Any

from lanyinglog.errors import LanyingError

INTERFACE_ERRORS = (AttributeError, ImportError, NameError, TypeError)
"""These count wherever they are raised, because an outdated argument may fail only deep in the product."""


class PlantedError(ValueError):
    """What a patch raises on purpose, if it is no error of the product."""


class CrashWatcher:
    """Wraps the patches that ``module`` defines, and passes their crashes to ``report`` before it raises them again."""

    def __init__(self, module: str, report: Callable[[Exception], None]) -> None:
        self._patch_modules = (module, "simulator.defects")
        self._report = report

    def wrap(self, patch: object) -> Any:
        """Wraps a function, also in a descriptor or a dispatch table. Returns any other value as it is."""
        if isinstance(patch, property):
            return patch.getter(self.wrap(patch.fget))
        if isinstance(patch, classmethod | staticmethod):
            return type(patch)(self.wrap(patch.__func__))
        if isinstance(patch, dict):
            return {key: self.wrap(value) for key, value in patch.items()}
        if inspect.isfunction(patch):
            return functools.wraps(patch)(self._wrapper(patch))
        return patch

    def _wrapper(self, patch: Callable[..., Any]) -> Callable[..., Any]:
        def function(*arguments: Any, **named: Any) -> Any:
            with self:
                return patch(*arguments, **named)

        async def coroutine(*arguments: Any, **named: Any) -> Any:
            with self:
                return await patch(*arguments, **named)

        def generator(*arguments: Any, **named: Any) -> Iterator[Any]:
            with self:
                return (yield from patch(*arguments, **named))

        if inspect.iscoroutinefunction(patch):
            return coroutine
        if inspect.isgeneratorfunction(patch):
            return generator
        return function

    def __enter__(self) -> None: ...

    def __exit__(self, kind: object, error: BaseException | None, frames: object) -> None:
        if isinstance(error, Exception) and self._is_crash(error):
            self._report(error)

    def _is_crash(self, error: Exception) -> bool:
        if isinstance(error, LanyingError | PlantedError):
            return False
        if isinstance(error, INTERFACE_ERRORS):
            return True
        frames = [frame for frame, _ in traceback.walk_tb(error.__traceback__)]
        raising_module: str = frames[-1].f_globals.get("__name__", "")
        return raising_module.startswith(self._patch_modules)
