"""Renders the report as one self-contained HTML page."""

from __future__ import annotations

import html
import json
from collections import Counter
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any

from suite import faults, scenarios, workloads
from suite.checkers.findings import ANOMALIES, Finding
from suite.report import charts
from suite.report.metrics import PROMISED_S, SECOND, ack_times, failovers, summary, write_gaps
from suite.report.terminal import verdict
from suite.runner import Outcome

HERE = Path(__file__).parent
LOG_BYTES_MAX = 48 << 10
WRITE_GAPS_MAX = 20
_e = html.escape


def page(outcome: Outcome) -> str:
    """The whole page."""
    results = summary(outcome)
    axis = charts.Axis(max([outcome.used_s, *(one.t1 / SECOND for one in outcome.faults)]))
    sections = [
        _head(outcome, results),
        _cards(outcome, results),
        _found(outcome),
        _timeline(outcome, axis),
        _checked(outcome),
        _faults(outcome),
        _workloads(outcome),
        _logs(outcome),
        (HERE / "help.html").read_text(),
    ]
    style, script = (HERE / "page.css").read_text(), (HERE / "page.js").read_text()
    data = json.dumps(
        {
            "seconds": axis.seconds,
            "left": charts.LEFT,
            "right": charts.RIGHT,
            "width": charts.WIDTH,
            "rates": charts.rates(outcome, axis),
            "faults": [[one.t0 / SECOND, (one.t1 or one.t0) / SECOND, one.description] for one in outcome.faults],
        }
    ).replace("</", "<\\/")
    return (
        '<!doctype html><html lang="en"><head><meta charset="utf-8">'
        '<meta name="viewport" content="width=device-width, initial-scale=1">'
        f"<title>{_e(verdict(outcome))} lanyinglog, seed {outcome.settings.seed}</title><style>{style}</style></head>"
        f'<body><main>{"".join(sections)}</main><div id="tip"></div>'
        f'<script type="application/json" id="data">{data}</script><script>{script}</script></body></html>'
    )


# --------------------------------------------------------------------------------------------------------- the verdict
def _head(outcome: Outcome, results: dict[str, Any]) -> str:
    settings = outcome.settings
    kind = {True: "valid", False: "violation", None: "unknown"}[outcome.valid]
    return (
        f'<header class="{kind}"><p class="what">lanyinglog fault injection</p><h1>{_e(verdict(outcome))}</h1>'
        f"<p>{_e(_sentence(outcome, results))}</p>"
        f'<p class="replay">Replay: <code>{_e(settings.replay)}</code></p>'
        f'<p class="place">It ran {_e(outcome.environment)}.</p></header>'
    )


def _sentence(outcome: Outcome, results: dict[str, Any]) -> str:
    settings, operations = outcome.settings, results["operations"]
    what = "a planted defect" if settings.defect else "faults"
    if settings.scenario:
        what = f"the scenario {settings.scenario} ({scenarios.SCENARIOS[settings.scenario].description})"
    text = (
        f"For {outcome.used_s:.0f} seconds, clients wrote to and read from a cluster of {settings.nodes} real processes"
        f" under {what}. There were {len(outcome.faults)} faults, one every {results['fault_every_s'] or '-'} s."
        f" The cluster acknowledged {operations['ok']:,} operations ({results['acknowledged_s']:,} a second) and"
        f" rejected {operations['fail']:,}; {operations['info']:,} had an unknown outcome. Every acknowledgement and"
        f" read was then compared with the {results['messages']:,} messages in the data files of all nodes."
    )
    if settings.defect:
        text += f" The nodes were started with the defect {settings.defect}: here a violation is the success."
    if outcome.valid is None:
        text += (
            " The run is inconclusive, because " + ("; ".join(outcome.problems) or "too little was acknowledged") + "."
        )
    return text


