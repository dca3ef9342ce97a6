"""Requests that share a round share its submission, and none of their failures."""

import json
import os
from contextlib import AsyncExitStack, asynccontextmanager

import h11
import pytest
import trio
from gateway.web_port import Stream, request, served
from support.gateway.table_keys import _bearer, _service
from support.virtual_time import all_idle

from lanyinglog.client.network.connection import NodeConnection
from lanyinglog.errors import NotLeader, OutcomeUnknown, StorageFull, TooManyTopics
from lanyinglog.gateway.http import http
from lanyinglog.gateway.http.exchange import Exchange
from lanyinglog.gateway.storing import write_rounds
from lanyinglog.gateway.writes import publish
from lanyinglog.machine.commands import KIND_ACCESS
from lanyinglog.machine.tokens.access import encode_access
from lanyinglog.net import admission
from lanyinglog.net.drain import BODIES_S, Drain

pytestmark = pytest.mark.trio
TOPICS = ("a", "b", "c", "d")
EVERYWHERE = pytest.mark.parametrize("leads", [True, False], ids=["leader", "follower"])
EITHER_KIND = pytest.mark.parametrize("is_keyed", [False, True], ids=["plain", "keyed"])


class Callers:
    """A connection for each of `TOPICS`, whose user has the same name."""

    def __init__(self, service, streams):
        self.service, self.streams, self._tokens = service, streams, [_bearer(one) for one in TOPICS]

    async def send(self, line="POST /v1/topics/{}", *, is_keyed=False):
        """All requests are ready before the port reads any."""
        for stream, topic, token in zip(self.streams, TOPICS, self._tokens, strict=True):
            body = b"" if line.startswith(("GET", "DELETE")) else b'"%s"' % topic.encode()
            sent = request(line.format(topic), body, token, *["Idempotency-Key: k"] * is_keyed)
            os.write(stream.socket.fileno(), sent.replace(b"Connection: close\r\n", b""))
        await all_idle()

    async def statuses(self):
        responses = [Stream(one) for one in self.streams]
        statuses = [(await one.begin()).status_code for one in responses]
        self.bodies = [json.loads(await one.rest()) for one in responses]
        return statuses

    def stored(self):
        runs = [(topic, item) for topic, item in self.service._items if topic in TOPICS]
        return sorted((topic, item.first_seq + at) for topic, item in runs for at in range(item.count))

    def acknowledged(self):
        return [(topic, row["first_seq"]) for topic, row in zip(TOPICS, self.bodies, strict=True) if "error" not in row]


@asynccontextmanager
async def callers_at(leads, *, backend=False, **options):
    service = await _service(publish=[">"], table_read=["t"], table_write=["t", *TOPICS], backend=backend)
    service.led = service.led if leads else None
    async with served(service, is_open=False, **options) as address, AsyncExitStack() as stack:
        callers = Callers(
            service, [await stack.enter_async_context(await trio.open_tcp_stream(*address)) for _ in TOPICS]
        )
        await callers.send("POST /v1/topics/first", is_keyed=True)
        assert await callers.statuses() == [200] * 4
        yield callers


@pytest.fixture(autouse=True)
def _one_round_admits_all(monkeypatch):
    monkeypatch.setattr(admission, "STARTS_PER_ROUND", 64)


@EVERYWHERE
async def test_ready_writes_share_a_batch_and_a_producer_and_a_leader_opens_no_connection(leads, monkeypatch):
    if leads:
        monkeypatch.delattr(NodeConnection, "open")
    async with callers_at(leads) as callers:
        acknowledged = []
        for number in (1, 2):
            callers.service.held = True
            await callers.send()
            assert [(one.batch.count, one.batch.number) for one in callers.service._pending] == [(4, number)]
            callers.service.release()
            assert await callers.statuses() == [200] * 4
            acknowledged += callers.acknowledged()
        assert callers.stored() == sorted(acknowledged)


@EVERYWHERE
@EITHER_KIND
async def test_a_write_that_the_log_refuses_fails_no_other(leads, is_keyed, monkeypatch):
    async with callers_at(leads) as callers:
        submit = callers.service.submit

        def refuse_b(batch, *, received, more=False):
            if any(run.topic == "b" for run in batch.runs):
                raise TooManyTopics("not b")
            return submit(batch, received=received)

        monkeypatch.setattr(callers.service, "submit", refuse_b)
        await callers.send(is_keyed=is_keyed)
        assert [status == 200 for status in await callers.statuses()] == [True, False, True, True]
        assert (callers.bodies[1]["outcome"], callers.stored()) == ("definite", callers.acknowledged())


@EVERYWHERE
@EITHER_KIND
@pytest.mark.parametrize(
    ("error", "is_committed", "afterwards", "status"),
    [
        (NotLeader, False, None, 200),
        (OutcomeUnknown, False, None, 200),
        (OutcomeUnknown, True, None, 200),
        (NotLeader, False, StorageFull, 507),
        (OutcomeUnknown, True, StorageFull, 504),
    ],
)
async def test_writes_in_flight_at_a_lost_leadership_are_stored_once(
    leads, is_keyed, error, is_committed, afterwards, status
):
    async with callers_at(leads) as callers:
        service = callers.service
        service.held = True
        await callers.send(is_keyed=is_keyed)
        service.held, service.led = False, None
        for ticket in service._pending if is_committed else ():
            service.submit(ticket.batch, received=0)
        if afterwards is not None:

            def refuse(batch, *, received, more=False):
                raise afterwards("at the next leader")

            service.submit = refuse
        service.fail_pending(error("lost"))
        assert await callers.statuses() == [status] * 4
        assert len(callers.stored()) == (0 if status == 507 else 4)
        assert callers.acknowledged() == (callers.stored() if status == 200 else [])


