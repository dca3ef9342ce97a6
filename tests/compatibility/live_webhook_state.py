"""The steps that `live_services` adds for the state of a webhook that ``fate`` tells."""

from __future__ import annotations

from compatibility import live, program
from compatibility.facts import Facts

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
