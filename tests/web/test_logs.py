"""The JavaScript client and `EventSource` over several logs, on real processes: one node and one edge."""

from __future__ import annotations

import pytest
from support.browser import Browser
from support.cli_process import run
from support.ports import free_port
from support.prerequisites import needs
from web.node import needs_node, start

from lanyinglog import sync
from lanyinglog.cli.local.directory import create_cluster
from lanyinglog.cli.local.edges import set_edge_count

BEGIN = """
    window.opened = []
    window.WebSocket = new Proxy(WebSocket, { construct: (kind, given) => (opened.push(given[0]), new kind(...given)) })
    const { connect } = await import("/lanyinglog.js")
    window.client = await connect()
    window.feed = client.subscribe(["page.>", "other"], { start: "new", remember: "feed" })
    await feed.ready()
    window.read = async (count) => {
      const found = []
      while (found.length < count) found.push((await feed.next()).value)
      return found.map((message) => `${message.log} ${message.text}`).sort()
    }
"""
FOLLOW = """
    window.events = []
    window.source = new EventSource("/v1/stream?filter=page.%3E&filter=other&from=first")
    source.onmessage = ({ data }) => events.push(JSON.parse(data).payload)
    source.addEventListener("removed", () => events.push("removed"))
"""
LOADED = "document.readyState === 'complete' && document.title && !window.feed"


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    directory = tmp_path_factory.mktemp("logs")
    cluster = create_cluster(directory, nodes=1, port=free_port(nodes=1, edges=1))
    (node,) = cluster.members
    # so that a busy machine does not cut the edge off
    node.config_file.write_text("election_timeout_s = 2.5\n" + node.config_file.read_text())
    (edge,) = set_edge_count(cluster, 1)
    try:
        assert run("cluster", "start", f"--dir={directory}", "--no-pusher", "--timeout=90").code == 0
        yield node, edge
    finally:
        run("cluster", "stop", f"--dir={directory}")


@needs_node
def test_a_program_uses_logs_that_come_and_go(site):
    node, _ = site
    with start("logs.mjs", str(node.client)) as program:
        try:
            assert program.communicate(timeout=120)[0] == "done\n"
        finally:
            program.kill()


@needs_node
def test_a_program_pages_backwards_and_counts_at_an_edge(site):
    node, edge = site
    with start("history.mjs", f"ws://{edge.web}", str(node.client)) as program:
        try:
            assert program.communicate(timeout=120)[0] == "done\n"
        finally:
            program.kill()


@needs("Chromium")
def test_a_page_uses_all_logs_at_its_edge(site, tmp_path):
    node, edge = site
    with sync.connect(str(node.client), timeout=60) as admin, Browser(tmp_path, f"http://{edge.web}") as page:
        page.wait(LOADED)
        page.run(BEGIN)
        admin.ask("log_create", name="page", filters=["page.>"])
        page.run('await client.publish("page.a", "1"); await client.publish("other", "2")')
        assert page.run("return read(2)") == ["main 2", "page 1"]
        page.run("feed.next()")  # it saves its place when the loop asks for more
        page.value("location.reload()")
        page.wait(LOADED)
        admin.publish("page.a", b"3")
        page.run(BEGIN + FOLLOW)
        assert page.run("return read(1)") == ["page 3"]
        work = 'client.work("g", "page.a", { mode: "exclusive" })'
        job = f"const {{ value }} = await {work}.next(); return [value.log, value.text]"
        assert page.run(job) == ["page", "1"]
        page.wait("events.length === 3")
        admin.ask("log_remove", name="page")
        assert page.run("return read(1).catch((error) => error.code)") == "unknown_log"
        page.wait("source.readyState === EventSource.CLOSED")
        assert sorted(page.value("events")) == ["1", "2", "3", "removed"]
        assert {address.split("/")[2] for address in page.value("opened")} == {str(edge.web)}


@needs("Chromium")
def test_the_dashboard_tells_groups_of_one_name_apart(site, tmp_path):
    node, edge = site
    with sync.connect(str(node.client), timeout=60) as admin, Browser(tmp_path, f"http://{edge.web}/#/groups") as page:
        admin.ask("log_create", name="mail", filters=["mail.>"])
        for log, topic in (("main", "post"), ("mail", "mail.a")):
            admin.publish(topic, b"x")
            with admin.log(log).work("send", topic) as jobs:
                next(jobs).reject(f"refused in {log}")
        lists = (
            "[...document.querySelectorAll('#letters > details')].filter((list) => / of send/.test(list.textContent))"
        )
        of_mail = f"{lists}.find((list) => list.firstChild.textContent.endsWith('send (log mail)'))"
        page.wait(f"{lists}.length === 2")
        page.value(f"{of_mail}.open = true")
        page.wait(f"{of_mail}.textContent.includes('refused in mail')")
        assert "--log mail" in page.value(f"{of_mail}.querySelector('.action code').textContent")
        admin.ask("log_remove", name="mail")
