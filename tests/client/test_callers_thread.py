"""The blocking client runs a program's code in the caller's thread, closes from any thread, and keeps real time."""

from __future__ import annotations

import subprocess
import sys
import threading
from contextvars import ContextVar

import freezegun
import pydantic
import pytest
from client.loopback import PATIENT
from support.client.handler_server import WAIT_S
from support.client.handler_server import name as name
from support.client.handler_server import server as server
from support.ports import dead_address

import lanyinglog.sync
from lanyinglog.client import blocking
from lanyinglog.errors import NotSent
from lanyinglog.format.content import CONTENT_TYPE, JSON

CURRENCY = ContextVar("currency", default="EUR")


class Order(pydantic.BaseModel):
    total: int

    @pydantic.field_serializer("total")
    def with_currency(self, total):
        return f"{total} {CURRENCY.get()}"


@pytest.fixture
def client(cluster, backend):
    with lanyinglog.sync.connect(cluster.servers, timing=PATIENT, timeout=60, backend=backend) as connected:
        yield connected


@pytest.fixture
def in_yuan():
    token = CURRENCY.set("CNY")
    yield
    CURRENCY.reset(token)


WRITES = {
    "publish": lambda client, order: client.publish("t", order),
    "by keyword": lambda client, order: client.publish("t", payload=order),
    "inside a dict": lambda client, order: client.publish("t", {"order": order}),
    "publish_many": lambda client, order: client.publish_many("t", [b"x", order]),
    "publish_batch": lambda client, order: client.publish_batch([("t", order, "key")]),
    "publish_once": lambda client, order: client.publish_once("once", iter([("t", order)])),
    "put": lambda client, order: client.table("t").put("k", order),
    "update": lambda client, order: client.table("t").update("k", lambda row: order),
}


@pytest.mark.parametrize("write", WRITES)
def test_a_serializer_sees_the_callers_context(server, name, in_yuan, write):
    with lanyinglog.sync.connect(server) as client:
        WRITES[write](client, Order(total=40))
        [message] = client.history(["t", "$table.t"], limit=1).messages
    assert '{"total":"40 CNY"}' in message.text and message.headers == {CONTENT_TYPE: JSON}


def test_a_model_in_the_data_of_a_notification_sees_it_too(client, in_yuan):
    client.notify("anna", "Paid", data={"orders": [Order(total=40)]})
    assert client.history("$push.notify").messages[0].json()["data"] == {"orders": [{"total": "40 CNY"}]}


def test_on_reset_runs_in_the_callers_thread_and_may_use_the_client(cluster, client):
    table, resets = client.table("t"), []
    table.put("gone", b"1")
    with table.watch(on_reset=lambda: resets.append((threading.current_thread(), table.get("gone")))) as rows:
        assert next(rows).key == "gone"
        table.delete("gone")
        cluster.do(cluster.log.trim, table.put("kept", b"2").seq + 1)
        assert next(rows).key == "kept"
    assert resets == [(threading.current_thread(), None)]


def test_closing_an_unused_client_starts_no_thread(monkeypatch):
    monkeypatch.delattr(blocking, "LoopThread")
    client = lanyinglog.sync.connect("127.0.0.1:1")
    client.log("quotes").close()
    assert client.state.name == "closed"
    with pytest.raises(NotSent, match="the client is closed"):
        client.publish("t", b"x")


AT_EXIT = """
import sys, lanyinglog.sync

class Orders:
    client = lanyinglog.sync.connect(sys.argv[1], timeout=float("inf"))

    def __del__(self, NotSent=lanyinglog.NotSent):
        try:
            self.client.publish("orders", "tea")
        except NotSent as error:
            print(error.message)
        self.client.close()

orders = Orders()
"""


def test_a_first_use_while_python_exits_fails(cluster):
    program = [sys.executable, "-c", AT_EXIT, cluster.servers[0]]
    done = subprocess.run(program, capture_output=True, text=True, timeout=60, check=True)
    assert done.stdout.startswith("Python is exiting") and not done.stderr


def test_a_worker_whose_generator_ends_in_the_clients_thread_leaves_its_group(server, name):
    def orders(client):
        with client.work(f"{name}-only", name, mode="exclusive") as jobs:
            for job in jobs:
                job.ack()
                yield job

    with lanyinglog.sync.connect(server) as client:
        first = orders(client)
        next(first)
        with client.publisher(on_ack=lambda _: first.close()) as publisher:
            publisher.send("visits", "anna")
        with client.work(f"{name}-only") as jobs:
            ack = client.publish(name, "milk")
            while jobs.next_job(WAIT_S).seq != ack.seq:
                pass


def test_a_client_can_be_closed_in_its_own_thread(client):
    with client.publisher(on_ack=lambda _: client.close()) as publisher:
        publisher.send("t", b"x")
        client._loop._join()
    assert (publisher.acknowledged, client.state.name) == (1, "closed")


def test_timeouts_and_lingering_end_while_the_time_is_frozen(client, backend):
    client.publish("t", b"before")
    with freezegun.freeze_time("2026-03-01"):
        with client.subscribe("reminders") as reminders, pytest.raises(TimeoutError):
            reminders.next_batch(timeout=0.05)
        with client.publisher(linger=0.05) as publisher:
            assert publisher.send("t", b"x").wait(WAIT_S).seq == 2
        with lanyinglog.sync.connect(dead_address(), backend=backend) as opened_meanwhile, pytest.raises(NotSent):
            opened_meanwhile.publish("t", b"x", timeout=0.05)
