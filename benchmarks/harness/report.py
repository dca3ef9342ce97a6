"""Formats results as JSON, as a table for the terminal, and as Markdown with plots.

The other formats are derived from the JSON, so a report can be regenerated without measuring again.
"""

from __future__ import annotations

import json
import re
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from benchmarks.harness import plots
from benchmarks.harness.rounds import Outcome, number
from benchmarks.scenarios import ALL as SCENARIOS
from benchmarks.system import System

RESULTS_BEGIN, RESULTS_END = "<!-- results -->", "<!-- end of results -->"
Results = dict[str, Any]
"""The results of a run, as in the JSON file:

- ``machine``: facts by name
- ``systems``: ``version``, ``client`` and ``durability`` by name
- ``skipped``: the reason by name
- ``troubles``: error messages
- ``answers``: the measurements. Each has ``question`` (the scenario), ``cell`` (the variant), ``system``, and
  ``metrics`` by name with ``median``, ``low``, ``high`` and ``runs``

The manual's ``results.json`` is a list of these. A metric there has only the figures that the page shows: no ``runs``,
and ``low`` and ``high`` only if there were several.
"""


def described(systems: Sequence[System]) -> dict[str, dict[str, str]]:
    """The part ``systems`` of `Results`."""
    return {one.name: {"version": one.version(), "client": one.client, "durability": one.durability} for one in systems}


def as_json(
    facts: dict[str, str], systems: dict[str, dict[str, str]], skipped: dict[str, str], outcome: Outcome
) -> Results:
    """The results of a run, ready for `json.dumps`."""
    return {
        "machine": facts,
        "systems": systems,
        "skipped": skipped,
        "troubles": outcome.errors,
        "answers": [
            {
                "question": measurement.scenario,
                "cell": measurement.variant,
                "system": measurement.system,
                "metrics": {
                    name: {"median": one.median, "low": one.low, "high": one.high, "runs": list(one.runs)}
                    for name, one in measurement.metrics.items()
                },
            }
            for measurement in outcome.results()
        ],
    }


def merged(parts: Sequence[Results]) -> Results:
    """Several runs on one machine as one. `ValueError` if two have the same scenario, because their figures differ."""
    whole: Results = {"machine": {}, "systems": {}, "skipped": {}, "troubles": [], "answers": []}
    asked: set[str] = set()
    facts: dict[str, list[str]] = {}
    for part in parts:
        if not isinstance(part, dict):
            raise ValueError("not a file of --json; `python3 docs --print results` shows the published figures")
        scenarios = set(by_scenario(part))
        if twice := asked & scenarios:
            raise ValueError(f"measured in more than one of these runs: {', '.join(sorted(twice))}")
        asked |= scenarios
        for name, fact in part["machine"].items():
            facts.setdefault(name, []).append(fact)
        whole["systems"] |= part["systems"]
        whole["skipped"] |= part["skipped"]
        whole["troubles"] += part["troubles"]
        whole["answers"] += part["answers"]
    whole["machine"] = {name: "; ".join(dict.fromkeys(said)) for name, said in facts.items()}
    whole["skipped"] = {name: why for name, why in whole["skipped"].items() if name not in whole["systems"]}
    return whole


def text(results: Results) -> str:
    """The results as text for a terminal."""
    lines = ["", *(f"{name}: {fact}" for name, fact in results["machine"].items())]
    for scenario, measurements in by_scenario(results).items():
        lines += ["", f"{scenario}: {SCENARIOS[scenario].description}"]
        for position, rows in enumerate(tables(measurements)):
            lines += [""] * (position > 0) + aligned(rows)
    lines += ["", "durability"]
    lines += aligned([[name, f"{one['durability']} ({one['version']})"] for name, one in results["systems"].items()])
    lines += [f"skipped: {name}: needs {why}" for name, why in results["skipped"].items()]
    lines += [f"failed: {message}" for message in results["troubles"]]
    return "\n".join(lines) + "\n"


def by_scenario(results: Results) -> dict[str, list[dict[str, Any]]]:
    """The measurements, grouped by scenario."""
    grouped: dict[str, list[dict[str, Any]]] = {}
    for measurement in results["answers"]:
        grouped.setdefault(measurement["question"], []).append(measurement)
    return grouped


def tables(measurements: Sequence[dict[str, Any]]) -> list[list[list[str]]]:
    """A `table` for each kind of measurement. Measurements are of one kind if their first metric is the same."""
    kinds: dict[str, list[dict[str, Any]]] = {}
    for measurement in measurements:
        kinds.setdefault(next(iter(measurement["metrics"]), ""), []).append(measurement)
    return [table(kind) for kind in kinds.values()]


def table(measurements: Sequence[dict[str, Any]]) -> list[list[str]]:
    """Rows with variant, system and metrics. The first row is the heading."""
    names = list(dict.fromkeys(name for measurement in measurements for name in measurement["metrics"]))
    rows = [["", "", *names]]
    for measurement in measurements:
        metrics = measurement["metrics"]
        rows.append([measurement["cell"], measurement["system"], *(_spread(metrics.get(name)) for name in names)])
    return rows


