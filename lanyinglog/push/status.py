"""What pushers report about webhooks, providers and their own components: the rows of ``push.status``.

Each pusher process has a `PusherReport` for each thing that it has worked for, and is that row's only writer. Readers
`merge` the reports of all processes. A report is written only when it has changed, so it says nothing about whether its
pusher is alive: the members of the consumer groups do.
"""

from __future__ import annotations

import json
from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import asdict, astuple, dataclass, field, replace
from itertools import accumulate, groupby
from operator import itemgetter
from typing import Any, NamedTuple, TypedDict

from lanyinglog.format.tables import Row
from lanyinglog.format.topics import topic_token
from lanyinglog.push.quotas import SpentQuota, spent_quotas
from lanyinglog.push.webhooks.attempts import DeliveryAttempt

STATUS_TABLE = "push.status"
PERIOD_S = 300
WINDOW_S = 3_600
"""Counts and delays are kept by period, for this long."""
DELAY_BOUNDS_S = (0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 15.0, 60.0, 300.0, 3_600.0, 86_400.0)
"""The buckets of delays. The rows have no copy of them, so they must not change."""
SENT, SHORTENED = "sent", "shortened, because the whole was refused"
"""The answers that are recorded for a provider's successes."""
ANSWERS_MAX = 10
TEXT_CHARS_MAX = 300
PROBLEM_REFRESH_S = 60
PROBLEM_STALE_S = 3 * PROBLEM_REFRESH_S
"""A report with a problem is rewritten regularly. Otherwise a dead pusher's problem would be shown for ever."""
REPORT_AGE_S_MAX = 24 * 3_600
"""Older rows are deleted, because each restart of a pusher leaves some behind."""


class DatedAnswer(TypedDict):
    """What a provider or receiver answered, and when, in seconds since the epoch."""

    time: float
    answer: str


class DeliveryProblem(NamedTuple):
    """Why deliveries do not proceed: a word for programs, a sentence for people, and when it began."""

    state: str
    detail: str
    since: float


@dataclass(slots=True)
class Period:
    counts: Counter[str] = field(default_factory=Counter)
    delays: list[int] = field(default_factory=lambda: [0] * (len(DELAY_BOUNDS_S) + 1))

    def add_delay(self, seconds: float, count: int = 1) -> None:
        self.delays[bisect_left(DELAY_BOUNDS_S, seconds)] += count

    def add(self, other: Period) -> None:
        self.counts.update(other.counts)
        self.delays = [mine + theirs for mine, theirs in zip(self.delays, other.delays, strict=True)]

    def delay_s(self, quantile: float) -> float | None:
        """The upper bound of the bucket that has ``quantile``, or the last bound. None without deliveries."""
        totals = list(accumulate(self.delays))
        bucket = bisect_left(totals, quantile * totals[-1])
        return DELAY_BOUNDS_S[min(bucket, len(DELAY_BOUNDS_S) - 1)] if totals[-1] else None


