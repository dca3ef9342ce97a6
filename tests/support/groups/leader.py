"""A leader with one consumer group, which a test steps."""

from __future__ import annotations

from bisect import bisect_right

from lanyinglog.format.decoded_run import DecodedRun
from lanyinglog.format.ranges import RangeSet
from lanyinglog.groups.delivery.dispatcher import Dispatcher
from lanyinglog.groups.delivery.ready_queue import LoadedRun
from lanyinglog.machine.feature_level import FeatureLevel
from lanyinglog.machine.groups import Groups, Settlement, encode_change, encode_settlements
from lanyinglog.machine.legacy_topic_table import TopicTable
from lanyinglog.machine.producers import Producers
from lanyinglog.machine.state_part import ApplyContext
from lanyinglog.session.groups.push_traits import push_traits
from lanyinglog.wire.groups import AckKind, AckRange
from support.encoded_runs import OutgoingMessage, encode_run

HOUR_MS = 3_600_000
HOUR_NS = HOUR_MS * 1_000_000


def run_of(keys, payload=b"x", topic="orders"):
    return DecodedRun(encode_run(topic, [OutgoingMessage(payload, key) for key in keys]))


class Leader:
    """One group that retries for ever, with one worker, on a log of ``runs``."""

    def __init__(self, mode, runs, credit=1_024, name="g"):
        self.name = name
        self.log, self.last_seq = [], 0
        for run in runs:
            self.log.append(LoadedRun(run, self.last_seq + 1, 1_000 + self.last_seq + 1))
            self.last_seq += run.count
        self.groups, self.credit, self.wall_ns = Groups(), credit, 0
        self.moment = ApplyContext(1, self.last_seq, TopicTable(), Producers(), 1, FeatureLevel.KNOWN)
        options = {"filters": [">"], "mode": mode, "max_deliver": 0}
        self.groups.change(encode_change("create", name, options, 1), self.moment)
        self.group = self.groups.table[name]
        self.elect()

    def elect(self, claims_until=0):
        self.dispatcher = Dispatcher(
            self.name,
            self.group,
            last_seq=self.last_seq,
            claims_until=claims_until,
            absent_s=1,
            traits=push_traits(self.name, self.group.settings),
        )
        self.member, _ = self.dispatcher.membership.join("w", self.credit, 1 << 30, RangeSet(), self.last_seq, 0)
        self.dispatcher.tick(0, self.wall_ns)

    def activate(self, member):
        """Lets ``member`` take over an exclusive group, as if the active worker had been silent."""
        state = self.dispatcher.state
        if state.is_exclusive:
            state.active = member.id
            for other in state.members.values():
                other.set_standby(other is not member)

    def wait_an_hour(self):
        self.wall_ns += HOUR_NS
        self.dispatcher.tick(0, self.wall_ns)

    def read(self):
        """Supplies one page. False if none is wanted."""
        reading = self.dispatcher.reading.next_reading(self.last_seq)
        if reading is None:
            return False
        start = bisect_right(self.log, reading.after + 1, key=lambda one: one.first_seq) - 1
        page = self.log[start : start + max(1, reading.messages // self.log[start].run.count)]
        self.dispatcher.reading.supply(reading, page, page[-1].first_seq + page[-1].run.count - 1)
        return True

    def deliver(self):
        """Gives the worker all that it may have, and returns the seqs."""
        self.activate(self.member)
        while self.read() or self.dispatcher.assignment.take(self.member, 0):
            pass
        return sorted(self.member.held)

    def say(self, word, seqs):
        endings = [AckRange(word, seq, seq + 1, HOUR_MS if word is AckKind.FAIL else None) for seq in seqs]
        assert not self.dispatcher.acknowledgements.settle(self.member, endings, 0, self.wall_ns)
        self.commit()

    def commit(self):
        while (settlement := self.dispatcher.acknowledgements.propose(0)) is not None:
            self.groups.settle(encode_settlements([settlement]), self.moment)
            self.dispatcher.acknowledgements.applied()

    def with_failures(self, count):
        """Every other one of the first messages has failed, and waits for an hour."""
        failures = [(seq, 1, HOUR_NS, HOUR_NS) for seq in range(1, 2 * count, 2)]
        settlement = Settlement("g", self.group.number, RangeSet(), failures=failures)
        self.groups.settle(encode_settlements([settlement]), self.moment)
        self.elect()
        return self
