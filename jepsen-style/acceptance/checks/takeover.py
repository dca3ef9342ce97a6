"""After a takeover at one of two sites, the cluster goes on within 15 s, and the nodes of the other site stop.

A cluster from ``init`` has TLS, two logs, an edge, a pusher and an archiver. Of its 2 + 2 nodes, one site freezes, and
later wakes. The survivor grows to 2 + 1 nodes, whose larger site is killed, and then returns while it is cut off.
"""

from __future__ import annotations

import json
import os
import shlex
import signal
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

import fork_server
import psutil
from releases import PREVIOUS
from suite.receivers import WebhookReceiver

from acceptance import site_client
from acceptance.assertions import Skipped, require, require_time
from acceptance.cluster import command, end_all
from acceptance.installation import WAIT_S_MAX
from acceptance.production.deployment import wait_until
from acceptance.scale import Scale
from acceptance.site_client import LOGS, REFUSAL_S
from lanyinglog import sync
from lanyinglog.cli.local import edges, processes
from lanyinglog.cli.local.directory import LocalNode, open_cluster
from lanyinglog.cli.local.pid_file import is_claimed
from lanyinglog.cli.local.ports import reserve_cluster_ports
from lanyinglog.cli.local.pusher import LocalPusher
from lanyinglog.net.address import WEB_PORT_OFFSET
from lanyinglog.net.tls.context import TlsFiles, client_context

RESUME_S_MAX = 15.0
HOSTS, EDGE_HOST = ("127.0.0.1", "127.0.0.2", "127.0.0.3", "127.0.0.4"), "127.0.0.5"
ADDED = ("n5", "n6")


class _Sites:
    def __init__(self, directory: Path, stack: ExitStack) -> None:
        self.directory, self.files, self._stack = directory, directory / "prod", stack
        self.port = reserve_cluster_ports(stack, nodes=6, logs=1)
        self.environment = {key: value for key, value in os.environ.items() if not key.startswith("LANYINGLOG_")}
        self.run(f"init --port {self.port} --hosts {','.join(HOSTS)} --edges {EDGE_HOST} --dir {self.files}")
        exports = shlex.split((self.files / "admin.env").read_text())
        self.environment |= dict(word.split("=", 1) for word in exports if "=" in word)
        self.tls = client_context(TlsFiles(*(self.files / name for name in ("admin.pem", "admin.key", "ca.pem"))))
        self.tied = stack.enter_context(processes.tie(stack))
        self.started: list[subprocess.Popen[bytes]] = []
        stack.callback(self._kill_all)
        if not PREVIOUS.is_in_history:
            raise Skipped("needs the repository's history")
        self.release = PREVIOUS.extract(directory / "release", "lanyinglog")

    def attempt(self, line: str) -> subprocess.CompletedProcess[bytes]:
        return fork_server.run(line.split(), b"", self.environment, WAIT_S_MAX)

    def run(self, line: str) -> list[dict[str, Any]]:
        done = self.attempt(line)
        require(done.returncode == 0, f"`{line}` exited with {done.returncode}: {done.stderr.decode()}")
        return [json.loads(row) for row in done.stdout.splitlines() if row.startswith(b"{")]

    def node(self, name: str) -> LocalNode:
        return next(member for member in open_cluster(self.files).members if member.node == name)

    def start(self, *names: str) -> None:
        self.started += [processes.spawn(self.node(name), tied=self.tied) for name in names]

    def stop(self, name: str) -> None:
        processes.stop([self.node(name)], grace_s=processes.STOP_GRACE_S)

    def family(self, *names: str) -> list[psutil.Process]:
        pids = filter(None, (processes.running_pid(self.node(name).data) for name in names))
        return [process for parent in map(psutil.Process, pids) for process in (parent, *parent.children())]

    def spawn(self, words: list[str], **options: Any) -> subprocess.Popen[bytes]:
        self.started.append(subprocess.Popen(words, **{"env": self.environment, **options}))
        return self.started[-1]

    def backend(self, role: str, *, is_released: bool = True, **options: Any) -> subprocess.Popen[bytes]:
        words = [sys.executable, "-P", site_client.__file__, role, open_cluster(self.files).servers, str(self.files)]
        return self.spawn(
            words, env=self.environment | ({"PYTHONPATH": str(self.release)} if is_released else {}), **options
        )

    def connect(self, server: object) -> sync.Client:
        return sync.connect(str(server), tls=self.tls, timeout=WAIT_S_MAX)

    def takeover(self, name: str, options: str = "") -> subprocess.CompletedProcess[bytes]:
        return self.attempt(f"takeover --config {self.node(name).config_file} --yes {options}")

    def rows(self, name: str) -> list[dict[str, Any]]:
        """Those of ``status``, for the nodes that ``name`` knows."""
        done = self.attempt(f"status --server {self.node(name).client} --timeout 1")
        return list(map(json.loads, done.stdout.splitlines()))

    def leaders(self, name: str) -> list[str]:
        return [row["node"] for row in self.rows(name) if row["role"] == "leader"]

    def wait_removed(self, *names: str) -> None:
        wait_until(lambda: [f"{name} still runs" for name in names if is_claimed(self.node(name).data)])
        for name in names:
            require("node_removed" in self.node(name).log_file.read_text(), f"{name} has stopped for another reason")

    def _kill_all(self) -> None:
        end_all(self.family(*(member.node for member in open_cluster(self.files).members)))
        for process in self.started:
            process.kill()
            process.wait()


