"""Short-lived subscribers at edges, and an operator who revokes their tokens. `checkers.edges` checks what they get.

Each visitor reads the log from its beginning, so edges serve history all the time. Some present a token, which is
verified without a signature. All ask for the newest seq, which must include what was committed before they asked.
"""

from __future__ import annotations

import random
from functools import partial
from types import SimpleNamespace
from typing import Any

from lanyinglog.access import authenticator, tokens
from lanyinglog.access.rights import Token
from lanyinglog.format.batch import Message
from lanyinglog.log.batcher import Ticket
from lanyinglog.log.core import LogCore
from lanyinglog.machine.commands import KIND_ACCESS
from lanyinglog.machine.tokens.access import encode_access
from lanyinglog.wire.replies import NewestReply, Welcome
from lanyinglog.wire.requests import Newest
from simulator.cluster.cluster import Cluster
from simulator.cluster.trio_node import TrioNode
from simulator.environment import Environment
from simulator.history import Violation
from simulator.nemesis.admin_operations import AdminClient
from simulator.workloads.subscriber import Subscriber

KEY = "web"
LIFE_S = 86_400
_NEWEST_REQUEST = 1 << 20


class Visitor(Subscriber):
    """A subscriber with a ``token`` or none, until it leaves."""

    def __init__(self, cluster: Cluster, name: str, token: str | None) -> None:
        super().__init__(cluster, name)
        self.token = token
        self._has_left = False
        self._asked: dict[int, int] = {}  # request -> the messages that were committed when it was sent

    def leave(self) -> None:
        self._has_left = True
        if self._connection is not None:
            self._connection.close()
            self._connection = None

    def _connect(self) -> None:
        if not self._has_left:
            super()._connect()

    def _lost(self, connection: Any) -> None:
        """Comes back more slowly than other subscribers, because a revoked token is refused for ever."""
        self._env.scheduler.after(0.15 if self.token else 0, super()._lost, connection)

    def _ask_newest(self, connection: Any) -> None:
        if connection is self._connection:
            request = _NEWEST_REQUEST + len(self._asked)
            self._asked[request] = len(self._cluster.committed_log.messages)
            connection.to_node((request, Newest()))

    def _check(self, node: str, message: Message) -> None:
        super()._check(node, message)
        self._env.count("message from an edge")

    def _on_message(self, received: tuple[int, Any]) -> None:
        request, message = received
        if request < _NEWEST_REQUEST:
            connection = self._connection
            super()._on_message(received)
            for _ in range(3 if isinstance(message, Welcome) and not self._env.plan.restores else 0):
                self._env.scheduler.after(self._rng.uniform(0, 1), self._ask_newest, connection)
        elif isinstance(message, NewestReply) and message.last_seq < self._asked[request]:
            detail = f"{self.name} is told {message.last_seq}, but {self._asked[request]} was committed before it asked"
            raise Violation("the newest seq is recent", detail, ("client", self.name))


class EdgeVisitors:
    """Each token has a user of its own, who is revoked at most once."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._env = env = cluster.env
        self._rng = random.Random(f"{env.plan.seed} visitors")
        self._admin = AdminClient(cluster)
        self._made = 0
        self._tokens: list[str] = []
        self._revocations: dict[bytes, str] = {}  # the body of a command -> its token
        cluster.committed_log.observers.append(self)

    def start(self) -> None:
        self._env.scheduler.after(1.0, self._act)

    def visit_each_edge(self) -> list[Visitor]:
        """Starts a visitor that stays at each edge."""
        visitors = [self._visitor(None) for _ in self._cluster.edges]
        for visitor, edge in zip(visitors, self._cluster.edges, strict=True):
            visitor.servers = [edge]
            visitor.start()
        return visitors

    def _visitor(self, token: str | None) -> Visitor:
        self._made += 1
        return Visitor(self._cluster, f"v{self._made}", token)

    def _act(self) -> None:
        env, rng = self._env, self._rng
        if env.healed:
            return
        env.scheduler.after(rng.uniform(0.1, 0.7), self._act)
        if not self._tokens or rng.random() < 0.4:
            self._tokens.append(f"u{len(self._tokens)}:{env.wall_ns() // 10**9}")
            env.scheduler.after(rng.uniform(0.2, 2), self._change_access, self._tokens[-1])
        visitor = self._visitor(rng.choice((None, *self._tokens[-2:])))
        visitor.start()
        env.scheduler.after(rng.choice((0.3, 1.0, 3.0)), visitor.leave)

    def _change_access(self, token: str) -> None:
        """Asks a leader to revoke ``token``, or first to create the key."""
        for node in self._cluster.nodes.values():
            assert isinstance(node, TrioNode)
            if node.alive and not node.installing and node.core.replica.leads and not self._env.healed:
                reader = node.service.reader
                key = {"public": "x", "life_s": LIFE_S, "subscribe": [">"]}
                change = ("revoke", KEY, token.partition(":")[0]) if KEY in reader.access.keys else ("set", KEY, key)
                body = encode_access(*change, reader.wall_time().candidates_ns)
                if change[0] == "revoke":
                    self._revocations[body] = token
                self._admin.submit(partial(_access_command, body))
                return

    def applied(self, index: int, command: bytes) -> None:
        for body, token in self._revocations.items():
            if body in command:
                self._env.count("revocation")
                self._cluster.edge_checker.revoked.setdefault((self._cluster.committed_log.history, token), index)

    def stored(self, message: Message) -> None:
        """Does nothing."""


def _access_command(body: bytes, core: LogCore, now: float) -> Ticket:
    return core.command(KIND_ACCESS, body, now)


def replacements(env: Environment) -> list[tuple[object, str, object]]:
    """Makes ``USER:IAT`` a valid token, and gives the authenticator virtual time."""

    def read(token: str, **options: Any) -> Token:
        user, _, issued_at = token.partition(":")
        return Token(KEY, user, int(issued_at), int(issued_at) + LIFE_S, fingerprint=token.encode())

    return [(tokens, "read", read), (authenticator, "time", SimpleNamespace(time=lambda: env.wall_ns() / 1e9))]
