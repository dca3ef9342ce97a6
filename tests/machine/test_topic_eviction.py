"""Below feature level 9, a log has a limit on topics, and drops those without messages in favour of new ones."""

from __future__ import annotations

import pytest
from support.encoded_runs import OutgoingMessage, encode_run

from lanyinglog.errors import TooManyTopics
from lanyinglog.format.batch import encode_batch
from lanyinglog.format.levels import TOPICS_GO_SINCE, UNLIMITED_TOPICS_SINCE
from lanyinglog.format.results import Stored
from lanyinglog.machine import legacy_topic_table
from lanyinglog.machine.commands import KIND_BATCH, KIND_LEVEL, KIND_TRIM, encode_entry
from lanyinglog.machine.feature_level import encode_level
from lanyinglog.machine.retention import TrimPoint, encode_trim
from lanyinglog.machine.state_machine import Result, StateMachine


class Log:
    def __init__(self, level: int) -> None:
        self.machine = StateMachine()
        self.give(KIND_LEVEL, encode_level(level, "1.0"))
        self.batches = 0

    def give(self, kind: int, body: bytes) -> Result:
        [result] = self.machine.apply(self.machine.applied + 1, encode_entry(1, [(kind, body)])).results
        return result

    def publish(self, *topics: str) -> Result:
        runs = [encode_run(topic, [OutgoingMessage(b"x")]) for topic in topics]
        result = self.give(KIND_BATCH, encode_batch(b"p" * 16, self.batches + 1, runs))
        self.batches += isinstance(result, Stored)
        return result

    def trim(self, left: int) -> None:
        """Keeps the newest ``left`` messages."""
        point = TrimPoint(self.machine.applied, max(1, self.machine.last_seq + 1 - left))
        assert isinstance(self.give(KIND_TRIM, encode_trim(point)), Stored)


@pytest.fixture(autouse=True)
def few_topics(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(legacy_topic_table, "TOPICS_MAX", 4)


def test_topics_without_messages_are_evicted_for_new_ones() -> None:
    log = Log(TOPICS_GO_SINCE)
    for user in range(50):
        assert isinstance(log.publish(f"user.{user}"), Stored)
        log.trim(left=2)
    assert len(log.machine.topics) <= 4
    assert isinstance(log.publish("a", "b", "c"), TooManyTopics), "two topics have messages left"
    assert isinstance(log.publish("a", "b"), Stored)


def test_a_topic_that_still_has_a_message_stays() -> None:
    log = Log(TOPICS_GO_SINCE)
    assert isinstance(log.publish("a", "b", "c", "d"), Stored)
    assert isinstance(log.publish("e"), TooManyTopics)
    log.trim(left=4)
    assert isinstance(log.publish("e"), TooManyTopics)
    log.trim(left=3)
    assert isinstance(log.publish("e"), Stored)
    assert set(log.machine.topics) == {"b", "c", "d", "e"}


def test_a_log_that_an_older_version_reads_too_keeps_them() -> None:
    """Otherwise one node would refuse what another one stores."""
    log = Log(TOPICS_GO_SINCE - 1)
    assert isinstance(log.publish("a", "b", "c", "d"), Stored)
    log.trim(left=1)
    assert isinstance(log.publish("e"), TooManyTopics)


def test_the_limit_ends_at_the_entry_that_raises_the_level_and_earlier_refusals_stand() -> None:
    log = Log(UNLIMITED_TOPICS_SINCE - 1)
    assert isinstance(log.publish("a", "b", "c", "d"), Stored)
    assert isinstance(log.publish("e"), TooManyTopics)
    log.machine.take_checkpoint()
    log.give(KIND_LEVEL, encode_level(UNLIMITED_TOPICS_SINCE, "1.0"))
    assert log.publish("e", "f", "g", "h", "i").first_seq == 5
    checkpoint = log.machine.take_checkpoint()
    assert {key: row for key, row in checkpoint.rows.items() if key[:1] == b"t"} == dict.fromkeys(
        [b"ta", b"tb", b"tc", b"td"]
    )
    assert not checkpoint.postings
