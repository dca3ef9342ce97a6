"""Which providers a broadcast waits for."""

from types import SimpleNamespace

import pytest
import trio

from lanyinglog.pusher.broadcasts import backlog


@pytest.mark.trio
@pytest.mark.parametrize(("another_works", "waits_s"), [(True, backlog.STARVING_S), (False, backlog.STALLED_S)])
async def test_a_failing_provider_is_waited_for_once(autojump_clock, monkeypatch, another_works, waits_s):
    failing, other = {"acked": 0, "behind": 100, "oldest_s": 1}, {"acked": 0, "behind": 0, "oldest_s": None}

    async def describe(_, group):
        return {"fcm": failing, "apns": other}.get(group)

    async def topics(_):
        return [SimpleNamespace(topic=name) for name in ("fcm", "apns")]

    monkeypatch.setattr(backlog, "_describe", describe)
    queues = backlog.SendBacklog(SimpleNamespace(topics=topics))
    while not await queues.has_capacity():
        other["acked"] = int(another_works)
        await trio.sleep(1)
    assert trio.current_time() == waits_s
    for behind, has_capacity in [(99, True), (5, True), (100, False)]:  # a probe, its recovery, and the next broadcast
        failing.update(acked=failing["acked"] + 1, behind=behind)
        assert await queues.has_capacity() == has_capacity
