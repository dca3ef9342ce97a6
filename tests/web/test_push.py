"""Push from end to end, as its guide describes it: real nodes, a real pusher, and Chromium.

Chromium has no push service here, and must not look for one. So pages get a subscription whose endpoint is a mock on
loopback. The test decrypts what the pusher posts there, and hands it to the service worker as a push service would.
"""

from __future__ import annotations

import json
import os
import queue
import signal
import threading
import time
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager
from functools import partial
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import http_ece
import pytest
import trio
from cryptography.hazmat.primitives.asymmetric import ec
from gateway.push_port import KEYS, PUBLIC, Port, bearer, inbox_stream
from support.browser import WAIT_S_MAX, Browser
from support.cli_process import Cluster, run
from support.prerequisites import needs
from support.web.push_cluster import GUIDE, add_web_push, from_guide, origin_of, wait_for_pusher, wait_for_receipt
from support.web.push_cluster import cluster as cluster
from support.webhook_receiver import receiving
from web.node import needs_node, start

import lanyinglog.sync
from lanyinglog.push.providers.tokens import to_base64
from lanyinglog.push.providers.webpush_encryption import public_bytes
from lanyinglog.push.quotas import SpentQuota
from lanyinglog.push.rows import encode_json
from lanyinglog.push.status import STATUS_TABLE, PusherReport

NO_OUTSIDE = "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"
MARKUP = "<img src=x onerror=document.title=1>"
PHONE = {"provider": "console", "token": "private-token", "zone": "Asia/Shanghai"}
SUBSCRIBES_TO_MOCK = """
    PushManager.prototype.getSubscription = async () => window.subscription ?? null
    PushManager.prototype.subscribe = async (options) => (window.subscription = {
      options,
      toJSON: () => (%s),
      unsubscribe: async () => delete window.subscription,
    })
"""


