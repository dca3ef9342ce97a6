"""Computes the metrics of a run: rates, latencies, gaps in writes, and faults by kind."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import Counter
from dataclasses import dataclass
from itertools import accumulate, pairwise
from typing import Any

from suite.checkers import rows
from suite.history import OK, TABLES
from suite.nemesis import FaultRecord
from suite.runner import Outcome

SECOND = 1_000_000_000
GAP_FROM_NS, GAP_UNTIL_NS = -SECOND // 20, SECOND // 2
"""A time without writes belongs to a fault if it begins this much before or after it."""
PROMISED_S = 2.0
"""With a majority alive and connected, writes resume within two election timeouts after one fault (P9)."""
PROMISED_OVERLAP_S = 4.0
"""The same when faults overlap. Then the timers of leader, client and TCP can run one after the other."""
WRITE_GAP_NS = SECOND // 2
"""Shorter pauses between acknowledgements are ignored."""
_PROCESS_FAULTS = frozenset(
    {"kill", "pause", "power", "broken-disk", "packets", "partition", "disk-full", "rot", "rolling"}
)


@dataclass(frozen=True, slots=True)
class Failover:
    """The gap in writes after a fault that hit the leader. ``healthy_s`` is its longest part with a healthy majority
    (`availability`), which is what P9 limits."""

    fault: FaultRecord
    seconds: float
    healthy_s: float


@dataclass(frozen=True, slots=True)
class WriteGap:
    """No write was acknowledged from ``t0`` to ``t1`` (ns). ``healthy_s`` is as in `Failover`."""

    t0: int
    t1: int
    healthy_s: float

    def concurrent_faults(self, outcome: Outcome) -> str:
        """Describes the faults during this gap."""
        return "; ".join(one.description for one in self._faults(outcome))

    def promised_s(self, outcome: Outcome) -> float:
        """The longest ``healthy_s`` that P9 allows with the faults of that time."""
        return PROMISED_OVERLAP_S if len(self._faults(outcome)) > 1 else PROMISED_S

    def _faults(self, outcome: Outcome) -> list[FaultRecord]:
        return [one for one in outcome.faults if one.t0 < self.t1 and (one.t1 or one.t0) > self.t0]


def ack_times(outcome: Outcome) -> list[int]:
    """The times of all acknowledgements, in ns, in order."""
    return sorted(row[1] for row in outcome.history.iter_publishes() if row[3] == OK and not row[8])


def latencies_ms(outcome: Outcome) -> list[float]:
    """The latencies of all acknowledged publishes, sorted."""
    return sorted((row[1] - row[0]) / 1e6 for row in outcome.history.iter_publishes() if row[3] == OK and not row[8])


def quantile(values: list[float], share: float) -> float:
    """A quantile of sorted ``values``, or 0 if there are none."""
    return values[min(len(values) - 1, int(share * len(values)))] if values else 0.0


def failovers(outcome: Outcome, times: list[int]) -> list[Failover]:
    """One for each fault that hit the leader and left a majority healthy."""
    found = []
    minority = (len(outcome.cluster_names) - 1) // 2
    for one in outcome.faults:
        if one.hit_leader and one.fault in _PROCESS_FAULTS and 1 <= len(one.nodes) <= minority:
            start, end = _longest_gap(times, one.t0)
            found.append(Failover(one, (end - start) / SECOND, _healthy_s(outcome, start, end)))
    return found


def write_gaps(outcome: Outcome, times: list[int]) -> list[WriteGap]:
    """All times without an acknowledgement, the longest with a healthy majority first. Each counts from when a publish
    was waiting, because the writers take seconds to start."""
    publishes = sorted((row[1], row[0]) for row in outcome.history.iter_publishes())
    # For each publish, in the order of their ends: the earliest start among it and those that end later.
    waits_since = list(accumulate((t0 for _, t0 in reversed(publishes)), min))[::-1]
    ended = int(outcome.used_s * SECOND)
    # MQTT clients get some answers only after healing.
    bounds = [waits_since[0] if publishes else 0, *times[: bisect_left(times, ended)], ended]
    found = []
    for last, end in pairwise(bounds):
        if end - last > WRITE_GAP_NS:
            waiting = bisect_right(publishes, last, key=lambda one: one[0])
            start = max(last, waits_since[waiting]) if waiting < len(publishes) else last
            if end - start > WRITE_GAP_NS:
                found.append(WriteGap(start, end, _healthy_s(outcome, start, end)))
    return sorted(found, key=lambda one: (-one.healthy_s, one.t0))


def _healthy_s(outcome: Outcome, start: int, end: int) -> float:
    if outcome.availability is None:
        return (end - start) / SECOND
    return outcome.availability.healthy_ns(start, end) / SECOND


def _longest_gap(times: list[int], t0: int) -> tuple[int, int]:
    """The longest pause between two acknowledgements that begins at about ``t0``."""
    first = max(0, bisect_left(times, t0 + GAP_FROM_NS) - 1)
    longest = t0, t0
    for i in range(first, len(times) - 1):
        if times[i] > t0 + GAP_UNTIL_NS:
            break
        start = max(times[i], t0)
        if times[i + 1] - start > longest[1] - longest[0]:
            longest = start, times[i + 1]
    return longest


def summary(outcome: Outcome) -> dict[str, Any]:
    """The last line of the program's output, and ``results.json``."""
    times, settings = ack_times(outcome), outcome.settings
    found = failovers(outcome, times)
    every = sorted(failover.seconds for failover in found)
    whole = sorted(failover.healthy_s for failover in found)
    pauses = write_gaps(outcome, times)
    waits = latencies_ms(outcome)
    results = Counter(row[3] for row in outcome.history.iter_publishes())
    verdict: bool | str = "unknown" if outcome.valid is None else outcome.valid
    return {
        "valid": verdict,
        "seed": settings.seed,
        "seconds": settings.seconds,
        "anomalies": outcome.counts,
        "problems": outcome.problems,
        "operations": {"ok": results[0], "fail": results[1], "info": results[2], "reads": outcome.history.polls},
        "jobs": len(outcome.history.jobs[0]),
        "tables": {table: rows.counts(outcome.history, table) for table in TABLES if table in settings.workloads},
        "acknowledged_s": round(len(times) / max(1.0, outcome.used_s), 1),
        "messages": outcome.final_log.last_seq,
        "faults": dict(sorted(Counter(one.fault for one in outcome.faults).items())),
        "fault_every_s": round(outcome.used_s / len(outcome.faults), 2) if outcome.faults else None,
        "left_out": sorted(outcome.unavailable_faults),
        "takeover_s": {
            "count": len(every),
            "p50": round(quantile(every, 0.5), 2) if found else None,
            "p99": round(quantile(every, 0.99), 2) if found else None,
            "p50_whole": round(quantile(whole, 0.5), 2) if found else None,
            "p99_whole": round(quantile(whole, 0.99), 2) if found else None,
            "longest_whole": round(max((one.healthy_s for one in pauses), default=0.0), 2),
            "over_promise": sum(one.healthy_s > one.promised_s(outcome) for one in pauses),
        },
        "latency_ms": {"p50": round(quantile(waits, 0.5), 1), "p99": round(quantile(waits, 0.99), 1)},
        "checked_in_s": round(outcome.checked_s, 1),
        "report": str(settings.report),
        **({"edges": settings.edges} if settings.edges else {}),
        **({"acknowledged_in_logs": outcome.acked_by_log} if settings.logs else {}),
        **({"defect": settings.defect} if settings.defect else {}),
    }
