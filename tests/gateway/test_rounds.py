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
from lanyinglog.errors import Forbidden, NotLeader, OutcomeUnknown, StorageFull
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
        self.service = service
        self.streams = streams
        self._tokens = [_bearer(user) for user in TOPICS]

    async def send(self, line="POST /v1/topics/{}", *, is_keyed=False):
        """Sends a request on each connection, with its topic in ``line``. All are ready before the port reads any."""
        for stream, topic, token in zip(self.streams, TOPICS, self._tokens, strict=True):
            headers = []
            if is_keyed:
                headers.append(f"Idempotency-Key: {topic} {line}")
            if line.startswith(("GET", "DELETE")):
                body = b""
            else:
                body = f'"{topic}"'.encode()
            sent = request(line.format(topic), body, token, *headers)
            os.write(stream.socket.fileno(), sent.replace(b"Connection: close\r\n", b""))
        await all_idle()

    async def statuses(self):
        responses = [Stream(stream) for stream in self.streams]
        statuses = [(await response.begin()).status_code for response in responses]
        self.bodies = [json.loads(await response.rest()) for response in responses]
        return statuses

    def stored(self):
        messages = []
        for topic, item in self.service._items:
            if topic in TOPICS:
                for seq in range(item.first_seq, item.first_seq + item.count):
                    messages.append((topic, seq))
        return sorted(messages)

    def acknowledged(self):
        messages = []
        for topic, body in zip(TOPICS, self.bodies, strict=True):
            if "error" not in body:
                messages.append((topic, body["first_seq"]))
        return messages

    def pending_batches(self):
        return [ticket.batch for ticket in self.service._pending]


@asynccontextmanager
async def callers_at(leads, *, backend=False, **options):
    service = await _service(publish=[">"], table_read=["t"], table_write=["t", *TOPICS], backend=backend)
    if not leads:
        service.led = None
    async with served(service, is_open=False, **options) as address, AsyncExitStack() as stack:
        streams = []
        for _ in TOPICS:
            stream = await trio.open_tcp_stream(*address)
            streams.append(await stack.enter_async_context(stream))
        callers = Callers(service, streams)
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
            assert [(batch.count, batch.number) for batch in callers.pending_batches()] == [(4, number)]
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
                raise Forbidden("not b")
            return submit(batch, received=received)

        monkeypatch.setattr(callers.service, "submit", refuse_b)
        await callers.send(is_keyed=is_keyed)
        assert [status == 200 for status in await callers.statuses()] == [True, False, True, True]
        refused = callers.bodies[TOPICS.index("b")]
        assert refused["outcome"] == "definite"
        assert callers.stored() == callers.acknowledged()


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
        service.held = False
        service.led = None
        if is_committed:
            for ticket in service._pending:
                service.submit(ticket.batch, received=0)
        if afterwards is not None:

            def refuse(batch, *, received, more=False):
                raise afterwards("at the next leader")

            service.submit = refuse
        service.fail_pending(error("lost"))
        assert await callers.statuses() == [status] * 4
        if status == 507:
            assert len(callers.stored()) == 0
        else:
            assert len(callers.stored()) == 4
        if status == 200:
            assert callers.acknowledged() == callers.stored()
        else:
            assert callers.acknowledged() == []


@EVERYWHERE
@pytest.mark.parametrize(
    ("backend", "method", "counts"), [(True, "PUT", [4]), (False, "PUT", [1] * 4), (True, "DELETE", [1] * 4)]
)
async def test_only_puts_without_an_owner_to_one_table_share_a_batch(leads, backend, method, counts):
    async with callers_at(leads, backend=backend) as callers:
        callers.service.held = True
        await callers.send(method + " /v1/tables/t/{}")
        assert [batch.count for batch in callers.pending_batches()] == counts
        callers.service.release()
        assert await callers.statuses() == [200] * 4


@pytest.mark.parametrize(("backend", "number"), [(True, 2), (False, 1)], ids=["backend", "user"])
async def test_a_shared_batch_takes_any_idle_producer_that_counts_against_no_user(backend, number):
    async with callers_at(True, backend=backend) as callers:
        await callers.send("DELETE /v1/tables/t/{}")
        assert await callers.statuses() == [200] * 4
        callers.service.held = True
        await callers.send()
        assert [batch.number for batch in callers.pending_batches()] == [number]


