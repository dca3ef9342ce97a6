"""Delayed batches: each is published once, and a repeated request stores none twice."""

from __future__ import annotations

from collections.abc import Iterator

from sortedcontainers import SortedDict
from support.encoded_runs import OutgoingMessage, encode_run

from lanyinglog.errors import BadBatch, BadRequest, Lost
from lanyinglog.format.batch import encode_batch
from lanyinglog.format.notifications import NOTIFY_TOPIC
from lanyinglog.format.results import Stored
from lanyinglog.machine.commands import (
    KIND_CANCEL,
    KIND_DELAY,
    KIND_LEVEL,
    KIND_SHORTEN_DELAYED,
    KIND_TRANSACTION,
    encode_entry,
    join_transaction,
)
from lanyinglog.machine.delayed import DUE_BYTES, KEY, encode_delay, encode_shorten
from lanyinglog.machine.feature_level import FeatureLevel, encode_level
from lanyinglog.machine.state_machine import Result, StateMachine
from lanyinglog.machine.transaction import Preconditions


class Log:
    def __init__(self, level: int = FeatureLevel.KNOWN) -> None:
        self.machine = StateMachine()
        self.give(KIND_LEVEL, encode_level(level, "1.0"))

    def give(self, kind: int, body: bytes) -> Result:
        [result] = self.machine.apply(self.machine.applied + 1, encode_entry(1, [(kind, body)])).results
        return result

    def publish_due(self, key: bytes, batch: bytes) -> Result:
        return self.give(KIND_TRANSACTION, join_transaction(Preconditions([], delayed_key=key).encode(), batch))


def _batch(producer: int) -> bytes:
    return encode_batch(bytes([producer]) * 16, 1, [encode_run("t", [OutgoingMessage(b"x")] * 2)])


def test_a_batch_gets_its_seqs_when_it_is_due_and_only_then() -> None:
    log, batch, key = Log(), _batch(1), KEY.pack(500, 7)
    for _ in range(2):  # the answer to the first request was lost
        assert isinstance(log.give(KIND_DELAY, encode_delay(500, 7, batch)), Stored)
    assert (log.machine.last_seq, list(log.machine.delayed.sizes), log.machine.delayed.fresh(key)) == (0, [key], batch)
    done = log.publish_due(key, batch)
    assert isinstance(done, Stored) and (done.first_seq, done.count) == (1, 2)
    assert isinstance(log.publish_due(key, batch), Lost)
    assert isinstance(log.give(KIND_DELAY, encode_delay(500, 7, batch)), Stored), "repeated very late"
    assert (log.machine.last_seq, log.machine.delayed.due(999)) == (2, [])


def test_a_retried_request_can_cancel_the_batch_of_its_first_attempt() -> None:
    """Each request is given its time by the leader, so the second one has another."""
    log, batch = Log(), _batch(1)
    told = [log.give(KIND_DELAY, encode_delay(due, 7, batch)) for due in (500, 600)]
    assert [one.timestamp for one in told if isinstance(one, Stored)] == [500, 500]
    found = [log.give(KIND_CANCEL, KEY.pack(500, 7)) for _ in range(2)]
    assert [one.timestamp for one in found if isinstance(one, Stored)] == [1, 0]


def test_no_delayed_batch_overwrites_another() -> None:
    """A client gives all of them the same id, and two are due at the same time."""
    log, key = Log(), KEY.pack(500, 7)
    told = [log.give(KIND_DELAY, encode_delay(500, 7, _batch(producer))) for producer in (1, 2)]
    assert (type(told[0]), type(told[1])) == (Stored, BadRequest)
    assert log.machine.delayed.fresh(key) == _batch(1)


def test_a_cancelled_batch_is_never_published() -> None:
    log, batch = Log(), _batch(1)
    log.give(KIND_DELAY, encode_delay(500, 7, batch))
    log.give(KIND_DELAY, encode_delay(400, 9, _batch(2)))
    log.give(KIND_CANCEL, KEY.pack(500, 7))
    assert isinstance(log.publish_due(KEY.pack(500, 7), batch), Lost)
    assert log.machine.delayed.due(999) == [KEY.pack(400, 9)]


def test_the_outcomes_of_the_latest_batches_are_remembered_across_restarts(monkeypatch) -> None:
    """Programs delay a reminder and cancel it all day long, so the oldest outcomes go."""
    monkeypatch.setattr("lanyinglog.machine.delayed.OUTCOMES_MAX", 2)
    log, keys = Log(), [KEY.pack(due, 7) for due in (900, 800, 700, 600)]
    for producer, key in enumerate(keys):
        log.give(KIND_DELAY, key + _batch(producer))
    log.give(KIND_CANCEL, keys[0])
    log.publish_due(keys[1], _batch(1))
    log.give(KIND_CANCEL, keys[1])  # too late
    log.give(KIND_CANCEL, keys[2])
    assert list(log.machine.delayed.outcomes.items()) == [(keys[1], 1), (keys[2], 0)]
    rows = {key: row for key, row in log.machine.take_checkpoint().rows.items() if row is not None}
    applied, log.machine = log.machine.applied, StateMachine()
    log.machine.load(applied, sorted(rows.items()))
    log.publish_due(keys[3], _batch(3))
    assert list(log.machine.delayed.outcomes.items()) == [(keys[2], 0), (keys[3], 3)]


