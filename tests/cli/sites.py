"""A cluster from ``init``, with TLS and two logs, whose machines can lose their power."""

import os
import shlex
import socket
from contextlib import ExitStack, suppress
from functools import partial

import fork_server
import psutil
from support.cli_process import run
from support.ports import free_port
from support.waiting import until

from lanyinglog.cli.local import processes
from lanyinglog.cli.local.directory import open_cluster


class Sites(ExitStack):
    def __init__(self, directory, nodes):
        super().__init__()
        self.directory, self.port = directory, free_port(nodes=nodes + 1)
        hosts = ",".join(f"127.0.0.{number + 1}" for number in range(nodes))
        words = f"init --port {self.port} --hosts {hosts} --edges 127.0.0.9 --dir {directory}"
        assert run(*words.split()).code == 0
        exports = shlex.split((directory / "admin.env").read_text())
        self.environment = dict(word.split("=", 1) for word in exports if "=" in word)
        self.nodes = {member.node: member for member in open_cluster(directory).members}
        self.running = {}
        self.callback(lambda: self.kill(*self.running))

    def found(self):
        self.start(*self.nodes, logs=1)
        assert self.run("status --wait 60").code == 0
        self._offset = self.run("log create quotes --topics q.> --timeout 60").rows[0]["port_offset"]
        assert self.run("status --wait 60").code == 0

    def run(self, line, *nodes):
        server = ["--server", ",".join(str(self.nodes[name].client) for name in nodes)] if nodes else []
        return run(*line.split(), *server, environment=self.environment)

    def start(self, *names, logs=2):
        """Returns when each node serves its logs, or has exited."""
        before = {name: self._ready_lines(name) for name in names}
        for name in names:
            self._spawn(name)
        until(
            lambda: all(
                self._ready_lines(one) >= before[one] + logs or self.running[one].poll() is not None for one in names
            )
        )

    def _ready_lines(self, name):
        log = self.directory / f"{name}.log"
        return log.read_text().count('"event": "ready"') if log.exists() else 0

    def _spawn(self, name):
        words = ["node", "--config", str(self.nodes[name].config_file)]
        with open(os.devnull) as nothing, open(self.directory / f"{name}.log", "ab") as log:
            streams = [nothing.fileno(), log.fileno(), log.fileno()]
            options = {"environment": dict(os.environ), "cwd": os.getcwd(), "timeout_s": 0, "is_daemon": True}
            self.running[name] = fork_server.Fork(fork_server._server(), streams, arguments=words, **options)

    def kill(self, *names):
        for name in names:
            if (fork := self.running.pop(name)).poll() is None:
                process = psutil.Process(until(partial(processes.running_pid, self.nodes[name].data)))
                children = process.children()
                process.kill()
                fork.wait()
                until(lambda children=children: not any(map(_has_files, children)))

    def cut_power(self, name):
        """Replaces the node with sockets whose accept queues are full, so that the kernel drops all packets."""
        self.kill(name)
        node = self.nodes[name]
        addresses = [one.shifted(offset) for one in (node.client, node.peer) for offset in (0, self._offset)]
        for address in addresses:
            self.enter_context(socket.create_server(tuple(address), backlog=0))
            filler = self.enter_context(socket.socket())
            filler.setblocking(False)
            filler.connect_ex(tuple(address))
        return addresses


def _has_files(process):
    with suppress(psutil.Error):
        return process.status() != psutil.STATUS_ZOMBIE or process.num_threads() > 1
    return False
