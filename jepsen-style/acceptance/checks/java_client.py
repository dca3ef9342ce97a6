"""The Java client stores and sees each message once and in order, and moves money once, whatever fails.

Three nodes and an edge are each behind nginx with TLS, as the manual configures it, and a link that can be slowed.
Tokens last 10 s. In the end, one client with 1,000 publishes outstanding must store 10,000 messages a second.
"""

from __future__ import annotations

import re
import shutil
import socket
import subprocess
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from socketserver import BaseRequestHandler, ThreadingTCPServer
from typing import Any

import mock_providers
import trustme

from acceptance.assertions import Skipped, require, require_time
from acceptance.cluster import end_all
from acceptance.installation import HOSTS, PUSHER
from acceptance.java_programs import JUNIT, KEYS, ROOT, Library, Workload, java, output_of, workload, write_tokens
from acceptance.production.deployment import CLUSTER, Deployment, wait_until
from acceptance.scale import Scale
from lanyinglog.net.address import WEB_PORT_OFFSET
from lanyinglog.pusher.provider_file import ProviderEntry, editing_providers

MESSAGES_S_MIN = 10_000
TOKEN_S = 10
SLOW_BYTES_S, CUT_AFTER_BYTES = 16_000, 50_000


class _Link(ThreadingTCPServer):
    """Leads to nginx. While it is slow, it also cuts each connection after `CUT_AFTER_BYTES`."""

    daemon_threads = True
    request_queue_size = 64

    def __init__(self, path: Path) -> None:
        super().__init__(("127.0.0.1", 0), BaseRequestHandler)
        self.path, self.is_slow, self.carried, self.cuts = path, False, 0, 0
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def finish_request(self, near: socket.socket, _: object) -> None:
        near.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        with socket.socket(socket.AF_UNIX) as far:
            far.connect(str(self.path))
            (back := threading.Thread(target=self._carry, args=(far, near), daemon=True)).start()
            self._carry(near, far)
            back.join()

    def _carry(self, source: socket.socket, sink: socket.socket) -> None:
        left = CUT_AFTER_BYTES
        with suppress(OSError):
            while left > 0 and (piece := source.recv(2_000 if self.is_slow else 1 << 16)):
                if self.is_slow:
                    time.sleep(len(piece) / SLOW_BYTES_S)
                    left -= len(piece)
                self.carried += len(piece)
                sink.sendall(piece)
        self.cuts += left <= 0
        with suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)


def run(scale: Scale) -> dict[str, Any]:
    if mock_providers.NODE is None or not shutil.which("nginx"):
        raise Skipped("needs Node.js; nginx")
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="lanyinglog-check-")))
        library = Library(directory / "java").build()
        deployment = Deployment(directory, stack)
        links, variables = set_up(deployment)
        output_of(java(library.classpath, JUNIT, "lanyinglog.ClusterIT"), variables)
        deployment.say("every call works")
        deployment.stop(PUSHER)

        def renew_tokens() -> None:
            write_tokens(directory, CLUSTER, TOKEN_S)

        renew_tokens()
        with deployment.repeating(renew_tokens, 2), workload(library, variables) as programs:
            _inject_faults(deployment, links, programs, scale.pick(2_000, 500))
            figures = programs.check() | {"cuts": sum(link.cuts for link in links.values())}
        deployment.say(f"each took effect once: {figures}")
        require(figures["tokens"] > 1 and figures["cuts"] > 0, "no token has expired, or no connection was cut")
        require(not deployment.findings, str(deployment.findings))
        write_tokens(directory, CLUSTER)
        rate = int(output_of(java(library.classpath, "lanyinglog.Throughput"), variables))
    require_time(scale.quick or rate >= MESSAGES_S_MIN, f"one client stored only {rate} messages a second")
    return figures | {"messages_s": rate}


def set_up(deployment: Deployment) -> tuple[dict[str, _Link], dict[str, str]]:
    """Returns each server's link, and the variables of the Java programs. These begin at the edge."""
    directory = deployment.directory
    with editing_providers(deployment.pusher_settings.parent) as entries:
        entries["console"] = ProviderEntry({})
    deployment.run("log create log1 --topics log1.>", codes=(0, 3))  # 3: on a busy machine, it is still starting
    deployment.client.publish("log1.started", b"")
    for key, rights in KEYS.items():
        deployment.add_key(key, rights)
    links = {name: deployment.stack.enter_context(_Link(directory / f"{name}.sock")) for name in reversed(HOSTS)}
    for link in links.values():
        deployment.stack.callback(link.shutdown)
    ca_file = deployment.stack.enter_context(_nginx(deployment, links))
    urls = ",".join(f"https://127.0.0.1:{link.server_address[1]}" for link in links.values())
    return links, write_tokens(directory, CLUSTER) | {"NODES": urls, "CA_FILE": str(ca_file)}


@contextmanager
def _nginx(deployment: Deployment, links: dict[str, _Link]) -> Iterator[Path]:
    """Yields the file of the authority that has signed its certificate."""
    directory, authority = deployment.directory, trustme.CA()
    authority.cert_pem.write_to_path(directory / "web-ca.pem")
    authority.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(directory / "nginx.pem")
    (site,) = re.findall(r"^server \{.*?^\}", (ROOT / "docs" / "reverse-proxy.md").read_text(), re.S | re.M)
    site = re.sub(r"/etc/ssl/[\w.]+", "nginx.pem", site).replace("$remote_addr", "127.0.0.1")
    site = re.sub(r"(access|error)_log .*", "", site)  # they name the machine's files, and a format outside the site
    text = "".join(f"{one}_temp_path {one};" for one in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    for name, link in links.items():
        upstream = f"//{HOSTS[name]}:{deployment.port + WEB_PORT_OFFSET}"
        text += site.replace("listen 443", f"listen unix:{link.path}").replace("//lanyinglog", upstream)
    file = directory / "nginx.conf"
    file.write_text(f"daemon off; master_process off; pid pid; events {{}} http {{ access_log off; {text} }}")
    with subprocess.Popen(["nginx", "-e", "nginx.log", "-p", str(directory), "-c", str(file)]) as process:
        try:
            wait_until(lambda: [f"nginx has no {link.path}" for link in links.values() if not link.path.exists()])
            yield directory / "web-ca.pem"
        finally:
            process.kill()


def _inject_faults(deployment: Deployment, links: dict[str, _Link], programs: Workload, count: int) -> None:
    """A server comes back only after the clients have finished without it."""

    def fail(kind: str, leader: str | None, repair: ExitStack) -> None:
        name = leader or max(links, key=lambda one: links[one].carried)
        deployment.say(f"{kind} {name}, {'the leader' if leader else 'which the client uses'}")
        if kind == "kill":
            end_all(deployment.family(name))
            repair.callback(deployment.start, name)
            return
        for process in deployment.family(name):
            process.suspend()
            repair.callback(process.resume)

    for kind, hits_leader in (("kill", True), ("kill", False), ("freeze", False), ("freeze", True)):
        leader = next(row["node"] for row in deployment.run("status --wait 60") if row.get("role") == "leader")
        for link in links.values():
            link.carried = 0
        with ExitStack() as repair:
            programs.publish(count, partial(fail, kind, leader if hits_leader else None, repair))
    deployment.say("the links are slow")
    for link in links.values():
        link.is_slow = True
    programs.publish(count)
    for link in links.values():
        link.is_slow = False
