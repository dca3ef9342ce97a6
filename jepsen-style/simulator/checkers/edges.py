"""What an edge may send its clients, given what it has heard from the nodes.

`EdgeRecord` is the simulator's own account of one process. It takes nothing from the edge but its position in the log.

1. An edge that has had no round trip to a node with a leader for two election timeouts admits no client and sends no
   message. Soon after, it has no subscriptions.
2. An edge that has reached a revocation admits no older token of that user, and soon serves none. Nor does it send a
   message that a purge has hidden which it has reached. It never goes back.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, field

from lanyinglog.wire.replies import Push
from simulator.checkers.committed_log import CommittedLog
from simulator.environment import Environment
from simulator.history import Violation

CUT_OFF_TIMEOUTS = 2
DISCONNECT_S = 0.25
"""How long a running edge may take to disconnect a revoked token."""
END_SUBSCRIPTIONS_S = 0.55
"""How long one that is cut off may take to end its subscriptions."""
_ROUNDING_S = 1e-5


@dataclass(slots=True)
class EdgeRecord:
    """One process of an edge."""

    name: str
    contact_at: float = -math.inf
    """No news from a leader can be more recent than this."""
    running_since: float = 0.0
    history: int = 0
    """The log that it has (`CommittedLog.history`)."""
    applied: int = 0
    reached: list[tuple[float, int]] = field(default_factory=lambda: [(0.0, 0)])
    """When it has first had which entry."""
    messages_reached: dict[int, int] = field(default_factory=dict)
    """For each of those entries, the one up to which it had all messages at that time."""

    def reached_by(self, time: float) -> int:
        return next((entry for at, entry in reversed(self.reached) if at <= time), 0)


class EdgeChecker:
    """The checks of all edges of a run."""

    def __init__(self, env: Environment, committed_log: CommittedLog) -> None:
        self._env = env
        self._log = committed_log
        self._cut_off_s = CUT_OFF_TIMEOUTS * env.plan.timing.election_timeout_s + _ROUNDING_S
        self.revoked: dict[tuple[int, str], int] = {}
        """(history, token) -> the entry that has revoked it."""

    def note_position(self, edge: EdgeRecord, *, history: int, applied: int, last_seq: int) -> None:
        """The edge has the rows of entry ``applied``, and the messages up to ``last_seq``, of the log ``history``."""
        if history != edge.history:
            edge.history, edge.applied, edge.reached = history, 0, [(0.0, 0)]
            edge.messages_reached = {}
        if applied < edge.applied:
            detail = f"{edge.name} has the rows of entry {applied}, after those of entry {edge.applied}"
            raise Violation("an edge never goes back", detail, ("node", edge.name))
        edge.applied = applied
        if history != self._log.history:
            return
        if last_seq > len(self._log.messages):
            detail = f"{edge.name} has seq {last_seq}, but only {len(self._log.messages)} are committed"
            raise Violation("P2 one order", detail, ("node", edge.name))
        entry = max(applied, self._log.index_of(last_seq) if last_seq else 0)
        if entry > edge.reached[-1][1]:
            edge.reached.append((self._env.scheduler.now, entry))
            edge.messages_reached[entry] = self._last_whole_entry(last_seq)

    def _last_whole_entry(self, last_seq: int) -> int:
        """An entry up to which no message is after ``last_seq``."""
        if last_seq == len(self._log.messages):
            return len(self._log.entries)
        return self._log.index_of(last_seq + 1) - 1

    def check_welcome(self, edge: EdgeRecord, token: str | None, greeted_at: int) -> None:
        """``greeted_at`` is the entry that the edge had reached when the hello arrived."""
        self._check_contact(edge, "admits a client")
        self._check_token(edge, token, greeted_at, "admits")

    def check_push(self, edge: EdgeRecord, token: str | None, push: Push, subscribed_at: int) -> None:
        """``subscribed_at`` is the entry that the edge had reached when the subscription began."""
        if not push.items:
            return
        self._check_contact(edge, f"sends seq {push.items[0].first_seq}")
        if (then := self._env.scheduler.now - DISCONNECT_S) >= edge.running_since:
            self._check_token(edge, token, edge.reached_by(then), "still serves")
        if edge.history != self._log.history:
            return
        for seq in (seq for item in push.items for seq in range(item.first_seq, item.first_seq + item.count)):
            message = self._log.messages[seq - 1]
            # Rows run ahead of messages, and an edge learns of a deletion by its message.
            is_deleted = self._log.is_deleted(seq, applied=edge.messages_reached.get(subscribed_at, 0))
            if is_deleted or self._log.is_run_hidden(message.topic, seq, applied=subscribed_at):
                detail = f"{edge.name} sends seq {message.seq}, which was purged by its entry {subscribed_at}"
                raise Violation("purges hold at edges", detail, ("node", edge.name))

    def check_subscriptions(self, edge: EdgeRecord, waiting: int) -> None:
        """The running edge has ``waiting`` subscriptions at the end of the log."""
        since = max(edge.contact_at + self._cut_off_s, edge.running_since)
        if waiting and self._env.scheduler.now > since + END_SUBSCRIPTIONS_S:
            self._check_contact(edge, f"keeps {waiting} subscriptions")

    def _check_contact(self, edge: EdgeRecord, what: str) -> None:
        if (silent_s := self._env.scheduler.now - edge.contact_at) > self._cut_off_s:
            detail = f"{edge.name} {what}, {silent_s:.3f} s after its last contact with a leader"
            raise Violation("an edge without feed stops", detail, ("node", edge.name))

    def _check_token(self, edge: EdgeRecord, token: str | None, reached: int, what: str) -> None:
        if (entry := self.revoked.get((edge.history, token or ""), math.inf)) <= reached:
            detail = f"{edge.name} {what} the token {token}, which entry {entry} has revoked; it had entry {reached}"
            raise Violation("revocations hold at edges", detail, ("node", edge.name))
