"""Real edges before a cluster of one node: e1 is one process, and e2 has two where the platform allows that.

The simulator and the fault suite cover elections.
"""

from __future__ import annotations

import json
import os
import signal
import time
from contextlib import AsyncExitStack, ExitStack, closing, contextmanager, suppress
from http.client import HTTPConnection
from pathlib import Path

import jwt
import pytest
import trio
from support.cli_process import run
from support.edge.frames import batch_of, subscribe, work
from support.edge_client import WAIT_S, FrameClient, http
from support.mqtt_client import PacketClient
from support.ports import free_port
from support.prerequisites import needs
from support.waiting import until

from lanyinglog import sync
from lanyinglog.access import tokens
from lanyinglog.cli.local.directory import create_cluster, open_cluster
from lanyinglog.cli.local.edges import edges_of, set_edge_count
from lanyinglog.cli.local.processes import is_listening, running_pid
from lanyinglog.edge.settings import balances_ports
from lanyinglog.errors import Conflict, UnknownGroup
from lanyinglog.format.batch import encode_batch, encode_in_parts
from lanyinglog.format.conditions import Condition, encode_conditions
from lanyinglog.net.address import MQTT_PORT_OFFSET
from lanyinglog.wire.backup import Backup
from lanyinglog.wire.forwarding import ActFor
from lanyinglog.wire.groups import Deliver, Transact, Working
from lanyinglog.wire.replies import Acked, Error, Subscribed, Welcome
from lanyinglog.wire.requests import Delay, OperationRequest, Publish, Status

PROCESSES = 2 if balances_ports() else 1
several_processes = needs("Linux")  # for SO_REUSEPORT


class Site:
    def __init__(self, directory: Path):
        self.directory = directory
        self.cluster = create_cluster(directory, nodes=1, port=free_port(nodes=1, edges=2))
        (self.node,) = self.cluster.members
        # so that a busy machine cuts no edge off
        self.node.config_file.write_text("election_timeout_s = 2.5\n" + self.node.config_file.read_text())
        self.e1, self.e2 = set_edge_count(self.cluster, 2)
        with self.e2.config_file.open("a") as settings:
            settings.write(f"processes = {PROCESSES}\n")
        self.start()
        self._private, public = tokens.new_key()
        self.public = public
        with self.connect(self.node) as client:
            rights = {"subscribe": ["user.{sub}"], "publish": ["user.{sub}"], "groups": ["team"]}
            client.ask("key_set", key="app", public=public, **rights)
            client.ask("key_set", key="slow", public=public, messages_s=1, **rights)
        self.client(self.e1, self.token("first", key="slow")).socket.close()
        _processes(self, self.token("first", key="slow"))  # all have the keys now

    def start(self):
        assert run("cluster", "start", f"--dir={self.directory}", "--no-pusher", "--timeout=90").code == 0

    def connect(self, *servers):
        return sync.connect([str(one.client) for one in servers], timeout=WAIT_S)

    def token(self, user, key="app", ahead_s=0):
        now = int(time.time()) + ahead_s
        claims = {"iss": key, "aud": self.cluster.name, "sub": user, "iat": now, "exp": now + 600}
        return jwt.encode(claims, self._private, algorithm="ES256")

    def client(self, edge, token=None):
        """A client that ``edge`` has admitted. On a busy machine, it may be cut off for a moment."""

        def admitted():
            with suppress(OSError):
                if isinstance((client := FrameClient(edge.client, token)).welcome, Welcome):
                    return client
                client.socket.close()
            return None

        return until(admitted)


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    directory = tmp_path_factory.mktemp("edges")
    try:
        yield Site(directory)
    finally:
        stopped = run("cluster", "stop", f"--dir={directory}")
    assert {row["node"]: row["outcome"] for row in stopped.rows} == dict.fromkeys(("e1", "e2", "n1"), "stopped")
    for edge in edges_of(open_cluster(directory)):
        assert "critical" not in (log := edge.log_file.read_text()) and "Traceback" not in log, log


@contextmanager
def frozen(pid):
    os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


def test_a_shared_mqtt_subscription_at_one_edge_gets_what_is_published_at_another(site):
    async def connect(edge, stack, name):
        stream = await trio.open_tcp_stream(edge.client.host, edge.client.port + MQTT_PORT_OFFSET)
        client = await PacketClient(await stack.enter_async_context(stream)).connect(name)
        return await connect(edge, stack, name) if client.connack.reason else client  # cut off for a moment

    async def exchange():
        async with AsyncExitStack() as stack:
            subscriber, publisher = await connect(site.e1, stack, "s"), await connect(site.e2, stack, "p")
            assert await subscriber.subscribe("$share/g/mqtt/jobs") == (1,)
            assert await publisher.publish("mqtt/jobs", b"job", qos=2) == 0
            assert await subscriber.payloads(1) == [b"job"]
            assert await subscriber.subscribe("a+") == (0x8F,)

    trio.run(exchange)
    (refusal,) = run("mqtt", "list", "--refusals", "--server", str(site.e2.client)).rows
    assert (refusal["node"], refusal["client_id"], refusal["topic"]) == ("e1", "s", "a+")


