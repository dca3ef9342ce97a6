"""A real edge of a cluster with TLS, in which a rule restricts every certificate but the node's."""

from __future__ import annotations

import json

from support.certificates import Authority
from support.cli_process import run
from support.edge_client import WAIT_S, FrameClient, http
from support.ports import free_port
from support.waiting import until

from lanyinglog import sync
from lanyinglog.cli.local.directory import create_cluster
from lanyinglog.cli.local.edges import set_edge_count
from lanyinglog.net.tls.context import client_context
from lanyinglog.wire.groups import Work
from lanyinglog.wire.replies import Welcome
from lanyinglog.wire.requests import OperationRequest, Origin, Start


def settings_of(files):
    return "".join(f"tls_{name} = {json.dumps(str(getattr(files, name)))}\n" for name in ("cert", "key", "ca"))


def test_the_secret_gives_an_edge_all_rights_and_its_clients_keep_their_own(tmp_path):
    authority, directory = Authority(tmp_path / "ca"), f"--dir={tmp_path / 'cluster'}"
    cluster = create_cluster(tmp_path / "cluster", nodes=1, port=free_port(nodes=1, edges=1))
    (node,), (edge,) = cluster.members, set_edge_count(cluster, 1)
    of_node, till = authority.issue("n1", "127.0.0.1"), client_context(authority.issue("till"))
    node.config_file.write_text(f"election_timeout_s = 2.5\n{settings_of(of_node)}{node.config_file.read_text()}")
    edge.config_file.write_text(settings_of(authority.issue("edge", "localhost")) + edge.config_file.read_text())
    address = ("localhost", edge.client.port)
    try:
        assert run("cluster", "start", directory, "--no-pusher", "--timeout=90").code == 0
        with sync.connect(str(node.client), tls=client_context(of_node), timeout=WAIT_S) as admin:
            admin.ask("key_set", key="cert:*", public="certificate", publish=["sales"], subscribe=["sales"])
            admin.ask("key_set", key="cert:*", groups=["tills"])

        def is_restricted():
            with FrameClient(address, tls=till) as client:
                is_admitted = isinstance(client.welcome, Welcome)
                return is_admitted and client.ask(OperationRequest("rights")).answer["groups"] == ["tills"]

        until(is_restricted)
        assert http(edge.web, "/v1/topics/other", b"over HTTP")[0] == 200
        with sync.connect("{}:{}".format(*address), tls=till, timeout=WAIT_S) as client:
            client.publish("sales", b"tea")
            with client.subscribe("sales"), client.presence("sales") as changes:
                assert changes.users == set()  # a certificate is no token
            with client.work("tills", "sales") as jobs:
                assert next(jobs).payload == b"tea"
        with FrameClient(address, tls=till) as client:
            other = Work("others", "m", {"filters": ["sales"]}, Start(Origin.FIRST), 9, 9_999)
            assert client.ask(other).code == "forbidden"
            assert client.ask(OperationRequest("key_remove", {"key": "cert:*"})).code == "forbidden"
    finally:
        assert run("cluster", "stop", directory).code == 0
