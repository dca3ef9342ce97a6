"""Creating a log on a replicated ``main`` in virtual time, and the first moments of the new log."""

from __future__ import annotations

from contextlib import suppress
from functools import partial

import pytest
import trio
from support import log_cluster as clusters
from support.encoded_runs import OutgoingMessage, encode_run
from support.log_cluster import LINK_S, LogNode, log_cluster

from lanyinglog.errors import BadRequest, Busy, LanyingError, WrongLog
from lanyinglog.format.batch import encode_batch, parse_batch
from lanyinglog.format.routes import NO_ROUTES, LogRoute
from lanyinglog.log.core import LogCore
from lanyinglog.machine.logs import encode_logs
from lanyinglog.node.leadership import HEALTHY_S, AssignedLeader

pytestmark = pytest.mark.trio
MOMENTS = [step * LINK_S + LINK_S / 2 for step in (*range(9), 1_000)]
"""A creation takes three round trips: to confirm the leader, to prepare, and to create."""


def submit(node: LogNode, topic: str):
    batch = encode_batch(topic.encode().ljust(16), 1, [encode_run(topic, [OutgoingMessage(b"x")])])
    return node.service.proposer.submit(parse_batch(batch), received=trio.current_time())


async def try_create(node: LogNode, name: str, **options) -> None:
    with suppress(LanyingError):
        await node.service.routes_admin.log_create(name, [f"{name}.>"], **options)


async def test_whenever_a_publish_meets_a_creation_exactly_one_of_them_succeeds(autojump_clock):
    outcomes = set()
    async with log_cluster() as cluster:
        for number, moment in enumerate(MOMENTS):
            name, leader = f"t{number}", cluster.leader
            async with trio.open_nursery() as nursery:
                nursery.start_soon(try_create, leader, name)
                await trio.sleep(moment)
                with suppress(WrongLog):
                    await submit(leader, f"{name}.a").wait()
            await cluster.settled()
            is_routed = name in leader.service.reader.routes.names
            assert len(await leader.messages(f"{name}.a")) == (0 if is_routed else 1)
            outcomes.add(is_routed)
        assert not cluster.leader.core.applier.machine.logs._announced
    assert outcomes == {False, True}


async def test_a_creation_whose_leader_dies_at_any_moment_can_be_repeated(autojump_clock):
    outcomes = set()
    async with log_cluster() as cluster:
        for number, moment in enumerate(MOMENTS):
            name, old = f"t{number}", cluster.leader
            with trio.move_on_after(moment):
                await try_create(old, name)
            old.kill()
            await cluster.settled()
            old.start()
            await cluster.settled()
            answer = await cluster.leader.service.routes_admin.log_create(name, [f"{name}.>"])
            await cluster.settled()
            assert {node.service.reader.routes.get(name).id for node in cluster.alive} == {answer["logs"][0]["id"]}
            outcomes.add(answer["created"])
    assert outcomes == {False, True}


async def test_a_node_that_restarts_without_a_leader_lists_a_log_that_it_has_just_heard_of(autojump_clock):
    async with log_cluster() as cluster:
        node = cluster.followers[0]
        cluster.nursery.start_soon(try_create, cluster.leader, "quotes")
        await node.service.reader.wait_routes(NO_ROUTES)
        for one in cluster.alive:
            one.kill()
        node.start()
        assert [row["name"] for row in (await node.service.routes_admin.logs())["logs"]] == ["quotes"]


async def test_a_node_leaves_its_logs_before_it_leaves_the_cluster(autojump_clock):
    async with log_cluster() as cluster:
        service, name = cluster.leader.service, cluster.followers[0].name
        await service.routes_admin.log_create("quotes", ["quotes.>"])
        with pytest.raises(BadRequest, match=f"{name} still runs quotes"):
            await service.admin.member_remove(name)
        await service.routes_admin.log_nodes("quotes", remove=name)
        assert name not in (await service.admin.member_remove(name))["members"]


async def test_main_refuses_to_purge_the_topics_of_another_log(autojump_clock):
    async with log_cluster(1) as cluster:
        await try_create(cluster.leader, "quotes")
        await cluster.leader.service.admin.topic_purge(">", 1)
        with pytest.raises(WrongLog, match="is in the log quotes"):
            await cluster.leader.service.admin.topic_purge("quotes.*", 2)


async def test_a_new_log_stores_nothing_before_it_has_its_route(autojump_clock, monkeypatch: pytest.MonkeyPatch):
    founding = encode_logs("found", "quotes", [LogRoute("quotes", "1", ("quotes.>",)).as_dict()], {"age_s": 60})
    monkeypatch.setattr(clusters, "LogCore", partial(LogCore, founding=founding))
    refusals = set()

    async def publish_from_the_start(node: LogNode) -> None:
        while not node.core.applier.machine.lineage:
            try:
                submit(node, "orders")
            except LanyingError as error:
                refusals.add(type(error))
            await node.driver.wait_turn()

    async with log_cluster(serve=publish_from_the_start) as cluster:
        with pytest.raises(WrongLog):
            await submit(cluster.leader, "orders").wait()
        assert (await submit(cluster.leader, "quotes.eur").wait()).first_seq == 1
        assert Busy in refusals and cluster.leader.core.applier.machine.log_start.retention.age_s == 60


async def test_a_log_goes_to_a_newly_assigned_node_soon_and_back_to_one_that_lost_it_only_later(autojump_clock):
    async with log_cluster() as cluster:
        first, wanted, assigned = cluster.leader, cluster.followers[0], AssignedLeader()
        assigned.assign(wanted.name)

        async def seconds_until_handover() -> float:
            began = trio.current_time()
            await cluster.until(lambda: assigned.successor(first.core.replica, trio.current_time()), within_s=60)
            return trio.current_time() - began

        assert await seconds_until_handover() < HEALTHY_S / 10
        await first.service.admin.transfer(wanted.name)
        assert assigned.successor(first.core.replica, trio.current_time()) is None
        await cluster.settled()
        await wanted.service.admin.transfer(first.name)
        assert await seconds_until_handover() >= HEALTHY_S


async def test_a_creation_that_purges_succeeds_whenever_it_meets_a_publish_or_loses_its_leader(autojump_clock):
    async with log_cluster() as cluster:
        for number, moment in enumerate(MOMENTS):
            name, old = f"t{number}", cluster.leader
            await submit(old, f"{name}.old").wait()
            async with trio.open_nursery() as nursery:
                nursery.start_soon(partial(try_create, old, name, purge=True))
                await trio.sleep(moment)
                with suppress(WrongLog):
                    await submit(old, f"{name}.a").wait()
                with trio.fail_after(1):
                    await cluster.until(partial(lambda node, log: node.service.reader.routes.get(log), old, name))
                old.kill()
            await cluster.settled()
            old.start()
            await cluster.settled()
            await cluster.leader.service.routes_admin.log_create(name, [f"{name}.>"], purge=True)
            assert await cluster.leader.messages(f"{name}.>") == []