@EVERYWHERE
async def test_a_put_that_the_next_leader_refuses_fails_no_other(leads):
    async with callers_at(leads, backend=True) as callers:
        service = callers.service
        submit = service.submit

        def refuse_b(batch, *, received, more=False):
            if b'"b"' in bytes(batch.encoded):
                raise StorageFull("not b")
            return submit(batch, received=received)

        service.held = True
        await callers.send("PUT /v1/tables/{}/k")
        service.held = False
        service.led = None
        service.submit = refuse_b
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
        assert await callers.statuses() == [200] * 4
        assert len(callers.stored()) == 8


@pytest.mark.parametrize(("module", "name", "worst"), [(publish, "traced", 500), (write_rounds, "check_messages", 200)])
async def test_a_bug_in_one_request_or_submission_fails_no_other(module, name, worst, monkeypatch):
    async with callers_at(True) as callers:
        original = getattr(module, name)
        fails_by_call = iter([True, False, False, False])

        def fail_first_call(*arguments):
            if next(fails_by_call):
                raise TypeError("a bug")
            return original(*arguments)

        monkeypatch.setattr(module, name, fail_first_call)
        await callers.send(is_keyed=True)
        assert sorted(await callers.statuses()) == [200, 200, 200, worst]
        assert callers.stored() == callers.acknowledged()


async def test_a_revocation_holds_for_the_next_request_of_a_busy_connection():
    async with callers_at(True) as callers:
        await callers.service.commit(KIND_ACCESS, encode_access("revoke", "web", "b"))
        await callers.send()
        assert await callers.statuses() == [200, 401, 200, 200]
        assert callers.stored() == callers.acknowledged()


async def test_busy_connections_pass_the_admission_queue(monkeypatch):
    async with callers_at(True) as callers:
        monkeypatch.setattr(admission.AdmissionQueue, "submit", lambda _, source, socket, decide: decide(False))
        await callers.send()
        assert await callers.statuses() == [503] * 4
        assert callers.stored() == []


@pytest.mark.parametrize("is_writing", [False, True])
async def test_a_clean_stop_answers_a_round_and_closes_its_connections(is_writing):
    drain = Drain()
    async with callers_at(True, drain=drain) as callers, trio.open_nursery() as nursery:
        callers.service.held = is_writing
        began = trio.current_time()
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


def variations_of(whole):
    """The requests in which one piece is inserted into ``whole`` at any place, or replaces one of its bytes."""
    pieces = [b"", b" ", b"\t", b"\r", b"\n", b"\r\n", b"\r\n ", b":", b",", b"0", b"+", b"\0", b"\xb2", b"\x85"]
    pieces += [b"\r\nHost: a", b"\r\nUpgrade: h2c", b"\r\nTransfer-Encoding: chunked"]
    variations = set()
    for at in range(len(whole)):
        for piece in pieces:
            variations.add(whole[:at] + piece + whole[at:])
            variations.add(whole[:at] + piece + whole[at + 1 :])
    return variations


async def test_a_plain_request_means_the_same_to_h11_which_can_take_over_at_any_point():
    whole = "POST /a?b HTTP/1.1\r\nHost: h\r\nConnection: close\r\nX: 茶\r\nContent-Length: 2\r\n\r\nxyGET /".encode()
    assert Exchange(whole).plain_head is not None
    for data in variations_of(whole):
        head = Exchange(data).plain_head
        if head is None:
            continue
        general = Exchange(b"")
        general.connection.receive_data(data.lstrip(b"\r\n"))
        assert http.checked_head(general.connection.next_event()) == head, data
        expected = [general.next_part(), general.next_part(), general.finish()]
        for takeover in range(4):  # the step before which h11 takes over, and with 3 it never does
            exchange = Exchange(data)
            found = []
            for at, step in enumerate([exchange.next_part, exchange.next_part, exchange.finish]):
                if at == takeover:
                    connection = exchange.connection  # its first use makes h11 take over
                    assert connection.our_state is h11.SEND_RESPONSE
                found.append(step())
            assert found == expected, data
