"""Presents and revokes tokens while wall clocks are at times hours or weeks off.

Each node checks tokens with the product's `Authenticator`, without signatures. All clocks may be ahead together, or a
minority's behind. Some tokens have an ``iat`` that is almost a minute in the future.

1. A node that has applied a revocation rejects every token that was admitted before the revocation was requested. For a
   token with a future ``iat``, that holds at once on the node that admitted it, and eventually on all nodes, unless
   that node died before its record reached the log.
2. When all clocks are right again, every node accepts new tokens of all users.
"""

from __future__ import annotations

import random
from dataclasses import dataclass
from types import SimpleNamespace
from typing import Any

from lanyinglog.access import authenticator
from lanyinglog.access.rights import Token
from lanyinglog.errors import LanyingError
from lanyinglog.format.results import Stored
from lanyinglog.limits import TOKEN_LEEWAY_S
from lanyinglog.log.batcher import Ticket
from lanyinglog.log.cluster_clock import WallTime
from lanyinglog.log.proposer import LogProposer
from lanyinglog.log.reader import LogReader
from lanyinglog.log.service import LogService
from lanyinglog.log.status import NodeEnvironment
from lanyinglog.machine.commands import KIND_ACCESS
from lanyinglog.machine.tokens.access import Access, encode_access
from simulator.cluster.cluster import Cluster
from simulator.cluster.node import Node
from simulator.history import Violation
from simulator.nemesis.faults import Nemesis

KEY = "web"
USERS = ("anna", "bob", "carl")
LIFE_S = 86_400
OFFSETS_S = (3_600.0, 2 * 86_400.0, 20 * 86_400.0)
REPORTS_LAST = 6
"""Election timeouts after which no node goes by an old report of another one's clock."""


@dataclass(slots=True)
class AdmittedToken:
    """A token that ``node`` has admitted in its ``incarnation``."""

    token: Token
    node: Node
    incarnation: int
    is_early: bool
    revoked_by: int = 0
    """The entry of a revocation that was asked for afterwards, or a later entry."""


class _Service(LogService):
    """The `LogService` that an `Authenticator` needs, without the tasks of a driver."""

    def __init__(self, node: Node) -> None:
        def wall_time() -> WallTime:
            return node.core.wall_time(node.now, node.clock.wall_ns(node.env.scheduler.now))

        driver: Any = SimpleNamespace(core=node.core, wall_time=wall_time, wake=lambda: node.run(node.wake))
        self.reader = LogReader("main", driver, node.store, node.index, NodeEnvironment(node.name, node.name))
        self.proposer = LogProposer(driver)


