"""Decides which counts have clearly changed. Less is better for each. No I/O."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass

ROUNDS_MAX = 4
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
    "overtaking calls": Margin(2, 20),
}
COST_MARGINS = {
    "bytes/op": Margin(1.4, 200),
    "entries/op": Margin(1.1, 0.15),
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
    """The values of one count, in each round."""

    baseline: Sequence[float]
    candidate: Sequence[float]
    margin: Margin

    @property
    def limit(self) -> float:
        return self.margin.limit(max(self.baseline))

    @property
    def is_worse(self) -> bool:
        return min(self.candidate) > self.limit

    @property
    def is_better(self) -> bool:
        return min(self.baseline) > self.margin.limit(max(self.candidate))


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

    A count is worse only if the candidate's best of `ROUNDS_MAX` rounds exceeds the limit of the baseline's worst. So
    the rounds end as soon as no count can be worse. A failure is final.
    """
    try:
        rounds = [run_round()]
        while len(rounds) < ROUNDS_MAX and not _verdict_of(rounds).passes:
            rounds.append(run_round())
    except ProgramError as error:
        return Verdict({}, failure=str(error))
    return _verdict_of(rounds)


def _verdict_of(rounds: Sequence[Sequence[Observation]]) -> Verdict:
    baselines, candidates = zip(*rounds, strict=True)
    changes = {}
    for count in baselines[0].counts:
        changes[count] = Change(
            baseline=[observation.counts[count] for observation in baselines],
            candidate=[observation.counts[count] for observation in candidates],
            margin=MARGINS[count],
        )
    warnings = [line for observation in candidates for line in observation.warnings]
    return Verdict(changes, len(rounds), warnings)
