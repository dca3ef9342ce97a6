"""The diagnosis of an idle group names the true reason. Each case brings a group into that state."""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path

import pytest
from support.encoded_runs import OutgoingMessage, encode_run

from lanyinglog.format.decoded_run import DecodedRun
from lanyinglog.format.groups import GroupSettings, Mode
from lanyinglog.format.ranges import ENDLESS, RangeSet
from lanyinglog.groups.delivery import diagnosis
from lanyinglog.groups.delivery.dispatcher import Dispatcher
from lanyinglog.groups.delivery.member import Member
from lanyinglog.groups.delivery.ready_queue import LoadedRun
from lanyinglog.machine.failures import Failure
from lanyinglog.machine.groups import GAPS_MAX, Group
from lanyinglog.session.groups.push_traits import push_traits
from lanyinglog.wire.fetch import MARK_MIN, Finished
from lanyinglog.wire.groups import AckKind, AckRange

DOC = Path(__file__).parents[3] / "docs" / "consumer-groups.md"


class Scenario:
    """A group with one worker, ``w0``, and a log of three messages with the keys a, a and b."""

    def __init__(self, mode: Mode = Mode.SHARED, *, credit: int = 8, last_seq: int = 0, topic="orders") -> None:
        self.group = Group(GroupSettings((topic,), mode), 1, RangeSet([(0, 1)]))
        self.dispatcher = Dispatcher(
            "g", self.group, last_seq=last_seq, claims_until=1, absent_s=1, traits=push_traits("g", self.group.settings)
        )
        self.worker = self.join("w0", credit)
        self.last_seq, self.sure, self.now = 3, True, 0.0

    def join(self, id: str, credit: int = 8) -> Member:
        return self.dispatcher.membership.join(id, credit, 1 << 20, RangeSet(), 3, 0)[0]

    def read(self, keys: Sequence[bytes] = (b"a", b"a", b"b")) -> None:
        run = encode_run(self.group.settings.filters[0], [OutgoingMessage(b"x", key) for key in keys])
        reading = self.dispatcher.reading.next_reading(len(keys))
        assert reading is not None
        self.dispatcher.reading.supply(reading, [LoadedRun(DecodedRun(run), 1, 1)], len(keys))

    def take(self, member: Member | None = None) -> None:
        self.dispatcher.assignment.take(member or self.worker, self.now)

    def say(self, word: AckKind, start: int, stop: int) -> None:
        self.dispatcher.acknowledgements.settle(self.worker, [AckRange(word, start, stop)], self.now, 0)

    def settle(self) -> None:
        """Everything that was said is applied."""
        assert self.dispatcher.acknowledgements.propose(self.now) is not None
        self.dispatcher.acknowledgements.applied()

    @property
    def why(self) -> diagnosis.Reason:
        return diagnosis.why_idle(self.group, self.dispatcher, self.last_seq, self.now, sure=self.sure)


def _paused() -> Scenario:
    scene = Scenario()
    scene.group.paused = True
    return scene


def _nobody() -> Scenario:
    scene = Scenario()
    scene.dispatcher.membership.leave(scene.worker, 0, goodbye=True)
    return scene


def _no_majority() -> Scenario:
    scene = Scenario()
    scene.sure = False
    return scene


def _slow_commit() -> Scenario:
    scene = Scenario()
    scene.read()
    scene.take()
    scene.say(AckKind.ACK, 1, 2)
    scene.dispatcher.acknowledgements.propose(0.0)
    scene.now = 2 * diagnosis.SLOW_COMMIT_S
    return scene


def _disconnected() -> Scenario:
    scene = Scenario()
    scene.dispatcher.membership.leave(scene.worker, 0, goodbye=False)
    return scene


def _full_hands() -> Scenario:
    scene = Scenario(credit=1)
    scene.read()
    scene.take()
    return scene


def _extended(mode=Mode.EXCLUSIVE, credit=1, for_s=601, keys=(b"a", b"a", b"b"), topic="orders") -> Scenario:
    scene = Scenario(mode, credit=credit, topic=topic)
    scene.read(keys)
    scene.last_seq = len(keys)
    scene.take()
    for scene.now in (0, for_s):
        scene.say(AckKind.EXTEND, 1, 4)
    return scene


def _only_the_reserve_left() -> Scenario:
    scene = Scenario(Mode.KEY_SHARED, credit=16)
    scene.read([b"a"] * 20)
    scene.take()
    return scene


def _held_lane() -> Scenario:
    scene = Scenario(Mode.EXCLUSIVE, credit=1)
    scene.read()
    scene.take()
    scene.say(AckKind.RELEASE, 1, 2)  # it comes again, and the others wait for it
    return scene


def _unseen() -> Scenario:
    scene = Scenario(Mode.KEY_SHARED)
    scene.dispatcher.state.queue.unseen[1] = scene.join("w1")
    scene.read()
    return scene


def _gaps() -> Scenario:
    scene = Scenario()
    scene.last_seq = 3 * GAPS_MAX
    scene.dispatcher.state.backlog.fresh = RangeSet([(2 * GAPS_MAX + 2, ENDLESS)])
    for seq in range(2, 2 * GAPS_MAX + 2, 2):
        scene.group.done.add(seq, seq + 1)
    return scene


def _read() -> Scenario:
    scene = Scenario()
    scene.read()
    return scene


