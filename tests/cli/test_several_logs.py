"""Several logs on real processes: one cluster, whose log ``quotes`` outlives most of these tests."""

from __future__ import annotations

import os
import signal
import socket
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from itertools import cycle, islice
from typing import Any

import paho.mqtt.client as paho
import pytest
from docs.plain_client import PUBLISH, SUBSCRIBE, PlainClient, encode_batch, encode_run
from support import waiting
from support.cli_process import Cluster, Result, run
from support.ports import free_port

from lanyinglog import sync
from lanyinglog.access import tokens
from lanyinglog.cli.local.processes import running_pid
from lanyinglog.errors import Unavailable, WrongLog
from lanyinglog.log.routes.placement import local_port_offsets
from lanyinglog.node.logs.directories import read_log_id

WITHIN_S = 60.0
OFFSET, SECOND_OFFSET = local_port_offsets(2)


until = partial(waiting.until, despite=(Unavailable, OSError))
"""The processes of other logs start and stop during these tests."""


def command(cluster: Cluster, *arguments: str) -> Result:
    return run(*arguments, "--dir", str(cluster.directory))


def statuses(client: sync.Client, log: str) -> dict[str, dict[str, Any]]:
    return {row["node"]: row for row in client.log(log).status() if row["role"] != "unreachable"}


def all_pids(client: sync.Client) -> dict[str, int]:
    found = until(lambda: len(rows := statuses(client, "quotes")) == 3 and rows)
    return {node: one["pid"] for node, one in found.items()}


def payloads(client: sync.Client, topic: str, count: int) -> list[bytes]:
    with client.subscribe(topic, start="first") as subscription:
        return [message.payload for message in islice(subscription, count)]


@contextmanager
def frozen(*pids: int) -> Iterator[None]:
    try:
        for pid in pids:
            os.kill(pid, signal.SIGSTOP)
        yield
    finally:
        for pid in pids:
            os.kill(pid, signal.SIGCONT)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    # `log create` waits this long for each node, and one test waits twice as long for a node to give up its leader.
    made = Cluster(tmp_path_factory.mktemp("cluster"), free_port(), election_timeout_s=2.5)
    assert made.start().code == 0
    yield made
    assert made.stop().code == 0


@pytest.fixture(scope="module")
def client(cluster: Cluster) -> Iterator[sync.Client]:
    with sync.connect([f"127.0.0.1:{cluster.port + node}" for node in range(3)], timeout=WITHIN_S) as connected:
        yield connected


@pytest.fixture(scope="module", autouse=True)
def created(cluster: Cluster, client: sync.Client) -> Result:
    client.publish("orders.eu", b"17 lots")
    with client.work("audit", ">", start="first") as jobs:
        next(iter(jobs)).ack()
    result = command(cluster, "log", "create", "quotes", "--topics", "quotes.>", "--max-age", "1h", "--yes")
    assert result.code == 0
    return result


def test_a_new_log_has_its_own_seqs_retention_and_leader(cluster: Cluster, client: sync.Client, created: Result):
    assert "tables and notifications stay in main" in created.err
    with pytest.raises(WrongLog):
        client.ask("group_set", group="audit", filters=["quotes.>"])
    assert client.publish("quotes.new", b"1.08").log == "quotes"

    def spread() -> list[dict[str, Any]]:
        rows = command(cluster, "log", "list").rows
        return rows if len({row["leader"] for row in rows} - {None}) == 2 else []

    assert [(row["log"], row["max_age_s"]) for row in until(spread)] == [("main", None), ("quotes", 3600)]


def test_taking_topics_from_a_group_needs_a_yes_but_repeating_a_creation_does_not(cluster: Cluster, client):
    refused = command(cluster, "log", "create", "other", "--topics", "other.>")
    assert refused.code == 2 and "would get no messages of other: audit" in refused.err
    assert [route.name for route in client.logs()] == ["quotes"]
    assert command(cluster, "log", "create", "quotes", "--topics", "quotes.>").code == 0


