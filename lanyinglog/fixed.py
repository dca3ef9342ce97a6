"""Immutable dataclasses that are cheap to define, and cheap enough to create for every message.

A frozen dataclass takes 4 times as long to construct, because it sets each field through a call. And defining one
compiles six methods, which for all frames is a quarter of the time that a short command takes. With `fixed`, only the
type checker enforces immutability, and only ``__init__`` is compiled, for the first instance.

Use it for frames and on the path of a single publish, and `dataclass` everywhere else, above all for public classes.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from dataclasses import dataclass as fixed
else:
    from copy import copy
    from dataclasses import dataclass, fields
    from operator import attrgetter

    def fixed(*, frozen: bool, slots: bool) -> Any:
        """Returns a decorator that makes a `dataclass` whose ``frozen`` is enforced only by the type checker."""
        assert frozen
        return lambda cls: _with_methods(dataclass(cls, slots=slots, init=False, repr=False, eq=False))

    def _with_methods(cls: type) -> type:
        compared = [field.name for field in fields(cls) if field.compare]
        values = attrgetter(*compared) if compared else lambda _: ()

        def __init__(self: Any, /, *args: Any, **named: Any) -> None:
            cls.__init__ = _compiled_init(cls)
            cls.__init__(self, *args, **named)

        def __eq__(self: Any, other: object) -> bool:
            return values(self) == values(other) if other.__class__ is self.__class__ else NotImplemented

        def __hash__(self: Any) -> int:
            return hash(values(self))

        def __repr__(self: Any) -> str:
            shown = (f"{field.name}={getattr(self, field.name)!r}" for field in fields(cls) if field.repr)
            return f"{type(self).__qualname__}({', '.join(shown)})"

        for method in (__init__, __eq__, __hash__, __repr__):
            if vars(cls).get(method.__name__) is None:
                setattr(cls, method.__name__, method)
        return cls

    def _compiled_init(cls: type) -> Any:
        """The ``__init__`` that `dataclass` makes for a class with the fields of ``cls``."""
        body = {"__annotations__": {field.name: field.type for field in fields(cls)}, "__doc__": cls.__name__}
        body |= {field.name: copy(field) for field in fields(cls)}
        if hasattr(cls, "__post_init__"):
            body["__post_init__"] = cls.__post_init__
        return dataclass(type(cls.__name__, (), body), repr=False, eq=False).__init__


__all__ = ["fixed"]