def test_a_python_client_does_everything_through_an_edge(site):
    with site.connect(site.e2) as client:
        first = client.publish("all.a", b"1")
        with client.subscribe("all.>", start="new") as new, client.subscribe("all.>", start=first.seq) as old:
            client.publish_later("all.later", b"2", delay=0.01)
            assert (next(old).payload, next(old).payload, next(new).payload) == (b"1", b"2", b"2")
            with client.work("everything", "all.a") as jobs, jobs.transaction(next(jobs)) as result:
                result.publish("all.result", b"3")
            assert next(new).payload == b"3"
        assert client.ask("group_info", group="everything")["acked"] == 1
        with pytest.raises(UnknownGroup):
            client.ask("group_info", group="nothing")
        client.table("prices").put("tea", b"4")
        assert client.table("prices").get("tea").value == b"4"


def test_conditions_hold_at_an_edge_and_need_the_right_to_read(site):
    with site.connect(site.e1) as one, site.connect(site.e2) as other:
        seq = one.table("seats").put("A7", b"anna", if_seq=0).seq
        with pytest.raises(Conflict) as lost:
            other.table("seats").put("A7", b"bob", if_seq=0)
        assert lost.value.seq == seq
        other.publish("seats.wanted", b"A7")
        with other.work("seating", "seats.wanted") as jobs:
            job = next(jobs)
            with pytest.raises(Conflict), jobs.transaction(job) as result:
                result.require_row("seats", "A7", seq=0)
                result.put("seats", "A7", b"bob")
            with jobs.transaction(job) as result:
                result.require_row("seats", "A7", seq=seq)
                result.publish("seats.refused", b"A7")
            assert result.stored.count == 1
    of_others = encode_conditions([Condition.last_seq("user.bob", 0)])
    with site.client(site.e1, site.token("anna")) as anna:
        batch = encode_batch(os.urandom(16), 1, [encode_in_parts("user.anna", [b"x"])], conditions=of_others)
        assert anna.ask(Publish(batch)).code == "forbidden"


def test_a_worker_at_an_edge_deletes_only_what_its_key_allows(site):
    with site.connect(site.node) as admin:
        rights = {"subscribe": ["lines.>"], "groups": ["filter"], "delete": ["lines.{sub}"]}
        admin.ask("key_set", key="moderators", public=site.public, **rights)
        own, other = (admin.publish(f"lines.{user}", b"x").seq for user in ("anna", "bob"))

    def transaction(topic, seq):
        return Transact(1, (seq,), encode_batch(os.urandom(16), 1, [encode_in_parts(topic, [b"%d" % seq])]))

    with site.client(site.e1, site.token("anna", key="moderators")) as anna:
        assert isinstance(anna.ask(work("filter", "lines.>")), Working)
        assert anna.next_of(Deliver).runs
        assert "allowed: lines.anna" in anna.ask(transaction("$sys.deleted.lines.bob", other), 2).message
        assert isinstance(anna.ask(transaction("$sys.deleted.lines.anna", own), 3), Acked)


def test_an_edge_says_that_it_leads_and_names_no_node(site):
    with site.client(site.e1) as client:
        status = until(lambda: (found := client.ask(Status()).status)["role"] == "leader" and found)
        assert (client.welcome.edge, client.welcome.node, status["edge"]) == (True, "e1", True)
        shown = repr((client.welcome, status, client.ask(OperationRequest("logs"))))
        assert not any(str(address) in shown for address in (site.node.client, site.node.peer, site.node.web))
        assert "take the backup from a node" in client.ask(Backup(0)).message


def test_http_works_at_an_edge(site):
    until(lambda: http(site.e2.web, "/ready") == (200, "ready\n"))
    token = site.token("hana")
    status, body = http(site.e2.web, "/v1/topics/user.hana", b"hello", token)
    assert status == 200, body
    path = f"/v1/messages?filter=user.hana&from={json.loads(body)['first_seq']}&wait=30"
    assert "hello" in http(site.e1.web, path, token=token)[1]
    assert http(site.e2.web, "/v1/topics/user.other", b"hello", token)[0] == 403