def test_topics_that_have_messages_get_no_log_until_they_are_purged(cluster: Cluster, client: sync.Client):
    client.publish("old.a", b"x")
    client.publish_later("late.a", b"x", delay=3600)
    for pattern, why in (("old.>", "'old.a' has messages"), ("late.*", "a delayed message"), ("quotes.a", "overlaps")):
        refused = command(cluster, "log", "create", "other", "--topics", pattern)
        assert refused.code != 0 and why in refused.err
    client.purge("old.>")
    assert command(cluster, "log", "create", "other", "--topics", "old.>", "--dry-run").code == 0
    assert [route.name for route in client.logs()] == ["quotes"]


@pytest.mark.parametrize(("pattern", "is_refused"), [("sensors/#", True), ("a/+/b", True), ("c#.*", False)])
def test_a_filter_with_the_wildcards_of_mqtt_is_refused(cluster: Cluster, pattern: str, is_refused: bool):
    planned = command(cluster, "log", "create", "other", "--topics", pattern, "--dry-run")
    assert (planned.code != 0) == ("MQTT's a/+/# is a.*.> here" in planned.err) == is_refused


def test_a_port_that_another_program_has_is_skipped_or_named(cluster: Cluster):
    plan = ("log", "create", "other", "--topics", "other.>", "--dry-run")
    with ExitStack() as stack:
        for node in range(3):
            stack.enter_context(socket.create_server(("127.0.0.1", cluster.port + node + SECOND_OFFSET)))
        assert command(cluster, *plan).rows[0]["port_offset"] > SECOND_OFFSET
        assert "which is in use" in command(cluster, *plan, "--port-offset", str(SECOND_OFFSET)).err


@contextmanager
def mqtt_client(cluster: Cluster, name: str, *filters: str) -> Iterator[tuple[paho.Client, list[bytes]]]:
    """A connected client with a retained will on ``tele/NAME``, and the payloads that it gets."""
    client, received, granted = paho.Client(paho.CallbackAPIVersion.VERSION2, name), [], []
    client.on_connect = lambda *_: client.subscribe([(one, 1) for one in filters or ["nothing"]])
    client.on_subscribe = lambda client, user, id, codes, properties: granted.extend(codes)
    client.on_message = lambda client, user, message: received.append(message.payload)
    client.will_set(f"tele/{name}", f"{name} is gone", qos=1, retain=True)
    client.connect("127.0.0.1", cluster.port + 400)
    client.loop_start()
    try:
        assert until(lambda: granted) == [1]
        yield client, received
    finally:
        client.disconnect()
        client.loop_stop()


def test_mqtt_clients_go_on_when_their_topics_get_a_log(cluster: Cluster, client: sync.Client):
    with mqtt_client(cluster, "early", "$share/early/tele/#") as (device, early), mqtt_client(cluster, "lamp"):
        device.publish("tele/a", "1", qos=1, retain=True)
        until(lambda: early)
        assert "add --purge" in command(cluster, "log", "create", "tele", "--topics", "tele.>").err
        created = command(cluster, "log", "create", "tele", "--topics", "tele.>", "--purge", "--yes")
        assert created.code == 0 and "get no messages of tele: audit\n" in created.err
        device.publish("tele/a", "2", qos=1).wait_for_publish(WITHIN_S)
        with mqtt_client(cluster, "late", "$share/late/tele/#") as (_, late):
            client.ask("mqtt_remove", client_id="lamp")
            until(lambda: len(early) >= 3 and late)
            assert (early[:3], late[0]) == ([b"1", b"2", b"lamp is gone"], b"lamp is gone")
    until(lambda: not client.log("tele").ask("groups")["rows"])
    assert command(cluster, "log", "remove", "tele", "--yes").code == 0


