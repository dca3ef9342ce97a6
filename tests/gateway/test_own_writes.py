"""A node that lags acknowledges a stored write, and then never serves what it had before."""

from types import SimpleNamespace

import pytest
import trio
from gateway.web_port import asked, request, served
from memory_service import MemoryLogService

from lanyinglog.errors import NoLeader, Unavailable, UnknownLog
from lanyinglog.gateway.http.route_rules import Rule
from lanyinglog.gateway.server import ROUTES
from lanyinglog.gateway.writes.own_writes import OwnWrites

pytestmark = pytest.mark.trio


class Lagging:
    def __init__(self, name, logs=("main",)):
        self.name, self.last_seq, self.routes = name, 0, SimpleNamespace(names=logs)

    async def wait_beyond(self, seq):
        while self.last_seq <= seq:  # noqa: ASYNC110
            await trio.sleep(0.01)

    async def wait_routes(self, routes):
        await trio.sleep(0.01)


@pytest.mark.parametrize("log", ["main", "quotes", "just-created"])
@pytest.mark.parametrize(
    ("lags_s", "leader_has", "is_refused"),
    [(0.5, 7, False), (60, 7, True), (60, Unavailable("none"), True), (60, 3, False), (60, UnknownLog("gone"), False)],
    ids=["briefly", "for long", "without a leader", "after a restore", "after the log's removal"],
)
async def test_a_read_waits_for_an_acknowledged_write_or_is_refused(log, lags_s, leader_has, is_refused):
    async def newest_seq(_):
        if isinstance(leader_has, Exception):
            raise leader_has
        return leader_has

    async def catch_up():
        await trio.sleep(lags_s)
        reader.last_seq, main.routes = 7, SimpleNamespace(names=("main", log))

    main = Lagging("main", ("main", "quotes"))
    reader, writes = Lagging(log) if log == "quotes" else main, OwnWrites(main, newest_seq)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(catch_up)
        await writes.wrote(log, 7)
        assert reader.last_seq == 0, "the write is acknowledged all the same"
        for _ in range(2):
            if is_refused:
                with pytest.raises(NoLeader, match="acknowledged seq 7"):
                    await writes.wait(reader)
            else:
                await writes.wait(reader)
                assert reader.last_seq == (7 if lags_s < 1 else 0)
        nursery.cancel_scope.cancel()


async def test_every_route_that_reads_waits_except_those_of_monitoring(monkeypatch):
    async def refuse(*_):
        raise NoLeader("behind")

    monkeypatch.setattr(OwnWrites, "wait", refuse)
    async with served(MemoryLogService()) as address:
        assert (await asked(address, request("GET /v1/status")))[0] == 200
        for route in ROUTES:
            if route.method == "GET" and route.rule not in (Rule.PUBLIC, Rule.MONITOR):
                path = route.path.format_map(_Examples())
                assert (await asked(address, request(f"GET {path}")))[1].get("detail") == "behind", path


class _Examples(dict):
    def __missing__(self, name):
        return "0123456789abcdef" if name in ("id", "device") else "a"