class PushService(ThreadingHTTPServer):
    """Stands for a browser's push service and for its keys."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.bodies: queue.Queue[bytes] = queue.Queue()
        self._key, self._auth = ec.generate_private_key(ec.SECP256R1()), os.urandom(16)

    @property
    def subscription(self) -> str:
        keys = {"p256dh": to_base64(public_bytes(self._key)), "auth": to_base64(self._auth)}
        return json.dumps({"endpoint": f"http://127.0.0.1:{self.server_port}/1", "expirationTime": None, "keys": keys})

    def next_push(self) -> str:
        body = self.bodies.get(timeout=WAIT_S_MAX)
        return http_ece.decrypt(body, private_key=self._key, auth_secret=self._auth, version="aes128gcm").decode()


class _Handler(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        self.server.bodies.put(self.rfile.read(int(self.headers["content-length"])))
        self.send_response(201)
        self.send_header("content-length", "0")
        self.end_headers()

    def log_message(self, *_: object) -> None:
        pass


@pytest.fixture
def push_service() -> Iterator[PushService]:
    with PushService() as service:
        threading.Thread(target=service.serve_forever, args=[0.05], daemon=True).start()
        yield service
        service.shutdown()


@needs("Chromium")
def test_a_closed_page_is_woken_shows_the_notification_and_sends_receipts(
    cluster: Cluster, push_service: PushService, tmp_path: Path
) -> None:
    origin, token = origin_of(cluster), from_guide(cluster, "token").out.decode().strip()
    assert "/inbox#token=" in GUIDE.read_text()
    with Browser(tmp_path, f"{origin}/inbox#token={token}", NO_OUTSIDE) as browser:
        browser.allow_notifications(origin)
        browser.wait("document.querySelector('h1')?.textContent === 'Notifications are off'")
        browser.run(SUBSCRIBES_TO_MOCK % push_service.subscription + "; enable.click()")
        browser.wait("document.querySelector('h1').textContent === 'Notifications are on'")
        browser.close_page()

        id = from_guide(cluster, "notify", "--body", MARKUP).rows[0]["id"]
        pushed = push_service.next_push()
        for _ in range(2):  # delivery is at least once
            browser.deliver_push(f"{origin}/lanyinglog-push/", pushed)
        assert wait_for_receipt(cluster, id, "delivered")["provider"] == "webpush"
        browser.enter_worker()
        shown = browser.run("""
            let shown = []
            while (!shown.length) shown = await registration.getNotifications()
            dispatchEvent(new NotificationEvent("notificationclick", { notification: shown[0] }))
            return shown.map((notification) => [notification.title, notification.body])
        """)
        assert shown == [["Your order is on its way", MARKUP]]
        assert wait_for_receipt(cluster, id, "opened")["user"] == "anna"

        browser.open(f"{origin}/#/push")
        cells = (
            "[...document.querySelector('#providers tr')?.children ?? []].slice(0, 4).map((cell) => cell.textContent)"
        )
        browser.wait(f"/^webpush,[1-9],1,1$/.test({cells})")  # sent, delivered, opened


@needs("Chromium")
def test_an_open_page_shows_text_as_text_and_can_disable_push(
    cluster: Cluster, push_service: PushService, tmp_path: Path
) -> None:
    origin = origin_of(cluster)
    token = run("token", str(cluster.directory / "web.pem"), "bob", "--server", cluster.server).out.decode()
    with (
        lanyinglog.sync.connect(cluster.server) as client,
        Browser(tmp_path, f"{origin}/inbox#token={token.strip()}", NO_OUTSIDE) as browser,
    ):
        browser.wait("document.querySelector('h1')?.textContent === 'Notifications are off'")
        id = client.notify("bob", MARKUP, body=MARKUP, ttl=7_200, wake_after=3_600)
        browser.wait("unread.childElementCount")
        assert browser.value("[unread.querySelector('b').textContent, unread.querySelector('img')]") == [MARKUP, None]
        browser.run("unread.querySelector('button').click()")
        wait_for_receipt(cluster, id, "delivered")
        assert client.push.prefer("bob", wait=WAIT_S_MAX)  # for a read that has the receipt's effects
        assert client.push.inbox("bob", unread=True) == []

        for step in "12":
            client.notify("bob", step, collapse="order", ttl=7_200, wake_after=3_600)
            browser.wait(f"[...unread.querySelectorAll('b')].map((title) => title.textContent).join() === '{step}'")
        assert client.push.mark_all_read("bob", wait=WAIT_S_MAX)

        browser.allow_notifications(origin)
        browser.run(SUBSCRIBES_TO_MOCK % push_service.subscription)
        for button, state, devices in [("enable", "on", 1), ("disable", "off", 0)]:
            browser.run(f"{button}.click()")
            browser.wait(f"document.querySelector('h1').textContent === 'Notifications are {state}'")
            assert client.push.prefer("bob", wait=WAIT_S_MAX)  # applied after the page's change
            assert (len(client.push.devices("bob")), browser.value("'subscription' in window")) == (
                devices,
                devices > 0,
            )
        browser.value("document.querySelector('#sign-out').click()")
        browser.wait("document.querySelector('h1')?.textContent === 'Whose inbox?'")


@needs("Chromium")
def test_two_apps_on_one_origin_have_their_own_keys_subscriptions_and_receipts(
    cluster: Cluster, push_service: PushService, tmp_path: Path
) -> None:
    origin = origin_of(cluster)
    assert add_web_push(cluster, "--name", "seller").code == 0
    token = run("token", str(cluster.directory / "web.pem"), "carl", "--server", cluster.server).out.decode()
    with (
        lanyinglog.sync.connect(cluster.server) as client,
        Browser(tmp_path, f"{origin}/inbox#token={token.strip()}", NO_OUTSIDE) as browser,
    ):
        trio.run(wait_for_pusher, cluster, "seller")
        browser.allow_notifications(origin)
        browser.wait("document.querySelector('h1')?.textContent === 'Notifications are off'")
        browser.run(SUBSCRIBES_TO_MOCK % push_service.subscription)
        seller, keys = browser.run(f"""
            const {{ connect }} = await import("./lanyinglog.js")
            window.shop = await connect(location.origin.replace("http", "ws"), {{ token: "{token.strip()}" }})
            const key = () => `${{subscription.options.applicationServerKey}}`
            const seller = await shop.push.enable({{ provider: "seller" }}), sellersKey = key()
            await shop.push.enable()
            return [seller, [sellersKey, key()]]
        """)
        assert keys[0] != keys[1]
        id = client.notify("carl", "Sold", providers=["seller"], wake_after=0)
        pushed = push_service.next_push()
        browser.run("await shop.push.disable()")
        browser.close_page()
        browser.deliver_push(f"{origin}/lanyinglog-push/seller/", pushed)
        assert wait_for_receipt(cluster, id, "delivered")["device"] == seller
        assert client.push.prefer("carl", wait=WAIT_S_MAX)  # applied after the page's change
        assert [device.provider for device in client.push.devices("carl")] == ["seller"]
        assert push_service.bodies.empty()


@needs("Chromium")
def test_a_browser_gets_its_language_image_buttons_and_badge_and_opens_only_web_pages(
    cluster: Cluster, push_service: PushService, tmp_path: Path
) -> None:
    origin = origin_of(cluster)
    token = run("token", str(cluster.directory / "web.pem"), "dan", "--server", cluster.server).out.decode()
    actions = [{"id": "app", "title": MARKUP, "url": "shop://42"}, {"id": "track", "title": "Track", "url": "/42"}]
    with (
        lanyinglog.sync.connect(cluster.server) as client,
        Browser(tmp_path, f"{origin}/inbox#token={token.strip()}", NO_OUTSIDE) as browser,
    ):
        browser.allow_notifications(origin)
        browser.wait("document.querySelector('h1')?.textContent === 'Notifications are off'")
        preview = browser.run("""
            const { connect } = await import("./lanyinglog.js"), { templates } = await connect()
            window.app = await connect(undefined, { token: sessionStorage.inboxToken })
            await templates.set("sent", { en: { title: "Sent {order}" }, zh: { title: "已发货 {order}" } })
            return templates.preview("sent", { args: { order: 42 } })
        """)
        assert preview["title"] == "Sent 42"
        browser.run("Object.defineProperty(navigator, 'language', { value: 'zh-CN' })")
        browser.run(SUBSCRIBES_TO_MOCK % push_service.subscription + "; enable.click()")
        browser.wait("document.querySelector('h1').textContent === 'Notifications are on'")
        options = {"webpush": {"options": {"requireInteraction": True}}}
        rich = {"image": f"{origin}/icon.svg", "actions": actions, "badge": "unread", "overrides": options}
        id = client.notify("dan", "Sent", actions=actions, ttl=7_200, wake_after=3_600)
        browser.wait("unread.childElementCount")
        buttons = (
            "[...unread.querySelectorAll('.actions *')].map((button) => [button.textContent, button.href ?? null])"
        )
        assert browser.value(buttons) == [[MARKUP, None], ["Track", f"{origin}/42"]]
        assert browser.run("return app.push.countUnread()") == 1
        browser.run("read.click()")
        browser.wait("!unread.childElementCount")
        assert wait_for_receipt(cluster, id, "delivered")["reason"] == "confirmed in the app"

        browser.close_page()
        id = client.notify("dan", template="sent", args={"order": MARKUP}, wake_after=0, **rich)
        browser.deliver_push(f"{origin}/lanyinglog-push/", pushed := push_service.next_push())
        wait_for_receipt(cluster, id, "delivered")
        browser.enter_worker()
        shown = browser.run("""
            const until = async (read) => { while (!(await read())) await new Promise((next) => setTimeout(next, 10)) }
            let notification, badge, opened = []
            await until(async () => ([notification] = await registration.getNotifications()).length)
            clients.openWindow = async (url) => opened.push(url)
            for (const action of ["app", "track"])
              dispatchEvent(new NotificationEvent("notificationclick", { notification, action }))
            navigator.setAppBadge = async (count) => (badge = count)
            dispatchEvent(new PushEvent("push", { data: JSON.stringify({ ...%s, options: { dir: "wrong" } }) }))
            await until(() => opened.length && badge)
            const { title, image, actions, requireInteraction } = notification
            return [title, image, actions.map((action) => action.title), requireInteraction, opened, badge]
        """ % pushed)  # fmt: skip  # noqa: UP031 - it has many braces
        assert shown == [f"已发货 {MARKUP}", rich["image"], [MARKUP, "Track"], True, [f"{origin}/42"], 1]
        assert wait_for_receipt(cluster, id, "opened")["action"] in ("app", "track")


@asynccontextmanager
async def web_port(cluster: Cluster) -> AsyncIterator[tuple[Port, Callable[[str], str]]]:
    """A node's web port, and a function that gives a user's header. Its key has every wildcard."""
    with trio.fail_after(2 * WAIT_S_MAX):
        async with lanyinglog.connect(cluster.server) as client:
            key = await client.ask("key_set", key="wide", public=PUBLIC, **json.loads(json.dumps(KEYS["wide"])))
            port = Port(("127.0.0.1", cluster.port + 200), client)
            await port.ok("GET categories")  # the node catches up for this, and then knows the key
            yield port, partial(bearer, key="wide", cluster=key["cluster"])


async def applied(port: Port, *users: str) -> None:
    """Waits for the users' earlier changes. A route waits only for 2 s."""
    for user in users:
        assert await port.client.push.prefer(user, wait=WAIT_S_MAX)
    await port.ok("GET categories")  # and for this node


