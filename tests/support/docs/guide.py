"""Follows one guide in the current directory, with loopback and free ports in place of its addresses.

Each test has a cluster of its own, because the guides use the same names for their users, keys and groups. Its nodes
are forks, so they start quickly.
"""

from __future__ import annotations

import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
from collections.abc import Callable, Mapping
from contextlib import ExitStack, suppress
from functools import partial, wraps
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest

import lanyinglog.sync
from lanyinglog.cli.local.ports import reserve_cluster_ports
from lanyinglog.net.address import CLIENT_PORT, PEER_PORT_OFFSET, WEB_PORT_OFFSET
from support import cli_process
from support.cli_process import RUN_S_MAX, Cluster, Result
from support.docs.guide_blocks import advice, select, unlisted
from support.manual import ROOT
from support.waiting import until

WAIT_S = 60
SDK = ROOT / "lanyinglog" / "web" / "sdk"
_DEFAULT_PORT = re.compile(r"(?<=[ :])7[4-9]\d\d\b")
_OTHER_MACHINE = re.compile(r"\b(https?|wss?|s3)://(?!127\.0\.0\.1\b)|\b(log\d|10\.0\.0\.\d+):")
_PLAIN_COMMAND = re.compile(r"""lanyinglog( +([\w@%+=:,./-]+|'[^']*'|"[^"$`\\]*"))+( +#.*)?""")
"""A shell would split such a line as `shlex` does, and expand nothing."""
_NO_BROWSER = dict.fromkeys(("DISPLAY", "WAYLAND_DISPLAY", "BROWSER"), "")
"""``lanyinglog open`` then prints its URL."""


def follows(page: str) -> Callable[[Callable[..., None]], Callable[..., None]]:
    """Gives the test a ``guide`` for ``page``. The test fails unless it takes each block that is not listed."""

    def decorate(test: Callable[..., None]) -> Callable[..., None]:
        @wraps(test)
        def checked(*, guide: Guide, **fixtures: Any) -> None:
            test(guide=guide, **fixtures)
            assert not guide.untaken, advice(page, guide.untaken)

        return pytest.mark.parametrize("guide", [page], indirect=True)(checked)

    return decorate


class Program:
    """A script that runs until it is stopped."""

    def __init__(self, script: str, variables: Mapping[str, str]) -> None:
        descriptor, name = tempfile.mkstemp(suffix=".out", dir=".")
        self._output_file = Path(name)
        with open(descriptor, "wb") as output:
            self._process = subprocess.Popen(
                ["bash", "-ec", f"exec env {script}"],
                env=variables,
                stdin=subprocess.PIPE,
                stdout=output,
                stderr=output,
                start_new_session=True,
            )

    @property
    def output(self) -> str:
        return self._output_file.read_text(errors="replace")

    def wait_for(self, text: str) -> None:
        until(lambda: self.output, lambda output: text in output or self._process.poll() is not None, what=text)
        assert text in self.output

    def stop(self) -> None:
        with self._process:
            for number in (signal.SIGTERM, signal.SIGKILL):
                if self._process.poll() is None:
                    os.killpg(self._process.pid, number)
                    with suppress(subprocess.TimeoutExpired):
                        self._process.wait(WAIT_S)


