"""A local cluster for tests, which leaves no process or file behind, even if the test run is killed."""

from __future__ import annotations

import asyncio
import os
import shlex
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any

from lanyinglog import sync
from lanyinglog.cli.local import processes
from lanyinglog.cli.local.control import LocalCluster, in_thread
from lanyinglog.cli.local.directory import LOCAL_CLUSTER, ClusterDirectory, create_cluster
from lanyinglog.cli.local.ports import reserve_cluster_ports
from lanyinglog.cli.local.pusher import LocalPusher
from lanyinglog.cli.replies import call_and_reply
from lanyinglog.client.arguments import parse_servers
from lanyinglog.client.client import connect
from lanyinglog.client.consumer.handler_errors import describe
from lanyinglog.client.handlers import Handler, calling
from lanyinglog.client.redirection import running_temporary
from lanyinglog.errors import Unavailable
from lanyinglog.format.content import REPLIES
from lanyinglog.platforms import require_posix

START_S_MAX = 60.0
END_S_MAX = 10.0
"""How long a spawned program gets to exit after SIGTERM."""
LOG_LINES = 20
_LOGS_RESERVED = 4
"""How many logs besides ``main`` have their ports reserved. Additional logs take ports that are free when they are
created."""


class TemporaryCluster:
    """A test cluster on free ports of this machine. Created by the pytest fixtures, or by `temporary_cluster`."""

    def __init__(self, cluster: ClusterDirectory, stack: ExitStack, programs: ExitStack) -> None:
        self._cluster = cluster
        self._nodes = LocalCluster(cluster.directory)
        self._stack = stack
        self._programs = programs
        self.directory = cluster.directory
        """The cluster's directory, which is the value for ``--dir``."""
        self.servers = cluster.servers
        """The client addresses of all nodes, for `lanyinglog.connect`."""

    @property
    def web(self) -> str:
        """The URL of a running node's HTTP API and dashboard, such as ``http://127.0.0.1:24620``. It needs no token."""
        return f"http://{(processes.running(self._cluster.members) or self._cluster.members)[0].web}"

    def start(self) -> None:
        """Starts the nodes that are not running, and returns when all have caught up."""
        self._nodes.start(self._stack, timeout_s=START_S_MAX)

    def kill_leader(self) -> str:
        """Kills the leader with SIGKILL, and returns its name. It stays down until `start`, unless the others would
        lack a quorum: then it is restarted at once.
        """
        name = self._nodes.leader(timeout_s=START_S_MAX)["node"]
        self._nodes.kill(name)
        members = self._cluster.members
        if 2 * len(processes.running(members)) <= len(members):
            self.start()
        return name

    def spawn(self, command: str | Sequence[str], **options: Any) -> subprocess.Popen[Any]:
        """Starts a program, such as a worker, with ``LANYINGLOG_SERVER`` set. It is ended before the cluster.

        ``options`` are those of `subprocess.Popen`. Programs beside this interpreter are found first.
        """
        environment = dict(options.pop("env", None) or os.environ) | {"LANYINGLOG_SERVER": self.servers}
        environment["PATH"] = os.pathsep.join([str(Path(sys.executable).parent), environment.get("PATH", os.defpath)])
        if isinstance(command, str):
            words = shlex.split(command)
        else:
            words = list(command)
        process = subprocess.Popen(words, env=environment, start_new_session=True, **options)
        self._programs.callback(_end, process)
        return process

    def handle(
        self,
        group: str,
        filter: str | Sequence[str],
        handler: Handler,
        *,
        timeout: float = 30.0,
        allow_replies: str = REPLIES,
    ) -> None:
        """Calls ``handler`` with the next job of ``group``, as ``lanyinglog work`` would, but in this process.

        It returns when the job's outcome is committed. Raises what the handler raises, and `TimeoutError` if no job
        comes within ``timeout`` seconds. ``allow_replies`` is the command's ``--allow-replies``.
        """
        in_thread(lambda: asyncio.run(self._handle(group, filter, handler, timeout, allow_replies)))
        self._wait_for_followers()  # the test asserts through another client, which may read at any node

    async def _handle(
        self, group: str, filter: str | Sequence[str], handler: Handler, timeout: float, allow: str
    ) -> None:
        async with (
            connect(self.servers, timeout=START_S_MAX) as client,
            client.work(group, filter, credit=1) as jobs,
            calling(handler, client, jobs) as call,
        ):
            try:
                job = await asyncio.wait_for(anext(jobs), timeout)
            except TimeoutError:
                raise TimeoutError(f"the group {group} had no job within {timeout:g} s") from None
            with job:
                try:
                    await call_and_reply(call, client, allow, job)
                    return
                except Exception as error:  # `with job:` would swallow it
                    job.fail(describe(error), delay=0)
                    failure = error
            raise failure

    def _wait_for_followers(self) -> None:
        """Returns when each running node has applied what any had at the time of the call."""
        if len(self._cluster.members) == 1:
            return
        deadline = time.monotonic() + START_S_MAX
        with sync.connect(self.servers, timeout=START_S_MAX) as client:
            newest = max(_applied_indexes(client))
            while min(_applied_indexes(client)) < newest:
                if time.monotonic() > deadline:
                    raise Unavailable(f"the nodes of the test's cluster have not caught up within {START_S_MAX:g} s")

    def _start_killed(self) -> None:
        members = self._cluster.members
        if len(processes.running(members)) < len(members):
            self.start()

    def _end_programs(self) -> None:
        self._programs.close()

    def print_logs(self) -> None:
        for file in sorted(self.directory.glob("*/*.log")):
            print(f"--- {file.parent.name}", *processes.last_lines(file)[-LOG_LINES:], sep="\n", file=sys.stderr)


def _applied_indexes(client: sync.Client) -> list[int]:
    return [node["applied"] for node in client.status() if node.get("applied") is not None]


def _end(process: subprocess.Popen[Any]) -> None:
    with process:
        for number in (signal.SIGTERM, signal.SIGKILL):
            if process.poll() is None:  # otherwise its id may be another's by now
                os.killpg(process.pid, number)
                with suppress(subprocess.TimeoutExpired):
                    process.wait(END_S_MAX)


@contextmanager
def temporary_cluster(*, nodes: int = 1, pusher: bool = False) -> Iterator[TemporaryCluster]:
    """Runs a new cluster of ``nodes`` nodes for the block, optionally with a pusher."""
    require_posix(LOCAL_CLUSTER)
    with ExitStack() as stack, ExitStack() as programs:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="lanyinglog-test-")))
        port = reserve_cluster_ports(stack, nodes=nodes, logs=_LOGS_RESERVED)
        created = create_cluster(directory, nodes=nodes, port=port)
        cluster = TemporaryCluster(created, stack, programs)
        stack.enter_context(running_temporary(parse_servers(cluster.servers)))
        cluster.start()
        if pusher:
            with processes.tie(stack) as tied:
                process = LocalPusher(created.directory).start_and_wait(timeout_s=START_S_MAX, tied=tied)
            assert process is not None
            programs.callback(_end, process)
        yield cluster
