"""Applications that race for the same idempotency keys, and repeat them with the same and with other content.

| invariant | meaning |
|---|---|
| a key is stored once | no batch is stored under a key that has got another one |
| a reused key is justified | `KeyReused` names another batch of that key, and the refused one is never stored |

The committed log checks that each batch is stored once, also across the upgrade.
"""

from __future__ import annotations

from collections import defaultdict
from contextlib import suppress

import trio

import lanyinglog
from lanyinglog.errors import KeyReused
from lanyinglog.format.batch import Message
from lanyinglog.format.results import Stored
from simulator.checkers.committed_log import SentBatch
from simulator.cluster.cluster import Cluster
from simulator.history import Violation
from simulator.nemesis.faults import Nemesis
from simulator.workloads.application import Application
from simulator.workloads.conditional_client import FAILURES

TOPIC = "keyed"
SENDERS = 3
CONTENTS = 3
"""The different batches that are sent under one key."""


class KeyChecker:
    """Follows which batches are stored under each key. A payload is the key, a space and the content's number."""

    def __init__(self) -> None:
        self.batches: dict[str, SentBatch] = {}
        self._seqs: dict[str, list[int]] = defaultdict(list)
        self._refused: set[str] = set()

    def applied(self, index: int, command: bytes) -> None:
        """Does nothing: only messages matter."""

    def stored(self, message: Message) -> None:
        if message.topic != TOPIC:
            return
        key = message.text.partition(" ")[0]
        if message.text in self._refused:
            raise Violation("a reused key is justified", f"{message.text} is stored after it was refused")
        if self._seqs[key]:
            raise Violation("a key is stored once", f"{key} has seq {self._seqs[key][0]}, and now {message.seq}")
        self._seqs[key].append(message.seq)

    def acknowledged(self, payload: str, ack: Stored) -> None:
        if ack.first_seq != self.batches[payload].first_seq:
            raise Violation("P2 ack", f"{payload} has seq {self.batches[payload].first_seq}, but its ack says {ack}")

    def refused(self, payload: str, error: KeyReused) -> None:
        key = payload.partition(" ")[0]
        if self.batches[payload].first_seq or error.first_seq not in self._seqs[key]:
            raise Violation("a reused key is justified", f"{payload} is refused: {error}, of {self._seqs[key]}")
        self._refused.add(payload)


class KeySender(Application):
    """Sends batches under recent keys, and now and then under an old one. After healing, it goes on until one has
    an answer.
    """

    is_idle = False

    def __init__(self, cluster: Cluster, nemesis: Nemesis, name: str, checker: KeyChecker) -> None:
        super().__init__(cluster, nemesis, name)
        self._checker = checker

    async def run(self, client: lanyinglog.Client) -> None:
        while not self.is_idle:
            await trio.sleep(self.scale * self.rng.expovariate(4))
            was_healed = self.env.healed
            with suppress(*FAILURES):
                await self._send(client)
                self.is_idle = was_healed
        await trio.sleep_forever()

    async def _send(self, client: lanyinglog.Client) -> None:
        newest = int(2 * self.env.scheduler.now / self.scale)
        key = f"k{self.rng.choice((newest, newest, self.rng.randint(0, newest)))}"
        payload = f"{key} {self.rng.randrange(CONTENTS)}"
        if payload not in self._checker.batches:
            self._checker.batches[payload] = self.sent(payload, TOPIC, payload.encode())
        timeout = self.rng.choice((None, None, 4 * self.env.plan.link_s[1]))
        try:
            ack = await client.publish_once(key, [(TOPIC, payload)], timeout=timeout)
        except KeyReused as error:
            self._checker.refused(payload, error)
            self.env.count("key reused")
        else:
            self._checker.acknowledged(payload, ack)
            self.env.count("key repeated" if ack.duplicate else "key stored")


def make_applications(cluster: Cluster, nemesis: Nemesis) -> list[Application]:
    checker = KeyChecker()
    cluster.committed_log.observers.append(checker)
    return [KeySender(cluster, nemesis, f"keys{number}", checker) for number in range(SENDERS)]
