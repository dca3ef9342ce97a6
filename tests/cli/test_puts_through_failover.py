"""Users' puts over HTTP share one connection to the leader, and each is stored once when that leader is lost."""

from __future__ import annotations

import json
import os
import signal
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.cli_process import Cluster, run
from support.edge_client import WAIT_S, http
from support.ports import free_port
from support.waiting import until

from lanyinglog import sync
from lanyinglog.cli.local.directory import open_cluster
from lanyinglog.cli.local.processes import running_pid


@pytest.fixture
def cluster(tmp_path):
    made = Cluster(tmp_path / "cluster", free_port(), election_timeout_s=None)
    assert made.start().code == 0
    yield made
    assert made.stop().code == 0


def test_puts_at_a_follower_survive_a_frozen_leader(cluster, tmp_path):
    here = f"--dir={cluster.directory}"
    assert run("key", "add", "web", f"--file={tmp_path}/web.pem", "--table-write=notes", here).code == 0
    token = run("token", f"{tmp_path}/web.pem", "anna", here).out.decode().strip()
    leader = cluster.leader_pid()
    follower = next(one for one in open_cluster(cluster.directory).members if running_pid(one.data) != leader)

    def put(number: int) -> int:
        body = json.dumps({"table": "notes", "key": str(number), "value": "v"}).encode()
        return http(follower.web, "/v1/messages?timeout=60", body, token)[0]

    until(lambda: put(0) == 200)
    with ThreadPoolExecutor(8) as threads:
        statuses = threads.map(put, range(1, 200))
        assert next(statuses) == 200
        os.kill(leader, signal.SIGSTOP)
        try:
            assert set(statuses) == {200}
        finally:
            os.kill(leader, signal.SIGCONT)
    with sync.connect(cluster.server, timeout=WAIT_S) as client:
        assert len(client.table("notes").page(linearizable=True).rows) == 200
        assert client.log_info()["messages"] == 200 + 1  # and the key's audit message
