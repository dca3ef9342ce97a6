"""Servers on machines that differ in ordinary ways: their signals, limits, volumes and address families."""

from __future__ import annotations

import json
import os
import pty
import signal
import subprocess
import sys
from contextlib import contextmanager

import pytest
from support.ports import dead_address, free_port
from support.prerequisites import needs, skip

import lanyinglog.sync
from lanyinglog.cli.local.directory import create_cluster, exclusive

PROGRAM = [sys.executable, "-m", "lanyinglog"]
pytestmark = needs("Linux")


def node_command(directory, port):
    addresses = ["--client-listen", f"127.0.0.1:{port}", "--peers", f"n1=127.0.0.1:{port + 100}"]
    return [*PROGRAM, "node", "--id", "n1", "--data", directory / "n1", *addresses]


@contextmanager
def running(command, until, **options):
    """Yields the process, and its events by name up to the event ``until``."""
    command = ["env", "--default-signal=HUP", *command]  # the tests may run under nohup
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True, **options) as process:
        try:
            events = {}
            for line in process.stderr:
                if line.startswith("{"):
                    events[json.loads(line)["event"]] = json.loads(line)
                if until in events:
                    break
            assert until in events
            yield process, events
        finally:
            process.kill()


@pytest.mark.parametrize("server", ["node", "pusher"])
def test_a_server_outlives_sighup(tmp_path, server):
    port = free_port(nodes=1)
    command = node_command(tmp_path, port) if server == "node" else [*PROGRAM, server, "--server", dead_address()]
    command += ["--metrics-listen", f"127.0.0.1:{port + 200}"]
    with running(command, "leader" if server == "node" else "metrics_served", cwd=tmp_path) as (process, _):
        process.send_signal(signal.SIGHUP)
        process.terminate()  # of two pending signals, the kernel delivers SIGHUP first
        assert process.wait(60) in (0, -signal.SIGTERM)


def test_a_node_ends_with_its_terminal_and_not_before(tmp_path):
    (terminal, inside), port = pty.openpty(), free_port(nodes=1)
    with running(["setsid", "--ctty", *node_command(tmp_path, port)], "ready", stdin=inside) as (node, _):
        os.close(inside)
        node.send_signal(signal.SIGHUP)
        with lanyinglog.sync.connect(f"127.0.0.1:{port}", timeout=60) as client:
            client.publish("orders", "one")
        os.close(terminal)
        assert node.wait(60) == -signal.SIGHUP


def test_a_limited_address_space_and_slow_checksums_are_reported(tmp_path):
    (tmp_path / "sitecustomize.py").write_text("import sys; sys.modules['google_crc32c._crc32c'] = None")
    port, environment = free_port(nodes=1), os.environ | {"PYTHONPATH": str(tmp_path)}
    command = ["prlimit", f"--as={14 << 30}", *node_command(tmp_path, port)]
    with running(command, "ready", env=environment) as (_, events):
        assert events["store_limited"]["bytes"] == 8 << 30 and "checksums_slow" in events
        doctor = [*PROGRAM, "doctor", "--server", f"127.0.0.1:{port}", "--timeout", "60"]
        assert b"google-crc32c" in subprocess.run(doctor, capture_output=True).stdout


def test_a_new_volume_counts_as_empty(tmp_path):
    (tmp_path / "lost+found").mkdir()
    with exclusive(tmp_path):
        assert len(create_cluster(tmp_path, nodes=1).members) == 1


FAMILIES = """
import socket, trio
from contextlib import ExitStack
from lanyinglog.edge.ports import bind_ports, listen
from lanyinglog.net.address import parse_listen_address
from lanyinglog.process.listeners import open_listeners

async def main():
    for port, (host, expected) in enumerate({"*": [1, 1], "[::]": [0, 1], "0.0.0.0": [1, 0]}.items(), 7000):
        of_node = await open_listeners("key", parse_listen_address("key", f"{host}:{port}"))
        sockets = bind_ports({"key": parse_listen_address("key", f"{host}:{port + 100}")}, 1, ExitStack())
        of_edge = listen(sockets[0], "key")
        for at in (port, port + 100):
            clients = (socket.AF_INET, "127.0.0.1"), (socket.AF_INET6, "::1")
            assert [not socket.socket(family).connect_ex((ip, at)) for family, ip in clients] == expected, host

trio.run(main)
"""


def test_only_a_star_listens_on_both_address_families():
    isolated = [
        "unshare",
        "--map-root-user",
        "--net",
        "sh",
        "-c",
        'PATH=$PATH:/usr/sbin ip link set lo up && "$@"',
        "-",
    ]
    if subprocess.run([*isolated, "grep", "-q", "lo", "/proc/net/if_inet6"], capture_output=True).returncode:
        skip("needs a network namespace, with IPv6")
    done = subprocess.run([*isolated, sys.executable, "-c", FAMILIES], capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
