"""Runs nginx and Caddy as docs/reverse-proxy.md configures them, except for addresses and TLS."""

from __future__ import annotations

import os
import re
import socket
import subprocess
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path

from acceptance.assertions import require

PAGE = Path(__file__).resolve().parents[3] / "docs" / "reverse-proxy.md"
START_S_MAX = 60
Sites = Mapping[int, Sequence[int | str]]
"""For each port to listen on, the ports of its three nodes on 127.0.0.1, or their addresses."""


def _command(proxy: str, directory: Path, sites: Sites) -> list[str]:
    start = {"caddy": r"push\.example ", "nginx": "upstream "}[proxy]
    (printed,) = re.findall(rf"```\n({start}.*?)```", PAGE.read_text(), re.DOTALL)
    text, file = "", directory / f"{proxy}.conf"
    for port, nodes in sites.items():
        site = printed
        for number, node in enumerate(nodes):
            site = site.replace(f"127.0.0.1:762{number}", node if isinstance(node, str) else f"127.0.0.1:{node}")
        site = site.replace("push.example {", f"http://127.0.0.1:{port} {{\nbind 127.0.0.1")
        site = re.sub("ssl_certificate.*", "", site).replace("443 ssl", f"127.0.0.1:{port}")
        site = site.replace("/var/log/nginx", str(directory))
        text += re.sub(r"(upstream |//|log_format |\.log )lanyinglog", rf"\1site{port}", site)
    if proxy == "caddy":
        file.write_text("{\nadmin off\nauto_https off\n}\n" + text)
        return [proxy, "run", "--adapter", "caddyfile", "--config", str(file)]
    paths = "".join(f"{kind}_temp_path {kind};" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    file.write_text(f"daemon off; master_process off; pid pid; events {{}} http {{ access_log off; {paths} {text} }}")
    return [proxy, "-e", "stderr", "-p", str(directory), "-c", str(file)]


@contextmanager
def running_proxy(proxy: str, directory: Path, sites: Sites) -> Iterator[None]:
    """One process serves all ``sites``. The block begins when they listen."""
    variables = os.environ | dict.fromkeys(("HOME", "XDG_DATA_HOME", "XDG_CONFIG_HOME"), str(directory))
    log, deadline = directory / f"{proxy}.log", time.monotonic() + START_S_MAX
    with (
        log.open("w") as output,
        subprocess.Popen(_command(proxy, directory, sites), env=variables, stderr=output) as process,
    ):
        try:
            while not all(map(_is_listening, sites)):
                require(process.poll() is None and time.monotonic() < deadline, f"no {proxy}: {log.read_text()}")
                time.sleep(0.05)
            yield
        finally:
            process.kill()


def _is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0
