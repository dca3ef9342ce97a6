"""Prints the failover table beside its record, or records it. tests/README.md has the commands."""

from __future__ import annotations

import argparse
import re
from concurrent.futures import ProcessPoolExecutor
from functools import cache
from pathlib import Path
from typing import NamedTuple

import lanyinglog
from support.client.failover.cells import CELLS, Cell, Figures, measure

RECORD = Path(__file__).with_name("record.txt")
FEW_SEEDS, MANY_SEEDS = 3, 15
RATIO_MAX, SLACK_S = 1.1, 0.005
HEADING = f"{'cell':44}   old s    new s  ratio  dials      seeds"


class Comparison(NamedTuple):
    cell: Cell
    seeds: int
    old: Figures
    new: Figures

    @property
    def is_worse(self):
        return self.new.seconds > RATIO_MAX * self.old.seconds + SLACK_S

    def __str__(self):
        old, new = self.old, self.new
        times = f"{old.seconds:8.3f} {new.seconds:8.3f} {round(new.seconds, 4) / old.seconds:6.2f}"
        line = f"{self.cell!s:44}{times} {old.dials:3} -> {new.dials:<3} {self.seeds:6}"
        if self.is_worse:
            return f"{line}  WORSE"
        return line


@cache
def recorded():
    """The figures by the cell's name, and then by the number of seeds."""
    cells = {}
    for line in RECORD.read_text().splitlines():
        if not line.startswith("#"):
            name, few_s, few_dials, many_s, many_dials = line.split()
            cells[name] = {
                FEW_SEEDS: Figures(float(few_s), int(few_dials)),
                MANY_SEEDS: Figures(float(many_s), int(many_dials)),
            }
    return cells


def compare(cell, seeds=FEW_SEEDS):
    """A changed client draws other jitter from the same seed. So only many seeds can show that a cell is worse."""
    comparison = Comparison(cell, seeds, recorded()[str(cell)][seeds], measure(cell, seeds))
    if comparison.is_worse and seeds == FEW_SEEDS:
        return compare(cell, MANY_SEEDS)
    return comparison


def _line_of(cell):
    few, many = measure(cell, FEW_SEEDS), measure(cell, MANY_SEEDS)
    return f"{cell!s:44}{few.seconds:9.4f} {few.dials:3} {many.seconds:11.4f} {many.dials:3}"


def record():
    lines = [
        f"# What lanyinglog {lanyinglog.__version__} does, as table.py has recorded it.",
        f"# path-link-fault-role, then the median seconds and dials of {FEW_SEEDS} seeds, and those of {MANY_SEEDS}.",
    ]
    with ProcessPoolExecutor() as processes:
        lines += processes.map(_line_of, CELLS)
    RECORD.write_text("\n".join(lines) + "\n")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("pattern", nargs="?", default="", help="a regular expression for the cells to print")
    parser.add_argument("--seeds", type=int, choices=(FEW_SEEDS, MANY_SEEDS), default=FEW_SEEDS)
    parser.add_argument("--record", action="store_true", help="replace the record of all cells")
    options = parser.parse_args()
    print(f"The client is that of {Path(lanyinglog.__file__).parent}.")
    if options.record:
        record()
        return
    print(HEADING)
    for cell in CELLS:
        if re.search(options.pattern, str(cell)):
            print(compare(cell, options.seeds))


if __name__ == "__main__":
    main()
