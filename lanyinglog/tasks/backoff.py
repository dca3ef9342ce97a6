"""`Backoff`: the pauses between the attempts at something that keeps failing."""

from __future__ import annotations

import random


class Backoff:
    """The first pause is ``first_s``, and each further one is twice as long, up to ``max_s``.

    With ``jitter``, each pause is shortened by up to half, so that many clients do not retry in step.
    """

    def __init__(self, first_s: float, max_s: float, *, jitter: bool = False) -> None:
        self._first_s = first_s
        self._max_s = max_s
        self._jitter = jitter
        self._next_s = first_s

    def next_s(self) -> float:
        """The pause after one more failure."""
        pause_s = self._next_s
        self._next_s = min(2 * pause_s, self._max_s)
        if self._jitter:
            return pause_s * random.uniform(0.5, 1.0)
        return pause_s

    def reset(self) -> None:
        """Begins again with the first pause, as after a success."""
        self._next_s = self._first_s
