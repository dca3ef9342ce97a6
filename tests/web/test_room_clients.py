"""Membership from JavaScript, over HTTP and on the command line. They share one real node."""

from __future__ import annotations

import json
import re
from contextlib import closing
from http.client import HTTPConnection
from urllib.parse import quote

import pytest
from support.cli_process import run
from support.ports import free_port
from web.node import ROOT, needs_node, start

import lanyinglog
from lanyinglog import sync
from lanyinglog.access import tokens
from lanyinglog.cli.local.directory import create_cluster
from lanyinglog.push.names import PLANNER_FILTERS

RIGHTS = {
    "subscribe": ["room.{room}.>", "plain.>"],
    "publish": ["room.{room:speaker}.chat", "plain.>"],
    "delete": ["plain.own.*"],
    "table_read": ["plain"],
    "table_write": ["push.rooms:{room:teacher}"],
}


class School:
    def __init__(self, cluster, backend):
        self.backend, self._name = backend, cluster.name
        self.server, self.web = str(cluster.members[0].client), str(cluster.members[0].client.shifted(200))
        self._private, public = tokens.new_key()
        backend.ask("key_set", key="web", public=public, **RIGHTS)

    def token(self, user, **claims):
        return tokens.sign(self._private, key="web", cluster=self._name, user=user, life_s=600, **claims)

    def http(self, user, path, body=None, **claims):
        headers = {"Authorization": f"Bearer {self.token(user, **claims)}"}
        with closing(HTTPConnection(self.web, timeout=60)) as connection:
            connection.request("GET" if body is None else "POST", path, body and json.dumps(body), headers)
            response = connection.getresponse()
            return response.status, json.load(response)

    def cli(self, *words, stdin=b""):
        return run(*words, "--server", self.server, stdin=stdin)


@pytest.fixture(scope="module")
def school(tmp_path_factory):
    directory = tmp_path_factory.mktemp("rooms")
    cluster = create_cluster(directory, nodes=1, port=free_port(nodes=1))
    try:
        assert run("cluster", "start", f"--dir={directory}", "--no-pusher", "--timeout=90").code == 0
        with sync.connect(str(cluster.members[0].client)) as backend:
            yield School(cluster, backend)
    finally:
        assert run("cluster", "stop", f"--dir={directory}").code == 0


@needs_node
@pytest.mark.parametrize("case", ["members", "tokens", "deletions"])
def test_javascript(school, case):
    signed = {"anna": school.token("anna")}
    for rooms in ("a", "ab"):
        topics, rows = [f"plain.{room}" for room in rooms], [f"plain:{room}" for room in rooms]
        signed[rooms] = school.token("eve", subscribe=topics, publish=topics, table_read=rows)
    with start("rooms.mjs", case, f"ws://{school.web}", school.server, json.dumps(signed)) as program:
        try:
            assert program.communicate(timeout=60)[0] == "done\n"
        finally:
            program.kill()


def test_javascript_reads_its_replies_without_a_permission_for_them(school):
    signed = json.dumps({"anna": school.token("anna")})
    with start("rooms.mjs", "request", f"ws://{school.web}", school.server, signed) as program:
        try:
            assert program.communicate(timeout=60)[0] == "done\n"
        finally:
            program.kill()


def test_a_transaction_changes_members(school):
    school.backend.publish("enrolled", "tina")
    with school.backend.work("school", "enrolled", start="first") as jobs:
        job = jobs.next_job(30)
        with jobs.transaction(job) as result:
            result.add_to_room("7t", job.text)
    assert school.backend.rooms.of("tina") == {"7t": ""}


def test_the_worker_of_the_guide_notifies_a_room_that_exceeds_a_transaction(school):
    *_, block = re.findall(r"```python\n(.*?)```", (ROOT / "docs" / "rooms.md").read_text(), re.DOTALL)
    client, users = school.backend, [f"pupil{number:04}" for number in range(1_100)]
    client.rooms.add("hall", ["head", *users])
    seq = client.publish("room.hall.chat.head", "\x01" * 200).seq  # JSON needs 6 bytes for each
    block = block.replace('start="new"', f"start={seq}").replace("in jobs:", "in islice(jobs, 3):")
    exec(f"from itertools import islice\n{block}\nnotify_members(client)", {"client": client})
    assert client.count(PLANNER_FILTERS, after=seq, limit=2_000) == len(users)


def test_the_python_of_the_guide_runs(school):
    page = (ROOT / "docs" / "rooms.md").read_text()
    _, block, _ = re.findall(r"```python\n(.*?)```", page, re.DOTALL)
    exec(block.replace("7b", "guide").replace("anna", "ann"), {"client": school.backend, "lanyinglog": lanyinglog})