@pytest.mark.trio
async def test_each_user_sees_and_changes_only_their_own(cluster: Cluster) -> None:
    async with web_port(cluster) as (port, bearer):
        dora, emil = bearer("dora"), bearer("emil")
        registration = await port.ok("PUT devices", PHONE, dora)
        await port.ok("PUT preferences", {"off": ["offers"], "quiet": ["23:00", "07:00"]}, dora)
        id = await port.client.notify("dora", "private", ttl=7_200, wake_after=3_600)
        await port.ok(f"DELETE devices?device={registration['device']}", None, emil)
        await port.ok("POST receipts", {"id": id, "status": "opened"}, emil)
        await port.ok("POST visits", None, emil)
        await applied(port, "dora", "emil")
        lines = ("GET devices", "GET preferences", "GET inbox?unread=true", f"GET why/{id}")
        devices, preferences, inbox, why = hers = [await port.ok(line, None, dora) for line in lines]
        his = json.dumps([await port.ok(line, None, emil) for line in lines])

        assert [device["id"] for device in devices["devices"]] == [registration["device"]]
        assert (preferences["off"], preferences["zone"]) == (["offers"], "Asia/Shanghai")
        assert ([entry["id"] for entry in inbox["notifications"]], why["in_inbox"]) == ([id], True)
        assert not any(word in his for word in (registration["device"], "offers", "private", "Shanghai"))
        assert not any(secret in json.dumps(hers) for secret in (PHONE["token"], registration["secret"]))

        await port.ok(f"DELETE devices?device={registration['device']}", None, dora)
        await applied(port, "dora")
        assert await port.ok("GET devices", None, dora) == {"devices": []}


