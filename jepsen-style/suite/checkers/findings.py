"""The anomalies that a run can find, and the collector that checkers report them to."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any

from suite.final_log import FinalLog
from suite.history import History
from suite.liveness import Stall

PROOFS_MAX = 5
"""Findings of a kind that are described in full. Further ones are only counted."""

ANOMALIES = {
    "lost-write": "P1: a message was acknowledged, and it is not in the log.",
    "inconsistent-offsets": "P2: a message was acknowledged at one seq, or with one timestamp, and has another.",
    "aborted-read": "P7: an error said that a message would never be stored, and it is there (Jepsen: G1a).",
    "duplicate": "P4: a message is in the log more than once.",
    "phantom": "a message in the log was never sent.",
    "reordered": "P5: messages of one lane, or of one client, are not in the order in which it sent them.",
    "realtime-order": "P2: a message was sent after another had been acknowledged, and comes before it in the log.",
    "torn-batch": "P3: a part of a batch is in the log, another part is not, or something is between them.",
    "timestamp-order": "P2: a timestamp is not above the one before it.",
    "changed-answer": "P4: a repeated batch was answered with other numbers than the first time.",
    "inconsistent-read": "P2: a reader got another message at a seq than the one that is in the log.",
    "dirty-read": "P1: a reader got a message beyond the log's end: it was shown, and is gone.",
    "read-before-write": "a reader got a message before it was sent.",
    "poll-skip": "P2: a subscription went past a message that matches, without delivering it.",
    "nonmonotonic-poll": "P2: a subscription went back, or delivered a seq twice.",
    "garbled-message": "a reader got a message that is not, byte for byte, one that was sent.",
    "resurrected": "a reader got a message that had been purged, or had expired.",
    "stale-read": "a client's read up to the newest message ended before one that this client had seen acknowledged.",
    "torn-read": "P3: a read up to the newest message ended inside a batch.",
    "job-lost": "a group has skipped a message: it was neither acknowledged nor dead-lettered.",
    "job-again": "a message was redelivered or dead-lettered after its acknowledgement was committed.",
    "job-unattempted": "a message became a dead letter although no worker ever started it.",
    "job-unread": "P11: a worker read a table as of a seq before that of a job which it had been given.",
    "job-overtaken": "a worker started a message while another worker held an earlier one of the same key.",
    "result-missing": "a message went into the pipeline, or an order to the bank or a matcher, and got no result.",
    "wrong-fill": "a matcher stored other fills for an order than a replay of all orders gives.",
    "lost-update": "a write is in the log although one of its conditions did not hold.",
    "conflict-stored": "P7: a write was answered with a conflict, and it is in the log.",
    "false-conflict": "a write was answered with a conflict that names no later change of what it required.",
    "not-linearizable": "a write, a conflict or a linearizable read missed what had ended before it began.",
    "wrong-total": "a read of all accounts has more or less money than there was at first.",
    "negative-balance": "an account is overdrawn, in a read or by the stored transfers.",
    "wrong-balance": "the final balance of an account is not what the stored transfers give.",
    "inbox-not-once": "a stored notification was put into its user's inbox twice, or never.",
    "push-lost": "a device has no receipt for a notification, or one that says sent although its provider got nothing.",
    "receipt-twice": "a device has two final receipts for one notification.",
    "cap-exceeded": "a user's devices got more notifications of a category than its cap allows.",
    "wrong-user": "a device got a notification that was for another user.",
    "wrong-app": "a device got a notification that was limited to other providers.",
    "quota-dropped": "a notification failed or expired at a vendor whose quota was spent, instead of waiting.",
    "order-held": "an order's notification waited for a vendor's quota, which counts only marketing.",
    "webhook-lost": "a message neither reached its webhook nor became a dead letter.",
    "mqtt-lost": "an MQTT subscriber with a persistent session never got a message that the log has for it.",
    "mqtt-repeated": "an MQTT subscriber got a message again: at QoS 2, or at QoS 1 without the DUP flag.",
    "mqtt-reordered": "P2: an MQTT subscriber got a message for the first time after a later one of the log.",
    "mqtt-session-lost": "a node told an MQTT client that its persistent session does not exist.",
    "room-leak": "a user got a message of a room, and was no member from that message's seq until then.",
    "room-missed": "a member's subscription went past a message of its room without delivering it.",
    "room-refused": "a user was forbidden a right in a room, which it had from before its request until the refusal.",
    "token-survived": "a node admits a token that had been admitted before its user's tokens were revoked.",
    "locked-out": "a node refuses new tokens long after a revocation, although all clocks are right again.",
    "replica-divergence": "P2: the data files of two nodes differ in an entry that both have applied.",
    "unreadable-data": "P1: the data file of a node can't be read after the run, or an entry in it fails its checksum.",
    "node-ended": "a node, an edge or the process of a log exited, although it should have survived the faults.",
    "memory-leak": "P8: a process left reference cycles that it would never free.",
    "ignored-io-error": "P1: a node continued after a sync of its disk had failed.",
    "self-stall": "P9: a node's own work held up its event loop for half an election timeout or more.",
    "no-recovery": "P9: recovery or a change of members stood still, although no process was starved.",
}


@dataclass(frozen=True, slots=True)
class Finding:
    """One anomaly. ``proof`` has its operations as lines of the history. ``t_ns`` is its approximate time, or 0."""

    anomaly: str
    description: str
    proof: tuple[dict[str, Any], ...] = ()
    t_ns: int = 0


class Findings:
    """Collects findings. The first few of each kind are described in full, and the others are counted."""

    def __init__(self) -> None:
        self.described: list[Finding] = []
        self.counts: dict[str, int] = {}
        self.prefix = ""
        """Begins each new description, to say which log it is about."""
        self._unfinished: set[str] = set()

    def add_stalls(self, stalls: Sequence[Stall]) -> list[str]:
        """Adds the standstills. Returns the descriptions of the other stalls, which make the run inconclusive."""
        for stall in stalls:
            if stall.is_violation:
                self.add("no-recovery", stall.description)
            else:
                self._unfinished.update(stall.unfinished)
        return [stall.description for stall in stalls if not stall.is_violation]

    def has_finished(self, workload: str) -> bool:
        """If it has not, because the machine was too slow, then what it has left undone is not lost."""
        return workload not in self._unfinished

    def add(self, anomaly: str, description: str, *proof: dict[str, Any], t_ns: int = 0) -> None:
        """Adds a finding."""
        assert anomaly in ANOMALIES, anomaly
        self.counts[anomaly] = self.counts.get(anomaly, 0) + 1
        if self.counts[anomaly] <= PROOFS_MAX:
            self.described.append(Finding(anomaly, self.prefix + description, proof, t_ns))

    def drop(self, anomaly: str) -> None:
        """Removes all findings of this kind, because the history can't prove them."""
        self.counts.pop(anomaly, None)
        self.described = [one for one in self.described if one.anomaly != anomaly]

    def full(self, anomaly: str) -> bool:
        """Whether further findings of this kind are only counted, so that they need no description."""
        return self.counts.get(anomaly, 0) >= PROOFS_MAX


Checker = Callable[[History, FinalLog, Findings], None]