def _cards(outcome: Outcome, results: dict[str, Any]) -> str:
    takeover, latency, operations = results["takeover_s"], results["latency_ms"], results["operations"]
    failover = f"p50 of {takeover['count']}, with a majority alive and connected; p99 {takeover['p99_whole']} s. "
    cards = (
        ("acknowledged", f"{operations['ok']:,}", f"{results['acknowledged_s']:,}/s on average"),
        ("unknown", f"{operations['info']:,}", "outcome unknown: may or may not be stored"),
        ("rejected", f"{operations['fail']:,}", "must not be stored"),
        ("reads", f"{operations['reads']:,}", "each compared with the log"),
        ("faults", f"{len(outcome.faults):,}", f"of {len(results['faults'])} kinds"),
        (
            "failover",
            f"{takeover['p50_whole']} s" if takeover["count"] else "none",
            f"{failover if takeover['count'] else ''}Longest gap in writes: {takeover['longest_whole']} s",
        ),
        ("latency", f"{latency['p50']} ms", f"p50, mostly queueing; p99 {latency['p99']} ms"),
        ("converged in", f"{outcome.converged_s:.1f} s", "after healing, until all nodes agreed"),
    )
    return (
        '<section class="cards">'
        + "".join(
            f'<div class="card"><h3>{_e(name)}</h3><p class="number">{_e(number)}</p><p>{_e(description)}</p></div>'
            for name, number, description in cards
        )
        + "</section>"
    )


def _found(outcome: Outcome) -> str:
    if not outcome.counts:
        return ""
    parts = ["<section><h2>Anomalies</h2>"]
    for anomaly, count in outcome.counts.items():
        parts.append(f'<article class="anomaly"><h3>{_e(anomaly)} <span class="count">{count:,}</span></h3>')
        parts.append(f"<p>{_e(ANOMALIES[anomaly])}</p>")
        parts += [_proof(one, outcome) for one in outcome.findings if one.anomaly == anomaly]
        parts.append("</article>")
    return "".join(parts) + "</section>"


def _proof(finding: Finding, outcome: Outcome) -> str:
    when = f"at {finding.t_ns / SECOND:.2f} s: " if finding.t_ns else ""
    near = [one.description for one in outcome.faults if finding.t_ns and one.t0 <= finding.t_ns <= (one.t1 or one.t0)]
    concurrent_faults = f'<p class="meanwhile">meanwhile: {_e("; ".join(near))}</p>' if near else ""
    lines = "".join(f"<li><code>{_e(json.dumps(line)[:900])}</code></li>" for line in finding.proof)
    proof = f"<ol>{lines}</ol>" if lines else ""
    return f'<div class="proof"><p>{_e(when + finding.description)}.</p>{concurrent_faults}{proof}</div>'


# -------------------------------------------------------------------------------------------------------- the timeline
def _timeline(outcome: Outcome, axis: charts.Axis) -> str:
    times = ack_times(outcome)
    found = failovers(outcome, times)
    failover_part = (
        f"<h3>Failover time</h3><p>Each bar stands for a fault that hit the leader. It shows for how long no write"
        " was acknowledged. The dot counts only the time in which one majority was alive and connected. That is what"
        f" the guarantee P9 is about: dots belong below the line, at {PROMISED_S:g} s, unless faults overlapped."
        " If a bar goes on above its dot,"
        f" another fault hit that majority meanwhile.</p>{charts.failover_chart(found, axis, PROMISED_S)}"
        if found
        else ""
    ) + _write_gaps(outcome, times)
    return (
        '<section id="timeline"><h2>Timeline</h2>'
        '<p class="legend"><span class="key ok"></span>acknowledged <span class="key info"></span>unknown'
        ' <span class="key fail"></span>rejected <span class="key fault"></span>fault'
        ' <span class="key fault hit"></span>fault that hit the leader</p>'
        "<h3>Faults</h3>"
        f"{charts.faults_chart(axis, outcome.faults)}"
        "<h3>Throughput</h3>"
        f"{charts.rate_chart(outcome, axis)}"
        "<h3>Latency</h3><p>If the clients saturate the cluster, an operation spends most"
        " of its time queued behind others. Latencies of 100 ms and more are normal here. A single publish takes"
        " a few milliseconds.</p>"
        f"{charts.latency_chart(outcome, axis)}{failover_part}</section>"
    )


