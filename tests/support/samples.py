"""Sizes of random samples, which ``LANYINGLOG_SAMPLE_FACTOR`` multiplies for a longer run."""

from __future__ import annotations

import os


def sample_size(usual: int) -> int:
    """The number of cases for a test that runs ``usual`` of them by default."""
    return usual * int(os.environ.get("LANYINGLOG_SAMPLE_FACTOR", "1"))
