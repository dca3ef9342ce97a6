"""A purge: which messages it removes, that it is done once, and what can't be read."""

from __future__ import annotations

from collections import Counter

import pytest
from hypothesis import given
from hypothesis import strategies as st
from support.encoded_runs import encode_columns
from support.work_count import lines_run

from lanyinglog.errors import BadRequest, BadTopic
from lanyinglog.format import codec
from lanyinglog.format.batch import encode_batch
from lanyinglog.format.results import Stored
from lanyinglog.format.topics import matcher
from lanyinglog.machine import purge as purge_module
from lanyinglog.machine.commands import KIND_BATCH, KIND_LEVEL, KIND_PURGE, KIND_TRIM, encode_entry
from lanyinglog.machine.feature_level import encode_level
from lanyinglog.machine.purge import NUMBER_MAX, REMEMBERED, Purge, Purged
from lanyinglog.machine.retention import TrimPoint, encode_trim
from lanyinglog.machine.state_machine import StateMachine

SENT: list[str] = []


def published(machine: StateMachine, *topics: str) -> None:
    index = machine.applied + 1
    SENT.extend(topics)
    runs = [encode_columns(topic, [b"x"], [b"key"]) for topic in topics]
    machine.apply(index, encode_entry(index, [(KIND_BATCH, encode_batch(index.to_bytes(16, "big"), 1, runs))]))


def purged(machine: StateMachine, pattern: str, number: int) -> object:
    command = encode_entry(machine.applied + 1, [(KIND_PURGE, Purge(pattern, number).encode())])
    return machine.apply(machine.applied + 1, command).results[0]


def left(machine: StateMachine) -> dict[str, int]:
    return Counter(topic for seq, topic in enumerate(SENT, 1) if seq > machine.purges.purged.seq_of(topic))


def give(machine: StateMachine, kind: int, body: bytes) -> None:
    [result] = machine.apply(machine.applied + 1, encode_entry(1, [(kind, body)])).results
    assert isinstance(result, Stored)


@pytest.fixture(params=[8, 9], ids=["with a topic table", "without"])
def machine(request) -> StateMachine:
    SENT.clear()
    made = StateMachine()
    give(made, KIND_LEVEL, encode_level(request.param, "1.0"))
    return made


def reloaded(machine: StateMachine) -> StateMachine:
    other = StateMachine()
    rows = machine.take_checkpoint().rows
    other.load(machine.applied, [(key, value) for key, value in rows.items() if value is not None])
    return other


def test_it_takes_what_matches_and_came_before(machine):
    published(machine, "a", "b", "a.b")
    assert isinstance(purged(machine, "a", 1), Stored)
    assert left(machine) == {"b": 1, "a.b": 1}
    published(machine, "a")
    assert left(machine) == {"a": 1, "b": 1, "a.b": 1}
    purged(machine, ">", 2)
    assert left(machine) == {}
    assert machine.last_seq == 4, "seqs stay as they are"


@pytest.mark.parametrize("reload", [False, True], ids=["running", "from a checkpoint"])
def test_a_repeated_request_takes_nothing_that_came_in_between(machine, reload: bool):
    published(machine, "a")
    purged(machine, "a", 7)
    if reload:
        machine = reloaded(machine)
    published(machine, "a")
    assert isinstance(purged(machine, "a", 7), Stored)
    assert left(machine) == {"a": 1}


def test_it_remembers_so_many_requests_and_no_more(machine):
    for number in range(1, REMEMBERED + 2):
        purged(machine, ">", number)
    published(machine, "a")
    purged(machine, ">", 2)
    assert left(machine) == {"a": 1}
    purged(machine, ">", 1)
    assert left(machine) == {}


@pytest.mark.parametrize(
    ("purge", "error"),
    [(Purge("a..b", 1), BadTopic), (Purge("a", 0), BadRequest), (Purge("a", NUMBER_MAX + 1), BadRequest)],
)
def test_what_makes_no_sense_is_refused_before_it_is_an_entry(purge: Purge, error: type[Exception]):
    with pytest.raises(error):
        purge.encode()


@pytest.mark.parametrize(
    "body",
    [b"", b"\xc1", *map(codec.pack, ([], ["a"], ["a", 0], [1, 1], ["a b", 1], {"a": 1}, ["a", True], ["a", 1, 2], 5))],
    ids=repr,
)
def test_what_cant_be_read_is_an_error_and_changes_nothing(machine, body: bytes):
    published(machine, "a")
    done = machine.apply(3, encode_entry(5, [(KIND_PURGE, body)]))
    assert isinstance(done.results[0], BadRequest)
    assert left(machine) == {"a": 1}


def test_purges_survive_the_end_of_the_topic_table_and_a_restart(machine):
    published(machine, "a.1", "a.2", "b")
    purged(machine, "a.*", 1)
    if machine.level < 9:
        give(machine, KIND_LEVEL, encode_level(9, "1.0"))
    published(machine, "a.1")
    machine = reloaded(machine)
    assert (left(machine), len(machine.topics)) == ({"b": 1, "a.1": 1}, 0)


@pytest.mark.parametrize("machine", [9], indirect=True)
def test_a_filter_is_kept_until_its_last_message_is_trimmed(machine, monkeypatch):
    monkeypatch.setattr(purge_module, "FILTERS_MAX", 1)
    published(machine, "a", "a")
    purged(machine, "a", 1)
    give(machine, KIND_TRIM, encode_trim(TrimPoint(2, 2)))
    with pytest.raises(BadRequest, match="retention"):
        machine.purges.check(Purge("b", 2))
    give(machine, KIND_TRIM, encode_trim(TrimPoint(3, 3)))
    machine.purges.check(Purge("b", 2))
    assert not reloaded(machine).purges.purged


@pytest.mark.parametrize("machine", [9], indirect=True)
def test_no_purge_matches_a_table(machine):
    published(machine, "$table.prices", "$dead.g")
    for number, pattern in enumerate((">", "*.prices", "$table.prices", "$table.>"), 1):
        purged(machine, pattern, number)
    assert left(machine) == {"$table.prices": 1}
    with pytest.raises(BadRequest, match="delete their keys"):
        machine.purges.check(Purge("$table.prices", 5))


def names(*tokens):
    return st.lists(st.sampled_from(tokens), min_size=1, max_size=3).map(".".join)


@given(st.lists(names("a", "t", "*") | names("a", "t", "*").map("{}.>".format), max_size=4), names("a", "t", "b"))
def test_a_look_up_equals_trying_each_filter(filters, topic):
    seqs = {pattern: seq for seq, pattern in enumerate(filters, 1)}
    matching = [seq for pattern, seq in seqs.items() if matcher([pattern], own=True)(topic)]
    assert Purged(seqs).seq_of(topic) == max(matching, default=0)


def test_a_look_up_takes_the_same_work_with_ten_times_the_purges():
    few, many = (Purged({f"user.{number}.>": 1 for number in range(users)}) for users in (100, 1_000))
    assert lines_run(lambda: many.seq_of("user.7.inbox")) == lines_run(lambda: few.seq_of("user.7.inbox"))