@pytest.mark.trio
async def test_a_confirmed_notification_is_not_streamed_again(cluster: Cluster) -> None:
    async with web_port(cluster) as (port, bearer):
        async with inbox_stream(port, bearer("fay")) as stream:
            assert await stream.take(1) == ["current"]
            first = await port.client.notify("fay", "first")
            await port.client.notify("fay", "second")
            assert await stream.take(2) == ["first", "second"]
        await port.ok("POST receipts", {"id": first, "status": "confirmed"}, bearer("fay"))
        await applied(port, "fay")
        async with inbox_stream(port, bearer("fay")) as stream:
            assert await stream.take(2) == ["second", "current"]


@pytest.mark.trio
async def test_a_device_secret_sends_receipts_for_its_user_and_opens_nothing_else(cluster: Cluster) -> None:
    async with web_port(cluster) as (port, bearer):
        secret = (await port.ok("PUT devices", {**PHONE, "token": "shared"}, bearer("hana")))["secret"]
        await port.ok("PUT devices", {**PHONE, "token": "another"}, bearer("ivan"))
        id = await port.client.notify("hana", "private")
        await applied(port, "hana", "ivan")
        report, device = {"id": id, "status": "opened"}, f"Authorization: Device {secret}"

        for wrong in ("", "hana", "hana.", secret[:-1], secret.replace("hana", "ivan", 1), "%FF.x", 300 * "x"):
            assert (await port.ask("POST receipts", report, f"Authorization: Device {wrong}"))[0] == 401, wrong
        for line in ("GET inbox", "GET devices", "GET preferences", f"GET why/{id}", "POST visits"):
            assert (await port.ask(line, None, device))[0] == 401, line
        await port.ok("POST receipts", report, device)
        await applied(port, "hana")
        assert [entry.read for entry in await port.client.push.inbox("hana")] == [True]

        await port.ok("PUT devices", {**PHONE, "token": "shared"}, bearer("ivan"))  # the phone has changed hands
        assert (await port.ask("POST receipts", report, device))[0] == 401


