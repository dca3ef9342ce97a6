"""A cluster from ``lanyinglog init`` on loopback, the ways to talk to it, and the list of what went wrong."""

from __future__ import annotations

import http.client
import json
import subprocess
import threading
import time
import traceback
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Any

import jwt
import psutil
from suite.receivers import Receivers

from acceptance.assertions import Miss, Violated, require
from acceptance.cluster import end_all
from acceptance.installation import EDGE, HOSTS, NODES, PUSHER, TODAY, WAIT_S_MAX, Installation
from lanyinglog import sync
from lanyinglog.cli.local import edges, processes
from lanyinglog.cli.local.directory import open_cluster
from lanyinglog.cli.local.pusher import LocalPusher
from lanyinglog.net.address import WEB_PORT_OFFSET
from lanyinglog.net.tls.context import NewestFiles, Tls, TlsFiles

CLUSTER = "suite"
"""The audience of the workloads' tokens."""
LOGS = ("main", "log1")
POLL_S = 0.3
UNAVAILABLE = (503, 504)
UNREACHABLE = 3
AFTERMATH_S = 15.0
"""Requests may fail for this long after starvation: a leader is elected, links are opened, and a proxy tries again."""


class Unanswered(Violated):
    """The cluster has not served a request or a command in time. It has given no wrong answer."""


