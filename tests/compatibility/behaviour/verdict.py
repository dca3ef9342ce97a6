"""Decides which counts have clearly changed. Less is better for each. No I/O."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from statistics import median

ROUNDS = 3
"""One round can look worse by chance, for example if a busy machine causes an election."""


@dataclass(frozen=True, slots=True)
class Margin:
    factor: float
    slack: float
    """For small counts, whose ratio says little."""

    def limit(self, reference: float) -> float:
        return self.factor * reference + self.slack


ORDER_MARGINS = {
    "out of order": Margin(2, 0),
    "repeated": Margin(1, 0),
    "busy key's wait": Margin(2, 100),
    "quiet key's wait": Margin(2, 50),
}
COST_MARGINS = {
    "bytes/op": Margin(1.5, 50),
    "entries/op": Margin(1.3, 0.15),
    "connections": Margin(1.5, 2),
    "threads": Margin(1.25, 2),
    "MiB": Margin(1.3, 10),
    "node MiB": Margin(1.5, 30),
    "warnings": Margin(1, 0),
}
MARGINS = ORDER_MARGINS | COST_MARGINS


@dataclass(frozen=True, slots=True)
class Observation:
    """One run of a program on one version."""

    counts: Mapping[str, float]
    warnings: Sequence[str] = ()


@dataclass(frozen=True, slots=True)
class Change:
    baseline: float
    candidate: float
    margin: Margin

    @property
    def is_worse(self) -> bool:
        return self.candidate > self.margin.limit(self.baseline)

    @property
    def is_better(self) -> bool:
        return self.baseline > self.margin.limit(self.candidate)


@dataclass(frozen=True, slots=True)
class Verdict:
    """The result of one program."""

    changes: Mapping[str, Change]
    rounds: int = 1
    warnings: Sequence[str] = ()
    """Those of the candidate."""
    failure: str = ""

    @property
    def passes(self) -> bool:
        if self.failure:
            return False
        return not any(change.is_worse for change in self.changes.values())


class ProgramError(Exception):
    """A program has failed or has not finished, or a node has ended."""


def judge(run_round: Callable[[], Sequence[Observation]]) -> Verdict:
    """``run_round`` observes the baseline and the candidate, or raises `ProgramError`.

    If a count is worse in the first round, the medians of `ROUNDS` rounds decide. A failure is final.
    """
    try:
        rounds = [run_round()]
        if not _of_medians(rounds).passes:
            rounds += [run_round() for _ in range(ROUNDS - 1)]
    except ProgramError as error:
        return Verdict({}, failure=str(error))
    return _of_medians(rounds)


def _of_medians(rounds: Sequence[Sequence[Observation]]) -> Verdict:
    baselines, candidates = zip(*rounds, strict=True)
    changes = {}
    for count in baselines[0].counts:
        changes[count] = Change(
            baseline=median(observation.counts[count] for observation in baselines),
            candidate=median(observation.counts[count] for observation in candidates),
            margin=MARGINS[count],
        )
    warnings = [line for observation in candidates for line in observation.warnings]
    return Verdict(changes, len(rounds), warnings)
