"""An idempotency key has one batch, and the log refuses any other."""

import sys

import pytest
from support.machine.owned_batches import batch, restart
from support.mqtt_machine import MqttMachine

from lanyinglog.errors import BadBatch, BadRequest, Conflict, KeyReused, ProducerUnknown
from lanyinglog.format.conditions import Attempt, Refusal, RefusalReason
from lanyinglog.format.levels import ALIASES_SINCE, KEYS_SINCE
from lanyinglog.format.results import Stored
from lanyinglog.machine import producers
from lanyinglog.machine.commands import KIND_KEYED_DELAY, KIND_REFUSAL, batch_command
from lanyinglog.machine.delayed import encode_delay, encode_delay_for, encode_keyed
from lanyinglog.machine.refusals import RefusedBatch

KEY = b"k" * 16
ANNA, BEN = "!token:web:anna", "!token:web:ben"


@pytest.fixture
def log():
    return MqttMachine(KEYS_SINCE)


def send(log, content, key=KEY, sender=""):
    return log.apply(*batch_command(batch(sender, producer=content), key))


def delay(log, content, has_duration=False):
    later = (10**18, content, batch("", producer=content))
    body = encode_delay_for(5, *later) if has_duration else encode_delay(*later)
    return log.apply(KIND_KEYED_DELAY, encode_keyed(KEY, body, has_duration=has_duration))


def test_other_content_is_refused_with_the_first_seq_also_after_a_restart(log):
    send(log, 9, key=None)
    assert send(log, 1).first_seq == 2
    for _ in range(2):
        refusal = send(log, 2)
        assert isinstance(refusal, KeyReused) and (refusal.first_seq, refusal.count) == (2, 1)
        assert "seq 2" in refusal.message
        assert send(log, 1).duplicate
        restart(log)
    assert log.machine.last_seq == 2 and not log.machine.producers.held


@pytest.mark.parametrize("keys", [(None, KEY), (KEY, None)], ids=["across the upgrade", "from an older client"])
def test_an_exact_retry_is_a_duplicate_with_or_without_its_key(log, keys):
    assert [send(log, 1, key).duplicate for key in keys] == [False, True]


def test_a_batch_whose_key_alone_counts_is_no_duplicate_of_one_whose_content_counts(log):
    send(log, 1)
    assert isinstance(send(log, int.from_bytes(KEY)), KeyReused)


def test_each_end_user_has_keys_of_their_own_and_backends_share_theirs(log):
    assert [send(log, 1, sender=sender).first_seq for sender in (ANNA, BEN, "")] == [1, 2, 3]
    restart(log)
    senders = (ANNA, "!token:app:anna", BEN, "", "token:till:1")
    assert [send(log, 2, sender=sender).first_seq for sender in senders] == [1, 1, 2, 3, 3]
    assert log.machine.last_seq == 3


@pytest.mark.parametrize("has_duration", [False, True])
def test_a_delayed_batch_takes_its_key(log, has_duration):
    first = delay(log, 1, has_duration)
    restart(log)
    assert delay(log, 1, has_duration).timestamp == first.timestamp == 10**18
    for refusal in (delay(log, 2, has_duration), send(log, 3), send(log, int.from_bytes(KEY))):
        assert isinstance(refusal, KeyReused) and "2001-09-09T01:46:40Z" in refusal.message
    assert (len(log.machine.delayed.sizes), len(log.machine.delayed.delays)) == (1, has_duration)


def test_a_failed_condition_leaves_the_key_free_and_does_not_hide_that_it_is_taken(log):
    def refuse(content):
        refusal, attempt = Refusal(RefusalReason.CHANGED, 0, 0), Attempt(bytes([content]) * 16, 1)
        return log.apply(
            KIND_REFUSAL, RefusedBatch(refusal, content.to_bytes(16), 1, "", "t", attempt, (), KEY).encode()
        )

    assert isinstance(refuse(1), Conflict)
    assert isinstance(send(log, 2), Stored)
    assert isinstance(refuse(3), KeyReused)


def test_a_key_takes_one_place_and_is_forgotten_with_its_producer(log, monkeypatch):
    monkeypatch.setattr(producers, "PRODUCERS_MAX", 3)
    monkeypatch.setattr(producers, "RECENT_MAX", 1)
    keys = [bytes([number]) * 16 for number in range(1, 5)]
    for content, key in enumerate(keys, 1):
        send(log, content, key)
    assert [type(send(log, 9, key)) for key in reversed(keys)] == [KeyReused, KeyReused, KeyReused, Stored]


@pytest.mark.parametrize(("level", "key"), [(KEYS_SINCE - 1, KEY), (KEYS_SINCE, b"short")])
def test_a_key_needs_its_level_and_its_size(level, key):
    assert isinstance(send(MqttMachine(level), 1, key), BadBatch)