def test_neither_a_batch_that_is_due_nor_a_repeated_one_waits_for_a_look_at_all_others() -> None:
    """The leader looks ten times a second, and 200,000 may wait. When it dies, hundreds of requests are repeated."""
    log = Log()
    log.give(KIND_DELAY, encode_delay(500, 7, _batch(1)))
    delayed, looked = log.machine.delayed, list[bytes]()

    class Sizes(SortedDict):
        def __iter__(self) -> Iterator[bytes]:
            raise AssertionError("all batches were looked at")

        def __getitem__(self, key: bytes) -> int:
            looked.append(key)
            return super().__getitem__(key)

    delayed.sizes = Sizes(dict(delayed.sizes))
    assert [delayed.due(499), delayed.due(500), delayed.due(501)] == [[], looked[:1], looked[:1]]
    assert looked == [KEY.pack(500, 7)] * 2
    assert isinstance(log.give(KIND_DELAY, encode_delay(600, 7, _batch(1))), Stored)


def test_delayed_batches_survive_a_restart_on_disk() -> None:
    log = Log()
    log.give(KIND_DELAY, encode_delay(500, 7, _batch(1)))
    rows = {key: row for key, row in log.machine.take_checkpoint().rows.items() if row is not None}
    key = KEY.pack(500, 7)
    assert rows[b"s" + key] == _batch(1)
    assert log.machine.delayed.fresh(key) is None, "its bytes have left the memory"
    anew = StateMachine()
    anew.load(log.machine.applied, sorted(rows.items()))
    assert anew.delayed.due(999) == [key]
    assert anew.delayed.sizes == log.machine.delayed.sizes


def test_what_is_due_comes_in_order_and_in_small_parts() -> None:
    log = Log()
    for producer, due in enumerate((300, 100, 900, 200)):
        log.give(KIND_DELAY, encode_delay(due, 9, _batch(producer)))
    delayed = log.machine.delayed
    assert delayed.due(99) == []
    assert delayed.due(300) == [KEY.pack(due, 9) for due in (100, 200, 300)]
    assert delayed.due(300, {KEY.pack(100, 9)}) == [KEY.pack(due, 9) for due in (200, 300)]
    delayed.sizes[KEY.pack(200, 9)] = DUE_BYTES
    assert delayed.due(300) == [KEY.pack(100, 9)]
    log.give(KIND_CANCEL, KEY.pack(100, 9))
    assert delayed.due(300) == [KEY.pack(200, 9)], "a large one goes alone"


def _notifying(count: int) -> bytes:
    return encode_batch(bytes(16), 1, [encode_run(NOTIFY_TOPIC, [OutgoingMessage(b"x")] * count)])


def test_a_batch_is_shortened_only_from_its_current_version_also_after_a_restart() -> None:
    log, key = Log(), KEY.pack(500, 7)
    one, two, three = map(_notifying, (1, 2, 3))
    log.give(KIND_DELAY, encode_delay(500, 7, three))
    log.give(KIND_SHORTEN_DELAYED, encode_shorten(key, before=three, after=two))
    rows, restarted = log.machine.take_checkpoint().rows, Log()
    restarted.machine.load(log.machine.applied, [(name, row) for name, row in rows.items() if row is not None])
    for each in (log, restarted):
        delayed = each.machine.delayed
        assert delayed.is_current(key, two) and not delayed.is_current(key, three)
        each.give(KIND_SHORTEN_DELAYED, encode_shorten(key, before=three, after=one))
        assert (delayed.bytes, delayed.fresh(key)) == (len(two), None)
        each.give(KIND_SHORTEN_DELAYED, encode_shorten(key, before=two, after=one))
        assert (delayed.bytes, delayed.fresh(key)) == (len(one), one)
        each.give(KIND_CANCEL, key)
        each.give(KIND_SHORTEN_DELAYED, encode_shorten(key, before=two, after=one))
        assert (delayed.bytes, list(delayed.sizes)) == (0, [])


def test_a_command_that_shortens_nothing_or_comes_below_its_level_is_refused() -> None:
    key, one, two = KEY.pack(500, 7), _notifying(1), _notifying(2)
    for body in (b"", encode_shorten(key, before=two, after=two), encode_shorten(key, before=two, after=b"junk")):
        assert isinstance(Log().give(KIND_SHORTEN_DELAYED, body), BadRequest)
    assert isinstance(Log(16).give(KIND_SHORTEN_DELAYED, encode_shorten(key, before=two, after=one)), BadBatch)
