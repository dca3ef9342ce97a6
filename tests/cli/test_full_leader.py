"""``status`` and ``doctor`` at a real node that has reached ``connections_max``."""

from contextlib import ExitStack

from support.cli_process import run

import lanyinglog
from lanyinglog.cli.local.temporary import temporary_cluster


def test_status_works_and_doctor_names_the_node_and_its_limit():
    with temporary_cluster() as cluster, ExitStack() as stack:
        settings = cluster.directory / "n1" / "node.toml"
        settings.write_text(f"{settings.read_text()}\n[limits]\nconnections_max = 3\n")
        cluster.kill_leader()
        for _ in range(3):
            client = stack.enter_context(lanyinglog.sync.connect(cluster.servers, timeout=60))
            stack.enter_context(client.subscribe("t"))
        options = ("--server", cluster.servers, "--timeout", "60")
        assert [row["role"] for row in run("status", *options).rows] == ["leader"]
        findings = {row["check"]: row for row in run("doctor", *options).rows}
    assert findings["quorum"]["ok"]
    assert (findings["connections"]["node"], findings["connections"]["ok"]) == ("n1", False)
    assert "connections_max, 3," in findings["connections"]["found"]
    assert not any("did not report" in finding["found"] for finding in findings.values())
