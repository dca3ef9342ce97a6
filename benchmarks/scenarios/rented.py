"""Measures *latency*, *realistic* and *order* as on rented machines (`benchmarks.harness.rented_machines`).

The first two have only their first variant. The servers' CPU time includes that of the programs which add the delays.
"""

from __future__ import annotations

from dataclasses import replace

from benchmarks.scenario import Scenario
from benchmarks.scenarios import latency, order, realistic


def _rented(scenario: Scenario, variants: int) -> Scenario:
    return replace(
        scenario,
        name=f"rented-{scenario.name}",
        description=f"{scenario.name} with syncs and round trips of 2 ms",
        variants=lambda scale: scenario.variants(scale)[:variants],
        is_rented=True,
    )


SCENARIOS = (
    _rented(latency.SCENARIO, variants=1),
    _rented(realistic.SCENARIO, variants=1),
    _rented(order.SCENARIO, variants=len(order.SHAPES)),
)
