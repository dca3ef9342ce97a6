"""The tables of the benchmarks, from the committed figures."""

from __future__ import annotations

import json
from importlib import import_module

from generators.index import ROOT

FOLDER = "docs/performance/"


def results() -> str:
    report = import_module("benchmarks.harness.report")  # it loads every scenario, which no other part needs
    page: str = report.published(json.loads((ROOT / FOLDER / "results.json").read_text()), prefix=FOLDER)
    return page
