"""The JavaScript client in a page of a node, while everything happens that happens to pages."""

from __future__ import annotations

import json
import os
import signal
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from urllib.parse import quote

import pytest
from support.browser import Browser
from support.cli_process import Cluster, run
from support.ports import free_port
from support.prerequisites import needs

from lanyinglog.access.tokens import sign
from lanyinglog.cli.local.static_server import serve_pages

pytestmark = needs("Chromium")
BEGIN = """
    const { connect, topicToken } = await import("/lanyinglog.js")
    window.client = await connect(undefined, { token: window.token })
    window.seen = []
    window.follow = async (filter) => {
      const feed = client.subscribe(filter, { start: "new" })
      await feed.ready()
      ;(async () => { for await (const message of feed) seen.push([message.seq, message.text]) })()
    }
"""
LOADED = "document.readyState === 'complete' && document.title && !window.seen"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    cluster = Cluster(tmp_path_factory.mktemp("browser") / "cluster", free_port())
    try:
        assert cluster.start().code == 0
        yield cluster
    finally:
        cluster.stop()


def publish(cluster: Cluster, topic: str, text: str) -> None:
    address = f"http://127.0.0.1:{cluster.port + 200}/v1/topics/{quote(topic)}"
    with urllib.request.urlopen(address, text.encode(), timeout=30) as answer:
        assert answer.status == 200


def opened(profile: Path, cluster: Cluster, host: str = "127.0.0.1") -> Browser:
    page = Browser(profile, f"http://{host}:{cluster.port + 200}")
    page.wait(LOADED)
    return page


def test_pages_go_on_at_another_node_when_their_own_is_killed(cluster: Cluster, tmp_path: Path) -> None:
    """Nothing is missing, and nothing comes twice, by whichever name the page was opened."""
    publish = """
        await follow("orders.NAME")
        window.stored = []
        ;(async () => {
          for (let number = 0; number < 40; number++) {
            const { seq } = await client.publish("orders.NAME", String(number))
            stored.push([seq, String(number)])
          }
        })()
    """
    with ExitStack() as stack:
        names = ("localhost", "127.0.0.1")
        pages = [stack.enter_context(opened(tmp_path / name, cluster, name)) for name in names]
        for page, name in zip(pages, names, strict=True):
            page.run(BEGIN + publish.replace("NAME", name))
        pages[1].wait("seen.length > 10")
        [own] = [row["pid"] for row in cluster.status().rows if row["node"] == "n1"]
        os.kill(own, signal.SIGKILL)
        for page in pages:
            page.wait("stored.length === 40 && seen.length >= 40")
            stored = page.value("stored")
            assert page.value("seen") == stored == sorted(stored)
    assert cluster.start().code == 0


def test_pages_from_elsewhere_stay_out(cluster: Cluster, tmp_path: Path) -> None:
    """Neither a page of another program on this machine gets in, nor one whose name leads to a node (DNS rebinding)."""
    (tmp_path / "a.html").write_text("<title>a</title>")
    tried = """
        const gets_in = (address) => new Promise((tell) => {
          const socket = new WebSocket(address, "lanyinglog.v2")
          socket.onopen = () => tell(true)
          socket.onerror = () => tell(false)
        })
        return Promise.all(ADDRESSES.map((address) => gets_in(`ws://${address}/ws`)))
    """
    web = cluster.port + 201
    with ExitStack() as stack:
        own = serve_pages(tmp_path, free_port(nodes=1), stack)[0]
        rule = "--host-resolver-rules=MAP evil.example 127.0.0.1"
        page = stack.enter_context(Browser(tmp_path / "profile", f"{own}/a.html", rule))
        page.wait("document.title === 'a'")
        addresses = [f"127.0.0.1:{web}", f"localhost:{web}", f"evil.example:{web}"]
        assert page.run(tried.replace("ADDRESSES", json.dumps(addresses))) == [False, False, False]
        page.value(f"location.href = 'http://evil.example:{web}'")
        page.wait("document.body?.innerText.includes('only answers to localhost')")
        assert page.run(tried.replace("ADDRESSES", json.dumps(addresses))) == [False, False, False]


