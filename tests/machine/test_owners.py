"""An owner takes only its share of the limits that the state machine enforces, also after a restart."""

from __future__ import annotations

from itertools import count

import pytest
from hypothesis import given
from hypothesis import strategies as st
from support.machine.owned_batches import batch, restart
from support.mqtt_machine import MqttMachine
from support.work_count import lines_run

from lanyinglog.errors import BadBatch, BadRequest, Busy, LanyingError
from lanyinglog.format.batch import BATCH_BYTES_MAX, owner_of, parse_batch, skim_batch, with_owner
from lanyinglog.format.levels import OWNERS_SINCE
from lanyinglog.format.message_limits import expanded_bytes
from lanyinglog.format.mqtt_sessions import NewSubscription
from lanyinglog.format.owners import SharedLimit, key_and_user, token_owner
from lanyinglog.format.results import Stored
from lanyinglog.machine import delayed, groups, producers
from lanyinglog.machine.commands import KIND_BATCH, KIND_CANCEL, KIND_DELAY, KIND_GROUP
from lanyinglog.machine.delayed import KEY, encode_delay
from lanyinglog.machine.groups import encode_change
from lanyinglog.machine.mqtt import sessions as mqtt_sessions

ANNA, BOB = token_owner("web", "anna"), token_owner("web", "小明")


def until_refused(take) -> tuple[int, LanyingError]:
    for taken in range(1_000):
        try:
            if isinstance(result := take(taken), LanyingError):
                return taken, result
        except LanyingError as error:
            return taken, error
    raise AssertionError("nothing was refused")


@given(st.integers(100, 10_000), st.lists(st.integers(1, 50), min_size=1, max_size=30))
def test_greedy_users_leave_the_reserve_and_as_much_as_the_last_one_took(most: int, steps: list[int]) -> None:
    limit, used = SharedLimit(most, "things"), 0
    for step in steps:
        held = 0
        while limit.refusal(held=held, used=used, more=step) is None:
            held, used = held + step, used + step
        assert limit.may_refuse(used, step)
        assert most - used >= most // 10 + held


@pytest.mark.parametrize("size", [1, BATCH_BYTES_MAX - 62])
def test_an_owner_travels_with_its_batch_and_is_checked(size: int) -> None:
    plain = parse_batch(batch("", size=size))
    owned = with_owner(plain, BOB)
    assert parse_batch(owned.encoded) == owned and owned.owner == BOB and not expanded_bytes(owned.encoded)
    assert owner_of(b"-" + owned.encoded, skim_batch(b"-" + owned.encoded, 1, 1 + len(owned.encoded))[2]) == BOB
    assert with_owner(owned, "") == plain
    for damaged in (owned.encoded[:-1], owned.encoded + b"x", owned.encoded.replace(b"web", b"wab")):
        with pytest.raises(BadBatch):
            parse_batch(damaged)


def test_an_older_level_stores_nothing_with_an_owner() -> None:
    log = MqttMachine(OWNERS_SINCE - 1)
    assert isinstance(log.apply(KIND_BATCH, batch(ANNA)), BadBatch)
    assert isinstance(log.apply(KIND_DELAY, encode_delay(1, 1, batch(ANNA))), BadRequest)
    assert isinstance(log.apply(KIND_GROUP, encode_change("create", "g", {"filters": ["t"]}, 1, ANNA)), BadRequest)


@pytest.mark.parametrize(
    ("limit", "most", "size"), [("DELAYED_BATCHES_MAX", 100, 1), ("DELAYED_BYTES_MAX", 10**6, 9_900)]
)
def test_a_user_cannot_take_the_room_for_delayed_batches(monkeypatch, limit: str, most: int, size: int) -> None:
    monkeypatch.setattr(delayed, limit, most)
    log, ids = MqttMachine(OWNERS_SINCE), count(1)

    def schedule(owner: str):
        return log.apply(KIND_DELAY, encode_delay(9, next(ids), batch(owner, size=size)))

    taken, error = until_refused(lambda _: schedule(ANNA))
    assert taken == 45 and "has its share" in error.message
    restart(log)
    assert isinstance(schedule(ANNA), BadRequest)
    log.apply(KIND_CANCEL, KEY.pack(9, 1))
    assert isinstance(schedule(ANNA), Stored)
    assert until_refused(lambda _: schedule(BOB))[0] == 22
    assert until_refused(lambda _: schedule(""))[0] == 33