@EVERYWHERE
@pytest.mark.parametrize(
    ("backend", "method", "counts"), [(True, "PUT", [4]), (False, "PUT", [1] * 4), (True, "DELETE", [1] * 4)]
)
async def test_only_puts_without_an_owner_to_one_table_share_a_batch(leads, backend, method, counts):
    async with callers_at(leads, backend=backend) as callers:
        callers.service.held = True
        await callers.send(method + " /v1/tables/t/{}")
        assert [one.batch.count for one in callers.service._pending] == counts
        callers.service.release()
        assert await callers.statuses() == [200] * 4


@pytest.mark.parametrize(("backend", "number"), [(True, 2), (False, 1)], ids=["backend", "user"])
async def test_a_shared_batch_takes_any_idle_producer_that_counts_against_no_user(backend, number):
    async with callers_at(True, backend=backend) as callers:
        await callers.send("DELETE /v1/tables/t/{}")
        assert await callers.statuses() == [200] * 4
        callers.service.held = True
        await callers.send()
        assert [one.batch.number for one in callers.service._pending] == [number]


@EVERYWHERE
async def test_a_put_that_the_next_leader_refuses_fails_no_other(leads):
    async with callers_at(leads, backend=True) as callers:
        service, submit = callers.service, callers.service.submit

        def refuse_b(batch, *, received, more=False):
            if b'"b"' in bytes(batch.encoded):
                raise StorageFull("not b")
            return submit(batch, received=received)

        service.held = True
        await callers.send("PUT /v1/tables/{}/k")
        service.held, service.led, service.submit = False, None, refuse_b
        service.fail_pending(OutcomeUnknown("lost"))
        assert await callers.statuses() == [200, 504, 200, 200]


@EVERYWHERE
async def test_a_batch_that_times_out_is_unknown_and_its_number_is_not_used_again(leads):
    async with callers_at(leads) as callers:
        callers.service.held = True
        await callers.send("POST /v1/topics/{}?timeout=0.3")
        assert await callers.statuses() == [504] * 4
        callers.service.release()
        await callers.send()
        assert (await callers.statuses(), len(callers.stored())) == ([200] * 4, 8)


@pytest.mark.parametrize(("module", "name", "worst"), [(publish, "traced", 500), (write_rounds, "check_messages", 200)])
async def test_a_bug_in_one_request_or_submission_fails_no_other(module, name, worst, monkeypatch):
    async with callers_at(True) as callers:
        calls = iter([None, *[getattr(module, name)] * 3])
        monkeypatch.setattr(module, name, lambda *arguments: next(calls)(*arguments))
        await callers.send(is_keyed=True)
        assert sorted(await callers.statuses()) == [200, 200, 200, worst]
        assert callers.stored() == callers.acknowledged()


async def test_a_revocation_holds_for_the_next_request_of_a_busy_connection():
    async with callers_at(True) as callers:
        await callers.service.commit(KIND_ACCESS, encode_access("revoke", "web", "b"))
        await callers.send()
        assert (await callers.statuses(), callers.stored()) == ([200, 401, 200, 200], callers.acknowledged())


async def test_busy_connections_pass_the_admission_queue(monkeypatch):
    async with callers_at(True) as callers:
        monkeypatch.setattr(admission.AdmissionQueue, "submit", lambda _, source, socket, decide: decide(False))
        await callers.send()
        assert (await callers.statuses(), callers.stored()) == ([503] * 4, [])


@pytest.mark.parametrize("is_writing", [False, True])
async def test_a_clean_stop_answers_a_round_and_closes_its_connections(is_writing):
    async with callers_at(True, drain=(drain := Drain())) as callers, trio.open_nursery() as nursery:
        callers.service.held, began = is_writing, trio.current_time()
        await callers.send()
        nursery.start_soon(drain.run, 0)
        await all_idle()
        callers.service.release()
        assert await callers.statuses() == [200] * 4
        for stream in callers.streams:
            assert await stream.receive_some() == b""
            await stream.aclose()
        assert trio.current_time() - began < BODIES_S


@EVERYWHERE
async def test_callers_read_their_own_writes_although_the_kernel_takes_responses_in_part(leads, monkeypatch):
    async with callers_at(leads) as callers:
        monkeypatch.setattr(http, "write", lambda descriptor, data: os.write(descriptor, data[:20]))
        for method in ("PUT", "GET"):
            await callers.send(method + " /v1/tables/t/{}")
            assert await callers.statuses() == [200] * 4
        assert callers.bodies == list(TOPICS)


async def test_a_plain_request_means_the_same_to_h11_which_can_take_over_at_any_point():
    whole = "POST /a?b HTTP/1.1\r\nHost: h\r\nConnection: close\r\nX: 茶\r\nContent-Length: 2\r\n\r\nxyGET /".encode()
    pieces = b"| |\t|\r|\n|\r\n|\r\n |:|,|0|+|\0|\xb2|\x85|\r\nHost: a|\r\nUpgrade: h2c|\r\nTransfer-Encoding: chunked"
    assert Exchange(whole).plain_head is not None
    for data in {
        whole[:at] + one + whole[at + cut :] for at in range(len(whole)) for one in pieces.split(b"|") for cut in (0, 1)
    }:
        if (head := Exchange(data).plain_head) is None:
            continue
        (general := Exchange(b"")).connection.receive_data(data.lstrip(b"\r\n"))
        assert http.checked_head(general.connection.next_event()) == head, data
        expected = [general.next_part(), general.next_part(), general.finish()]
        for takeover in range(4):
            exchange, found = Exchange(data), []
            for at, step in enumerate([exchange.next_part, exchange.next_part, exchange.finish]):
                assert at != takeover or exchange.connection.our_state is h11.SEND_RESPONSE
                found.append(step())
            assert found == expected, data
