"""A browser's life, in Firefox and in Chromium, and pushes to ntfy. ``test_push_peers.py`` runs this file."""

import base64
import json
import re
import subprocess
import threading
from contextlib import contextmanager, suppress
from urllib.request import urlopen
from uuid import uuid4

import pytest
from support.browser import WAIT_S_MAX
from support.cli_process import run
from support.ports import free_port
from support.waiting import until
from support.web.push_cluster import cluster, origin_of, wait_for_receipt  # noqa: F401 - a fixture
from web.node import ROOT
from web.peers.browsers import KEYS, Chromium, Firefox, decrypt
from web.peers.relay import Relay

import lanyinglog.sync

TITLES = "[...document.querySelectorAll('#unread b')].map((title) => title.textContent)"
HEADING = "document.querySelector('h1').textContent"
ON_SCREEN = "(await (await navigator.serviceWorker.getRegistration('/lanyinglog-push/')).getNotifications())"
UNWOKEN = {"ttl": 7_200, "wake_after": 3_600}


class Site:
    """A browser, and the cluster that it visits."""

    def __init__(self, nodes, client, relay, browser):
        self.cluster, self.client, self.relay, self.browser, self.tabs = nodes, client, relay, browser, []

    def token(self, user):
        key = str(self.cluster.directory / "web.pem")
        return run("token", key, user, "--server", self.cluster.server).out.decode().strip()

    def open(self, fragment):
        self.tabs.append(self.browser.open(f"{origin_of(self.cluster)}/inbox#{fragment}"))
        return self.tabs[-1]

    def close_tabs(self):
        while self.tabs:
            self.browser.close(self.tabs.pop())

    def expect(self, tab, expression, value):
        def has_it():
            with suppress(AssertionError, KeyError):  # the page may be loading
                return self.browser.run(tab, f"return {expression}") == value

        with suppress(AssertionError):
            until(has_it)
        assert self.browser.run(tab, f"return {expression}") == value

    def click(self, tab, selector):
        self.browser.run(tab, f"document.querySelector('{selector}').click()")

    def sign_in(self, user):
        """Opens the inbox with notifications on. The page does that by itself if the browser has a subscription."""
        worker = "(await navigator.serviceWorker.getRegistration('/lanyinglog-push/'))"
        is_subscribed = self.browser.run(self.browser.home, f"return !!(await {worker}?.pushManager.getSubscription())")
        tab = self.open(f"token={self.token(user)}")
        if not is_subscribed:
            self.expect(tab, HEADING, "Notifications are off")
            self.click(tab, "#enable")
        self.expect(tab, HEADING, "Notifications are on")
        return tab

    def devices(self, user):
        assert self.client.push.prefer(user, wait=WAIT_S_MAX)  # applied after the browser's changes
        return [device.id for device in self.client.push.devices(user)]

    def send(self, user, title):
        """Returns when the push service has the notification."""
        wait_for_receipt(self.cluster, id := self.client.notify(user, title, wake_after=0), "sent")
        return id

    def wake(self, user, title):
        """Sends a notification, and delivers all that the push service has. Returns the titles on the screen."""
        id = self.send(user, title)
        while self.relay.pushes:
            self.browser.deliver(*self.relay.pushes.pop(0))
        wait_for_receipt(self.cluster, id, "delivered")
        return self.browser.run(self.browser.home, f"return {ON_SCREEN}.map((shown) => shown.title)")


@pytest.fixture(scope="module", params=[Firefox, Chromium])
def site(request, tmp_path_factory):
    nodes = request.getfixturevalue("cluster")
    with Relay() as relay, lanyinglog.sync.connect(nodes.server) as client:
        threading.Thread(target=relay.serve_forever, daemon=True).start()
        browser = request.param(tmp_path_factory.mktemp("profile"), origin_of(nodes), relay)
        try:
            browser.start()
            yield Site(nodes, client, relay, browser)
        finally:
            browser.stop()
            relay.shutdown()


@pytest.fixture
def user(site):
    yield f"张.{uuid4().hex}"
    site.close_tabs()


def test_ten_tabs_all_show_the_inbox_also_when_the_first_is_closed(site, user):
    site.client.notify(user, "first", **UNWOKEN)
    for token in [site.token(user)] * 10:
        site.expect(site.open(f"token={token}"), TITLES, ["first"])
    site.browser.close(site.tabs.pop(0))
    site.client.notify(user, "second", **UNWOKEN)
    for tab in site.tabs:
        site.expect(tab, f"[document.hidden, {TITLES}]", [True, ["second", "first"]])


