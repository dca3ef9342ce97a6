"""A process that learns of a shared subscription's group only after it has sent the SUBACK."""

from types import SimpleNamespace
from unittest import mock

import pytest
import trio

from lanyinglog.format.groups import GroupSettings
from lanyinglog.mqtt.server import shared


@pytest.mark.trio
async def test_an_idle_subscriber_joins_the_group_in_its_own_log_once_that_is_known(autojump_clock, monkeypatch):
    joined = []

    async def run(worker, *_):
        joined.append((worker.log, list(worker.subscribers)))

    monkeypatch.setattr(shared._GroupWorker, "run", run)
    monkeypatch.setattr(shared, "shared_logs", lambda *_: ("tele",))
    reader = SimpleNamespace(routes=object(), group_table={})
    async with trio.open_nursery() as nursery:
        shared.SharedSubscriptions(nursery, mock.Mock(), reader, mock.Mock()).offer_room("g", "anna")
        await trio.sleep(1)
        reader.group_table["g"] = SimpleNamespace(settings=GroupSettings(("tele.x",)))
    assert joined == [("main", ["anna"]), ("tele", ["anna"])]