# ---------------------------------------------------------------------------------------------------------------- HTTP
def test_a_teacher_changes_and_lists_only_her_own_room_over_http(school):
    school.backend.rooms.add("三/1", "thea", role="teacher")
    path = f"/v1/rooms/{quote('三/1', safe='')}"
    assert school.http("thea", f"{path}/members", {"users": ["a", "b", "c"], "role": "speaker"})[0] == 200
    assert school.http("thea", f"{path}/remove", {"users": ["b"]})[0] == 200
    batch = [
        {"room": "三/1", "user": "a", "role": ""},
        {"room": "三/1", "user": "c", "remove": True},
        {"topic": "plain.x", "payload": ""},
    ]
    assert school.http("thea", "/v1/messages", batch)[1]["acknowledged"] == 5
    first = school.http("a", f"{path}/members?count=1")[1]
    assert first["rows"] == [{"room": "三/1", "user": "a", "role": ""}]
    assert [row["user"] for row in school.http("a", f"{path}/members?after={first['after']}")[1]["rows"]] == ["thea"]
    assert school.http("a", "/v1/rooms")[1]["rows"] == first["rows"]
    for user, refused, body, status in (
        ("a", f"{path}/members", {"users": ["eve"]}, 403),
        ("thea", "/v1/rooms/other/members", {"users": ["thea"]}, 403),
        ("b", f"{path}/members", None, 403),
        ("a", "/v1/rooms?user=thea", None, 403),
        ("thea", f"{path}/members", {"users": "eve"}, 400),
        ("thea", f"{path}/members", {"users": ["eve", 7]}, 400),
        ("thea", "/v1/messages", [{"room": "三/1", "user": "a", "role": "x", "remove": True}], 400),
        ("thea", "/v1/messages", [{"table": "push.rooms", "key": "user:3:eve:三/1", "value": "{}"}], 403),
    ):
        assert school.http(user, refused, body)[0] == status, (refused, body)
    assert school.backend.rooms.of("eve") == {}


def test_without_a_role_members_keep_theirs_over_http_and_on_the_command_line(school):
    school.backend.rooms.add("2k", "thea", role="teacher")
    for body in ({"users": ["thea", "a"]}, {"users": ["thea"], "role": None}):
        status, reply = school.http("thea", "/v1/rooms/2k/members", body)
        assert (status, reply["acknowledged"]) == (200, 2)
    assert school.cli("room", "add", "2k", "thea", "b").code == 0
    assert school.cli("room", "add", "--file", "-", stdin=b"room,user\n2k,thea\n").code == 0
    assert school.backend.rooms.members("2k") == {"a": "", "b": "", "thea": "teacher"}
    assert school.http("thea", "/v1/rooms/2k/members", {"users": ["thea"], "role": ""})[0] == 200
    assert school.backend.rooms.of("thea")["2k"] == ""


def test_a_name_that_python_does_not_call_printable_can_be_used_and_revoked(school):
    name = "张\u3000伟\u200c\ue863\U0002ebf0"
    school.backend.rooms.add(name, name, role="teacher")
    path = f"/v1/rooms/{quote(name)}/members"
    assert school.http(name, path, {"users": [name], "role": "teacher"})[0] == 200
    assert school.http(name, path)[1]["rows"] == [{"room": name, "user": name, "role": "teacher"}]
    assert school.http(name, path, {"user": name})[1]["detail"].endswith("valid fields: users, role")
    assert school.backend.ask("key_revoke", key="web", user=name)["key"] == "web"


# -------------------------------------------------------------------------------------------------------- command line
def test_the_command_line_warns_of_likely_slips(school, tmp_path):
    for verb in ("add", "remove"):
        refused = school.cli("room", verb, "4a", "al,bo")
        assert refused.code == 2 and "as one user?" in refused.err
    added = school.cli("room", "add", "4a", "al,bo", "J\xf6rg", "Jo\u0308rg", "--yes")
    assert added.code == 0 and "spelt in two ways" in added.err
    (roster := tmp_path / "4a.csv").touch()
    assert "say --file" in school.cli("room", "add", "4a", str(roster), "--replace", "--dry-run").err
    removed = school.cli("room", "remove", "4A", "J\xf6rg")
    assert (removed.code, removed.rows[0]["users"]) == (1, 0)
    assert "has no members" in school.cli("room", "members", "4A").err
    assert "is a room" in school.cli("presence", "4a", "--once").err
    key = school.cli("key", "add", "slip", "--file", str(tmp_path / "k.pem"), "--subscribe", "r.{room}.{user}", "--yes")
    assert "{user} in 'r.{room}.{user}' is plain text" in key.err


@pytest.mark.parametrize(
    ("listed", "option"),
    [
        (b"Room,User,Role\n5e,eva,Teacher\n", ["--any-role"]),
        (b"room,user,role\n5e,eva,Lehrer\n", ["--any-role"]),
        (b"id,room,who,role\n1,5e,eva,\n", ["--column", "who"]),
    ],
)
def test_a_list_takes_a_teachers_role_only_if_that_is_meant(school, listed, option):
    school.backend.rooms.add("5e", "eva", role="teacher")
    refused = school.cli("room", "add", "--file", "-", stdin=listed)
    assert refused.code and option[0] in refused.err and school.backend.rooms.members("5e") == {"eva": "teacher"}
    meant = school.cli("room", "add", "--file", "-", *option, stdin=listed)
    assert meant.code == 0 and "takes the role teacher from 'eva'" in meant.err