AWAY = """
    const [Socket, later] = [WebSocket, setTimeout]
    const sockets = []
    window.WebSocket = function (address, protocol) {
      const socket = new Socket(window.isCut ? "ws://127.0.0.1:1" : address, protocol)
      sockets.push(socket)
      return socket
    }
    window.cut = () => { window.isCut = true; sockets.forEach((socket) => socket.close()) }
    window.setTimeout = (work, ms) => (isCut && ms > 200 ? ((window.isAsleep = true), 0) : later(work, ms))
"""
"""`cut` ends all connections of a page. New ones fail, and long pauses last until the browser says something."""


def test_a_page_that_was_offline_or_hidden_goes_on_at_once(cluster: Cluster, tmp_path: Path) -> None:
    with opened(tmp_path, cluster) as page:
        page.run(f"window.isCut = false; {AWAY} {BEGIN} await follow('chat')")
        for number, switch in enumerate((page.set_online, page.set_shown), 1):
            switch(False)
            page.value("cut()")
            publish(cluster, "chat", str(number))
            page.wait("window.isAsleep")
            assert page.value("seen.length") == number - 1
            page.value("isCut = isAsleep = false")
            switch(True)
            page.wait(f"seen.length === {number}")
        assert [text for _, text in page.value("seen")] == ["1", "2"]


def test_a_page_renews_its_token_and_misses_nothing(cluster: Cluster, tmp_path: Path) -> None:
    """The first token ends while the page reads. The next one has ended already when it is shown."""
    key, user = tmp_path / "web.pem", "anna.b*"
    made = run("key", "add", "web", "--subscribe", "user.{sub}.>", "--file", str(key), "--server", cluster.server)
    [name] = [row["cluster"] for row in made.rows]
    with opened(tmp_path / "profile", cluster) as page:
        # Nodes accept a token for 5 s after its end.
        tokens = [sign(key.read_text(), key="web", cluster=name, user=user, life_s=life) for life in (-2, -60, 600)]
        page.run(
            f"window.tokens = {json.dumps(tokens)}; window.token = () => tokens.length > 1 ? tokens.shift() : tokens[0]"
        )
        page.run(BEGIN + f"await follow(`user.${{topicToken({json.dumps(user)})}}.>`)")
        published = 0
        while page.value("tokens.length") > 1 or published < 5:
            publish(cluster, "user.anna%2Eb%2A.inbox", str(published))
            published += 1
        page.wait(f"seen.length >= {published}")
        assert [text for _, text in page.value("seen")] == [str(number) for number in range(published)]
        table = run("clients", "--server", cluster.server, "--format", "table").out.decode().splitlines()
        last_column = [line.split()[-1] for line in table]
        assert last_column[0] == "user" and user in last_column


def test_another_worker_gets_the_job_of_a_page_that_died(cluster: Cluster, tmp_path: Path) -> None:
    work = (
        BEGIN + 'window.jobs = client.work("billing", "jobs"); window.job = (await jobs.next()).value; return job.text'
    )
    with opened(tmp_path, cluster) as page:
        publish(cluster, "jobs", "a")
        assert page.run(work) == "a"
        page.value("location.reload()")
        page.wait(LOADED)
        assert page.run(work) == "a"
        assert page.run("job.ack(); await jobs.flush(); return job.deliveries") == 2


@pytest.mark.parametrize("switch", ["enable", "disable"])
def test_a_failed_download_of_the_push_code_is_retried(cluster: Cluster, tmp_path: Path, switch: str) -> None:
    """Without that feature, Chromium remembers a failed import, as its older versions do."""
    url = f"http://127.0.0.1:{cluster.port + 200}"
    with Browser(tmp_path, url, f"--{switch}-features=ModuleMapDoNotCacheFailedFetch") as page:
        page.wait(LOADED)
        page.run(f"window.token = 'a.b.c'; {BEGIN}")
        page._do("Network.enable")
        page.set_online(False)
        assert page.run("return client.push.notifications({ timeout: 0.1 }).catch(({ name }) => name)") == "TypeError"
        assert page.run("const inbox = client.push.inbox(); setTimeout(inbox.close); return (await inbox.next()).done")
        page.run("window.first = client.push.inbox().next().catch(({ code }) => code)")
        page.set_online(True)
        assert page.run("return first") == "bad_token"  # the node's answer
