"""Counts the notifications that fail because of the cluster's set-up, for ``doctor`` and for the pusher's metrics.

`notify` reads neither templates nor categories, so it can't tell its caller. They do not become dead letters either,
because a full list would stop the planner.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from lanyinglog.push.notifications.receipts import ReceiptStatus
from lanyinglog.push.notifications.rules import UNSET_CATEGORY

_COMPONENTS = (("component", "planner"), ("component", "limiter"))


class SetupFailures(NamedTuple):
    """How many notifications have failed because of a template, and because of a category that is not set."""

    template: int
    category: int


def count_setup_failures(outcomes: Iterable[tuple[str, str, Mapping[str, int]]]) -> SetupFailures:
    """Sums the failures in ``outcomes``, which are the kind, the name and the counts of each meter or status."""
    template = category = 0
    for kind, name, counts in outcomes:
        if (kind, name) in _COMPONENTS:
            template += counts.get(ReceiptStatus.FAILED, 0)  # these components fail nothing else
            category += counts.get(UNSET_CATEGORY, 0)
    return SetupFailures(template, category)