@pytest.mark.trio
async def test_a_device_secret_signs_out_its_own_device_and_no_other(cluster: Cluster) -> None:
    async with web_port(cluster) as (port, bearer):
        phone, tablet, sold = [
            await port.ok("PUT devices", {**PHONE, "token": token}, bearer("uma")) for token in "xyz"
        ]
        await port.ok("PUT devices", {**PHONE, "token": "z"}, bearer("vic"))
        await applied(port, "uma", "vic")

        async def sign_out(device: dict[str, str], query: str = "") -> int:
            return (await port.ask(f"DELETE devices{query}", None, f"Authorization: Device {device['secret']}"))[0]

        assert await sign_out(phone, f"?device={tablet['device']}") == 403
        assert await sign_out(sold) == 401
        assert await sign_out(phone) == 200
        await applied(port, "uma", "vic")
        assert await sign_out(phone) == 401
        for user, left in (("uma", tablet), ("vic", sold)):
            assert [device.id for device in await port.client.push.devices(user)] == [left["device"]]
        assert await sign_out(sold, f"?device={sold['device']}") == 401
        *_, renewed = [await port.ok("PUT devices", {**PHONE, "token": "y"}, bearer("uma")) for _ in range(3)]
        await applied(port, "uma")
        assert await sign_out(tablet, f"?device={tablet['device']}") == 403  # 401 would say that it is signed out
        assert await sign_out(renewed, f"?device={tablet['device']}") == 200


@pytest.mark.trio
async def test_a_device_secret_replaces_only_its_own_subscription_and_needs_its_auth_key(
    cluster: Cluster, push_service: PushService
) -> None:
    async with web_port(cluster) as (port, bearer):
        old = json.loads(push_service.subscription)
        new = {"provider": "webpush", "token": old | {"endpoint": old["endpoint"] + "2"}}
        browser = await port.ok("PUT devices", new | {"token": old, "language": "zh"}, bearer("wen"))
        phone = await port.ok("PUT devices", {**PHONE, "token": old}, bearer("wen"))
        proven = new | {"previous_auth": old["keys"]["auth"]}
        for device, body, status in [
            (browser, new, 401),
            (browser, new | {"previous_auth": "密"}, 401),
            (browser, proven | {"provider": "console"}, 401),
            (phone, proven | {"provider": "console"}, 401),
            (browser, proven | {"token": "no subscription"}, 400),
            (browser, proven, 200),
            (browser, proven, 401),
        ]:
            await applied(port, "wen")
            assert (await port.ask("PUT devices", body, f"Authorization: Device {device['secret']}"))[0] == status, body
        [_, renewed] = await port.client.push.devices("wen")
        assert (renewed.token, renewed.language) == (new["token"]["endpoint"], "zh")


def test_doctor_notes_the_default_contact(cluster: Cluster) -> None:
    findings = run("doctor", "--server", cluster.server).rows
    assert [
        finding["ok"] for finding in findings if finding["found"].startswith("webpush has the default contact")
    ] == [True]


@needs("Chromium")
def test_the_console_shows_who_waits_and_the_nodes_warnings_and_reasons_in_chinese(cluster, tmp_path) -> None:
    hour = time.gmtime().tm_hour
    with lanyinglog.sync.connect(cluster.server) as client:
        quiet = (f"{hour:02}:00", f"{(hour + 3) % 24:02}:00")
        client.push.set_category("night", cap="2/day", quiet=quiet, zone="UTC")
        client.push.register("sleeper", "console", "sleeper", wait=WAIT_S_MAX)
        client.audiences.add("night", ["sleeper", "no device"])
        id = client.broadcasts.send("night", MARKUP, category="night")
    with Browser(tmp_path, f"{origin_of(cluster)}/console", NO_OUTSIDE, "--accept-lang=zh-CN") as browser:
        browser.wait("/1 条正在等待.*没有设备 1/s.test(list.innerText) && audiences.childElementCount")
        browser.run(f"""
            const typed = {{ audience: "night", title: "A", category: "night", ttl: 3600 }}
            for (const [name, value] of Object.entries(typed)) draft.elements[name].value = value
            lookup.elements.user.value = "sleeper"
            lookup.elements.notification.value = "{id}"
            lookup.requestSubmit()
            review.click()""")
        browser.wait("dialog.open && document.querySelector('#user').innerText.includes('暂缓：UTC 的免打扰时段')")
        assert "night：上限：每天 2 条；" in browser.value("particulars.innerText")
        assert "所有推送通道的设备" in browser.value("particulars.innerText")
        browser.run("document.querySelector('#confirm').click()")
        browser.wait("document.querySelector('#about-draft').innerText.includes('不会唤醒 UTC 的任何用户')")
        assert browser.value("document.images.length") == 0


