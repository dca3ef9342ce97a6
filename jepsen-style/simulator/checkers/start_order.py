"""Checks the order of a sole worker's jobs (P13), also during faults.

| rule | meaning |
|---|---|
| a sole worker starts jobs in order | no job starts for the first time after a later one |
"""

from __future__ import annotations

from simulator.environment import Environment
from simulator.history import Violation


class StartOrderChecker:
    def __init__(self, env: Environment) -> None:
        self._env = env
        self._started: set[int] = set()
        self._newest = 0

    def begins(self, worker: str, seq: int) -> None:
        if seq < self._newest and seq not in self._started:
            detail = f"{worker} begins message {seq} after {self._newest}"
            self._env.fail(Violation("a sole worker starts jobs in order", detail, ("client", worker)))
        self._started.add(seq)
        self._newest = max(self._newest, seq)