def test_a_client_that_knows_no_routes_is_told_the_log(cluster: Cluster):
    credit = {"credit_messages": 1, "credit_bytes": 1}
    subscribe = {"log": "main", "filters": ["quotes.*"], "start": {"new": True}, **credit}
    batch = encode_batch(bytes(16), 1, [encode_run("quotes.eur", [b"x"])])
    ports = cycle(range(cluster.port, cluster.port + 3))

    def answers_of_the_leader() -> list[dict[str, Any]]:
        with closing(PlainClient("127.0.0.1", next(ports))) as old:
            published = old.ask(PUBLISH, 1, {"log": "main"}, batch)[2]
            is_final = published.get("code") not in ("not_leader", "outcome_unknown")
            return [published, old.ask(SUBSCRIBE, 2, subscribe)[2]] if is_final else []

    for answer in until(answers_of_the_leader):
        assert (answer["code"], answer["outcome"], answer["hint"]) == ("wrong_log", "definite", "quotes")


class TokenClient(PlainClient):
    def __init__(self, port: int, token: str) -> None:
        self._token = token
        super().__init__("127.0.0.1", port)
        self._socket.settimeout(WITHIN_S)

    def send(self, kind: int, request: int, header: dict[str, Any], body: bytes = b"") -> None:
        super().send(kind, request, header if request else header | {"token": self._token}, body)


def test_a_log_takes_its_keys_from_main_and_goes_on_while_main_has_no_leader(cluster: Cluster, client: sync.Client):
    private, public = tokens.new_key()
    name = client.ask("key_set", key="app", public=public, subscribe=["quotes.>"])["cluster"]
    anna, bob = (tokens.sign(private, key="app", cluster=name, user=user, life_s=600) for user in ("anna", "bob"))

    def refusal(token: str) -> str:
        with closing(TokenClient(cluster.port + OFFSET, token)) as one:
            return str(one.welcome.get("code", ""))

    def admitted() -> TokenClient | None:
        one = TokenClient(cluster.port + OFFSET, anna)
        return one.close() if "code" in one.welcome else one

    with closing(until(admitted)) as connected:
        client.ask("key_revoke", key="app", user="anna")
        assert connected.receive()[2]["code"] == "bad_token"
    with frozen(*(running_pid(cluster.directory / node / "data") for node in ("n2", "n3"))):
        until(lambda: refusal(bob) == "busy")
        with sync.connect(cluster.server, timeout=WITHIN_S) as fresh:
            assert fresh.publish("quotes.alone", b"x").log == "quotes"
    until(lambda: not refusal(bob))


def test_a_killed_process_is_restarted_and_a_frozen_log_holds_up_no_other(client: sync.Client):
    client.publish("quotes.kept", b"1")
    pids = all_pids(client)
    with frozen(*pids.values()):
        assert client.publish("orders.eu", b"x").log == "main"
    os.kill(pids["n1"], signal.SIGKILL)
    client.publish("quotes.kept", b"2")
    until(lambda: statuses(client, "quotes").get("n1", {}).get("pid") not in (None, pids["n1"]))
    assert payloads(client, "quotes.kept", 2) == [b"1", b"2"]


def test_a_node_that_was_away_replaces_a_log_that_was_made_again(cluster: Cluster, client: sync.Client):
    client.publish("quotes.eur", b"old")
    directory = cluster.directory / "n3" / "data" / "quotes"
    old_id, child = read_log_id(directory), all_pids(client)["n3"]
    os.kill(running_pid(directory.parent), signal.SIGKILL)
    until(lambda: "n3" not in statuses(client, "quotes"))
    assert command(cluster, "log", "remove", "quotes", "--yes").code == 0
    until(lambda: not (cluster.directory / "n1" / "data" / "quotes").exists())
    create = ("log", "create", "quotes", "--topics", "quotes.>", "--yes")
    assert "n3 can't be reached" in command(cluster, *create).err
    assert command(cluster, *create, "--nodes", "n1").code == 0
    assert cluster.start().code == 0
    assert command(cluster, "cluster", "add", "n3", "--log", "quotes").code == 0
    with sync.connect(cluster.server, timeout=WITHIN_S) as fresh:
        assert fresh.publish("quotes.eur", b"new").seq == 1
        returned = until(lambda: (one := statuses(fresh, "quotes").get("n3", {})).get("last_seq") and one)
    assert (returned["last_seq"], read_log_id(directory) != old_id, returned["pid"] != child) == (1, True, True)
    assert "was chosen to store quotes" in command(cluster, "cluster", "remove", "n3").err