class TokenWorkload:
    """The users and the operator of one run. They have a source of randomness of their own."""

    def __init__(self, cluster: Cluster, nemesis: Nemesis) -> None:
        self._nemesis = nemesis
        self._cluster = cluster
        self._env = env = cluster.env
        self._rng = random.Random(f"{env.plan.seed} tokens")
        self._scale = env.plan.timing.election_timeout_s
        self._admitted: list[AdmittedToken] = []
        self._revoking: list[tuple[Ticket, Node, int, list[AdmittedToken]]] = []
        self._right_from = 0.0

    def begin(self) -> None:
        """Begins, if the plan has tokens."""
        if self._env.plan.tokens:
            self._env.scheduler.after(self._scale, self._act)
            self._env.scheduler.after(self._scale * self._rng.uniform(1, 4), self._jump)

    def _nodes(self) -> list[Node]:
        """The running nodes that know the key."""
        nodes = self._cluster.nodes.values()
        return [one for one in nodes if one.runs and not one.installing and KEY in _access(one).keys]

    def _act(self) -> None:
        if self._env.healed:
            return
        self._check(is_end=False)
        if self._nodes() and self._rng.random() < 0.75:
            self._present_token(self._rng.choice(self._nodes()))
        else:
            self._command()
        self._env.scheduler.after(self._scale * self._rng.uniform(0.05, 0.3), self._act)

    def _jump(self) -> None:
        """Sets some clocks wrong for a while."""
        if self._env.healed:
            return
        nodes, offset_s = list(self._cluster.nodes.values()), self._rng.choice(OFFSETS_S)
        if len(self._env.initial_members) > 2 and self._rng.random() < 0.5:
            nodes = [self._rng.choice([one for one in nodes if one.runs and one.core.replica.leads] or nodes)]
            offset_s *= self._rng.choice((-1, 1))
        for node in nodes:
            node.clock.wall_jump_s = offset_s
        self._env.count("clock wrong with tokens")
        self._env.record("fault", "clock", f"{','.join(one.name for one in nodes)} {offset_s:+g}s")
        seconds = self._scale * self._rng.uniform(0.2, 2)
        if len(nodes) == len(self._cluster.nodes) and self._rng.random() < 0.5:
            self._nemesis.inject("power_cut_all")  # so that no process remembers the right time
            seconds += 5 * self._scale
        self._right_from = self._env.scheduler.now + seconds + REPORTS_LAST * self._scale
        self._env.scheduler.after(seconds, self._set_clocks_right)
        self._env.scheduler.after(seconds + self._scale * self._rng.uniform(2, 12), self._jump)

    def _set_clocks_right(self) -> None:
        for node in self._cluster.nodes.values():
            node.clock.wall_jump_s = 0.0

    # -------------------------------------------------------------------------------------------------------- tokens
    def _sign(self, user: str, ahead_s: int = 0) -> Token:
        issued_at = self._env.wall_ns() // 10**9 + ahead_s
        return Token(KEY, user, issued_at, issued_at + LIFE_S, fingerprint=self._rng.randbytes(16))

    def _admits(self, node: Node, token: Token) -> bool:
        now = node.clock.wall_ns(self._env.scheduler.now) / 1e9
        before, authenticator.time = authenticator.time, SimpleNamespace(time=lambda: now)  # type: ignore[attr-defined, assignment]
        try:
            return token.issued_at <= now + TOKEN_LEEWAY_S and bool(
                authenticator.Authenticator(_Service(node), "").admit_verified(token)
            )
        except LanyingError:
            return False
        finally:
            authenticator.time = before  # type: ignore[attr-defined]

    def _present_token(self, node: Node) -> None:
        # While all clocks are ahead, no node can know that a token is early.
        is_early = self._env.scheduler.now >= self._right_from and self._rng.random() < 0.5
        token = self._sign(self._rng.choice(USERS), self._rng.randint(20, 59) if is_early else 0)
        if self._admits(node, token):
            self._env.count("early token admitted" if is_early else "token admitted")
            self._admitted.append(AdmittedToken(token, node, node.incarnation, is_early))

    def _command(self) -> None:
        """Asks a leader to create the key, or to revoke tokens."""
        for node in self._cluster.nodes.values():
            if not node.runs or node.installing:
                continue
            user = self._rng.choice((*USERS, ""))
            revokes = KEY in _access(node).keys
            operation = ("revoke", KEY, user) if revokes else ("set", KEY, {"public": "x", "life_s": LIFE_S})
            body = encode_access(*operation, _Service(node).reader.wall_time().candidates_ns)
            try:
                ticket = node.core.command(KIND_ACCESS, body, node.now)
            except LanyingError:
                continue
            if revokes:
                concerned = [one for one in self._admitted if user in ("", one.token.user) and not one.revoked_by]
                self._revoking.append((ticket, node, node.incarnation, concerned))
            node.run(node.wake)
            return

    # -------------------------------------------------------------------------------------------------------- checks
    def _check(self, *, is_end: bool) -> None:
        waiting, self._revoking = self._revoking, []
        for ticket, node, incarnation, concerned in waiting:
            if isinstance(ticket.result, Stored):
                self._env.count("revocation")
                for admitted in concerned:
                    admitted.revoked_by = admitted.revoked_by or len(self._cluster.committed_log.entries)
            elif ticket.result is None and node.incarnation == incarnation:
                self._revoking.append((ticket, node, incarnation, concerned))
        for node in self._nodes():
            for admitted in self._admitted if is_end else self._admitted[-8:]:
                if 0 < admitted.revoked_by <= node.core.applier.machine.applied and self._must_know(
                    node, admitted, is_end
                ):
                    self._check_refused(node, admitted)

    def _must_know(self, node: Node, admitted: AdmittedToken, is_end: bool) -> bool:
        if not admitted.is_early or admitted.token.fingerprint in _access(node).admissions:
            return True
        is_running = admitted.node.alive and admitted.node.incarnation == admitted.incarnation
        return is_running and (node is admitted.node or (is_end and admitted.node.name in node.core.members.table))

    def _check_refused(self, node: Node, admitted: AdmittedToken) -> None:
        if self._admits(node, admitted.token):
            detail = (
                f"{node.name} admits a token of {admitted.token.user} that {admitted.node.name} had admitted before"
                f" the revocation in entry {admitted.revoked_by} or earlier"
            )
            raise Violation("revocations hold", detail, ("node", node.name))

    def check_at_end(self, healthy_nodes: list[Node], timeouts: float) -> None:
        """Checks the ``healthy_nodes`` after healing. They get ``timeouts`` election timeouts to accept new tokens."""
        scheduler = self._env.scheduler
        self._set_clocks_right()
        scheduler.run_until(scheduler.now + REPORTS_LAST * self._scale)
        self._check(is_end=True)
        ends = scheduler.now + timeouts * self._scale
        while refusing := [
            (node, user)
            for node in self._nodes()
            for user in USERS
            if node in healthy_nodes and not self._admits(node, self._sign(user))
        ]:
            if scheduler.now > ends:
                node, user = refusing[0]
                detail = f"{node.name} refuses a new token of {user}, long after all clocks are right again"
                raise Violation("new tokens are accepted", detail, ("node", node.name))
            scheduler.run_until(scheduler.now + 1.0)
        self._check(is_end=True)


def _access(node: Node) -> Access:
    access: Access = node.core.applier.machine.parts[Access]
    return access
