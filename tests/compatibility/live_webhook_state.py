"""The steps that `live_services` adds for a release whose ``fate`` tells the state of a webhook."""

from __future__ import annotations

from compatibility import live, program
from compatibility.facts import Facts

import lanyinglog

IN_RELEASE = tuple(map(int, lanyinglog.__version__.split(".")[:2])) >= (0, 10)
_SET_UP = """
webhook add waiting https://receiver.invalid/ --filter waiting
webhook pause waiting
publish waiting text
"""
"""The webhook is paused before its message comes, so no receiver is called."""


def tour(node: str) -> Facts:
    for line in _SET_UP.strip().splitlines():
        assert program.run(*line.split(), "--server", node).code == 0
    return live.output("fate --topic waiting", "--server", node)
