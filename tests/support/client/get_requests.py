"""Counts the requests for rows that reach a node."""

import pytest

from lanyinglog.errors import Forbidden
from lanyinglog.session import tables


@pytest.fixture
def requests(monkeypatch):
    """The gets that reach a node, which forbids the key ``secret``."""
    seen, read_now = [], tables.read_now

    def noted(asked, *more):
        seen.append(asked)
        if "secret" in asked.keys:
            raise Forbidden("not secret")
        return read_now(asked, *more)

    monkeypatch.setattr(tables, "read_now", noted)
    return seen