def test_a_forwarded_request_has_only_the_rights_of_its_client(site):
    with site.client(site.e1) as admin:
        assert isinstance(admin.ask(work("team", "user.bob")), Working)
    refused = [
        Publish(batch_of("user.bob")),
        Delay(1, batch_of("user.bob"), delay=1),
        Transact(7, (1,), batch_of("user.bob")),
        OperationRequest("key_remove", {"key": "app"}),
        OperationRequest("groups"),
        work("others", "user.anna"),
        work("team"),
        work("team", "user.anna"),
    ]
    with site.client(site.e1, site.token("anna")) as anna, site.client(site.e1, site.token("bob")) as bob:
        assert [anna.ask(one).code for one in refused] == ["forbidden"] * len(refused)
        assert isinstance(bob.ask(Publish(batch_of("user.bob"))), Acked)
        assert isinstance(bob.ask(work("team"), 2), Working)
        assert bob.next_of(Deliver).runs
        with site.connect(site.node) as client:
            (worker,) = [row for row in client.ask("clients")["rows"] if row["user"] == "bob" and row["node"] == "n1"]
        assert worker["address"] == "{}:{}".format(*bob.socket.getsockname())


def test_only_a_peer_may_act_for_a_client(site):
    claims = dict.fromkeys(("publish", "subscribe", "groups", "table_read", "table_write", "features"), ())
    claims |= dict.fromkeys(("watch", "admin", "everywhere", "anonymous", "may_hold"), True)
    claims |= dict.fromkeys(("user", "address", "program", "owner"), "")
    for server in (site.node, site.e1):
        with site.client(server, site.token("anna")) as anna:
            assert anna.ask(ActFor(claims)).code == "forbidden"


def test_a_quota_holds_at_an_edge(site):
    with site.client(site.e1, site.token("quinn", key="slow")) as client:
        assert isinstance(client.ask(Publish(batch_of("user.quinn", 500))), Acked)
        assert "over the limit of 1 messages" in client.ask(Publish(batch_of("user.quinn"))).message


def test_a_revocation_reaches_every_edge_and_covers_a_token_that_one_admitted_early(site):
    early = site.token("rita", ahead_s=55)
    with site.client(site.e1, early) as one, site.client(site.e2, site.token("rita")) as other:
        assert all(isinstance(client.ask(subscribe("user.rita")), Subscribed) for client in (one, other))
        with site.connect(site.e2) as admin:
            admin.ask("key_revoke", key="app", user="rita")
        assert [client.next_of(Error).code for client in (one, other)] == ["bad_token"] * 2

    def is_refused_by_the_node():
        with FrameClient(site.node.client, early) as client:
            return isinstance(client.welcome, Error)

    until(is_refused_by_the_node)


def test_an_edge_without_its_feed_stops_serving_and_reports_an_unknown_outcome(site):
    batch = batch_of("once")
    with site.client(site.e1, site.token("carl")) as reader, site.client(site.e1) as writer:
        assert isinstance(reader.ask(subscribe("user.carl")), Subscribed)
        before = writer.ask(Publish(batch_of("once"))).first_seq
        with frozen(running_pid(site.node.data)):
            writer.send(Publish(batch))
            assert reader.next_of(Error).code == "no_leader"
            assert http(site.e1.web, "/ready") == (503, "not ready: it has no feed from a node with a leader\n")
            with FrameClient(site.e1.client, site.token("carl")) as late:
                assert late.welcome.code == "busy"
            assert writer.next().code == "outcome_unknown"
    with site.client(site.e2) as writer:
        stored = until(lambda: isinstance(reply := writer.ask(Publish(batch)), Acked) and reply)
    with site.connect(site.e1) as client, client.subscribe("once", start=before + 1, until="last") as messages:
        assert [message.seq for message in messages] == [stored.first_seq]


@pytest.mark.parametrize("fault", [signal.SIGSTOP, signal.SIGKILL], ids=["frozen", "killed"])
def test_clients_go_on_at_another_edge_and_nothing_is_lost_or_duplicated(site, fault):
    topic, sent, pid = f"failover.{fault}", [b"%d" % number for number in range(300)], running_pid(site.e1.data)
    others = _processes(site).values()
    with site.connect(site.e1, site.e2) as client:
        try:
            for other in others:  # so that the client begins at e1
                os.kill(other, signal.SIGSTOP)
            with client.subscribe(topic, start="first") as messages, client.publisher() as publisher:
                publisher.send(topic, sent[0]).wait()
                for number, payload in enumerate(sent[1:]):
                    publisher.send(topic, payload)
                    if number == 100:
                        os.kill(pid, fault)
                        for other in others:
                            os.kill(other, signal.SIGCONT)
                publisher.send(topic, b"end").wait()
                assert [next(messages).payload for _ in range(len(sent) + 1)] == [*sent, b"end"]
        finally:
            for one in (pid, *others):
                with suppress(ProcessLookupError):
                    os.kill(one, signal.SIGCONT)
    if fault == signal.SIGKILL:
        site.start()