TYPE = """
    for (const [name, value] of Object.entries(%s)) draft.elements[name].value = value
    draft.dispatchEvent(new Event("input"))
"""


@needs("Chromium")
def test_a_reload_back_and_a_link_keep_the_consoles_search_and_user(cluster: Cluster, tmp_path: Path) -> None:
    with lanyinglog.sync.connect(cluster.server) as client:
        client.push.register("李雷", "console", "lileis-phone", wait=WAIT_S_MAX)
        client.audiences.add("class", ["nobody"])
        for title in ("Spring & sale", "Autumn"):
            client.broadcasts.send("class", title)
    is_searched = "search.value === 'spring &' && list.childElementCount === 1 && list.innerText.includes('Spring')"
    is_shown = f"""{is_searched} && lookup.elements.user.value === '李雷'
        && document.querySelector('#user').innerText.includes('Devices of 李雷')
        && lookup.getBoundingClientRect().top > 0 && lookup.getBoundingClientRect().bottom < innerHeight"""
    with Browser(tmp_path, f"{origin_of(cluster)}/console", NO_OUTSIDE) as browser:
        browser.set_width(390)
        browser.wait("list.innerText.includes('Autumn')")
        browser.run("""
            search.value = "spring &"
            search.dispatchEvent(new Event("input"))
            lookup.elements.user.value = "李雷"
            lookup.requestSubmit()""")
        browser.wait(is_shown)
        link = browser.value("location.href")
        browser.reload()
        browser.wait(is_shown)
        browser.value("document.querySelector('header a').click()")
        browser.wait("document.querySelector('#from')?.textContent")
        browser.value("history.back()")
        browser.wait(is_shown)
        browser.value("sections.firstChild.click()")
        browser.wait(f"document.activeElement.id === 'write' && {is_searched} && location.hash.includes('user=')")
        browser.value("history.go(-2)")
        browser.wait(f"{is_searched} && !lookup.elements.user.value && !document.querySelector('#user').innerText")
        browser.open(link)
        browser.wait(is_shown)


@needs("Chromium")
def test_the_console_refuses_a_title_of_spaces_and_forgets_a_cancelled_broadcast(cluster, tmp_path) -> None:
    status, confirm = "document.querySelector('#about-draft').innerText", "document.querySelector('#confirm').click()"
    with lanyinglog.sync.connect(cluster.server) as client:
        client.audiences.add("planned", ["nobody"])
    with Browser(tmp_path, f"{origin_of(cluster)}/console", NO_OUTSIDE) as browser:
        browser.wait("audiences.childElementCount")
        later = time.strftime("%Y-%m-%dT%H:%M", time.localtime(time.time() + 86_400))
        typed = {"audience": "planned", "title": " \u3000", "category": "*", "when": "later", "at": later}
        browser.run(TYPE % json.dumps(typed))
        assert browser.value("draft.elements.title.validationMessage") == "Enter more than spaces."
        browser.run(TYPE % json.dumps({"title": "Tomorrow"}) + "review.click()")
        browser.wait("dialog.open")
        browser.value(confirm)
        browser.wait(f"{status}.includes('is accepted') && list.firstChild?.innerText.includes('Tomorrow')")
        browser.value("[...list.firstChild.querySelectorAll('button')].at(-1).click()")
        browser.value(confirm)
        browser.wait("list.firstChild.innerText.includes('cancelled')")
        assert browser.value(status) == ""


