"""The writing half of a remote log, against real logs in virtual time."""

from __future__ import annotations

import pytest
import trio
from remote.fed_cluster import fed_cluster
from support.encoded_runs import encode_columns

from lanyinglog.errors import BadRequest, Busy, NotLeader, OutcomeUnknown, ShuttingDown
from lanyinglog.format.batch import encode_batch, parse_batch, with_owner
from lanyinglog.format.conditions import Condition, encode_conditions
from lanyinglog.format.lineage import Era
from lanyinglog.format.owners import token_owner
from lanyinglog.limits import Limits
from lanyinglog.remote.log import RemoteLog

pytestmark = pytest.mark.trio


async def remote_log(cluster, **limits):
    """A remote log whose feed comes from a follower."""
    follower = next(node for node in cluster.logs.nodes.values() if node is not cluster.logs.leader)
    log = RemoteLog(await cluster.remote(follower), Limits(**limits))
    cluster.logs.nursery.start_soon(log.proposer.run)
    return log


def submit(log, number=1, producer=1):
    batch = encode_batch(producer.to_bytes(16), number, [encode_columns("a", [b"x"])])
    return log.proposer.submit(parse_batch(batch), received=trio.current_time())


def shown(log):
    replica = log.presented_status("e1").replica
    return replica.role, replica.catch_up


async def test_batches_of_many_producers_share_one_connection_and_keep_their_order(autojump_clock):
    async with fed_cluster() as cluster:
        log = await remote_log(cluster, queue_batches_max=10)
        wires, tickets = len(cluster.wires), []
        for number in range(1, 6):
            for producer in range(20):
                await log.proposer.wait_capacity()
                tickets.append(submit(log, number, producer))
        assert [(await one.wait()).first_seq for one in tickets] == list(range(1, 101))
        assert len(cluster.wires) == wires + 1


async def test_one_users_conditions_leave_the_shared_connection_to_others(autojump_clock):
    def submit_if(user, producer):
        conditions = encode_conditions([Condition.last_seq("b", 0)])
        batch = encode_batch(producer.to_bytes(16), 1, [encode_columns("a", [b"x"])], conditions=conditions)
        return log.proposer.submit(with_owner(parse_batch(batch), token_owner("web", user)), received=0)

    async with fed_cluster() as cluster:
        log, leader = await remote_log(cluster), cluster.logs.leader.driver.core
        leader.gate.decide = lambda _: setattr(leader.gate, "is_due", False)  # as if the verdicts took long
        waiting = [submit_if("anna", producer) for producer in range(10, 459)] + [submit(log, 2, producer=10)]
        with pytest.raises(Busy, match="share"):
            submit_if("anna", 9)
        with pytest.raises(Busy, match="share"):
            submit(log, 3, producer=10)  # it would wait behind that producer's conditions
        waiting.append(submit_if("bob", 8))
        assert (await submit(log).wait()).first_seq == 1
        del leader.gate.decide
        await submit(log, 2).wait()
        assert len({(await one.wait()).first_seq for one in waiting}) == 451
        assert (await submit_if("anna", 9).wait()).first_seq == 454


async def test_a_batch_whose_answer_is_lost_is_unknown_and_its_retry_is_stored_once(autojump_clock):
    async with fed_cluster() as cluster:
        log, leader = await remote_log(cluster), cluster.logs.leader
        await submit(log, 1).wait()
        wire, receive = cluster.wires[-1], cluster.wires[-1].stream.receive_stream
        wire._thawed = trio.sleep_forever
        ticket = submit(log, 2)
        await cluster.logs.until(lambda: leader.service.reader.last_seq == 2)
        receive.close()
        with pytest.raises(OutcomeUnknown):
            await ticket.wait()
        stored = await submit(log, 2).wait()
        assert (stored.first_seq, stored.duplicate, leader.service.reader.last_seq) == (2, True, 2)


async def test_forwarding_follows_the_leader(autojump_clock):
    async with fed_cluster() as cluster:
        log, first = await remote_log(cluster), cluster.logs.leader
        await submit(log, 1).wait()
        second = (await log.proposer.operation("transfer"))["leader"]
        await cluster.logs.until(lambda: log.reader.view.leader == second != first.name)
        await trio.sleep(1)
        assert (await submit(log, 2).wait()).first_seq == await log.proposer.newest_seq() == 2


async def test_without_a_way_to_the_leader_writes_fail_definitely_and_clients_are_sent_elsewhere(autojump_clock):
    async with fed_cluster() as cluster:
        log = await remote_log(cluster)
        cluster.unreachable = {cluster.logs.leader}
        with pytest.raises(NotLeader) as refused:
            await submit(log).wait()
        await trio.sleep(0.1)
        assert (refused.value.hint, shown(log)) == (None, ("follower", "it can't reach the leader"))
        cluster.unreachable = set()
        assert (await submit(log).wait()).first_seq == 1
        assert shown(log) == ("leader", None)


async def test_callers_share_a_newest_only_if_they_asked_before_it_left(autojump_clock, monkeypatch):
    async with fed_cluster() as cluster:
        log, leader = await remote_log(cluster), cluster.logs.leader.service.proposer
        asked, may_answer, answers, newest_seq = [], trio.Event(), [], leader.newest_seq

        async def slow_newest_seq(witness):
            asked.append(seq := await newest_seq(witness))
            await may_answer.wait()
            return seq

        async def ask():
            answers.append(await log.proposer.newest_seq())

        monkeypatch.setattr(leader, "newest_seq", slow_newest_seq)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(ask)
            await cluster.logs.until(lambda: asked)
            await cluster.publish("a")
            for _ in range(100):
                nursery.start_soon(ask)
            await trio.sleep(0.1)
            may_answer.set()
        assert (asked, answers) == ([0, 1], [0] + [1] * 100)


async def test_producers_are_disconnected_before_anything_goes_to_a_restored_log(autojump_clock):
    async with fed_cluster() as cluster:
        log, rewinds = await remote_log(cluster), []
        log.proposer.on_rewind = lambda: rewinds.append(1)
        await submit(log, 1).wait()
        log.proposer._batches._lineage = (Era(1, 1),)
        cluster.only(cluster.followed(log.reader))
        await trio.sleep(0.1)
        ticket, cluster.unreachable = submit(log, 2), set()
        with pytest.raises(NotLeader, match="restored"):
            await ticket.wait()
        assert rewinds == [1]


async def test_a_restore_before_the_first_connection_is_noticed_too(autojump_clock):
    async with fed_cluster() as cluster:
        log = await remote_log(cluster)
        assert log.reader.first_lineage == log.reader.lineage != ()
        log.reader.first_lineage = (Era(1, 1),)
        with pytest.raises(NotLeader, match="restored"):
            await submit(log, 1).wait()
        assert (await submit(log, 1).wait()).first_seq == 1


async def test_a_stopping_process_waits_for_its_answers_and_takes_no_more(autojump_clock):
    async with fed_cluster() as cluster:
        log = await remote_log(cluster)
        ticket = submit(log, 1)
        await log.proposer.finish()
        assert ticket.result.first_seq == 1
        with pytest.raises(ShuttingDown):
            submit(log, 2)


async def test_a_request_that_outgrows_a_frame_fails_alone(autojump_clock):
    async with fed_cluster(1) as cluster:
        log = RemoteLog(await cluster.remote(), Limits())
        with pytest.raises(BadRequest, match="can be forwarded"):
            await log.proposer.operation("delayed_cancel", id="1", within=["x" * 255] * 300)