class Guide:
    def __init__(self, page: str, stack: ExitStack) -> None:
        self.page, self.stack = page, stack
        self.untaken = unlisted(page)
        # Only about 30 reservations of this size fit on a machine, so each ends with its test.
        self.port = reserve_cluster_ports(stack, nodes=5, edges=2, logs=3)
        self.server = f"127.0.0.1:{self.port}"
        self.web = f"http://127.0.0.1:{self.port + WEB_PORT_OFFSET}"
        self.websocket = self.web.replace("http", "ws")
        self.variables = {name: value for name, value in os.environ.items() if not name.startswith("LANYINGLOG_")}
        self.variables |= {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}", "PYTHONUNBUFFERED": "1"}
        self.variables |= {"LANYINGLOG_SERVER": self.server, "LANYINGLOG_TIMEOUT": str(WAIT_S)}

    def take(self, fragment: str, replacements: Mapping[str, object] | None = None) -> str:
        """The block with ``fragment``, after ``replacements``, and with this test's ports for the default ones."""
        (block,) = select(self.page, fragment)
        self.untaken = [other for other in self.untaken if other != block]
        code = block.code
        for printed, used in (replacements or {}).items():
            assert printed in code, f"the block at {self.page}:{block.line} has no {printed!r}"
            code = code.replace(printed, str(used))
        code = _DEFAULT_PORT.sub(lambda port: str(self.moved(int(port[0]))), code)
        assert not _OTHER_MACHINE.search(code), f"this would contact another machine:\n{code}"
        return code

    def moved(self, default_port: int) -> int:
        return self.port + default_port - CLIENT_PORT

    def run(self, fragment: str, replacements: Mapping[str, object] | None = None) -> Result:
        return self.shell(self.take(fragment, replacements))

    def shell(self, script: str) -> Result:
        """Runs ``script``, which must succeed, and returns the last result.

        Plain commands run one by one. From the first other line on, bash runs the rest.
        """
        lines = script.replace("\\\n", " ").strip().splitlines()
        for position, line in enumerate(lines):
            if not _PLAIN_COMMAND.fullmatch(line):
                return self._execute(["bash", "-eo", "pipefail", "-c", "\n".join(lines[position:])])
            result = self.command(line)
            assert result.code == 0, line
        return result

    def command(self, line: str) -> Result:
        """Runs a plain ``lanyinglog`` command as a fork, which spares it the imports."""
        assert _PLAIN_COMMAND.fullmatch(line), line
        _, *arguments = shlex.split(line, comments=True)
        ours = {name: value for name, value in self.variables.items() if name.startswith("LANYINGLOG_")}
        return cli_process.run(*arguments, environment=ours | _NO_BROWSER)

    def node_js(self, program: str) -> str:
        """Runs a module that can import ``lanyinglog``, and returns its output."""
        package = Path("node_modules/lanyinglog")
        if not package.exists():
            package.parent.mkdir()
            package.symlink_to(SDK)
        Path("program.mjs").write_text(f"{program}\nprocess.exit(0)\n")  # the guides leave their clients open
        return self._execute(["node", "--experimental-websocket", "program.mjs"]).out.decode()

    def node_js_connected(self, fragment: str) -> str:
        connect = f'import {{ connect }} from "lanyinglog"\nconst client = await connect("{self.websocket}")\n'
        return self.node_js(connect + fragment)

    def _execute(self, command: list[str]) -> Result:
        done = subprocess.run(command, env=self.variables, input=b"", capture_output=True, timeout=RUN_S_MAX)
        assert done.returncode == 0, f"{command[-1]}\n{done.stdout.decode()}{done.stderr.decode()}"
        return Result(done.returncode, done.stdout, done.stderr.decode())

    def start(self, command: str) -> Program:
        """Starts one command, which is stopped when the test ends."""
        program = Program(command, self.variables)
        self.stack.callback(program.stop)
        return program

    def stop_at_end(self, directory: str) -> None:
        """For a cluster that the guide starts."""
        self.stack.callback(cli_process.run, "cluster", "stop", "--dir", str(Path(directory).absolute()))

    def start_node(self, *options: str) -> lanyinglog.sync.Client:
        """Starts ``my-cluster`` with one node, so that no read lags behind a write. Returns a client of it."""
        self.stop_at_end("my-cluster")
        self.shell(f"lanyinglog cluster start --dir my-cluster --nodes 1 --port {self.port} {shlex.join(options)}")
        return self.connect()

    def start_three_nodes(self) -> Cluster:
        self.stop_at_end("my-cluster")
        cluster = Cluster(Path("my-cluster").absolute(), self.port)
        assert cluster.start().code == 0
        return cluster

    def node_settings(self, lines: str) -> str:
        """The settings of a node that is a cluster by itself, with ``lines``."""
        addresses = f'client_listen = "{self.server}"\npeer_listen = "127.0.0.1:{self.port + PEER_PORT_OFFSET}"'
        return f'node = "n1"\ndata = "data"\n{addresses}\n{lines}'

    def check_node_settings(self, lines: str) -> str:
        Path("checked.toml").write_text(self.node_settings(lines))
        return self.shell("lanyinglog node --config checked.toml --check").out.decode()

    def connect(self, server: str = "") -> lanyinglog.sync.Client:
        return self.stack.enter_context(lanyinglog.sync.connect(server or self.server, timeout=WAIT_S))

    def serve_pages(self, *, with_client: bool = True) -> str:
        """Serves the new directory ``static``, and returns its origin."""
        directory = Path("static").absolute()
        directory.mkdir()
        if with_client:
            for bundle in (SDK / "dist").glob("lanyinglog*.js"):
                shutil.copy(bundle, directory)
        handler = partial(SimpleHTTPRequestHandler, directory=directory)
        server = self.stack.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), handler))
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        self.stack.callback(server.shutdown)
        return f"http://127.0.0.1:{server.server_port}"