def _write_gaps(outcome: Outcome, times: list[int]) -> str:
    found = write_gaps(outcome, times)[:WRITE_GAPS_MAX]
    rows = [
        (
            f"{one.t0 / SECOND:.2f}",
            f"{(one.t1 - one.t0) / SECOND:.2f}",
            f"{one.healthy_s:.2f}",
            f"{one.promised_s(outcome):g}",
            _e(one.concurrent_faults(outcome)),
        )
        for one in found
    ]
    if not rows:
        return ""
    heads = ("at s", "for s", "with a healthy majority", "P9 allows", "meanwhile")
    return f"<details><summary>gaps in writes</summary>{_table(heads, rows)}</details>"


# ----------------------------------------------------------------------------------------------------------- the lists
def _table(heads: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    head = "".join(f"<th>{_e(one)}</th>" for one in heads)
    body = "".join("<tr>" + "".join(f"<td>{cell}</td>" for cell in row) + "</tr>" for row in rows)
    return f"<table><thead><tr>{head}</tr></thead><tbody>{body}</tbody></table>"


def _checked(outcome: Outcome) -> str:
    rows = [
        (
            _mark(outcome.counts.get(name, 0)),
            f"<code>{_e(name)}</code>",
            _e(description),
        )
        for name, description in ANOMALIES.items()
    ]
    return f"<section><h2>Checks</h2>{_table(('found', 'anomaly', 'meaning'), rows)}</section>"


def _mark(count: int) -> str:
    return f'<span class="mark bad">{count:,}</span>' if count else '<span class="mark good">none</span>'


def _faults(outcome: Outcome) -> str:
    counts = Counter(one.fault for one in outcome.faults)
    rows = [(str(count), f"<code>{name}</code>", _e(faults.purpose(name))) for name, count in counts.most_common()]
    rows += [("skipped", f"<code>{_e(name)}</code>", _e(why)) for name, why in outcome.unavailable_faults.items()]
    every = [
        (
            f"{one.t0 / SECOND:.2f}",
            f"{(one.t1 - one.t0) / SECOND:.2f}",
            f"<code>{one.fault}</code>",
            _e(one.description),
        )
        for one in sorted(outcome.faults, key=lambda one: one.t0)
    ]
    skipped = f"<p>{outcome.skipped} more were skipped for lack of a free target.</p>" if outcome.skipped else ""
    return (
        f"<section><h2>Faults</h2>{_table(('times', 'fault', 'what it does'), rows)}{skipped}"
        f"<details><summary>all {len(every)}, in order</summary>"
        f"{_table(('at s', 'for s', 'fault', 'what was done'), every)}</details></section>"
    )


def _workloads(outcome: Outcome) -> str:
    rows = [(f"<code>{name}</code>", _e(workloads.purpose(name))) for name in outcome.settings.workloads]
    errors = [(f"{count:,}", f"<code>{_e(code)}</code>") for code, count in sorted(outcome.history.errors.items())]
    table = f"<h3>Client errors</h3>{_table(('times', 'code'), errors)}" if errors else ""
    return f"<section><h2>Workloads</h2>{_table(('workload', 'what it does'), rows)}{table}</section>"


def _logs(outcome: Outcome) -> str:
    parts = [
        "<section><h2>Logs and files</h2><p>Beside this page: <code>results.json</code>, <code>faults.jsonl</code>,"
    ]
    parts.append(" the history as <code>history-*.jsonl</code>")
    parts.append(", the data files in <code>data/</code>" if outcome.counts else "")
    parts.append(", and the nodes' logs, whose last lines follow.</p>")
    for file in sorted((outcome.settings.report / "nodes").glob("*.log")):
        with file.open("rb") as opened:
            opened.seek(max(0, opened.seek(0, 2) - LOG_BYTES_MAX))
            text = opened.read().decode(errors="replace")
        parts.append(f"<details><summary>{_e(file.stem)}</summary><pre>{_e(text)}</pre></details>")
    return "".join(parts) + "</section>"