@needs("Chromium")
def test_a_phone_shows_the_column_opened(cluster: Cluster, tmp_path: Path) -> None:
    with lanyinglog.sync.connect(cluster.server) as client:
        client.audiences.add("customers-of-the-north", ["nobody"])
        client.broadcasts.send("customers-of-the-north", "Sale", at=time.time() + 86_400)
    with Browser(tmp_path, f"{origin_of(cluster)}/#/push", NO_OUTSIDE) as browser:
        browser.set_width(390)
        browser.wait("broadcasts.innerText.includes('customers-of-the-north')")
        cells = "[...document.querySelectorAll('#push-view :is(th, td)')]"
        assert browser.value(f"{cells}.every((cell) => cell.getBoundingClientRect().right <= innerWidth - 19)")
        assert browser.value(f"{cells}.findLast((cell) => cell.textContent === 'Opened').checkVisibility()")


@pytest.mark.trio
async def test_the_status_has_no_address_or_secret_of_a_webhook(cluster: Cluster, push_service: PushService) -> None:
    async with web_port(cluster) as (port, bearer):
        url = f"http://127.0.0.1:{push_service.server_port}/password"
        secret = await port.client.webhooks.add("billing", url, "invoices.>")
        status = {"webhooks": []}
        while not status["webhooks"]:  # it is cached, and a slow leader causes a 503
            await trio.sleep(0.1)
            status = {"webhooks": []} | (await port.ask("GET status", None, bearer("jo")))[1]
        await port.client.webhooks.remove("billing")
    assert status["webhooks"][0]["name"] == "billing"
    assert "password" not in json.dumps(status) and secret not in json.dumps(status)


@needs_node
def test_javascript_makes_and_refuses_the_same_notifications_as_python() -> None:
    button = {"id": "track", "title": "Track"}
    values = {
        "body": ["", "é\n", 5, "\ud800", 3_049 * "x", 3_050 * "x", 1_525 * "é"],
        "url": ["", "/a b", "shop://order/1", "JavaScript:1", "/data:1", "\x7f"],
        "data": [{}, {"a": [1, None]}, [], "text"],
        "category": ["", "offers", "a.b", "é", 64 * "x", 65 * "x", 15 * "级", 16 * "级", "级.", "级\u3000", "\x7f"],
        "collapse": ["", "order 42", "a\n", "a\u00a0", 32 * "é", 33 * "é"],
        "ttl": [0, 1, 1.5, 28 * 86_400, 28 * 86_400 + 1, "60", True, None],
        "wake_after": [-1, 0, 86_399, 86_400, "1"],
        "badge": [-1, 0, 1.5, 2**31 - 1, 2**31, True, "3", "unread"],
        "image": ["", "/a.png", "https://a/b", "HTTP://a", "https:///", "https://a b", "data:1"],
        "sound": ["", "bell.wav", "a\n", 5],
        "actions": [
            [],
            {},
            [None],
            2 * [button],
            [button | {"url": "data:1"}],
            [button | {"icon": "x"}],
            [{"id": "a"}],
        ],
        "silent": [False, True, 0, "yes"],
        "template": ["t"],
        "args": [{"a": 1}],
        "overrides": [{}, {"apns": {"a": None}}, {"apns": []}, {"APNS": {}}, []],
        "providers": [[], ["seller-ios"], ["A"], "apns"],
    }
    cases = [("anna", "x", {name: value}) for name, some in values.items() for value in some]
    arguments = [{}, {"订单": "é", "n": 1.5}, {"a b": 1}, {"a": None}, {"a": True}, {"a": [1]}, []]
    cases += [("anna", "", {"template": "t", "args": args}) for args in arguments]
    cases += [("anna", "", {"template": name}) for name in ("", "a.b", 64 * "x", 65 * "x")]
    for first in ({"template": "t"}, {"silent": True}):
        cases += [("anna", "", first | more) for more in ({}, {"body": "x"})]
    cases += [("anna", "", {"data": {}, "silent": True} | more) for more in ({}, {"badge": 0}, {"wake_after": 0})]
    cases += [("anna", "", {"silent": True, "collapse": "7b"})]
    cases += [("anna", "x", {"actions": [button | {"id": id} for id in ids]}) for ids in ("abc", "abcd", "a.")]
    cases += [(user, "x", {}) for user in ("", "a.b@c", 32 * "é", 33 * "é", 42)]
    cases += [("anna", title, {}) for title in ("", " ", None, "<b>")] + [("anna", "x", {"ttl": 5, "wake_after": 5})]
    printed, _ = start("notifications.mjs").communicate(
        json.dumps(cases).replace("wake_after", "wakeAfter"), timeout=60
    )
    for (user, title, options), made in zip(cases, json.loads(printed), strict=True):
        try:
            topic, payload, key = lanyinglog.notification(user, title, **options)
        except lanyinglog.BadRequest:
            assert made is None, (user, title, options)
        else:
            assert [made[0], made[1].replace(',"ttl":null', ""), made[2]] == [topic, payload.decode(), key.decode()]