class _Services:
    """A released backend that writes to both logs, and all else that must go on without a restart."""

    def __init__(self, sites: _Sites, stack: ExitStack) -> None:
        self._sites, self._acks = sites, sites.directory / "acks"
        self._archive, cluster = sites.directory / "archive", open_cluster(sites.files)
        self._receiver = stack.enter_context(WebhookReceiver())
        sites.run(f"log create {LOGS[1]} --topics {LOGS[1]}.>")
        sites.run(f"key add web --subscribe > --file {sites.directory}/web.pem")
        self._token = sites.attempt(f"token {sites.directory}/web.pem anna").stdout.decode().strip()
        sites.run(f"webhook add shop {self._receiver.url} --filter main.orders")
        [(_, edge)] = edges.start_edges(cluster, edges.edges_of(cluster), tied=sites.tied)
        pusher = LocalPusher(sites.files).start(tied=sites.tied)
        assert pusher is not None
        sites.started += [edge, pusher]
        with self._acks.open("wb") as acks, (sites.files / "archiver.log").open("wb") as log:
            self._writer = sites.backend("write", stdout=acks)
            archiver = sites.spawn(command("archive", "run", str(self._archive), "--every", "1s"), stderr=log)
        self._processes = [edge, pusher, archiver, self._writer]

    def acks(self, log: str) -> list[tuple[int, str, float]]:
        lines = map(str.split, self._acks.read_text().split("\n")[:-1])
        return [(int(seq), payload, float(sent_at)) for name, seq, payload, sent_at in lines if name == log]

    def wait_writes(self) -> None:
        """Returns when each log has acknowledged a message that was sent from now on."""
        since = time.time()

        def lacking() -> list[str]:
            require(all(process.poll() is None for process in self._processes), f"one has exited: {self._processes}")
            return [log for log in LOGS if not any(sent_at > since for *_, sent_at in self.acks(log)[-1:])]

        wait_until(lacking)

    def require_complete(self, *, since: float = 0.0) -> None:
        """What was sent after ``since`` and acknowledged is at the edge, at the webhook's receiver, and in the
        archive. The token from before is valid.
        """
        acks = {log: [(seq, payload) for seq, payload, at in self.acks(log) if at > since] for log in LOGS}
        with self._sites.connect(f"{EDGE_HOST}:{self._sites.port}") as client:
            for log in LOGS:
                with client.subscribe(f"{log}.orders", start="first", until=acks[log][-1][0]) as messages:
                    stored = [(message.seq, message.text) for message in messages]
                require(set(acks[log]) <= set(stored), f"{log} lacks {sorted(set(acks[log]) - set(stored))}")
                require(len({text for _, text in stored}) == len(stored), f"{log} has a message twice")
        with closing(HTTPConnection(EDGE_HOST, self._sites.port + WEB_PORT_OFFSET, timeout=WAIT_S_MAX)) as web:
            web.request("GET", "/v1/rights", headers={"authorization": f"Bearer {self._token}"})
            require(web.getresponse().status == 200, "the edge refuses the old token")
        wait_until(lambda: {seq for seq, _ in acks["main"]} - set(self._receiver.seqs))

        def unarchived() -> object:
            with tempfile.TemporaryDirectory() as place:
                done = self._sites.attempt(f"archive extract {self._archive} {place} --until end")
            ends = {row["log"]: row["last_seq"] for row in map(json.loads, done.stdout.splitlines())}
            return any(ends.get(log, 0) < acks[log][-1][0] for log in LOGS) and f"archived: {ends} {done.stderr!r}"

        wait_until(unarchived)

    def end(self) -> None:
        end_all([psutil.Process(process.pid) for process in self._processes])


def run(scale: Scale) -> dict[str, Any]:
    with ExitStack() as stack:
        sites = _Sites(Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="lanyinglog-check-"))), stack)
        try:
            sites.start("n1", "n2", "n3", "n4")
            sites.run("status --wait 60")
            services = _Services(sites, stack)
            services.wait_writes()
            services.require_complete()
            survivor, first_s = _lose_half(sites, services)
            second_s = _lose_majority(sites, services, survivor)
            services.end()
            _return_cut_off(sites, survivor)
        except Exception:
            for log in sorted(sites.files.rglob("*.log")):
                print(f"--- {log} ends with", *processes.last_lines(log)[-12:], sep="\n", file=sys.stderr)
            raise
        require_time(max(first_s, second_s) <= scale.time_limit(RESUME_S_MAX), f"{first_s} s and {second_s} s")
        return {
            "client": PREVIOUS.commit,
            "s until it writes, of 2 + 2 and 2 + 1": (first_s, second_s),
        }