def test_a_user_cannot_take_all_groups(monkeypatch) -> None:
    monkeypatch.setattr(groups, "GROUPS_MAX", 100)
    log = MqttMachine(OWNERS_SINCE)

    def create(name: str, *owner: str):
        return log.apply(KIND_GROUP, encode_change("create", name, {"filters": ["t"]}, 1, *owner))

    assert until_refused(lambda number: create(f"a{number}", ANNA))[0] == 45
    restart(log)
    assert isinstance(create("a0", ANNA), Stored) and isinstance(create("more", ANNA), BadRequest)
    log.apply(KIND_GROUP, encode_change("remove", "a0"))
    assert [type(one) for one in (create("more", ANNA), create("b", BOB), create("billing"))] == [Stored] * 3


def test_a_user_with_ever_new_producers_evicts_its_own_alike_on_all_nodes(monkeypatch) -> None:
    monkeypatch.setattr(producers, "PRODUCERS_MAX", 10)
    steady, restarting = MqttMachine(OWNERS_SINCE), MqttMachine(OWNERS_SINCE)
    of_backend = batch("", producer=1)
    sent = [of_backend, batch(ANNA, producer=2)]
    for number in range(2, 30):
        sent += [batch(ANNA), batch("", producer=2, number=number)]
    for one in sent:
        assert steady.apply(KIND_BATCH, one) == restarting.apply(KIND_BATCH, one)
        restart(restarting)
    for log in (steady, restarting):
        assert log.apply(KIND_BATCH, of_backend).duplicate and log.apply(KIND_BATCH, sent[-1]).duplicate
        assert (len(log.machine.producers), log.machine.producers.held) == (6, {ANNA: 5})
    assert rows_of(steady.restarted().producers) == rows_of(restarting.restarted().producers)


def rows_of(table):
    return [(key, table._get(key)) for key in table]


def test_evicting_a_users_producer_costs_the_same_in_a_table_of_ten_times_the_size(monkeypatch) -> None:
    def cost(size: int) -> int:
        monkeypatch.setattr(producers, "PRODUCERS_MAX", size)
        table = producers.Producers()
        for number in range(size // 2):
            table.accept(b"%d" % number, 1, Stored(1, 1, number), OWNERS_SINCE, ANNA)
        lines = lines_run(lambda: table.accept(b"one more", 1, Stored(1, 1, size), OWNERS_SINCE, ANNA))
        assert table.verdict(b"0", 1) is None and table.verdict(b"1", 1).duplicate
        return lines

    assert cost(10_000) < 2 * cost(1_000)


@pytest.mark.parametrize(
    ("key", "user"), [("shop", "anna"), ("shop", "urn:anna"), ("shop:eu", "urn:anna"), ("removed", "urn:anna")]
)
def test_an_owner_names_its_key_and_user_though_both_may_contain_colons(key: str, user: str) -> None:
    assert key_and_user(token_owner(key, user), {"shop", "shop:eu"}) == (key, user)


@pytest.mark.parametrize("limit", ["SESSIONS_MAX", "ALL_SUBSCRIPTIONS_MAX", "ALL_WILLS_BYTES_MAX", "SHARED_GROUPS_MAX"])
@pytest.mark.parametrize(("level", "share"), [(OWNERS_SINCE - 1, 20), (OWNERS_SINCE, 10)])
def test_a_user_takes_half_of_a_limit_of_mqtt(monkeypatch, limit: str, level: int, share: int) -> None:
    log = MqttMachine(level)
    log.open("first", will_delay_s=9)
    size = log.mqtt.wills.bytes if limit == "ALL_WILLS_BYTES_MAX" else 1
    monkeypatch.setattr(mqtt_sessions, limit, 20 * size)
    log = MqttMachine(level)

    def take(owner: str, name: str):
        session = log.open(name, will_delay_s=9, owner=owner)
        return log.change(
            session, subscribe=(NewSubscription(f"$share/{name}/t", 1, group=name, group_filters=("t",)),)
        )

    taken, error = until_refused(lambda number: take(ANNA, f"a{number}"))
    assert (taken, type(error)) == (share, Busy)
    if level >= OWNERS_SINCE:
        restart(log)
        assert until_refused(lambda number: take(ANNA, f"again{number}"))[0] == 0
        assert take(BOB, "b").subscriptions