@dataclass(slots=True)
class PusherReport:
    """One pusher's view of one webhook, provider or component. Times are seconds since the epoch."""

    kind: str
    name: str
    pusher: str
    updated: float = 0.0
    ok_at: float = 0.0
    """When it last found that nothing was wrong. That overrules the problems that others found earlier."""
    problem: DeliveryProblem | None = None
    answers: list[tuple[float, str]] = field(default_factory=list)
    periods: dict[int, Period] = field(default_factory=dict)
    attempts: list[DeliveryAttempt] = field(default_factory=list)
    """The last messages of a webhook that succeeded at once."""
    failing_s: float = 0.0
    """For how long pushers have tried in vain during ``problem``. Unlike its age, this leaves out their downtime."""
    working_until: float = 0.0
    """When a provider last took a broadcast's send, or when its rate allows the one that waits."""

    def period(self, now: float) -> Period:
        start = int(now // PERIOD_S) * PERIOD_S
        if start not in self.periods:
            self.periods = {at: period for at, period in self.periods.items() if at > now - WINDOW_S} | {
                start: Period()
            }
        return self.periods[start]

    def add_answer(self, text: str, now: float) -> None:
        """Records an answer. A repetition only moves the time, so that a busy receiver's errors stay in view."""
        text = text[:TEXT_CHARS_MAX]
        if self.answers and self.answers[-1][1] == text:
            self.answers.pop()
        self.answers = [*self.answers[1 - ANSWERS_MAX :], (now, text)]

    def encode(self) -> bytes:
        fields = {name: getattr(self, name) for name in ("kind", "name", "pusher", "updated", "ok_at", "answers")}
        fields["problem"] = None if self.problem is None else self.problem._asdict()
        fields["periods"] = {
            at: {"counts": period.counts, "delays": period.delays} for at, period in self.periods.items()
        }
        if self.failing_s:
            fields["failing_s"] = self.failing_s
        if self.working_until:
            fields["working_until"] = self.working_until
        if self.attempts:
            fields["attempts"] = [astuple(attempt) for attempt in self.attempts]
        return json.dumps(fields, separators=(",", ":")).encode()

    @classmethod
    def decode(cls, value: bytes) -> PusherReport | None:
        """The report in a row, or None if it is malformed."""
        try:
            row = json.loads(value)
            report = cls(str(row["kind"]), str(row["name"]), str(row["pusher"]), _time(row["updated"]))
            report.ok_at, report.failing_s = _time(row["ok_at"]), _time(row.get("failing_s", 0))
            report.working_until = _time(row.get("working_until", 0))
            report.answers = [(_time(at), str(text)) for at, text in row["answers"]]
            report.attempts = [DeliveryAttempt.of(attempt) for attempt in row.get("attempts", ())]
            if problem := row["problem"]:
                report.problem = DeliveryProblem(str(problem["state"]), str(problem["detail"]), _time(problem["since"]))
            for at, period in row["periods"].items():
                counts = Counter({name: int(count) for name, count in period["counts"].items()})
                report.periods.setdefault(int(at), Period()).add(Period(counts, list(map(int, period["delays"]))))
        except (ValueError, TypeError, KeyError, AttributeError, OverflowError, RecursionError):
            return None
        return report


def _time(value: Any) -> float:
    if not 0 <= value < 1e11:
        raise ValueError("not a time")
    return float(value)


def report_prefix(kind: str | None = None, name: str | None = None) -> str:
    """The prefix of the keys of the reports with this ``kind`` and ``name``. The rest of a key identifies the pusher
    process.
    """
    return "".join(f"{topic_token(part)}." for part in (kind, name) if part is not None)


@dataclass(frozen=True, slots=True)
class DeliveryStatus:
    """How one webhook, provider or component fares, over all pushers. Counts and delays are those of the last hour."""

    kind: str
    name: str
    counts: Mapping[str, int] = field(default_factory=dict)
    success_rate: float | None = None
    """``sent`` as a share of ``sent``, ``failed`` and ``retried``. None if there were no attempts."""
    delay_p50_s: float | None = None
    delay_p99_s: float | None = None
    problem: str | None = None
    detail: str | None = None
    since: float | None = None
    answers: Sequence[DatedAnswer] = ()
    """The last answers, newest first."""
    pushers: Sequence[str] = ()
    """The names of the pushers that reported in the last hour."""
    quotas: Sequence[SpentQuota] = ()
    """The categories that a provider holds. That is no ``problem``: its other categories pass."""

    def last_error(self, since: float) -> str | None:
        """A provider's newest answer from ``since`` on that was no success."""
        answers = (dated["answer"] for dated in self.answers if dated["time"] >= since)
        return next((answer for answer in answers if answer not in (SENT, SHORTENED)), None)

    def with_errors_as(self, text: str) -> DeliveryStatus:
        """A copy in which ``text`` replaces each answer that was no success, for readers who may not see those."""
        answers = [
            dated if dated["answer"] in (SENT, SHORTENED) else DatedAnswer(time=dated["time"], answer=text)
            for dated in self.answers
        ]
        return replace(self, answers=answers)

    def as_dict(self) -> dict[str, Any]:
        return asdict(self)


def merge(rows: Iterable[Row], now: float) -> list[DeliveryStatus]:
    """Combines the reports in ``rows``, and sorts the result by kind and name."""
    rows = list(rows)
    grouped: dict[tuple[str, str], list[PusherReport]] = defaultdict(list)
    for report in filter(None, (PusherReport.decode(row.value) for row in rows)):
        grouped[report.kind, report.name].append(report)
    quotas = spent_quotas(rows, now)
    return [_merge(grouped[key], quotas, now) for key in sorted(grouped)]


def open_problems(reports: Sequence[PusherReport]) -> list[tuple[PusherReport, DeliveryProblem]]:
    """The problems that no pusher has since found solved, oldest first. They include those of dead pushers."""
    ok_at = max((report.ok_at for report in reports), default=0.0)
    found = [
        (report, report.problem) for report in reports if report.problem is not None and report.problem.since >= ok_at
    ]
    return sorted(found, key=lambda pair: pair[1].since)


def _current_problem(reports: Sequence[PusherReport], now: float) -> DeliveryProblem | None:
    """The oldest problem, with its newest detail: the pusher that found it first may have stopped since."""
    found = [(report, problem) for report, problem in open_problems(reports) if report.updated > now - PROBLEM_STALE_S]
    if not found:
        return None
    oldest = found[0][1]
    _, newest = max((pair for pair in found if pair[1].state == oldest.state), key=lambda pair: pair[0].updated)
    return oldest._replace(detail=newest.detail)


def _merge(reports: Sequence[PusherReport], quotas: Sequence[SpentQuota], now: float) -> DeliveryStatus:
    total = Period()
    for report in reports:
        for at, period in report.periods.items():
            if at > now - WINDOW_S:
                total.add(period)
    attempts = total.counts["sent"] + total.counts["failed"] + total.counts["retried"]
    answers = sorted((answer for report in reports for answer in report.answers), reverse=True)
    answers = [next(same) for _, same in groupby(answers, itemgetter(1))][:ANSWERS_MAX]
    state, detail, since = _current_problem(reports, now) or (None, None, None)
    return DeliveryStatus(
        reports[0].kind,
        reports[0].name,
        dict(total.counts),
        total.counts["sent"] / attempts if attempts else None,
        total.delay_s(0.5),
        total.delay_s(0.99),
        state,
        detail,
        since,
        [{"time": at, "answer": text} for at, text in answers],
        sorted({report.pusher for report in reports if report.updated > now - WINDOW_S}),
        [quota for quota in quotas if (reports[0].kind, reports[0].name) == ("provider", quota.provider)],
    )
