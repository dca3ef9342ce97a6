"""HTTP callers that never retry, behind each of the manual's proxies. A planned restart must fail none of them."""

from __future__ import annotations

import http.client
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from pathlib import Path

from acceptance.assertions import require
from acceptance.contract.proxies import running_proxy
from acceptance.installation import EDGE, HOSTS, NODES, WAIT_S_MAX
from acceptance.production.deployment import UNAVAILABLE, Deployment, Unanswered
from lanyinglog.cli.local.ports import reserve_cluster_ports
from lanyinglog.net.address import WEB_PORT_OFFSET

PAUSE_S = 0.05
_TOPIC = "plain.orders"
_REQUESTS = (("POST", f"/v1/topics/{_TOPIC}"), ("GET", f"/v1/messages?filter={_TOPIC}&from=new&wait=0.3"))
_SERVERS = {"nginx": NODES, "caddy": (EDGE, *NODES[1:])}


@contextmanager
def plain_callers(deployment: Deployment) -> Iterator[None]:
    """They publish and long poll until the block ends. A proxy that is not installed is left out."""
    key = f"plain{len(deployment.restarts)}"
    deployment.add_key(key, f"--publish {_TOPIC} --subscribe {_TOPIC}")
    headers = {"authorization": f"Bearer {deployment.token(key, 'till')}"}

    def call(proxy: str, port: int, method: str, target: str) -> None:
        connection = http.client.HTTPConnection("127.0.0.1", port, timeout=WAIT_S_MAX)
        with deployment.timed_step(f"a request behind {proxy}"), closing(connection):
            connection.request(method, target, b"tea" if method == "POST" else None, headers)
            with connection.getresponse() as response:
                problem = f"{method} behind {proxy} got {response.status}: {response.read()!r}"
            if response.status in (http.HTTPStatus.BAD_GATEWAY, *UNAVAILABLE):
                raise Unanswered(problem)
            require(response.status == 200, problem)
            deployment.figures[f"requests behind {proxy}"] += 1

    with ExitStack() as stack:
        for proxy in filter(shutil.which, _SERVERS):
            directory, port = Path(tempfile.mkdtemp(dir=deployment.directory)), reserve_cluster_ports(stack, nodes=1)
            servers = [f"{HOSTS[name]}:{deployment.port + WEB_PORT_OFFSET}" for name in _SERVERS[proxy]]
            stack.enter_context(running_proxy(proxy, directory, {port: servers}))
            for request in _REQUESTS:
                stack.enter_context(deployment.repeating(partial(call, proxy, port, *request), PAUSE_S))
        yield