def _processes(site, token=None):
    """The pid of each of e2's processes, by its name."""
    found = {}

    def has_all():
        with site.client(site.e2, token) as client:
            found[client.welcome.node] = client.ask(Status()).status.get("pid")
        return len(found) == PROCESSES

    until(has_all)
    return found


@several_processes
def test_a_killed_process_is_restarted_and_processes_end_with_their_parent(site):
    before = _processes(site)
    os.kill(before["e2-1"], signal.SIGKILL)
    after = _processes(site)
    assert (after["e2-1"] != before["e2-1"], after["e2-2"]) == (True, before["e2-2"])
    os.kill(running_pid(site.e2.data), signal.SIGKILL)
    until(lambda: not is_listening(site.e2.client) and not is_listening(site.e2.web))
    site.start()


def test_an_edge_with_another_secret_is_refused(site, tmp_path):
    secret = tmp_path / "secret"
    secret.touch(0o600)
    secret.write_text("not the secret of the cluster")
    result = run("edge", f"--server={site.node.client}", f"--secret-file={secret}", "--client-listen=127.0.0.1:0")
    assert result.code == 1
    assert "secret differs from" in result.err


def test_presence_has_the_users_of_all_protocols_and_processes(site):
    def stream(edge, path, user):
        headers = {"Accept": "text/event-stream", "Authorization": f"Bearer {site.token(user, key='class')}"}
        connection = stack.enter_context(closing(HTTPConnection(*edge.web, timeout=WAIT_S)))
        connection.request("GET", path, headers=headers)
        return stack.enter_context(connection.getresponse())

    def listed_at(server):
        with closing(HTTPConnection(*server.web, timeout=WAIT_S)) as connection:
            headers = {"Authorization": f"Bearer {site.token('anna', key='hall')}"}
            connection.request("GET", "/v1/present?filter=hall.7b.chat", headers=headers)
            return json.load(connection.getresponse())["users"]

    async def join_over_mqtt():
        async with AsyncExitStack() as streams:
            for user, pattern in (("worker", "$share/hall/hall/7b/chat"), ("mia", "hall/7b/#")):
                connection = await streams.enter_async_context(await trio.open_tcp_stream(*site.e2.mqtt))
                device = await PacketClient(connection).connect(user, token=site.token(user, key="class"))
                assert await device.subscribe(pattern) == (1,)
            assert await trio.to_thread.run_sync(changes.next_change, WAIT_S) == sync.PresenceChange("mia", True, 3)

    with site.connect(site.node) as admin, site.connect(site.e2) as client, ExitStack() as stack:
        admin.ask("key_set", key="class", public=site.public, subscribe=["hall.>", "class.{room}.>"], groups=["hall"])
        admin.ask("key_set", key="hall", public=site.public, subscribe=["hall.>"], presence=["hall.>"])
        _processes(site, site.token("anna", key="hall"))  # all have the keys now
        changes = stack.enter_context(client.presence("hall.7b.chat"))
        assert changes.users == set()
        stack.enter_context(site.client(site.node, site.token("anna", key="class"))).send(subscribe("hall.7b.>"))
        assert changes.next_change(WAIT_S) == sync.PresenceChange("anna", True, 1)
        site.client(site.e1, site.token("ben", key="class")).socket.close()
        stream(site.e1, "/v1/stream?filter=hall.7b.chat", "ben")
        assert changes.next_change(WAIT_S) == sync.PresenceChange("ben", True, 2)
        trio.run(join_over_mqtt)
        printed = run("presence", "hall.7b.chat", "--count=2", f"--server={site.e1.client}").rows
        assert len({row["user"] for row in printed} & {"anna", "ben", "mia"}) == 2
        for server in (site.node, site.e1):  # ben reads server-sent events
            assert {"anna", "ben"} <= set(listed_at(server))

        assert stream(site.e1, "/v1/present?filter=class.7b.chat", "ben").status == 403
        admin.rooms.add("7b", "ben")
        events = stream(site.e1, "/v1/present?filter=class.7b.chat", "ben")
        assert events.readline().startswith(b"retry:")
        assert json.loads(events.readline().removeprefix(b"data:"))["reset"]
        admin.rooms.remove("7b", "ben")
        assert b"event: forbidden\n" in events.read()
