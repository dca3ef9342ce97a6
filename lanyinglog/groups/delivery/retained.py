"""Where retention lets the messages of a consumer group begin. `groups.expiry` works that out."""

from __future__ import annotations

from typing import NamedTuple


class Retained(NamedTuple):
    """Where the messages of one group begin. Without rules, each field is the log's first seq."""

    jobs: int
    """All messages of its filters before this seq are gone."""
    all_jobs: int
    """No message of its filters from this seq on has been removed since the group began."""
    letters: int
    """Its dead letters before this seq are gone."""
    failures: int
    """Its failed messages before this seq are gone. Some may be redriven dead letters."""
