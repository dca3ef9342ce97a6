"""Remembers why links to peers are refused, for `status` and `doctor`, and notices a node with a wrong directory."""

from __future__ import annotations

from collections.abc import Collection

import trio

from lanyinglog.errors import LanyingError, StoreError
from lanyinglog.node.handshake import ForeignLog

RECENT_S = 3.0
"""A refused node tries again ten times a second, for as long as it runs."""


class Refusals:
    """Remembers why the last link with each peer was refused. Callers note only members and connected nodes, so there
    are few.
    """

    def __init__(self) -> None:
        self._last: dict[str, tuple[float, str]] = {}
        self._foreign: set[str] = set()

    def note(self, name: str, error: LanyingError) -> None:
        self._last[name] = trio.current_time(), error.message
        (self._foreign.add if isinstance(error.__cause__, ForeignLog) else self._foreign.discard)(name)

    def forget(self, name: str) -> None:
        self._last.pop(name, None)
        self._foreign.discard(name)

    def _recent(self) -> set[str]:
        return {name for name, (at, _) in self._last.items() if trio.current_time() - at < RECENT_S}

    def report(self) -> dict[str, str]:
        """The reasons of recent refusals, by peer. That of a peer with another log stays until the next link, because
        such a node stops.
        """
        return {name: self._last[name][1] for name in sorted(self._recent() | self._foreign)}

    @property
    def any_reason(self) -> str | None:
        """The reason of any one peer that has refused a link, and accepted none since.

        None if there is no such peer.
        """
        return next((why for _, why in self._last.values()), None)

    def check_own_log(self, listed: Collection[str], linked: Collection[str] = ()) -> None:
        """Raises `StoreError` if most of the ``listed`` nodes keep another log. This one must then serve no reader.

        The ``linked`` nodes count too, because a list from before the cluster grew may name mostly wrong ones.
        """
        foreign = sorted(self._foreign.intersection(self._recent(), listed))
        if 2 * len(foreign) > len({*listed, *linked}):
            error = StoreError(f"most peers ({', '.join(foreign)}) keep another log: {self._last[foreign[0]][1]}")
            error.advice = (
                "see which nodes have the wrong data directory, and give them their own. If that is lost, move the"
                " wrong one away, and start the node with an empty one. Nothing was changed in either"
            )
            raise error
