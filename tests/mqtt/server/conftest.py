"""A node in virtual time for each test."""

from __future__ import annotations

import pytest
import pytest_trio
from mqtt.server.mqtt_node import running_node

from lanyinglog.mqtt.server.client import ServedMqttClient


@pytest_trio.trio_fixture
async def node():
    """A test that uses it must ask for ``autojump_clock`` itself."""
    async with running_node() as running:
        yield running


@pytest.fixture(autouse=True)
def bugs(monkeypatch):
    """The exceptions that connections have contained. There must be none at the end of a test."""
    found, contain = [], ServedMqttClient._on_bug
    monkeypatch.setattr(ServedMqttClient, "_on_bug", lambda self, error: (found.append(error), contain(self, error)))
    yield found
    if found:
        raise found[0]
