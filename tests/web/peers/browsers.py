"""Firefox and Chromium behind one interface. ``home`` is a page of the site that stays open, and uses no push."""

from __future__ import annotations

import json
import os
import socket
import subprocess
from contextlib import suppress
from pathlib import Path
from typing import Any

import http_ece
from cryptography.hazmat.primitives.asymmetric import ec
from support.browser import WAIT_S_MAX, Browser
from support.ports import free_port
from support.waiting import until
from web.peers.relay import Relay

from lanyinglog.push.providers.tokens import to_base64
from lanyinglog.push.providers.webpush_encryption import public_bytes

_KEY, _AUTH = ec.generate_private_key(ec.SECP256R1()), os.urandom(16)
KEYS = {"p256dh": to_base64(public_bytes(_KEY)), "auth": to_base64(_AUTH)}
"""Of the subscriptions that the tests make themselves."""
_PREFERENCES = {
    "dom.push.testing.allowInsecureServerURL": True,
    "dom.push.connection.enabled": True,
    "dom.push.retryBaseInterval": 200,
    "dom.push.requestTimeout": 60_000,
    "network.manage-offline-status": False,
    "permissions.default.desktop-notification": 1,
    "alerts.useSystemBackend": False,
    "fission.autostart": False,  # these three save processes
    "dom.ipc.processCount": 1,
    "dom.ipc.processPrelaunch.enabled": False,
}
_PUSH_MANAGER = """{
  const [address, keys] = %s, store = () => caches.open("subscription")
  PushManager.prototype.getSubscription = async () => {
    const stored = await (await (await store()).match("/"))?.json()
    return stored && {
      options: { applicationServerKey: Uint8Array.from(stored.key) },
      toJSON: () => ({ endpoint: `http://${address}/${stored.channel}`, keys }),
      unsubscribe: async () => (await store()).delete("/"),
    }
  }
  PushManager.prototype.subscribe = async function ({ applicationServerKey: key }) {
    if (typeof key === "string")
      key = [...atob(key.replaceAll("-", "+").replaceAll("_", "/"))].map((character) => character.charCodeAt(0))
    await (await store()).put("/", Response.json({ key: [...key], channel: crypto.randomUUID() }))
    return this.getSubscription()
  }
}"""


def decrypt(body: bytes) -> str:
    return http_ece.decrypt(body, private_key=_KEY, auth_secret=_AUTH, version="aes128gcm").decode()


class Firefox:
    """Driven by Marionette. It subscribes at the relay, and decrypts, by itself."""

    def __init__(self, profile: Path, origin: str, relay: Relay) -> None:
        self._profile, self._origin, self._relay, self._port = profile, origin, relay, free_port(nodes=1)
        preferences = _PREFERENCES | {"marionette.port": self._port, "dom.push.serverURL": f"ws://{relay.address}/"}
        (profile / "user.js").write_text(
            "".join(f"user_pref({json.dumps(preference)[1:-1]});\n" for preference in preferences.items())
        )

    def start(self) -> None:
        self._relay.firefox = None
        self._process = subprocess.Popen(
            ["firefox-esr", "--headless", "--marionette", "--profile", self._profile],
            env={"PATH": os.environ["PATH"], "HOME": self._profile},
        )
        with until(self._connect) as connection:
            self._stream = connection.makefile("rwb")
        self._receive()
        self._do("WebDriver:NewSession")
        self.home = self.open(f"{self._origin}/inbox")

    def _connect(self) -> socket.socket | None:
        with suppress(ConnectionRefusedError):
            return socket.create_connection(("127.0.0.1", self._port), 2 * WAIT_S_MAX)
        return None

    def stop(self) -> None:
        try:
            with self._stream:
                self._do("Marionette:Quit", flags=["eForceQuit"])
            self._process.wait(2 * WAIT_S_MAX)
        finally:
            self._process.kill()

    def _receive(self) -> Any:
        digits = b""
        while (byte := self._stream.read(1)).isdigit():
            digits += byte
        return json.loads(self._stream.read(int(digits)))

    def _do(self, command: str, **parameters: Any) -> Any:
        request = json.dumps([0, 0, command, parameters])
        self._stream.write(f"{len(request)}:{request}".encode())
        self._stream.flush()
        *_, error, result = self._receive()
        assert error is None, error
        return result

    def open(self, url: str) -> str:
        self.show(tab := self._do("WebDriver:NewWindow", type="tab")["handle"])
        self._do("WebDriver:Navigate", url=url)
        return tab

    def show(self, tab: str) -> None:
        self._do("WebDriver:SwitchToWindow", handle=tab)

    def close(self, tab: str) -> None:
        self._do("WebDriver:SwitchToWindow", handle=tab, focus=False)
        self._do("WebDriver:CloseWindow")
        self.show(self.home)

    def run(self, tab: str, script: str) -> Any:
        """The result of the body of an async function. The tab stays hidden, if it is."""
        self._do("WebDriver:SwitchToWindow", handle=tab, focus=False)
        return self._do("WebDriver:ExecuteScript", script=f"return (async () => {{{script}}})()")["value"]

    def deliver(self, channel: str, body: bytes) -> None:
        until(lambda: self._relay.firefox)
        self._relay.forward(channel, body)

    def end_subscription(self) -> None:
        self._relay.forget_firefox()


class Chromium:
    """It works only with Google's push service. So a script replaces `PushManager`, and the test decrypts."""

    def __init__(self, profile: Path, origin: str, relay: Relay) -> None:
        self._profile, self._origin = profile, origin
        self._push_manager = _PUSH_MANAGER % json.dumps([relay.address, KEYS])

    def start(self) -> None:
        self._browser = Browser(self._profile, "about:blank")
        self._browser.allow_notifications(self._origin)
        self.home = self.open(f"{self._origin}/inbox")

    def stop(self) -> None:
        self._browser.__exit__()

    def open(self, url: str) -> str:
        tab = self._browser.open("about:blank")
        self._browser._do("Page.enable")
        self._browser._do("Page.addScriptToEvaluateOnNewDocument", source=self._push_manager)
        self._browser.value(f"void setTimeout(() => (location = {json.dumps(url)}))")
        self._browser.wait("location.host && document.readyState === 'complete'")
        return tab

    def show(self, tab: str) -> None:
        self._browser.turn_to(tab)

    def close(self, tab: str) -> None:
        self.show(self.home)
        self._browser._do("Target.closeTarget", in_page=False, targetId=tab)

    def run(self, tab: str, script: str) -> Any:
        if tab != self._browser._target:
            self._browser._attach(tab)
        return self._browser.run(script)

    def deliver(self, channel: str, body: bytes) -> None:
        if channel in self.run(self.home, "return JSON.stringify([await PushManager.prototype.getSubscription()])"):
            self._browser._do("ServiceWorker.enable")
            self._browser.deliver_push(f"{self._origin}/lanyinglog-push/", decrypt(body))

    def end_subscription(self) -> None:
        """Call it after a push, which has started the service worker."""
        self._browser.enter_worker()
        self._browser.run(f"{self._push_manager}; dispatchEvent(new ExtendableEvent('pushsubscriptionchange'))")
