"""What a user writes is that user's, over each protocol and at nodes and edges: it is listed, and can be freed."""

from __future__ import annotations

import os
import time

import pytest
import trio
from support.cli_process import run
from support.edge_client import WAIT_S, FrameClient, http
from support.mqtt_client import PacketClient
from support.ports import free_port
from support.waiting import until

from lanyinglog import sync
from lanyinglog.access.quota import BURST_S, OverQuota, Quota
from lanyinglog.cli.local.directory import create_cluster
from lanyinglog.cli.local.edges import set_edge_count
from lanyinglog.format import tables
from lanyinglog.format.batch import encode_batch, encode_in_parts
from lanyinglog.mqtt.protocol.packets import PublishPacket
from lanyinglog.net.address import MQTT_PORT_OFFSET
from lanyinglog.wire.groups import Deliver, Transact, Work
from lanyinglog.wire.replies import Acked
from lanyinglog.wire.requests import Delay, Origin, Publish, Start

HOUR_NS = 3_600 * 10**9


class Site:
    """A node and an edge, with the key ``web`` for end users."""

    def __init__(self, directory):
        self.directory = directory
        cluster = create_cluster(directory, nodes=1, port=free_port(nodes=1, edges=1))
        (self.node,) = cluster.members
        self.node.config_file.write_text("election_timeout_s = 2.5\n" + self.node.config_file.read_text())
        (self.edge,) = set_edge_count(cluster, 1)
        assert self.run("cluster", "start", "--no-pusher", "--timeout=90").code == 0
        rights = ["--publish=user.{sub}.>", "--subscribe=user.{sub}.>", "--group={sub}.*", "--table-write=notes.*"]
        assert self.run("key", "add", "web", f"--file={directory}/web.pem", *rights).code == 0
        first = self.token("first")
        until(lambda: http(self.edge.web, "/v1/topics/user.first.a", b"x", first)[0] == 200)

    def run(self, *arguments):
        return run(*arguments, f"--dir={self.directory}")

    def token(self, user):
        return self.run("token", f"{self.directory}/web.pem", user).out.decode().strip()

    def connect(self, server, user):
        return FrameClient(server.client, self.token(user))

    def held(self, user):
        return {row["limit"]: row["held"] for row in self.run("key", "usage", "web", f"--user={user}").rows}


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    directory = tmp_path_factory.mktemp("shares")
    try:
        yield Site(directory)
    finally:
        run("cluster", "stop", f"--dir={directory}")


def batch(*topics):
    return encode_batch(
        os.urandom(16), 1, [encode_in_parts(topic, [b"v"], [os.urandom(4).hex().encode()]) for topic in topics]
    )


def work(user, **options):
    return Work(f"{user}.native", "w", {"filters": [f"user.{user}.jobs"], **options}, Start(Origin.FIRST), 9, 9_999)


async def leave_retained(server, user, token):
    async with await trio.open_tcp_stream(server.client.host, server.client.port + MQTT_PORT_OFFSET) as stream:
        will = PublishPacket(f"user/{user}/will", b"gone", 1, retain=True)
        client = await PacketClient(stream).connect(keep=True, token=token, will=will)
        assert await client.publish(f"user/{user}/kept", retain=True) == 0


@pytest.mark.parametrize("where", ["node", "edge"])
def test_all_that_a_user_leaves_is_listed_and_freed_and_nothing_else(site, where):
    server, user, other = getattr(site, where), f"at-{where}", f"other-{where}"
    token, table = site.token(user), f"notes.{where}"
    rows = tables.table_topic(table)
    with site.connect(server, other) as client:
        for request in (Publish(batch(rows)), Delay(1, batch(f"user.{other}.a"), delay=HOUR_NS)):
            assert isinstance(client.ask(request), Acked)
    with site.connect(server, user) as client:
        assert isinstance(client.ask(Delay(2, batch(rows), delay=HOUR_NS)), Acked)
        job = client.ask(Publish(batch(f"user.{user}.jobs", rows))).first_seq
        client.send(work(user), 7)
        client.next_of(Deliver)
        client.send(Transact(7, (job,), batch(rows)))
        client.next_of(Acked)
    for path, body in (
        ("/v1/messages", b'{"table": "%s", "key": "http", "value": "v"}' % table.encode()),
        (f"/v1/topics/user.{user}.a?delay=1h", b"x"),
        (f"/v1/groups/{user}.http/fetch?filter=user.{user}.none", b""),
    ):
        assert http(server.web, path, body, token)[0] == 200
    trio.run(leave_retained, server, user, token)
    with sync.connect(str(site.node.client), timeout=WAIT_S) as client:
        until(lambda: client.table("mqtt.retained").get(f"user.{user}.will"))
        counted = {"tables": 2, "delayed batches": 2, "consumer groups": 2, "MQTT sessions": 1}
        assert site.held(user).items() >= counted.items()
        assert site.run("key", "free", "web", f"--user={user}").code != 0, "it asks first"
        (freed,) = site.run("key", "free", "web", f"--user={user}", "--yes").rows
        assert freed == {
            "key": "web",
            "user": user,
            "rows": 2,
            "shared_rows": 3,
            "delayed": 2,
            "groups": 2,
            "sessions": 1,
        }
        assert site.held(user).keys() == {"producers"}
        assert site.held(other).items() >= {"tables": 1, "delayed batches": 1}.items()
        assert len(client.table(table).page().rows) == 4
        assert client.table("mqtt.retained").get(f"user.{user}.kept") is None