def _spread(metric: dict[str, Any] | None) -> str:
    """The median, with minimum and maximum if there were several runs."""
    if metric is None:
        return "-"
    median = number(metric["median"])
    return f"{median} ({number(metric['low'])} - {number(metric['high'])})" if _has_spread(metric) else median


def _has_spread(metric: dict[str, Any]) -> bool:
    return len(metric["runs"]) > 1 if "runs" in metric else "low" in metric


def aligned(rows: Sequence[Sequence[str]]) -> list[str]:
    """Rows as lines, with columns as wide as their widest entry."""
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)] if rows else []
    return ["  " + "  ".join(one.ljust(width) for one, width in zip(row, widths, strict=True)).rstrip() for row in rows]


def markdown(results: Results, *, pictures: Path | None = None, prefix: str = "") -> str:
    """The results as Markdown. Each scenario gets an SVG in the directory ``pictures``, and a link to it that begins
    with ``prefix``."""
    if pictures is not None:
        _write_plots(results, pictures)
    parts = [_setup(results)]
    for scenario, measurements in by_scenario(results).items():
        parts.append(_section(scenario, measurements, prefix if pictures else None))
    return "\n".join(parts)


def published(runs: Sequence[Results], *, prefix: str) -> str:
    """The runs of a file of `publish` as Markdown. The links to their plots begin with ``prefix``."""
    sections, setups = {}, []
    for place, run in enumerate(runs, 1):
        setups.append(f"## Setup {place}\n\n{_setup(run)}")
        source = f"[Setup {place}](#setup-{place}) has the machine and the versions."
        for scenario, measurements in by_scenario(run).items():
            sections[scenario] = f"{_section(scenario, measurements, prefix)}\n{source}\n"
    return "\n".join([*(sections[name] for name in SCENARIOS if name in sections), *setups])


def publish(results: Results, file: Path) -> None:
    """Replaces the scenarios of ``results`` in ``file``, and their plots beside it. `ValueError` if the run had errors.

    A scenario is replaced whole, because systems can be compared only within a run. The others keep their machine.
    """
    if results["troubles"]:
        raise ValueError(f"the run is incomplete: {'; '.join(results['troubles'])}")
    runs, replaced = json.loads(file.read_text()), by_scenario(results)
    if not isinstance(runs, list):
        raise ValueError(f"{file} is not a list of runs, as docs/performance/results.json is")
    for run in runs:
        run["answers"] = [one for one in run["answers"] if one["question"] not in replaced]
    text = json.dumps([_as_shown(run) for run in (*runs, results) if run["answers"]], indent=1)
    file.write_text(re.sub(r"\n {4,}|\n {3}(?=})", " ", text) + "\n")  # one line for each row of a table
    _write_plots(results, file.parent)


def _as_shown(run: Results) -> Results:
    def figures(metric: dict[str, Any]) -> dict[str, float]:
        keys = ("median", "low", "high") if _has_spread(metric) else ("median",)
        return {key: float(number(metric[key]).replace(",", "")) for key in keys}

    answers = [
        row | {"metrics": {name: figures(one) for name, one in row["metrics"].items()}} for row in run["answers"]
    ]
    systems = {row["system"]: run["systems"][row["system"]] for row in answers}
    return {"machine": run["machine"], "systems": systems, "answers": answers}


def replace_results(page: str, results: str) -> str:
    """Replaces the text between the marks in ``page``; `ValueError` if it has none."""
    before, begins, rest = page.partition(RESULTS_BEGIN)
    _, ends, after = rest.partition(RESULTS_END)
    if not begins or not ends:
        raise ValueError(f"the page has no {RESULTS_BEGIN} ... {RESULTS_END}")
    return f"{before}{begins}\n\n{results}\n{ends}{after}"


def _setup(results: Results) -> str:
    parts = ["| machine | |\n|---|---|\n" + "".join(f"| {k} | {v} |\n" for k, v in results["machine"].items())]
    parts.append(
        "| system | acknowledged means | client | version |\n|---|---|---|---|\n"
        + "".join(
            f"| {name} | {one['durability']} | {one['client']} | {one['version']} |\n"
            for name, one in results["systems"].items()
        )
    )
    return "\n".join(parts)


def _write_plots(results: Results, directory: Path) -> None:
    for scenario, measurements in by_scenario(results).items():
        chart = plots.bars(SCENARIOS[scenario].description, SCENARIOS[scenario].headline, measurements)
        (directory / f"{scenario}.svg").write_text(chart)


def _section(scenario: str, measurements: Sequence[dict[str, Any]], prefix: str | None) -> str:
    body = "\n".join(
        "".join(f"| {' | '.join(row)} |\n" for row in [heading, ["---"] * len(heading), *rows])
        for heading, *rows in tables(measurements)
    )
    picture = "" if prefix is None else f"![{SCENARIOS[scenario].description}]({prefix}{scenario}.svg)\n\n"
    return f"## {scenario}: {SCENARIOS[scenario].description}\n\n{picture}{body}"