def _take_over(sites: _Sites, services: _Services, name: str, options: str = "") -> tuple[str, float]:
    """Returns what the command has said, and the seconds from its start until both logs take writes."""
    began = time.monotonic()
    done = sites.takeover(name, options)
    require(done.returncode == 0, f"the takeover on {name} has failed: {done.stderr.decode()}")
    sites.start(name)
    services.wait_writes()
    return done.stderr.decode(), round(time.monotonic() - began, 1)


def _require_refusal(sites: _Sites, name: str, words: str, options: str = "") -> None:
    done = sites.takeover(name, options)
    require(done.returncode != 0 and words in done.stderr.decode(), f"no refusal for {words}: {done.stderr!r}")


def _lose_half(sites: _Sites, services: _Services) -> tuple[str, float]:
    sites.stop("n3")
    wait_until(lambda: len(sites.leaders("n4")) < len(LOGS) and "a log has no leader")
    _require_refusal(sites, "n3", "leads the log", "--others-are-off --timeout 30")  # all answer, but maybe late
    sites.start("n3")
    sites.run("status --wait 60")
    dark = sites.family("n1", "n2")
    for process in dark:
        process.send_signal(signal.SIGSTOP)
    wait_until(lambda: sites.leaders("n4"))
    doctor = sites.attempt("doctor --timeout 8")  # beside other checks, the survivors' handshakes can take seconds
    require(b"lanyinglog takeover" in doctor.stdout, f"doctor does not name the command: {doctor}")
    survivor, other = "n3", "n4"
    sites.stop(survivor)
    if b"run takeover on n4" in sites.attempt(f"takeover --config {sites.node(survivor).config_file}").stderr:
        sites.start(survivor)
        survivor, other = other, survivor
        wait_until(lambda: sum(row["role"] != "unreachable" for row in sites.rows(other)) < 2 * len(LOGS))
        sites.stop(survivor)
    said, resumed_s = _take_over(sites, services, survivor)
    require("no acknowledged message is lost" in said, said)
    services.require_complete()  # while the lost site is still silent
    for process in dark:
        process.send_signal(signal.SIGCONT)
    sites.wait_removed(other, "n1", "n2")
    services.require_complete()
    return survivor, resumed_s


def _lose_majority(sites: _Sites, services: _Services, survivor: str) -> float:
    for _ in ADDED:
        sites.run(f"cluster add --dir {sites.files}")
    services.wait_writes()
    end_all(sites.family(*ADDED))
    wait_until(lambda: sites.leaders(survivor))
    sites.stop(survivor)
    _require_refusal(sites, survivor, "--others-are-off")
    said, resumed_s = _take_over(sites, services, survivor, "--others-are-off")
    require("what only they have acknowledged is lost" in said and "nothing can fence them" in said, said)
    since = time.time()
    services.wait_writes()
    services.require_complete(since=since)
    records = [
        row for row in sites.run(f"audit --server {sites.node(survivor).client}") if row["operation"] == "takeover"
    ]
    require(
        [(row["arguments"]["node"], row["outcome"]) for row in records] == [(survivor, "done")] * 2,
        str(records),
    )
    return resumed_s


def _return_cut_off(sites: _Sites, survivor: str) -> None:
    """The old majority leads again while the survivor is away. No client that knows the new era lets it answer."""
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "bufsize": 0}
    probes = [sites.backend("probe", is_released=is_released, **pipes) for is_released in (True, False)]

    def answered(timeout_s: float) -> list[set[str]]:
        for probe in probes:
            probe.stdin.write(b"%f\n" % timeout_s)
        return [set(probe.stdout.readline().decode().split()) for probe in probes]

    require(list(map(len, kinds := answered(WAIT_S_MAX))) == [8, 8], f"in the new era, only {kinds} are answered")
    sites.stop(survivor)
    sites.start(*ADDED)
    wait_until(lambda: len(sites.leaders(ADDED[0])) < len(LOGS) and "the old majority has no leader")
    of_release, of_today = answered(REFUSAL_S)
    require(not of_today and not of_release, f"the ended era answers {of_today}, {of_release}")
    require(all(probe.poll() is None for probe in probes), "a probe has exited")
    sites.start(survivor)
    sites.wait_removed(*ADDED)
    sites.stop(survivor)
    sites.start(*ADDED)
    require([node.wait(WAIT_S_MAX) for node in sites.started[-2:]] == [0, 0], "a removed node has not stayed stopped")
