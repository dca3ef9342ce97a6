"""A node that lags acknowledges a stored write, and then never serves what it had before."""

from types import SimpleNamespace

import pytest
import trio
from gateway.web_port import asked, request, served
from support.gateway.lagging_reader import Lagging
from support.memory_service import MemoryLease, MemoryLogService

from lanyinglog.errors import NoLeader, Unavailable, UnknownLog
from lanyinglog.gateway.routing.route_rules import Rule
from lanyinglog.gateway.server import ROUTES
from lanyinglog.gateway.storing.own_writes import OwnWrites

pytestmark = pytest.mark.trio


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


@pytest.mark.parametrize("log", ["main", "quotes"])
async def test_only_reads_wait_for_the_jobs_that_were_given(log):
    async def newest_seq(_):
        return 7

    main = Lagging("main", ("main", "quotes"))
    writes = OwnWrites(main, newest_seq)
    await writes.wait_to_read(main)  # it has given nothing that it lacks
    writes.gave_jobs(log, 7)
    await writes.wait(main)
    with pytest.raises(NoLeader, match="seq 7 of the log main"):
        await writes.wait_to_read(main)
    main.last_seq = 7
    await writes.wait_to_read(main)


async def test_reads_after_a_job_of_a_further_log_go_on_without_a_leader_of_main():
    async def newest_seq(log):
        questions.append(log)
        raise Unavailable("none")

    main, questions = Lagging("main", ("main", "quotes")), []
    writes = OwnWrites(main, newest_seq)
    writes.gave_jobs("quotes", 7)
    for _ in range(2):
        await writes.wait_to_read(main)
    assert questions == ["main"]


async def test_a_fetch_tells_which_jobs_it_has_given(monkeypatch):
    given = []
    monkeypatch.setattr(OwnWrites, "gave_jobs", lambda _, log, seq: given.append((log, seq)))
    service = MemoryLogService()
    service.led = MemoryLease()
    async with served(service) as address:
        await asked(address, request("POST /v1/topics/a", b"x"))
        await asked(address, request("POST /v1/groups/g/fetch?filter=a&wait=30"))
    assert given == [("main", 1)]


@pytest.mark.parametrize("target", ["messages?", "messages?before=new&", "count?", "latest?", "topics?", "tables?"])
async def test_a_read_with_min_seq_is_answered_only_with_that_commit(target):
    async with served(MemoryLogService()) as address:
        read = request(f"GET /v1/{target}min_seq=1")
        assert (await asked(address, read))[0] == 503
        await asked(address, request("POST /v1/topics/a", b"x"))
        assert (await asked(address, read))[0] == 200


@pytest.mark.parametrize("target", ["rooms?user=a&", "rooms/a/members?", "push/user?user=a&"])
async def test_reads_of_rooms_and_push_wait_for_min_seq(target):
    async with served(MemoryLogService()) as address:
        assert (await asked(address, request(f"GET /v1/{target}min_seq=1")))[0] == 503


@pytest.mark.parametrize(("leader_has", "status"), [(7, 503), (0, 200)], ids=["it lags", "after a restore"])
async def test_a_read_includes_what_a_library_has_seen_if_the_log_still_has_it(leader_has, status):
    class Follower(MemoryLogService):
        async def newest_seq(self):
            return leader_has

    async with served(Follower()) as address:
        for target in ("count", "messages?before=new"):
            read = request(f"GET /v1/{target}", b"", "Lanyinglog-Seen: main:7,quotes:9")
            assert (await asked(address, read))[0] == status


class _Examples(dict):
    def __missing__(self, name):
        return "0123456789abcdef" if name in ("id", "device") else "a"
