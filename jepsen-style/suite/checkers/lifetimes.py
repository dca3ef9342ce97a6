"""Checks the reads of the workload `lifetimes` against all that was acknowledged or read, because its log is compacted.

A purge surely hides the messages that were acknowledged before it began. It may hide those that were sent before it
ended, and any message at all if its outcome is unknown. A node that lags serves purged messages by right, so only the
reads after healing must lack them.
"""

from __future__ import annotations

import math
from bisect import bisect_right
from collections.abc import Collection, Iterator
from typing import NamedTuple

from suite.checkers.findings import Findings
from suite.final_log import FinalLog
from suite.history import EVERY_TOPIC, FAIL, FOREIGN, OK, History, Poll, Publish
from suite.message_ids import NAMES, TOPICS, topic_number
from suite.workloads import LIFETIMES

KEPT, EXPIRING, PURGED = (tuple(range(first, TOPICS, 3)) for first in range(3))
"""The numbers of the topics of each lifetime."""


class _Message(NamedTuple):
    seq: int
    timestamp: int
    identity: int


class _Lifetimes:
    """Says which messages of ``history`` are gone."""

    def __init__(self, history: History) -> None:
        self.publishes: dict[int, Publish] = {}
        """By the id of each message."""
        for publish in map(Publish._make, history.iter_publishes()):
            self.publishes |= dict.fromkeys(range(publish.identity, publish.identity + publish.count), publish)
        self._expired = history.expired
        self._surely_before = dict.fromkeys(PURGED, -math.inf)
        self._perhaps_before = dict.fromkeys(PURGED, -math.inf)
        for purge in history.purges:
            topic, ended = purge["topic"], math.inf
            if purge["r"] == "ok":
                self._surely_before[topic], ended = max(self._surely_before[topic], purge["t0"]), purge["t1"]
            self._perhaps_before[topic] = max(self._perhaps_before[topic], ended)

    def may_be_gone(self, message: _Message) -> bool:
        topic = topic_number(message.identity)
        if topic in EXPIRING:
            return self._expired is None or message.seq <= self._expired["seq"]
        if topic in PURGED:
            publish = self.publishes.get(message.identity)
            return publish is None or publish.t0 <= self._perhaps_before[topic]
        return False

    def must_be_gone(self, message: _Message, poll: Poll) -> bool:
        if self._expired is None or poll.t0 < self._expired["t1"]:
            return False
        topic, publish = topic_number(message.identity), self.publishes.get(message.identity)
        if topic in EXPIRING:
            return bool(message.seq <= self._expired["seq"])
        if topic in PURGED and publish is not None:
            return publish.result == OK and publish.t1 < self._surely_before[topic]
        return False


def check_lifetimes(history: History, findings: Findings) -> None:
    """lost-write, inconsistent-read, garbled-message, aborted-read and resurrected."""
    lifetimes = _Lifetimes(history)
    polls = [history.poll(position) for position in range(history.polls)]
    known = {
        identity: _Message(
            publish.seq + identity - publish.identity, publish.ts + identity - publish.identity, identity
        )
        for identity, publish in lifetimes.publishes.items()
        if publish.result == OK
    }
    for poll in polls:
        for message in _messages(poll):
            _check_message(message, poll, known.setdefault(message.identity, message), lifetimes, findings)
    known.pop(FOREIGN, None)
    staying = sorted(message for message in known.values() if not lifetimes.may_be_gone(message))
    seqs = [message.seq for message in staying]
    for poll in polls:
        found = {message.identity for message in _messages(poll)}
        for message in staying[bisect_right(seqs, poll.after) : bisect_right(seqs, poll.through)]:
            topic = topic_number(message.identity)
            if poll.filter in (EVERY_TOPIC, topic) and message.identity not in found:
                findings.add("lost-write", f"{poll.at} lacks message {message.seq} of {NAMES[topic]}", t_ns=poll.t1)


def _check_message(message: _Message, poll: Poll, known: _Message, lifetimes: _Lifetimes, findings: Findings) -> None:
    served = f"{poll.at} served message {message.seq}"
    publish = lifetimes.publishes.get(message.identity)
    if message.identity == FOREIGN:
        findings.add("garbled-message", served, t_ns=poll.t1)
    elif message != known:
        description = f"{served} with the timestamp {message.timestamp}, which was {known.seq} with {known.timestamp}"
        findings.add("inconsistent-read", description, t_ns=poll.t1)
    elif publish is not None and publish.result == FAIL:
        findings.add("aborted-read", f"{served}, whose publish had failed", t_ns=poll.t1)
    elif lifetimes.must_be_gone(message, poll):
        findings.add("resurrected", f"{served} of {NAMES[topic_number(message.identity)]}", t_ns=poll.t1)


def _messages(poll: Poll) -> Iterator[_Message]:
    for run in poll.runs:
        for offset in range(run.count):
            yield _Message(run.seq + offset, run.ts + offset, run.identity + offset)


def untested(history: History, log: FinalLog, workloads: Collection[str]) -> list[str]:
    """The reasons why a run of the workload proves too little."""
    if LIFETIMES not in workloads:
        return []
    has_happened = {
        "no purge has succeeded": any(purge["r"] == "ok" for purge in history.purges),
        "no message is known to have expired": history.expired is not None and history.expired["seq"] > 0,
        "nothing was compacted": log.has_blocks,
    }
    return [f"{LIFETIMES}: {lack}" for lack, is_so in has_happened.items() if not is_so]
