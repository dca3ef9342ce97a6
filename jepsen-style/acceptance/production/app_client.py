"""The JavaScript client's build for apps, as the edge serves it, in a stand-in for WeChat."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from pathlib import Path

from acceptance.assertions import require
from acceptance.installation import EDGE, HOSTS, WAIT_S_MAX
from acceptance.production.deployment import Deployment
from lanyinglog.net.address import WEB_PORT_OFFSET


def app_client(deployment: Deployment) -> Iterator[None]:
    """A mini program chats through all restarts. It uses the key of `customers`."""
    server = f"http://{HOSTS[EDGE]}:{deployment.port + WEB_PORT_OFFSET}"
    command = ["node", "--experimental-websocket", "--no-warnings", str(Path(__file__).with_suffix(".mjs"))]
    command += [server, deployment.token("web", "mini"), "user.mini.chat", str(WAIT_S_MAX)]
    app = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
    deployment.stack.enter_context(app)
    deployment.stack.callback(app.kill)
    require(app.stdout is not None and app.stdout.readline() == "ready\n", "the mini program did not start")
    yield None
    count, _ = app.communicate(timeout=WAIT_S_MAX)
    require(app.returncode == 0, "the mini program failed")
    deployment.figures["messages of the mini program"] = int(count)