@needs("Chromium")
def test_the_dashboard_shows_a_webhooks_limits_and_how_to_retry_it(cluster: Cluster, tmp_path: Path) -> None:
    with receiving() as receiver, lanyinglog.sync.connect(cluster.server) as client:
        receiver.answer = lambda _: 400
        client.webhooks.add("shop", receiver.url, "refused", backoff=3_600, concurrency=1, rate=5)
        client.publish("refused", b"1")
        with Browser(tmp_path, f"{origin_of(cluster)}/#/push", NO_OUTSIDE) as browser:
            shown = "document.querySelector('#webhooks')?.textContent"
            browser.wait(f"/at most 1 at a time, 5 a second.*lanyinglog webhook retry .*shop/.test({shown})")
        client.webhooks.remove("shop")


@needs("Chromium")
def test_the_dashboard_shows_a_spent_quota_and_javascript_sets_vendor_categories(
    cluster: Cluster, tmp_path: Path
) -> None:
    quota = SpentQuota("vivo", "促销", "促销", {}, time.time() + 3_600, MARKUP)
    rows = {
        quota.key: encode_json(quota),
        "provider.vivo.1": PusherReport("provider", "vivo", "a").encode(),
    }
    with (
        lanyinglog.sync.connect(cluster.server) as client,
        Browser(tmp_path, f"{origin_of(cluster)}/#/push", NO_OUTSIDE) as browser,
    ):
        client.notify("nobody", "The dashboard asks only a cluster that uses push")
        client.push.set_strict_categories(False)
        for key, value in rows.items():
            client.table(STATUS_TABLE).put(key, value)
        until = r"(\d+ \w+ )?\d\d:\d\d"  # with its date, in the last hour of a day
        browser.wait(f"/holds 促销 until {until}: {MARKUP}/.test(document.querySelector('#providers').textContent)")
        stored, listed, removed = browser.run("""
            const { categories } = await (await import("/lanyinglog.js")).connect(location.origin.replace("http", "ws"))
            const stored = await categories.set("订单", { optIn: true, vendor: { xiaomi: { channel_id: 1042 } } })
            const listed = await categories.list()
            await categories.set("订单", { optIn: false })
            return [stored, listed, await categories.remove("订单")]
        """)
        for key in rows:
            client.table(STATUS_TABLE).delete(key)
    assert (stored["vendor"], stored["opt_in"]) == ({"xiaomi": {"channel_id": "1042"}}, True)
    assert stored in listed and removed


@needs_node
def test_an_inbox_continues_at_another_node_and_yields_nothing_twice(cluster: Cluster) -> None:
    token = run("token", str(cluster.directory / "web.pem"), "carla", "--server", cluster.server).out.decode()
    webs = ",".join(f"ws://127.0.0.1:{cluster.port + 200 + number}" for number in range(3))
    with start("push.mjs", cluster.server, webs, token.strip()) as program:
        try:
            streaming, _, port = program.stdout.readline().partition(" ")
            assert streaming == "streaming"
            [pid] = [row["pid"] for row in cluster.status().rows if row.get("client") == f"127.0.0.1:{int(port) - 200}"]
            os.kill(pid, signal.SIGKILL)
            printed, _ = program.communicate("go on\n", timeout=2 * WAIT_S_MAX)
        finally:
            program.kill()
    assert json.loads(printed) == ["unread", "after the kill"]
    assert cluster.start().code == 0