def test_a_key_takes_less_memory_than_its_producer(monkeypatch):
    monkeypatch.setattr(producers, "RECENT_MAX", 1)

    def size(has_keys):
        table = producers.Producers()
        for seq in range(10**6, 10**6 + 100):
            id = seq.to_bytes(16, "little")
            table.accept(id, 1, Stored(seq, 1, 10**18 + seq), KEYS_SINCE, "", id if has_keys else None)
        buckets = [*table._older._by_key._buckets.values(), *table._keys._buckets.values()]
        return sum(sys.getsizeof(record) for bucket in buckets for record in bucket)

    assert size(True) < 2 * size(False)


# ------------------------------------------------------------------------------------------------------------ aliases
FORMER_KEY = b"f" * 16
OWNERS = pytest.mark.parametrize("owner", ["", "token:web:anna"], ids=["backend", "end user"])


def hashed(number):
    """A producer id that differs from others in its first bytes, as a hash does."""
    return number << 96


def alias_of(content):
    return hashed(content).to_bytes(16) + KEY


def over_tcp(log, owner, content):
    return send(log, hashed(content), KEY, owner and f"!{owner}")


def at_old_edge(log, owner, content):
    return send(log, hashed(100 + content), FORMER_KEY, owner)


def at_web_port(log, owner, content):
    return log.apply(*batch_command(batch(owner, producer=hashed(100 + content)), FORMER_KEY, alias_of(content)))


def with_another_secret(log, owner, content):
    return log.apply(*batch_command(batch(owner, producer=hashed(200 + content)), b"o" * 16, alias_of(content)))


@OWNERS
@pytest.mark.parametrize(
    ("first", "retry"),
    [
        *((at_web_port, other) for other in (at_web_port, over_tcp, at_old_edge, with_another_secret)),
        *((other, at_web_port) for other in (over_tcp, at_old_edge)),
    ],
)
def test_a_batch_with_an_alias_is_known_by_both_of_its_names(owner, first, retry):
    log = MqttMachine(ALIASES_SINCE)
    stored = first(log, owner, 1)
    for _ in range(2):
        again = retry(log, owner, 1)
        assert (again.first_seq, again.timestamp, again.duplicate) == (1, stored.timestamp, True)
        assert retry(log, owner, 2).hint == "1:1"
        restart(log)
    assert log.machine.last_seq == len(log.machine.producers) == 1


def test_an_alias_is_its_end_users_own():
    log = MqttMachine(ALIASES_SINCE)
    seqs = [
        log.apply(*batch_command(batch(owner, producer=hashed(100 + at)), bytes([at]) * 16, alias_of(1))).first_seq
        for at, owner in enumerate(["token:web:anna", "token:web:ben", "", "token:app:anna"])
    ]
    assert seqs == [1, 2, 3, 1]
    assert send(log, hashed(100), bytes(16), BEN).first_seq == 4, "he has learnt of anna's batch"


def test_both_names_are_forgotten_together(monkeypatch):
    monkeypatch.setattr(producers, "PRODUCERS_MAX", 1)
    log = MqttMachine(ALIASES_SINCE)
    at_web_port(log, "", 1)
    send(log, 9, key=None)
    assert len(log.machine.producers._keys) == 0


def numbered(log, owner, number, *, producer=100, has_alias=True):
    alias = alias_of(1) if has_alias else None
    return log.apply(*batch_command(batch(owner, producer=hashed(producer), number=number), None, alias))


@OWNERS
@pytest.mark.parametrize("begins_with_alias", [True, False])
def test_old_and_new_web_ports_continue_each_others_numbers(owner, begins_with_alias):
    log = MqttMachine(ALIASES_SINCE)
    has_alias = begins_with_alias
    for number in range(1, 4):
        assert numbered(log, owner, number, has_alias=has_alias).first_seq == number
        restart(log)
        has_alias = not has_alias
        assert numbered(log, owner, number, has_alias=has_alias).duplicate


def test_only_its_user_continues_a_numbered_alias():
    log = MqttMachine(ALIASES_SINCE)
    numbered(log, "token:web:anna", 1)
    assert isinstance(numbered(log, "token:web:ben", 2, producer=200), ProducerUnknown)
    assert isinstance(numbered(log, BEN, 2, producer=1, has_alias=False), ProducerUnknown)
    assert numbered(log, "token:app:anna", 2, producer=300).first_seq == 2


def test_a_refusal_uses_up_a_number_under_both_names():
    log = MqttMachine(ALIASES_SINCE)
    refused = RefusedBatch(
        Refusal(RefusalReason.CHANGED, 0, 0), hashed(100).to_bytes(16), 1, "", "t", alias=alias_of(1)
    )
    log.apply(KIND_REFUSAL, refused.encode())
    assert isinstance(numbered(log, "", 1, has_alias=False), Conflict)
    assert isinstance(numbered(log, "", 1, producer=200), Conflict)
    assert numbered(log, "", 2).first_seq == 1


def test_an_alias_needs_its_level():
    log = MqttMachine(ALIASES_SINCE - 1)
    assert isinstance(at_web_port(log, "", 1), BadBatch)
    later = encode_keyed(KEY, encode_delay(10**18, 1, batch("")), has_duration=False, alias=alias_of(1))
    assert isinstance(log.apply(KIND_KEYED_DELAY, later), BadRequest)