class Deployment(Installation):
    """Writes the files into ``directory``, and starts the receivers. ``stack`` gets what ends all processes."""

    def __init__(self, directory: Path, stack: ExitStack, *, has_small_caches: bool = False) -> None:
        super().__init__(directory, stack)
        self.findings: dict[str, str] = {}
        """The first example of each kind."""
        self.repeats: Counter[str] = Counter()
        self.misses: list[Miss] = []
        """Each occurrence of a finding that starvation can cause. Its message is the finding's kind."""
        self.figures: Counter[str] = Counter()
        self.examples: dict[str, str] = {}
        """Names of things that exist, for the parameters of routes and commands."""
        self.restarts: list[tuple[float, float]] = []
        """From when to when a node was stopped on purpose, by the wall clock."""
        self._began = time.monotonic()
        self._processes: dict[str, subprocess.Popen[bytes]] = {}
        self.servers = {name: f"{host}:{self.port}" for name, host in HOSTS.items()}
        self.database = directory / "shop.db"
        self.init(TODAY, "--cluster", CLUSTER)
        if has_small_caches:  # they are full within minutes, so that further growth is a leak
            for file in (*self.files.glob("*/node.toml"), *self.files.glob("*/edge.toml")):
                file.write_text(f"{file.read_text()}\n[limits]\nhot_cache_bytes_max = {2 << 20}\n")
        self.environment["LANYINGLOG_DATABASE"] = f"sqlite:///{self.database}"
        self.environment["LANYINGLOG_TIMEOUT"] = str(WAIT_S_MAX // 2)
        self.run("cert issue shop --host pusher.invalid --dir", self.files)
        self.tls = NewestFiles(Tls(TlsFiles(*(self.files / name for name in ("shop.pem", "shop.key", "ca.pem")))))
        self.pusher_settings = self.files / PUSHER / "pusher.toml"
        from_init = self.pusher_settings.read_text()
        self.receivers = Receivers(self.pusher_settings.parent, stack)
        self.pusher_settings.write_text(
            f'{from_init}ca_file = "{self.receivers.mock.ca_file}"\n[outbox]\ndatabase = "sqlite:///{self.database}"\n'
        )
        self.run("outbox init")
        self._tied = stack.enter_context(processes.tie(stack))
        stack.callback(self._kill_all)
        self.start(*NODES, EDGE, PUSHER)
        self.client = stack.enter_context(self.connect(*NODES))

    # ------------------------------------------------------------------------------------------------------- findings
    def say(self, text: str) -> None:
        print(f"  {time.monotonic() - self._began:6.1f} s  {text}", flush=True)

    def report(self, kind: str, example: str) -> None:
        """Notes a finding. The check goes on, and fails in the end."""
        self.repeats[kind] += 1
        if kind not in self.findings:
            self.findings[kind] = example
            self.say(f"FOUND {kind}: {example[:300]}")

    def report_miss(self, kind: str, example: str, *, since: float, until: float) -> None:
        """`report` for what starvation in that period can cause."""
        self.misses.append(Miss(kind, since - AFTERMATH_S, until))
        self.report(kind, example)

    @contextmanager
    def timed_step(self, name: str) -> Iterator[None]:
        """A `step` in which `Unanswered` is a miss. That ends the block, so the history is checked outside it."""
        began = time.monotonic()
        with self.step(name):
            try:
                yield
            except Unanswered as error:
                self.report_miss(f"{name}, unanswered", str(error), since=began, until=time.monotonic())

    @contextmanager
    def step(self, name: str) -> Iterator[None]:
        """An error ends only the block, and becomes a finding."""
        try:
            yield
        except Exception as error:
            self.report(name, str(error) if isinstance(error, Violated) else traceback.format_exc())

    @contextmanager
    def repeating(self, action: Callable[[], None], pause_s: float) -> Iterator[None]:
        """Calls ``action`` in a thread, at least once, until the block ends."""
        ended = threading.Event()

        def repeat() -> None:
            while True:
                with self.step(getattr(action, "func", action).__qualname__):
                    action()
                if ended.wait(pause_s):
                    return

        (thread := threading.Thread(target=repeat, daemon=True)).start()
        try:
            yield
        finally:
            ended.set()
            thread.join()

    # ------------------------------------------------------------------------------------------------------ processes
    def start(self, *names: str) -> None:
        """Starts these as a service manager would, and returns when everything has caught up."""
        cluster = open_cluster(self.files)
        for member in cluster.members:
            if member.node in names:
                self._processes[member.node] = processes.spawn(member, tied=self._tied)
        if EDGE in names:
            [(_, self._processes[EDGE])] = edges.start_edges(cluster, edges.edges_of(cluster), tied=self._tied)
        if PUSHER in names:
            self._processes[PUSHER] = LocalPusher(self.files).start(tied=self._tied)
        self.run("status --wait 60")
        for name in HOSTS.keys() & names:
            wait_until(lambda name=name: self.request(name, "/openapi.json")[0] != 200 and f"{name} does not serve")

    def stop(self, name: str) -> None:
        process = self._processes[name]
        if process.poll() is not None:
            self.report(f"{name} has exited", processes.why_it_ended(process))
            return
        process.terminate()
        if process.wait(WAIT_S_MAX):
            self.report(f"{name} did not stop cleanly", processes.why_it_ended(process))

    def family(self, name: str) -> list[psutil.Process]:
        """A running process, and then its children."""
        if self._processes[name].poll() is not None:
            return []
        return [parent := psutil.Process(self._processes[name].pid), *parent.children(recursive=True)]

    def _kill_all(self) -> None:
        end_all([process for name in self._processes for process in self.family(name)])
        for process in self._processes.values():
            process.wait()

    # -------------------------------------------------------------------------------------------------------- clients
    def connect(self, *names: str) -> sync.Client:
        return sync.connect([self.servers[name] for name in names], tls=self.tls, timeout=WAIT_S_MAX)

    def attempt(self, line: str, *more: object) -> tuple[int, str, str]:
        """Runs a command, whose words are those of ``line`` and then ``more``. Returns its exit code and outputs."""
        done = self.execute(TODAY, [*line.split(), *map(str, more)], timeout_s=2 * WAIT_S_MAX)
        self.figures["commands"] += 1
        if b"Traceback (most" in done.stderr:
            self.report(f"traceback of `{line}`", done.stderr.decode())
        return done.returncode, done.stdout.decode(), done.stderr.decode()

    def run(self, line: str, *more: object, codes: tuple[int, ...] = (0,)) -> list[dict[str, Any]]:
        """The rows of a command that must exit with one of ``codes``."""
        code, out, errors = self.attempt(line, *more)
        problem = f"`{line}` exited with {code}: {errors or out}"
        if code == UNREACHABLE and code not in codes:
            raise Unanswered(problem)
        require(code in codes, problem)
        return [json.loads(row) for row in out.splitlines()]

    def add_key(self, key: str, rights: str) -> None:
        self.run(f"key add {key} {rights} --yes --file", self.directory / f"{key}.pem")
        token = self.token(key, "probe")
        wait_until(lambda: [f"{one} lacks {key}" for one in HOSTS if self.request(one, "/v1/rights", token)[0] != 200])

    def token(self, key: str, user: str) -> str:
        claims = {"iss": key, "aud": CLUSTER, "sub": user, "iat": int(time.time()), "exp": int(time.time()) + 3_600}
        return jwt.encode(claims, (self.directory / f"{key}.pem").read_text(), "ES256")

    def request(
        self, server: str, target: str, token: str = "", method: str = "GET", body: object = None
    ) -> tuple[int, Any]:
        """The status, or 0 without an answer, and the body if it is JSON. A stream is left at once."""
        headers = {"content-type": "application/json"} | ({"authorization": f"Bearer {token}"} if token else {})
        connection = http.client.HTTPConnection(HOSTS[server], self.port + WEB_PORT_OFFSET, timeout=WAIT_S_MAX)
        try:
            with closing(connection):
                connection.request(method, target, None if body is None else json.dumps(body), headers)
                with connection.getresponse() as response:
                    is_json = response.headers.get_content_type() == "application/json"
                    status, answer = response.status, json.load(response) if is_json else None
        except (ConnectionError, http.client.IncompleteRead):  # it is being restarted
            return 0, None
        self.figures["requests"] += 1
        if status >= 500 and status not in UNAVAILABLE:
            self.report(f"{status} of {method} {target.partition('?')[0]}", f"{server}: {answer}")
        return status, answer

    def send(self, token: str, method: str, target: str, body: object = None) -> Any:
        """The answer to a request that must succeed. As a load balancer does, it tries the next server."""
        deadline = time.monotonic() + WAIT_S_MAX
        while True:
            for server in (EDGE, *NODES):
                status, answer = self.request(server, target, token, method, body)
                if status not in (0, *UNAVAILABLE) or time.monotonic() > deadline:
                    require(200 <= status < 300, f"{method} {target} at {server} got {status}: {answer}")
                    return answer
            time.sleep(POLL_S)


def wait_until(what_lacks: Callable[[], object]) -> None:
    """Polls until ``what_lacks()`` returns nothing. Raises `Violated` with its last answer."""
    deadline = time.monotonic() + WAIT_S_MAX
    while lacking := what_lacks():
        require(time.monotonic() < deadline, f"after {WAIT_S_MAX} s: {lacking}")
        time.sleep(POLL_S)
