"""Loads a page in Chromium, and runs scripts in it. Tests that use this have the mark ``needs("Chromium")``."""

from __future__ import annotations

import json
import os
import subprocess
import tempfile
import time
from pathlib import Path
from typing import Any, Self

from support.prerequisites import CHROMIUM
from support.waiting import until

WAIT_S_MAX = 60.0
_AT_3_AND_4 = 'exec "$@" 3<&0 4>&1 </dev/null >/dev/null'
"""The browser reads requests from file 3, and writes answers to file 4."""
_OPTIONS = (
    "--headless",
    "--no-sandbox",
    "--disable-gpu",
    "--remote-debugging-pipe",
    "--force-prefers-reduced-motion",  # without a GPU, an animation takes most of a core
    # No requests to outside services.
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    # Chromium's own pages and extensions would take two thirds of its startup time. It ignores unknown features.
    "--no-startup-window",
    "--no-first-run",
    "--disable-extensions",
    "--disable-component-extensions-with-background-pages",
    "--disable-default-apps",
    "--disable-field-trial-config",
    "--disable-features=InitialWebUI,PreloadTopChromeWebUI,SpareRendererForSitePerProcess,WebUIOmniboxAimPopup,"
    "WebUIOmniboxPopup,WebUIReloadButton",
)


class Browser:
    """A page in Chromium, which is driven through a pipe: one JSON object after another, each with a zero byte."""

    def __init__(self, profile: Path, url: str, *more: str) -> None:
        options = [*_OPTIONS, f"--user-data-dir={profile}", *more]
        # Chromium leaves a directory in TMPDIR. That has a socket, for which the profile's path may be too long.
        self._temporary = tempfile.TemporaryDirectory(ignore_cleanup_errors=True)
        self._process = subprocess.Popen(
            ["sh", "-c", _AT_3_AND_4, "sh", str(CHROMIUM), *options],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            env={**os.environ, "TMPDIR": self._temporary.name},
        )
        self._number = 0
        self._session: dict[str, str] = {}
        self._target = ""
        self._registrations: dict[str, str] = {}
        self.open(url)

    def open(self, url: str) -> str:
        """Opens another page. Scripts run there from now on. Returns its id, for `turn_to`."""
        self._attach(self._do("Target.createTarget", in_page=False, url=url)["targetId"])
        return self._target

    def turn_to(self, page: str) -> None:
        """Puts an open page in front. Scripts run there from now on."""
        self._attach(page)
        self.set_shown(True)

    def _attach(self, target: str) -> None:
        session = self._do("Target.attachToTarget", in_page=False, targetId=target, flatten=True)["sessionId"]
        self._target, self._session = target, {"sessionId": session}

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._process.terminate()
        self._process.communicate()
        self._temporary.cleanup()

    def _do(self, method: str, *, in_page: bool = True, **parameters: Any) -> Any:
        requests, answers = self._process.stdin, self._process.stdout
        assert requests is not None and answers is not None
        self._number += 1
        request = {"id": self._number, "method": method, "params": parameters, **(self._session if in_page else {})}
        requests.write(json.dumps(request).encode() + b"\0")
        requests.flush()
        received = b""
        while part := answers.read(1):
            received += part
            if part == b"\0":
                reply, received = json.loads(received[:-1]), b""
                if reply.get("method") == "ServiceWorker.workerRegistrationUpdated":
                    for one in reply["params"]["registrations"]:
                        self._registrations[one["scopeURL"]] = one["registrationId"]
                if reply.get("id") == self._number:
                    return reply.get("result", {})  # navigation causes errors, which have no result
        raise AssertionError("the browser has ended")

    def set_online(self, online: bool) -> None:
        """Tells the page whether there is a network. This cuts no WebSocket."""
        speed = dict.fromkeys(("latency", "downloadThroughput", "uploadThroughput"), -1)
        self._do("Network.emulateNetworkConditions", offline=not online, **speed)

    def set_shown(self, shown: bool) -> None:
        """Puts the page in front, or another one."""
        if shown:
            self._do("Page.bringToFront")
        else:
            self._do("Target.createTarget", in_page=False, url="about:blank")
        self.wait(f"document.visibilityState === '{'visible' if shown else 'hidden'}'")

    def set_width(self, width: int) -> None:
        """Gives the page a window that is ``width`` pixels wide, and 700 high."""
        self._do("Emulation.setDeviceMetricsOverride", width=width, height=700, deviceScaleFactor=1, mobile=False)

    def reload(self) -> None:
        """Loads the page again. Scripts run in the new one from now on."""
        self.value("window.isReplaced = true; location.reload()")
        self.wait("!window.isReplaced && document.readyState === 'complete'")

    def allow_notifications(self, origin: str) -> None:
        self._do("Browser.grantPermissions", in_page=False, origin=origin, permissions=["notifications"])

    def close_page(self) -> None:
        """Closes the page and stops its service worker. An empty page takes its place."""
        closed = self._target
        self.open("about:blank")
        self._do("Target.closeTarget", in_page=False, targetId=closed)
        self._do("ServiceWorker.enable")
        self._do("ServiceWorker.stopAllWorkers")

    def deliver_push(self, scope: str, text: str) -> None:
        """After `close_page`, starts the service worker of ``scope`` with a push event, as a push service would."""
        until(lambda: self.value("1") and scope in self._registrations, what=f"a service worker with {scope}")
        origin = "/".join(scope.split("/")[:3])
        self._do(
            "ServiceWorker.deliverPushMessage", origin=origin, registrationId=self._registrations[scope], data=text
        )

    def enter_worker(self) -> None:
        """Scripts run in the running service worker from now on."""
        targets = self._do("Target.getTargets", in_page=False)["targetInfos"]
        self._attach(next(one["targetId"] for one in targets if one["type"] == "service_worker"))

    def value(self, script: str) -> Any:
        """The value of ``script`` in the page."""
        return self._do("Runtime.evaluate", expression=script, returnByValue=True).get("result", {}).get("value")

    def run(self, script: str) -> Any:
        """The result of ``script``, which is the body of an async function in the page."""
        late = f"new Promise((_, fail) => setTimeout(fail, {1_000 * WAIT_S_MAX}, 'too late'))"
        source = f"Promise.race([(async () => {{{script}}})(), {late}])"
        reply = self._do("Runtime.evaluate", expression=source, awaitPromise=True, returnByValue=True)
        assert "exceptionDetails" not in reply, reply["exceptionDetails"]
        return reply["result"].get("value")

    def wait(self, script: str) -> None:
        """Returns when ``script`` is true in the page."""
        end = time.monotonic() + WAIT_S_MAX
        while not self.value(script):
            assert time.monotonic() < end, f"{script} is not true; the page has {self.value('document.body.innerText')}"
            time.sleep(0.05)
