"""Rights in rooms at a real node, at an edge, and at the port of another log."""

from __future__ import annotations

import json

import pytest
from msgspec import structs
from support.cli_process import run
from support.edge.frames import batch_of, subscribe, work
from support.edge_client import WAIT_S, FrameClient, http
from support.ports import free_port
from support.waiting import until

from lanyinglog import sync
from lanyinglog.access import tokens
from lanyinglog.cli.local.directory import create_cluster
from lanyinglog.cli.local.edges import set_edge_count
from lanyinglog.format.batch import parse_batch, with_owner
from lanyinglog.wire.groups import Deliver, Transact, Working
from lanyinglog.wire.presence import PresenceUpdate, WatchPresence
from lanyinglog.wire.replies import Acked, Error, Push, Subscribed, Welcome
from lanyinglog.wire.requests import Delay, OperationRequest, Publish

RIGHTS = {
    "subscribe": ["room.{room}.>", "typing.{room}", "jobs.{sub}", "prices.*"],
    "presence": ["room.{room:teacher}.>"],
    "publish": ["room.{room:speaker}.chat", "typing.{room}"],
    "table_write": ["push.rooms:{room:teacher}", "hidden:{room:teacher}", "read:{room}.{sub}", "wiki"],
    "groups": ["of.{sub}", "team.*"],
}


class School:
    def __init__(self, cluster, backend):
        self.cluster, self.backend = cluster, backend
        self._private, public = tokens.new_key()
        backend.ask("key_set", key="web", public=public, **RIGHTS)

    def token(self, user):
        return tokens.sign(self._private, key="web", cluster=self.cluster.name, user=user, life_s=600)

    def connect(self, server, user):
        token = self.token(user)

        def admitted():  # on a busy machine, a process may be cut off for a moment
            if isinstance((client := FrameClient(self.servers[server], token)).welcome, Welcome):
                return client
            client.socket.close()
            return None

        return until(admitted)


@pytest.fixture(scope="module")
def school(tmp_path_factory):
    directory = tmp_path_factory.mktemp("rooms")
    cluster = create_cluster(directory, nodes=1, port=free_port(nodes=1, edges=1))
    (node,) = cluster.members
    # so that a busy machine cuts no process off
    node.config_file.write_text("election_timeout_s = 2.5\n" + node.config_file.read_text())
    (edge,) = set_edge_count(cluster, 1)
    try:
        assert run("cluster", "start", f"--dir={directory}", "--no-pusher", "--timeout=90").code == 0
        with sync.connect(str(node.client), timeout=WAIT_S) as backend:
            made = School(cluster, backend)
            assert run("log", "create", "typing", "--topics=typing.>", f"--dir={directory}", "--timeout=90").code == 0
            backend.publish("typing.first", b"")
            typing = node.client.shifted(backend.ask("logs")["logs"][0]["port_offset"])
            made.servers = {"node": node.client, "edge": edge.client, "typing": typing}
            made.webs = {"node": node.web, "edge": edge.web}
            yield made
    finally:
        assert run("cluster", "stop", f"--dir={directory}").code == 0


def is_forbidden(reply):
    return isinstance(reply, Error) and reply.code == "forbidden"


@pytest.mark.parametrize(("server", "log"), [("node", "main"), ("edge", "main"), ("typing", "typing")])
def test_an_open_connection_follows_its_rooms(school, server, log):
    topic = f"room.{server}.chat" if log == "main" else f"typing.{server}"
    with school.connect(server, user=server) as reader, school.connect(server, user=server) as writer:

        def publish():
            return writer.ask(Publish(batch_of(topic), log))

        assert is_forbidden(publish())
        school.backend.rooms.add(server, server, role="speaker")
        assert isinstance(reader.ask(structs.replace(subscribe(topic), log=log)), Subscribed)
        assert isinstance(publish(), Acked)
        assert reader.next_of(Push).messages == 1
        assert [row["topic"] for row in writer.ask(OperationRequest("topics", log=log)).answer["rows"]] == [topic]
        school.backend.rooms.remove(server, server)
        assert is_forbidden(reader.next_of(Error))
        assert is_forbidden(publish())


@pytest.mark.parametrize("server", ["node", "edge"])
def test_a_transaction_and_a_delayed_message_may_have_own_rooms_only(school, server):
    user, backend = f"worker-{server}", school.backend
    backend.rooms.add("own", user, role="speaker")
    with school.connect(server, user) as client:
        own, other = (backend.publish_later(f"room.{room}.chat", b"", delay=3_600) for room in ("own", "other"))
        assert client.ask(OperationRequest("delayed_cancel", {"id": own.text_id})).answer["outcome"] == "cancelled"
        assert is_forbidden(client.ask(OperationRequest("delayed_cancel", {"id": other.text_id})))
        assert is_forbidden(client.ask(work(f"of.{user}", "room.own.>")))
        job = backend.publish(f"jobs.{user}", b"")
        assert isinstance(client.ask(work(f"of.{user}", f"jobs.{user}"), 7), Working)
        client.next_of(Deliver)
        assert is_forbidden(client.ask(Transact(7, (job.seq,), batch_of("room.other.chat"))))
        assert isinstance(client.ask(Transact(7, (job.seq,), batch_of("room.own.chat"))), Acked)