def test_the_command_line_changes_and_lists_members(school):
    assert school.cli("room", "add", "9c", "carl", "dora", "--role", "speaker").rows[0]["users"] == 2
    listed = "Room;User;Role\n9c;dora;\n9d;dora;teacher\n".encode("utf-16")
    assert school.cli("room", "add", "--file", "-", stdin=listed).rows == [{"room": None, "rooms": 2, "users": 2}]
    assert "names the room '9d'" in school.cli("room", "remove", "9c", "--file", "-", stdin=listed).err
    assert "column of roles" in school.cli("room", "add", "--role", "x", "--file", "-", stdin=listed).err
    assert "not among the members of '9c': 'karl'" in school.cli("room", "remove", "9c", "carl", "karl").err
    assert school.cli("room", "members", "9c").rows == [{"room": "9c", "user": "dora", "role": ""}]
    assert [row["role"] for row in school.cli("room", "list", "--user", "dora").rows] == ["", "teacher"]
    assert {"room": "9d", "members": 1} in school.cli("room", "list").rows
    school.backend.push.forget("dora", wait=0)
    assert school.backend.rooms.of("dora") == school.backend.rooms.members("9d") == {}


def test_a_key_gets_the_right_to_change_rooms_and_is_tested_against_the_users_rooms(school, tmp_path):
    def table_rights(*words):
        (row,) = school.cli("key", *words).rows
        return row["table_read"], row["table_write"]

    school.backend.rooms.add("5a", "tom", role="teacher")
    options = "--file", str(tmp_path / "k.pem"), "--subscribe", "r.{room}", "--table-write", "t", "--yes"
    assert table_rights("add", "k", *options, "--change-rooms") == (["push.rooms"], ["t", "push.rooms"])
    assert table_rights("set", "k", "--change-rooms-as", "teacher") == ([], ["t", "push.rooms:{room:teacher}"])
    for asked, code in (("subscribe r.5a", 0), ("subscribe r.5b", 1), ("change-room 5a", 0), ("change-room 5b", 1)):
        assert school.cli("key", "test", "k", *asked.split(), "--user", "tom").code == code
    school.backend.rooms.add("5a", "sara", role="speaker")
    for asked in ("publish room.5a.chat", "table-read push.rooms:room:2:5a:tom"):
        assert school.cli("key", "test", "web", *asked.split(), "--user", "sara").rows[0]["may"]
    assert "give that option again" in school.cli("key", "set", "k", "--table-write", "u").err
    assert table_rights("set", "k", "--table-read", "u")[1] == ["t", "push.rooms:{room:teacher}"]
    assert table_rights("set", "k", "--table-write", "u", "--no-change-rooms")[1] == ["u"]


def test_a_file_replaces_the_members_after_a_preview_and_a_confirmation(school):
    school.backend.rooms.add("6r", ["ida", "old"], role="teacher")
    command, roster = ("room", "add", "6r", "--replace", "--file", "-"), b"Pupil\nida\nnew\n"
    preview = school.cli(*command, "--dry-run", stdin=roster).rows
    assert [(row["change"], row["user"]) for row in preview] == [("added", "new"), ("removed", "old")]
    assert "'old' (teacher of 6r)? Confirm with --yes" in school.cli(*command, stdin=roster).err
    assert "lists no user" in school.cli(*command, "--yes", stdin=b"Pupil\n").err
    assert school.cli(*command, "--yes", stdin=roster).rows == preview
    assert school.backend.rooms.members("6r") == {"ida": "teacher", "new": ""}


def test_a_member_may_leave_and_change_nothing_else(school):
    school.backend.rooms.add("6l", ["lea", "max"])
    own = {"room": "6l", "user": "lea"}
    for batch in (
        [{**own, "role": "teacher"}],
        [{**own, "user": "max", "remove": True}],
        [{**own, "remove": True}, {**own, "role": "teacher"}],
        [{"table": "push.rooms", "key": "room:2:6l:lea", "delete": True}] * 2,
    ):
        assert school.http("lea", "/v1/messages", batch)[0] == 403, batch
    assert school.http("lea", "/v1/rooms/6l/leave", "", table_write=[])[0] == 403
    assert school.http("lea", "/v1/rooms/6l/leave", "")[0] == 200
    status, refusal = school.http("lea", "/v1/rooms/6l/leave", "")
    assert status == 403 and "not a member" in str(refusal)
    assert school.backend.rooms.members("6l") == {"max": ""} and not school.backend.rooms.of("lea")
