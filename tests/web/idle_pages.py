"""Measures what idle pages cost the nodes, for docs/sizing.md: ``python3 tests tests/web/idle_pages.py -s``.

It needs Linux and nginx, and takes minutes, so it is not part of ``python3 tests``.
"""

from __future__ import annotations

import json
import subprocess
import time
from contextlib import ExitStack
from pathlib import Path

import psutil
import pytest
from support.browser import Browser
from support.certificates import Authority
from support.cli_process import Cluster, run
from support.ports import free_port
from web.node import start

from lanyinglog.access.tokens import sign
from lanyinglog.cli.local.directory import create_cluster, open_cluster

PAGES = 1_000
IDLE_S = 30
NGINX = """
daemon off; master_process off; pid nginx.pid;
events { worker_connections 16000; }
http {
    access_log off;
    client_body_temp_path temp; proxy_temp_path temp; fastcgi_temp_path temp; uwsgi_temp_path temp; scgi_temp_path temp;
    upstream nodes { %s keepalive 64; keepalive_timeout 1s; }
    server {
        listen 127.0.0.1:%d ssl; ssl_certificate %s; ssl_certificate_key %s;
        location / {
            proxy_pass http://nodes; proxy_http_version 1.1; proxy_buffering off;
            proxy_set_header Host $host; proxy_set_header X-Forwarded-For $remote_addr;
            proxy_set_header Upgrade $http_upgrade; proxy_set_header Connection $http_connection;
        }
    }
}
"""


@pytest.fixture
def cluster(tmp_path):
    cluster = Cluster(tmp_path / "cluster", free_port(), with_pusher=True)
    create_cluster(cluster.directory, port=cluster.port)
    for member in open_cluster(cluster.directory).members:
        member.config_file.write_text(f"{member.config_file.read_text()}\n[limits]\nconnections_max = 4000\n")
    try:
        assert cluster.start().code == 0
        yield cluster
    finally:
        cluster.stop()


@pytest.fixture
def tokens(cluster, tmp_path):
    key = tmp_path / "web.pem"
    rights = ("--subscribe", "room.*", "--publish", "room.*", "--table-read", "scores", "--push")
    [made] = run("key", "add", "web", *rights, "--file", str(key), "--server", cluster.server).rows
    users = [f"pupil{number}" for number in range(PAGES)]
    return [sign(key.read_text(), key="web", cluster=made["cluster"], user=user, life_s=3_600) for user in users]


def measure(cluster, label):
    """The sums of the three nodes. A connection that is relayed to the leader ends at its client port."""
    sums = dict.fromkeys(("web", "client", "megabytes", "cpu_s"), 0)
    for row in cluster.status().rows[:3]:
        node = psutil.Process(row["pid"])
        ports = [socket.laddr.port - cluster.port for socket in node.net_connections() if socket.raddr]
        sums["web"] += sum(port in range(200, 203) for port in ports)
        sums["client"] += sum(port in range(3) for port in ports)
        sums["megabytes"] += node.memory_info().rss / 1e6
        sums["cpu_s"] += sum(node.cpu_times()[:2])
    print(label, sums)
    return sums


def test_a_page_in_chromium_keeps_two_connections(cluster, tokens, tmp_path):
    source = Path(__file__).with_name("classroom_page.mjs").read_text().replace("export ", "")
    measure(cluster, "before")
    with Browser(tmp_path / "profile", f"http://127.0.0.1:{cluster.port + 200}/lanyinglog-sw.js") as page:
        page.wait("location.host && document.readyState === 'complete'")
        page.run(f"""{source}
            const {{ connect }} = await import("/lanyinglog.js")
            await openPage(await connect(undefined, {{ token: "{tokens[0]}", closeIdle: true }}), "room.0")
        """)
        measure(cluster, "open")
        time.sleep(IDLE_S)
        assert measure(cluster, "idle")["web"] == 2


def test_many_pages_behind_a_proxy_keep_two_connections_each(cluster, tokens, tmp_path, monkeypatch):
    issued, port = Authority(tmp_path).issue("proxy", "127.0.0.1"), free_port(nodes=1)
    servers = "".join(f"server 127.0.0.1:{cluster.port + 200 + number};" for number in range(3))
    (tmp_path / "nginx.conf").write_text(NGINX % (servers, port, issued.cert, issued.key))
    monkeypatch.setenv("NODE_EXTRA_CA_CERTS", str(issued.ca))
    measure(cluster, "before")
    with ExitStack() as stack:
        proxy = stack.enter_context(subprocess.Popen(["nginx", "-p", tmp_path, "-c", "nginx.conf", "-e", "stderr"]))
        stack.callback(proxy.kill)
        pages = stack.enter_context(start("idle_pages.mjs", f"wss://127.0.0.1:{port}"))
        stack.callback(pages.kill)
        with pages.stdin:
            json.dump(tokens, pages.stdin)
        assert pages.stdout.readline() == "open\n"
        measure(cluster, "open")
        for period in (1, 2):
            time.sleep(IDLE_S)
            assert measure(cluster, f"after {period * IDLE_S} s")["web"] == 2 * PAGES
