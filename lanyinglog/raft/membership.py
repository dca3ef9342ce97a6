"""Tracks the configuration that a node must use: the newest in its log, committed or not.

A configuration takes effect as soon as its entry is in the log, and is rolled back if that entry is truncated (Raft
dissertation, 4.1). The leader changes one member at a time, and only after the previous change and an entry of its own
term are committed. So any two majorities that can decide at the same time overlap (4.1, and the erratum about the
initial no-op entry). `Replica.why_no_change` enforces these rules.

The members in a node's settings count only while its log has none of the present era. A node that catches up passes
through earlier eras, in which its name may have been that of another node.

There is no clock and no I/O.
"""

from __future__ import annotations

from collections.abc import Callable

from lanyinglog.machine.members import Members


class Membership:
    """The configurations in one node's log that may still apply, oldest first.

    ``read(command)`` returns the members that an entry sets, or None. ``base`` is valid up to entry ``at``, which is
    committed. Unless it ``is_stored``, it comes from the settings.
    """

    def __init__(
        self, base: Members, *, at: int, read: Callable[[bytes], Members | None], is_stored: bool = False
    ) -> None:
        self._of_settings = None if is_stored else base
        self._read = read
        self._known: list[tuple[int, Members]] = [(at, base)]
        self.version = 0
        """Rises whenever `current` or `settled` may have changed."""
        self.is_settled = True
        """Whether `settled` is `current`, so that no commit changes anything."""

    @property
    def current(self) -> Members:
        """The newest members in the log."""
        return self._known[-1][1]

    @property
    def settled(self) -> Members:
        """The newest members that are known to be committed."""
        return self._known[0][1]

    @property
    def is_stored(self) -> bool:
        """Whether `current` comes from the log, so that no setting can change it."""
        return self.current is not self._of_settings

    @property
    def index(self) -> int:
        """The index of the entry that set the newest members."""
        return self._known[-1][0]

    def added(self, index: int, command: bytes) -> None:
        members = self._read(command)
        if members is not None:
            self._known.append((index, members))
            self.is_settled = False
            self.version += 1

    def cut(self, index: int) -> None:
        """Notes that entry ``index`` and all later ones were removed. They were not committed."""
        assert index > self._known[0][0], f"entry {index} is removed, but the committed members are of {self.index}"
        while self._known[-1][0] >= index:
            self._known.pop()
            self.version += 1
        self.is_settled = len(self._known) == 1

    def committed(self, index: int) -> None:
        """Notes that everything up to ``index`` is committed, and forgets older members."""
        while len(self._known) > 1 and self._known[1][0] <= index:
            del self._known[0]
            self.version += 1
        self.is_settled = len(self._known) == 1