@pytest.mark.parametrize("where", ["node", "edge"])
def test_a_user_can_neither_hold_back_retention_nor_schedule_beyond_the_longest_delay(site, where):
    with site.connect(getattr(site, where), "anna") as client:
        assert "--backend" in client.ask(work("anna", hold=True)).message
        too_late = Delay(1, batch("user.anna.a"), due=time.time_ns() + 367 * 24 * HOUR_NS)
        assert "at most 366 days" in client.ask(too_late, 2).message


def test_a_mistyped_key_is_an_error_and_a_key_of_end_users_warns_of_backend(site):
    for command in (("usage",), ("free", "--yes")):
        assert "no key 'wbe'" in site.run("key", *command, "wbe", "--user=anna").err
    added = site.run("key", "add", "app", f"--file={site.directory}/app.pem", "--publish=user.{sub}", "--backend")
    assert "end users" in added.err and "end users" in site.run("key", "set", "app", "--backend").err
    assert "end users" not in site.run("key", "set", "app", "--publish=orders", "--backend").err


def test_doctor_names_a_user_who_holds_much_and_the_command_that_frees_it(site):
    def findings():
        return [row for row in site.run("doctor").rows if row["check"] == "shared limits"]

    with site.connect(site.node, "greedy") as client:
        assert isinstance(client.ask(Publish(batch(*(f"$table.notes.t{number}" for number in range(300))))), Acked)
    (found,) = findings()
    assert found["found"] == "greedy of key web holds 300 of the log's 1,000 tables"
    assert f"lanyinglog key free --dir {site.directory} --shared delete --user greedy web" in found["advice"]
    assert site.run("key", "free", "web", "--user=greedy", "--shared=delete", "--yes").rows[0]["rows"] == 300
    assert not findings()


def test_a_group_is_an_end_users_only_while_its_key_is_for_end_users(site):
    rights = ("--subscribe=user.>", "--group=jobs.*")
    assert site.run("key", "add", "jobs", f"--file={site.directory}/jobs.pem", *rights).code == 0
    token = site.run("token", f"{site.directory}/jobs.pem", "worker").out.decode().strip()
    for group, one in (("jobs.left", token), ("eve.left", site.token("eve"))):
        assert http(site.node.web, f"/v1/groups/{group}/fetch?filter=user.eve.jobs", b"", one)[0] == 200
    assert site.run("publish", "user.eve.jobs", "x").code == 0
    found = {row["check"]: row for row in site.run("doctor").rows}
    assert "jobs.left" in found["workers"]["found"] and "eve.left" not in found["workers"]["found"]
    assert (
        f"lanyinglog key free --dir {site.directory} --user eve web"
        in site.run("doctor", "--format=table").out.decode()
    )
    assert site.run("key", "set", "jobs", "--no-backend").code == 0
    assert site.run("group", "info", "jobs.left").rows[0]["end_user"] == "token:jobs:worker"


def test_a_name_that_needs_escaping_is_freed_by_its_plain_spelling(site):
    with site.connect(site.node, "李娜") as client:
        assert isinstance(client.ask(Publish(batch("$table.notes.names"))), Acked)
    freed = site.run("key", "free", "web", "--user=李娜", "--shared=delete", "--yes", "--format=table")
    assert "removed 1 rows" in freed.out.decode() + freed.err and "%E6%9D%8E%E5%A8%9C" in freed.err


def test_a_table_that_is_kept_loses_no_row_although_shared_ones_are_deleted(site):
    with site.connect(site.node, "keeper") as client:
        assert isinstance(client.ask(Publish(batch("$table.notes.kept", "$table.notes.lost"))), Acked)
    (freed,) = site.run("key", "free", "web", "--user=keeper", "--shared=delete", "--keep=notes.kept", "--yes").rows
    assert (freed["rows"], freed["shared_rows"]) == (1, 1) and "tables" not in site.held("keeper")
    assert len(site.run("table", "list", "notes.kept").rows) == 1


def test_a_right_with_the_user_in_the_tables_name_is_told_where_it_belongs(site):
    assert "{sub} belongs only after the colon" in site.run("key", "set", "web", "--table-write=cart.{sub}.>").err


def test_a_rate_limit_never_advises_to_retry_at_once():
    with pytest.raises(OverQuota, match=r"retry in 0\.1 s"):
        Quota(100, 0, free_at=BURST_S + 0.01).check(0.0)


def test_users_see_each_other_outside_of_rooms_only_where_their_key_says_so(site):
    def sees_names():
        return site.run("key", "test", "shop", "presence", "prices.tea", "--user=anna").rows[0]["may"]

    rights = ("--subscribe=user.{sub}", "--subscribe=room.{room}", "--subscribe=prices.>")
    site.run("key", "add", "shop", f"--file={site.directory}/shop.pem", *rights)
    assert not sees_names()
    site.run("key", "set", "shop", "--presence=prices.>")
    assert sees_names()
    assert "not both" in site.run("key", "set", "shop", "--presence=none", "--presence=a").err
    assert not site.run("key", "set", "shop", "--presence=none", *rights).err
    assert not sees_names()