def _failed() -> Scenario:
    scene = Scenario()
    scene.read()
    scene.take()
    scene.say(AckKind.ACK, 1, 3)
    scene.say(AckKind.FAIL, 3, 4)
    scene.settle()
    return scene


def _transacting() -> Scenario:
    scene = _read()
    scene.take()
    scene.dispatcher.acknowledgements.lend(scene.worker, [1, 2, 3])
    return scene


def _done() -> Scenario:
    scene = Scenario()
    scene.read()
    scene.take()
    scene.say(AckKind.ACK, 1, 4)
    scene.settle()
    return scene


@pytest.mark.parametrize(
    ("state", "code", "words"),
    [
        (_paused, "paused", "group resume"),
        (_nobody, "no_members", "no worker is connected"),
        (_no_majority, "not_committing", "can't reach a majority"),
        (_slow_commit, "not_committing", "check the leader's disk"),
        (lambda: Scenario(last_seq=2), "awaits_members", "the leader has changed"),
        (_disconnected, "awaits_members", "have lost their connections"),
        (_extended, "stalled", "w0 has had message 1 for over 601 s"),
        (_full_hands, "no_credit", "the oldest message is 1, which w0 has"),
        (_only_the_reserve_left, "no_credit", "the oldest message is 1, which w0 has"),
        (_held_lane, "lane_held", "wait for earlier messages"),
        (_unseen, "lane_held", "others wait for message 1, which w1 has"),
        (_gaps, "too_many_gaps", "message 1 is unacknowledged"),
        (Scenario, "reading", "is at message 1 of 3"),
        (_read, "working", "3 messages are about to be delivered"),
        (_transacting, "working", "delivered to workers"),
        (_failed, "retry", "1 messages have failed"),
        (_done, "nothing_new", "every message is acknowledged"),
    ],
)
def test_an_idle_group_says_why(state: Callable[[], Scenario], code: str, words: str) -> None:
    reason = state().why
    assert (reason.code, words in reason.text) == (code, True), reason


def _prefetched() -> Scenario:
    scene = _extended(credit=8)
    scene.worker.reports, scene.worker.begun = True, {1: 0}
    return scene


def _slow_but_advancing() -> Scenario:
    scene = _prefetched()
    scene.say(AckKind.ACK, 1, 2)
    scene.say(AckKind.EXTEND, 2, 4)
    return scene


def _delivered_again() -> Scenario:
    scene = _extended()
    scene.say(AckKind.RELEASE, 1, 2)
    scene.dispatcher.reading.read_again()
    scene.read()
    scene.take()
    assert 1 in scene.worker.held
    return scene


def _fetched(for_s=601, keys=(b"a", b"a", b"b")) -> Scenario:
    scene = Scenario(Mode.EXCLUSIVE, credit=1)
    scene.read(keys)
    scene.dispatcher.fetches.fetch(scene.worker, MARK_MIN, 0, 0)
    for scene.now in (0, for_s):
        scene.group.failed.update(scene.dispatcher.state.acks.open.failures)
        scene.settle()
        scene.dispatcher.fetches.finish(scene.worker, [Finished(AckKind.EXTEND, 1, MARK_MIN, None, "")], scene.now, 0)
    scene.dispatcher.membership.leave(scene.worker, scene.now, goodbye=True)
    return scene


def _silent_for(seconds) -> Scenario:
    scene = _read()
    scene.worker.fall_silent(0.0)
    scene.now = seconds
    return scene


def _failed_times(deliveries) -> Scenario:
    scene = _failed()
    scene.group.failed[3] = Failure(deliveries, 0)
    return scene


@pytest.mark.parametrize(
    ("state", "cause"),
    [
        *((partial(_extended, mode), "has had message 1") for mode in Mode),
        (_prefetched, "has had message 1"),
        (partial(_extended, keys=[b"a"], topic="$push.notify"), "has had message 1"),
        (partial(_silent_for, 61), "silent for 61 s"),
        (partial(_failed_times, 20), "message 3 has failed 20 times"),
        *((state, None) for state in (_done, _nobody, _paused, _slow_but_advancing, _delivered_again)),
        (_fetched, "an HTTP worker has had message 1"),
        (partial(_fetched, for_s=599), None),
        (partial(_fetched, keys=[b"a"]), None),
        (partial(_extended, for_s=599), None),
        (partial(_extended, keys=[b"a"]), None),
        (partial(_extended, Mode.SHARED, credit=8), None),
        (partial(_extended, topic="$push.send.fcm.bulk"), None),
        (partial(_silent_for, 59), None),
        (partial(_failed_times, 19), None),
    ],
)
def test_only_work_that_has_waited_or_failed_for_too_long_is_stuck(state, cause):
    scene = state()
    found = diagnosis.why_stuck(scene.group, scene.dispatcher, scene.last_seq, scene.now)
    assert found is None if cause is None else cause in found


def test_the_page_for_users_explains_each_reason() -> None:
    source = Path(diagnosis.__file__).read_text()
    table = DOC.read_text().partition("## Troubleshooting")[2].partition("\n## ")[0]
    first_column = "".join(line.split("|")[1] for line in table.splitlines() if line.startswith("|"))
    assert set(re.findall(r"`(\w+)`", first_column)) - {"why"} == set(re.findall(r'Reason\(\s*"(\w+)"', source))
