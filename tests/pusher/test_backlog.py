"""Which providers a broadcast waits for."""

from types import SimpleNamespace

import pytest
import trio

from lanyinglog.format.tables import RowPage
from lanyinglog.push.names import ProviderQueue
from lanyinglog.pusher.broadcasts import backlog
from lanyinglog.pusher.meters import Meters


def backlog_of(monkeypatch, groups, meters, other_pusher=()):
    async def describe(_, group):
        return {ProviderQueue.BULK.group(name): info for name, info in groups.items()}.get(group)

    async def topics(_):
        return [SimpleNamespace(topic=ProviderQueue.BULK.topic(name)) for name in groups]

    async def page(*_, **options):
        return RowPage([SimpleNamespace(value=meter.report.encode()) for meter in other_pusher], 0)

    monkeypatch.setattr(backlog, "_describe", describe)
    return backlog.SendBacklog(SimpleNamespace(topics=topics, table=lambda _: SimpleNamespace(page=page)), meters)


@pytest.mark.trio
@pytest.mark.parametrize(("another_works", "waits_s"), [(True, backlog.STARVING_S), (False, backlog.STALLED_S)])
async def test_a_failing_provider_is_waited_for_once(autojump_clock, monkeypatch, another_works, waits_s):
    failing, other = {"acked": 0, "behind": 100, "oldest_s": 1}, {"acked": 0, "behind": 0, "oldest_s": None}
    queues = backlog_of(monkeypatch, {"fcm": failing, "apns": other}, Meters("p1", trio.current_time))
    while not await queues.has_capacity():
        other["acked"] = int(another_works)
        await trio.sleep(1)
    assert trio.current_time() == waits_s
    for behind, has_capacity in [(99, True), (5, True), (100, False)]:  # a probe, its recovery, and the next broadcast
        failing.update(acked=failing["acked"] + 1, behind=behind)
        assert await queues.has_capacity() == has_capacity


@pytest.mark.trio
@pytest.mark.parametrize("sender", [0, 1], ids=["in this pusher", "in another"])
async def test_a_provider_that_waits_for_its_rate_is_waited_for(autojump_clock, monkeypatch, sender):
    slow, quick = {"acked": 0, "behind": 100, "oldest_s": 1}, {"acked": 0, "behind": 0, "oldest_s": None}
    pushers = [Meters(name, trio.current_time) for name in ("p1", "p2")]
    queues = backlog_of(monkeypatch, {"slow": slow, "quick": quick}, *pushers)
    pushers[sender].get("provider", "slow").working(100)
    while not await queues.has_capacity():
        quick["acked"] += 1
        await trio.sleep(1)
    assert 100 < trio.current_time() < 110