@pytest.mark.parametrize("server", ["node", "edge"])
def test_a_watcher_gets_names_only_while_its_role_allows_them(school, server):
    user = room = f"seen-{server}"
    school.backend.rooms.add(room, user)
    with school.connect(server, user) as client:

        def update_with(wanted):
            return next(filter(wanted, iter(lambda: client.next_of(PresenceUpdate), None)))

        assert isinstance(client.ask(subscribe(f"room.{room}.chat")), Subscribed)
        client.send(WatchPresence(f"room.{room}.chat"), 9)
        first = update_with(lambda one: one.count)
        assert first.count_only and first.changes == ([], [])
        school.backend.rooms.add(room, user, role="teacher")
        assert update_with(lambda one: not one.count_only).changes == ([user], [])
        school.backend.rooms.add(room, user, role="")
        assert update_with(lambda one: one.count_only).count == 1


@pytest.mark.parametrize("server", ["node", "edge"])
def test_visitors_and_users_without_the_right_only_count_the_readers(school, server):
    def present(token):
        status, body = http(school.webs[server], f"/v1/present?filter=prices.{server}", None, token)[:2]
        return status == 200 and any(json.loads(body).values()) and json.loads(body)

    school.backend.ask("key_set", key="anyone", subscribe=["prices.*"])
    with school.connect(server, "customer") as client:
        assert isinstance(client.ask(subscribe(f"prices.{server}")), Subscribed)
        assert (
            until(lambda: present("anyone"))
            == until(lambda: present(school.token("ben")))
            == {"users": [], "others": 1}
        )


def test_a_delayed_message_is_cancelled_in_any_log_if_its_user_has_left_the_room(school):
    def schedule(user, topic):  # as a gateway does that has checked the right earlier
        batch = with_owner(parse_batch(batch_of(topic)), f"token:web:{user}").encoded
        log = "typing" if topic.startswith("typing") else "main"
        with FrameClient(school.servers.get(log, school.servers["node"])) as client:
            assert isinstance(client.ask(Delay(1, batch, None, 1, log)), Acked)

    school.backend.rooms.add("late", ["stays", "leaves"], role="speaker")
    school.backend.rooms.remove("late", "leaves")
    for topic in ("room.late.chat", "typing.late"):
        for user in ("leaves", "stays"):
            schedule(user, topic)
        until(lambda: not school.backend.ask("delayed", filter=topic)["rows"])  # noqa: B023
        assert school.backend.count(topic) == 1


@pytest.mark.parametrize(("last", "members"), [("disown", {"pupil": ""}), ("delete", {})])
def test_freeing_a_teacher_leaves_the_class_and_what_is_to_be_kept(school, last, members):
    def free(*options):
        return run("key", "free", "web", f"--user={user}", "--yes", *options, f"--dir={school.cluster.directory}")

    room, user, backend = last, f"teacher-{last}", school.backend
    backend.rooms.add(room, user, role="teacher")
    changes = [{"room": room, "user": "pupil"}, {"room": room, "user": user, "role": "teacher"}]
    changes += [
        {"table": table, "key": f"{room}.{key}", "value": "v"}
        for table, key in (("hidden", 9), ("read", user), ("wiki", 1))
    ]
    assert http(school.webs["edge"], "/v1/messages", json.dumps(changes).encode(), school.token(user))[0] == 200
    assert "no table or group 'wki'" in free("--keep=wki").err
    assert free("--keep=wiki", "--shared=keep").rows[0].items() >= {"rows": 3, "shared_rows": 4}.items()
    assert free(f"--shared={last}").rows[0]["rows"] == (0 if members else 4)
    assert free("--shared=delete").rows[0]["rows"] == 0
    assert backend.rooms.members(room) == members
    assert bool(backend.table("hidden").get(f"{room}.9")) == bool(members)


@pytest.mark.parametrize(("last", "stays"), [("disown", True), ("delete", False)])
def test_freeing_a_user_removes_her_own_group_and_leaves_the_teams(school, last, stays):
    def free(shared):
        arguments = ("key", "free", "web", f"--user={user}", f"--shared={shared}", "--yes")
        return run(*arguments, f"--dir={school.cluster.directory}").rows[0]

    def owners():
        rows = school.backend.ask("groups")["rows"]
        return {row["group"]: row.get("end_user") for row in rows if row["group"] in (own, team)}

    user = f"agent-{last}"
    own, team = f"of.{user}", f"team.{last}"
    for group in (own, team):
        with school.connect("edge", user) as client:
            assert isinstance(client.ask(work(group, "prices.tea")), Working)
    assert free("keep").items() >= {"groups": 1, "shared_groups": 1}.items()
    assert owners() == {team: f"token:web:{user}"}
    assert free(last)["groups"] == (0 if stays else 1)
    assert owners() == ({team: None} if stays else {})
