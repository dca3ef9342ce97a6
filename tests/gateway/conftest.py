"""Runs tests in virtual time."""

from __future__ import annotations

import pytest


@pytest.fixture(autouse=True)
def _no_real_time(in_virtual_time: None) -> None:
    """The web port and its clients share one loop, so no test here needs real time."""
