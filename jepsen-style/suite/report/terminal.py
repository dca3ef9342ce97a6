"""Prints the summary of a run."""

from __future__ import annotations

from suite.checkers import matcher
from suite.checkers.findings import ANOMALIES
from suite.report.metrics import PROMISED_OVERLAP_S, PROMISED_S, summary
from suite.runner import Outcome


def print_summary(outcome: Outcome) -> None:
    """Prints the verdict, the main figures, and where to read more."""
    results = summary(outcome)
    print(f"\n{verdict(outcome)}")
    operations = results["operations"]
    print(
        f"  {operations['ok']:,} operations acknowledged ({results['acknowledged_s']:,}/s),"
        f" {operations['fail']:,} rejected, {operations['info']:,} of unknown outcome;"
        f" {results['messages']:,} messages in the log, {operations['reads']:,} reads,"
        f" {results['jobs']:,} attempts at jobs"
    )
    for name, acked in outcome.acked_by_log.items():
        print(f"  in {name}: {acked:,} operations acknowledged, {outcome.other_histories[name].polls:,} reads")
    for table, of in results["tables"].items():
        print(
            f"  {table}: {of['ok']:,} conditional writes acknowledged ({of['transactions']:,} by workers),"
            f" {of['conflict']:,} conflicts, {of['plain']:,} plain writes, {of['fail']:,} rejected,"
            f" {of['info']:,} of unknown outcome, {of['reads']:,} reads ({of['http_reads']:,} over HTTP)"
        )
    kinds = ", ".join(f"{name} {count}" for name, count in results["faults"].items())
    print(f"  {len(outcome.faults)} faults ({kinds or 'none'}), {outcome.skipped} more skipped")
    if (of_pushers := outcome.history.pusher_faults) is not None:
        print(
            f"  pushers were killed {of_pushers.get('killed', 0)} times and frozen {of_pushers.get('frozen', 0)} times;"
            f" {len(outcome.history.pushes):,} pushes and {len(outcome.history.webhooks):,} webhooks arrived;"
            f" {len(outcome.history.pushes - outcome.history.pushes_before_renewal):,} pushes had waited for a quota"
        )
    if outcome.matcher_faults is not None:
        suffered = ", ".join(f"{name} {count}" for name, count in outcome.matcher_faults.items())
        matched = ", ".join(f"{count:,} {name}" for name, count in matcher.counts(outcome.final_log).items())
        print(f"  matchers ({suffered or 'no faults'}): {matched}")
    takeover = results["takeover_s"]
    if takeover["count"]:
        print(
            f"  failover after {takeover['count']} faults of the leader: p50 {takeover['p50']} s,"
            f" p99 {takeover['p99']} s\n  with one majority alive and connected throughout:"
            f" p50 {takeover['p50_whole']} s, p99 {takeover['p99_whole']} s"
        )
    print(f"  longest gap in writes with one majority alive and connected: {takeover['longest_whole']} s")
    if takeover["over_promise"]:
        print(
            f"  warning: {takeover['over_promise']} pauses were longer than P9 allows ({PROMISED_S:g} s, or"
            f" {PROMISED_OVERLAP_S:g} s with overlapping faults); if this machine was busy, repeat the run"
        )
    print(f"  checked in {results['checked_in_s']} s")
    for name, why in outcome.unavailable_faults.items():
        print(f"  skipped: {name}, which {why}")
    for problem in outcome.problems:
        print(f"  problem: {problem}")
    for anomaly, count in outcome.counts.items():
        first = next(one for one in outcome.findings if one.anomaly == anomaly)
        print(f"  {anomaly} x {count}: {ANOMALIES[anomaly]}\n    e.g. {first.description}")
    print(f"  report: {outcome.settings.report / 'index.html'}")


def verdict(outcome: Outcome) -> str:
    """The verdict as a sentence."""
    if outcome.valid is None:
        return "UNKNOWN: the run is inconclusive."
    if outcome.valid:
        return "VALID: every guarantee held."
    return f"VIOLATION: {', '.join(outcome.counts)}."
