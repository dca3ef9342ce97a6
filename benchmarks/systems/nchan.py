"""nginx with nchan: pushes to browsers from one process. It keeps messages in memory, and stores nothing."""

from __future__ import annotations

import contextlib
import http.client
from collections.abc import Iterator, Sequence
from pathlib import Path

from benchmarks.harness.machine_info import program_version
from benchmarks.processes import accepts, find_program, process_group
from benchmarks.system import Cluster, System, WebSocketResult
from benchmarks.systems.websocket_clients import WebSocketTarget, measure_push

MODULE = Path("/usr/lib/nginx/modules/ngx_nchan_module.so")
SETTINGS = Path(__file__).with_name("nchan.conf")
"""Its settings, without the places in capitals."""


class NchanServer(Cluster):
    """One nginx."""

    port = 0

    def browsers(self, subscribers: int, messages: int, payload_bytes: int) -> WebSocketResult:
        teller = http.client.HTTPConnection("127.0.0.1", self.port)

        def publish(payload: bytes) -> None:
            teller.request("POST", "/tell", payload)
            teller.getresponse().read()

        with contextlib.closing(teller):
            targets = [WebSocketTarget(self.port, "/watch")] * subscribers
            return measure_push(self.group, "nginx", targets, publish, messages, payload_bytes)


class Nchan(System):
    """nginx with Nchan as a system to compare with."""

    name = "nchan"
    client = "HTTP"
    durability = "in the memory of one process"
    scenarios = frozenset({"browsers"})

    def missing(self) -> list[str]:
        found = find_program("nginx") is not None and MODULE.exists()
        return [] if found else ["nginx with nchan (apt install nginx-light libnginx-mod-nchan)"]

    def version(self) -> str:
        return f"{program_version('nginx', '-v')} with nchan"

    @contextlib.contextmanager
    def running(self) -> Iterator[Cluster]:
        with process_group() as group:
            server = NchanServer(group)
            server.port = group.reserve_port()
            settings = group.directory / "nginx.conf"
            settings.write_text(SETTINGS.read_text().replace("MODULE", str(MODULE)).replace("PORT", str(server.port)))
            group.spawn("nginx", [find_program("nginx") or "", "-p", str(group.directory), "-c", str(settings)])
            group.wait(lambda: accepts(server.port), what="an nginx that listens")
            yield server


SYSTEMS: Sequence[System] = (Nchan(),)