def test_hidden_tabs_count_unread_entries_and_the_manuals_page_confirms_only_when_shown(site, user):
    start = f"""const {{ connect }} = await import("{origin_of(site.cluster)}/lanyinglog.js")
        const client = await connect(undefined, {{ token: "{site.token(user)}" }}), list = document.body;"""
    counter = """let count = 0
        for await (const _ of client.push.inbox({ onRemoved: () => (document.title = --count) }))
          document.title = ++count"""
    example = re.search(r"enable\(\)\n\n(.*?)</script>", (ROOT / "docs/browsers-and-phones.md").read_text(), re.S)[1]
    for script in (counter, counter, example):
        site.browser.run(site.open(""), f"{start} (async () => {{ {script} }})()")
    *counters, page = site.tabs
    site.browser.show(site.browser.home)
    site.expect(page, "document.hidden", True)
    for count in (1, 2):
        site.client.notify(user, "news", **UNWOKEN)
        site.expect(page, "document.querySelectorAll('body > li').length", count)
        for tab in counters:
            site.expect(tab, "[document.hidden, document.title]", [True, str(count)])
    site.browser.show(page)
    for tab in counters:
        site.expect(tab, "document.title", "0")


def test_a_closed_page_is_woken_also_after_a_restart(site, user):
    site.sign_in(user)
    site.close_tabs()
    assert site.wake(user, "已发货") == ["已发货"]
    devices = site.devices(user)
    site.browser.stop()
    site.browser.start()
    assert "again" in site.wake(user, "again")
    site.expect(tab := site.sign_in(user), TITLES, ["again", "已发货"])
    site.click(tab, "#read")
    until(lambda: site.client.push.count_unread(user) == 0)
    assert site.devices(user) == devices


def test_a_replaced_subscription_is_registered_without_a_visit(site, user):
    site.sign_in(user)
    site.close_tabs()
    site.wake(user, "before")
    for title in ("once", "twice"):
        [old] = site.devices(user)
        site.browser.end_subscription()
        until(lambda old=old: old not in site.devices(user))
        site.browser.run(
            site.browser.home, "await navigator.locks.request('lanyinglog-push', () => {})"
        )  # it is stored
        assert title in site.wake(user, title)


@pytest.mark.parametrize("signs_out", [True, False])
def test_the_next_user_sees_nothing_of_the_last(site, user, signs_out):
    tabs = [site.sign_in(user), site.sign_in(user)]
    assert "on the screen" in site.wake(user, "on the screen")
    site.send(user, "at the push service")
    if signs_out:
        site.click(tabs[1], "#sign-out")
        for tab in tabs:
            site.expect(tab, f"[{HEADING}, {TITLES}, {ON_SCREEN}.length]", ["Whose inbox?", [], 0])
        assert site.devices(user) == []
    site.close_tabs()
    tab = site.sign_in(successor := f"{user}.2")
    site.expect(tab, f"{ON_SCREEN}.length", 0)
    assert site.wake(successor, "welcome") == ["welcome"]
    site.expect(tab, TITLES, ["welcome"])
    assert (site.devices(user), len(site.devices(successor))) == ([], 1)


@contextmanager
def ntfy(directory, access):
    def is_up():
        with suppress(OSError), urlopen(f"http://{address}/v1/health"):
            return True

    address, file = f"127.0.0.1:{free_port(nodes=1)}", directory / "server.yml"
    settings = {"listen-http": address, "auth-file": str(directory / "users"), "auth-default-access": access}
    file.write_text(json.dumps(settings | {"base-url": f"http://{address}"}))
    with subprocess.Popen(["ntfy", "serve", "--config", file]) as server:
        try:
            until(is_up)
            yield f"http://{address}/up0123456789ab"
        finally:
            server.kill()


@pytest.mark.parametrize("access", ["read-write", "deny-all"])
def test_ntfy_passes_a_push_on_or_its_refusal_is_explained(request, tmp_path, access):
    nodes = request.getfixturevalue("cluster")
    with ntfy(tmp_path, access) as topic, lanyinglog.sync.connect(nodes.server) as client:
        client.push.register(access, "webpush", {"endpoint": f"{topic}?up=1", "keys": KEYS})
        id = client.notify(access, "已发货", wake_after=0)
        if access == "deny-all":
            assert "403: the push service denies access" in wait_for_receipt(nodes, id, "failed")["reason"]
            return
        wait_for_receipt(nodes, id, "sent")
        with urlopen(f"{topic}/json?poll=1") as response:
            assert json.loads(decrypt(base64.b64decode(json.load(response)["message"]))) == {
                "id": id,
                "title": "已发货",
            }
