"""The replicated state of MQTT sessions: numbering, takeovers, wills, timers, subscriptions and limits."""

from __future__ import annotations

import random

import pytest
from simulator.final_checks.convergence import fingerprint
from support.mqtt_machine import N1, N2, MqttMachine, batch

from lanyinglog.errors import BadBatch, BadRequest, Busy, Lost, WrongLog
from lanyinglog.format.batch import encode_batch, encode_in_parts
from lanyinglog.format.levels import MQTT_SIZES_SINCE
from lanyinglog.format.mqtt_sessions import (
    EXPIRY_S_MAX,
    NO_PRODUCER,
    Acknowledged,
    CloseSession,
    LogPosition,
    NewSubscription,
    OpenSession,
    OutboundPacket,
    SessionUpdate,
    SessionWill,
    outbox_topic,
    pack_seqs,
)
from lanyinglog.format.results import Stored
from lanyinglog.format.routes import LogRoute
from lanyinglog.machine.commands import KIND_BATCH, KIND_LEVEL, KIND_LOGS, KIND_MQTT_DUTY, KIND_MQTT_UPDATE
from lanyinglog.machine.feature_level import encode_level
from lanyinglog.machine.logs import encode_create, encode_logs
from lanyinglog.machine.mqtt import sessions as mqtt_sessions
from lanyinglog.machine.mqtt import updates as mqtt_updates
from lanyinglog.machine.mqtt.commands import encode_duty, encode_positions, encode_update
from lanyinglog.machine.state_machine import StateMachine, locate_runs

SHARED = NewSubscription("$share/g/a", 1, group="g", group_filters=["a"])


def retained(key: bytes, value: bytes) -> bytes:
    return encode_batch(NO_PRODUCER, 1, [encode_in_parts("$table.mqtt.retained", [value], [key])])


@pytest.fixture
def log() -> MqttMachine:
    return MqttMachine()


def test_a_log_without_mqtt_has_no_rows_for_it() -> None:
    assert not [key for key in StateMachine().take_checkpoint().rows if key.startswith(b"x")]


def test_an_earlier_feature_level_refuses_the_commands() -> None:
    log = MqttMachine(level=8)
    assert isinstance(log.update(OpenSession("", "c", True, 0)), BadBatch) and not log.mqtt.nodes


def test_updates_apply_once_and_in_the_order_of_their_numbers(log: MqttMachine) -> None:
    update = SessionUpdate(log.open().epoch, batch())
    results = [log.apply(KIND_MQTT_UPDATE, encode_update(N1, number, update)) for number in (3, 2, 2, 1, 3)]
    assert [type(one) for one in results] == [Lost, Stored, Lost, Lost, Stored] and log.machine.last_seq == 2


@pytest.mark.parametrize(
    "refused",
    [
        {"batch": batch()[:-1]},
        {"batch": batch(topic="$table.mqtt.retained")},
        {"batch": batch(), "received": [7, 7]},
        {"batch": batch(), "subscribe": [SHARED, NewSubscription("b", 1, group="h", group_filters=["a b"])]},
        {"batch": batch(), "subscribe": [NewSubscription("a", 3)]},
    ],
    ids=["a cut batch", "a row without a key", "an id twice", "a bad filter", "a bad QoS"],
)
def test_a_refused_update_changes_nothing_but_uses_up_its_number(log: MqttMachine, refused: dict) -> None:
    session = log.open()
    with pytest.raises(BadRequest):
        log.change(session, **refused)
    assert log.mqtt.named("", "c") == session and not log.machine.last_seq and not log.machine.groups.table
    assert log.mqtt.alive[N1] == 2


def test_only_the_newest_connection_changes_a_session(log: MqttMachine) -> None:
    old, new = log.open(), log.open(node=N2)
    assert new.number == old.number and new.epoch > old.epoch
    for epoch in (old.epoch, new.epoch):
        assert isinstance(log.update(SessionUpdate(epoch, batch())), Lost)
        assert isinstance(log.update(CloseSession(epoch, True)), Lost)
    log.change(new, batch=batch())
    log.apply(KIND_MQTT_UPDATE, encode_positions(N1, log.mqtt.alive[N1] + 1, [(old.epoch, 1), (new.epoch, 1)]))
    assert log.mqtt.named("", "c") == new


def test_a_late_request_does_not_end_a_newer_incarnation(log: MqttMachine) -> None:
    session = log.open()
    log.duty("begin", "n1", N1, 7)
    assert isinstance(log.duty("begin", "n1", 0, N1), Lost) and isinstance(log.duty("begin", "n1", N1, 8), Lost)
    assert isinstance(log.update(SessionUpdate(session.epoch, batch())), Lost) and set(log.mqtt.alive) == {7, N2}


@pytest.mark.parametrize(
    ("delay_s", "expiry_s", "clean", "is_due", "is_present"),
    [(0, 60, False, True, True), (5, 60, False, False, True), (5, 60, True, True, False), (5, 0, False, True, False)],
)
def test_only_a_delay_and_a_session_that_goes_on_save_a_will_from_a_takeover(
    log: MqttMachine, delay_s: int, expiry_s: int, clean: bool, is_due: bool, is_present: bool
) -> None:
    old = log.open(expiry_s=expiry_s, will_delay_s=delay_s)
    new = log.open(node=N2, clean=clean)
    assert list(log.mqtt.wills.terms) == list(log.mqtt.wills.due) == [old.epoch] * is_due
    assert (new.number == old.number) == is_present


def test_a_will_is_published_once_and_only_when_it_is_due(log: MqttMachine) -> None:
    epoch = log.open(will_delay_s=0).epoch
    assert isinstance(log.duty("will", epoch, batch=batch()), Lost)
    log.update(CloseSession(epoch, with_will=True))
    assert [type(log.duty("will", epoch, batch=batch())) for _ in range(2)] == [Stored, Lost]
    assert log.machine.last_seq == 1 and log.mqtt.wills.bytes == 0


def test_timers_begin_with_the_next_tick_and_never_end_early(log: MqttMachine) -> None:
    epoch = log.open(expiry_s=10, will_delay_s=3).epoch
    log.duty("tick", 50_000, [epoch])
    assert log.mqtt.online == 1
    log.duty("end", N1)
    seen = []
    for clock_ms in (100_000, 102_999, 103_000, 0, 109_999, 110_000):
        log.duty("tick", clock_ms, [epoch])
        seen.append((len(log.mqtt.wills.due), len(log.mqtt)))
    assert seen == [(0, 1), (0, 1), (1, 1), (1, 1), (1, 1), (1, 0)]


def test_a_tick_that_follows_the_return_of_a_client_does_nothing(log: MqttMachine) -> None:
    epoch = log.open(expiry_s=1, will_delay_s=1).epoch
    log.update(CloseSession(epoch, with_will=True))
    log.duty("tick", 0, [epoch])
    session = log.open(node=N2, expiry_s=0xFFFF_FFFF)
    log.duty("tick", 5_000, [epoch])
    assert log.mqtt.named("", "c") == session and session.expiry_s == EXPIRY_S_MAX and not log.mqtt.wills.terms


@pytest.mark.parametrize(
    ("handling", "owed"), [(0, [(1, ""), (2, "")]), (1, [(1, ""), (1, "k")]), (2, [(0, None)] * 2)]
)
def test_subscribing_again_keeps_the_backlog(log: MqttMachine, handling: int, owed: list) -> None:
    session, found = log.open(), []
    for qos in (1, 2):
        log.change(session, batch=batch(), retained_sent=[("a", 1, "k")])
        session = log.change(session, subscribe=[NewSubscription("a", qos, retain_handling=handling)])
        (one,) = session.subscriptions
        assert (one.qos, one.since, session.position) == (qos, 1, 1)
        found.append((one.retained_seq, one.retained_after))
    assert found == owed


def test_an_ended_subscription_stays_until_the_position_passes_it(log: MqttMachine) -> None:
    session = log.change(log.open(), subscribe=[NewSubscription("a", 1)])
    for _ in range(3):
        log.change(session, batch=batch())
    session = log.change(session, unsubscribe=[("a", 2)], subscribe=[NewSubscription("a", 1)], position=1)
    assert [(one.since, one.until) for one in session.subscriptions] == [(0, 2), (3, None)]
    assert [one.since for one in log.change(session, position=2).subscriptions] == [3]
    assert [log.change(session, position=seq).position for seq in (1, 99)] == [2, 3]


def test_no_qos_2_delivery_is_begun_twice_but_a_retained_one_may_be_old(log: MqttMachine) -> None:
    session = log.change(log.open(), begun=[OutboundPacket(40_000, 5)])
    session = log.change(session, delivered=[40_000], begun=[OutboundPacket(40_001, 2, "lamp")])
    assert session.outbound == ((40_000, 5, "", True), (40_001, 2, "lamp", False))
    with pytest.raises(BadRequest, match="has reached seq 5"):
        log.change(session, completed=[40_000], begun=[OutboundPacket(40_000, 5)])


def test_the_group_of_a_shared_subscription_goes_with_its_last_subscriber(log: MqttMachine) -> None:
    first, second = (log.change(log.open(name), subscribe=[SHARED]) for name in "ab")
    log.change(first, unsubscribe=[(SHARED.filter, 0)])
    log.update(CloseSession(second.epoch, False))
    assert log.machine.groups.table["g"].settings.max_deliver == 0
    log.open("b", clean=True)
    assert not log.machine.groups.table


def test_an_expired_retained_message_is_deleted_only_if_nobody_has_replaced_it(log: MqttMachine) -> None:
    log.change(log.open(), batch=retained(b"lamp", b"old"))
    log.apply(KIND_BATCH, retained(b"lamp", b"new, from a native client"))
    results = [log.duty("expire", "lamp", seq, batch=retained(b"lamp", b"")) for seq in (1, 2)]
    assert [type(one) for one in results] == [Lost, Stored]


@pytest.mark.parametrize(
    ("module", "limit", "add"),
    [
        (mqtt_sessions, "SESSIONS_MAX", lambda log, name: log.open(name, owner=name)),
        (mqtt_sessions, "EARLY_USER_SESSIONS_MAX", lambda log, name: log.open(name)),
        (mqtt_sessions, "ALL_SUBSCRIPTIONS_MAX", lambda log, name: log.change(log.open(name), subscribe=[SHARED])),
        (
            mqtt_sessions,
            "SHARED_GROUPS_MAX",
            lambda log, name: log.change(log.open(name), subscribe=[SHARED._replace(group=name)]),
        ),
        (
            mqtt_sessions,
            "EARLY_SUBSCRIPTIONS_MAX",
            lambda log, name: log.change(log.open(), subscribe=[NewSubscription(name, 0)]),
        ),
        (
            mqtt_updates,
            "PACKET_IDS_MAX",
            lambda log, name: log.change(log.open(), released=[ord(name)], received=[ord(name)]),
        ),
    ],
    ids=lambda one: one if isinstance(one, str) else "",
)
def test_a_limit_refuses_what_is_new_and_nothing_else(log: MqttMachine, monkeypatch, module, limit: str, add) -> None:
    monkeypatch.setattr(module, limit, 2)
    for name in "abab":
        add(log, name)
    with pytest.raises(Busy):
        add(log, "d")


def subscribed(log: MqttMachine, session, numbers: range):
    return log.change(session, subscribe=[NewSubscription(f"t/{number}", 1) for number in numbers])


def test_a_change_of_a_large_session_writes_and_returns_only_what_it_names() -> None:
    log = MqttMachine(MQTT_SIZES_SINCE)
    session = subscribed(log, log.open(), range(2_000))
    log.restarted()
    log.mqtt.watched = N1
    log.change(session, subscribe=[NewSubscription("new", 1)], unsubscribe=[("t/7", 0)])
    ((_, result),) = log.mqtt.events
    assert [one.filter for one in result.session.subscriptions] == ["new"]
    assert sum(len(key) + len(row or b"") for key, row in log.machine.take_checkpoint().rows.items()) < 300


def test_the_subscriptions_of_an_earlier_level_get_their_rows_with_their_first_change(log: MqttMachine) -> None:
    def rows() -> int:
        assert fingerprint(log.restarted()) == fingerprint(log.machine)
        return sum(key.startswith(b"xf") for key in log.rows)

    session = subscribed(log, log.open(), range(256))
    with pytest.raises(Busy, match="at most 256"):
        subscribed(log, session, range(257))
    log.apply(KIND_LEVEL, encode_level(MQTT_SIZES_SINCE, "test"))
    session = log.open()
    assert rows() == 0 and len(session.subscriptions) == 256
    subscribed(log, session, range(256, 257))
    assert rows() == 257
    log.open(clean=True)
    assert rows() == 0 and not log.mqtt.table.subscriptions


def test_a_user_has_only_its_share_as_a_limit_of_sessions(monkeypatch) -> None:
    monkeypatch.setattr(mqtt_sessions, "EARLY_USER_SESSIONS_MAX", 2)
    monkeypatch.setattr(mqtt_sessions, "SESSIONS_MAX", 8)
    log = MqttMachine(MQTT_SIZES_SINCE)
    for name in "abcd":
        log.open(name, owner="token:k:fleet")
    with pytest.raises(Busy, match="has its share"):
        log.open("e", owner="token:k:fleet")


def test_one_command_of_the_leader_takes_few_large_sessions(monkeypatch) -> None:
    monkeypatch.setattr("lanyinglog.machine.mqtt.table.ENDED_SUBSCRIPTIONS_MAX", 10)
    log = MqttMachine(MQTT_SIZES_SINCE)
    epochs = [subscribed(log, log.open(name), range(6)).epoch for name in "abc"]
    left = iter(epochs)
    assert [log.mqtt.table.for_one_command(left, 512) for _ in range(2)] == [epochs[:2], epochs[2:]]


def test_wills_have_a_limit_together(log: MqttMachine, monkeypatch) -> None:
    monkeypatch.setattr(mqtt_sessions, "ALL_WILLS_BYTES_MAX", len(batch(b"will")))
    for _ in range(2):
        log.open(will_delay_s=5)
    with pytest.raises(Busy):
        log.open("other", will_delay_s=5)


def _random_command(log: MqttMachine, rng: random.Random) -> tuple[int, bytes]:
    def some(make):
        return [make() for _ in range(rng.choice((0, 0, 0, 1, 2)))]

    def small():
        return rng.randint(1, 4)

    node = rng.choice(("n1", "n2"))
    known = log.mqtt.incarnation_of(node)
    epoch, seq = rng.choice([1, *log.mqtt.table.by_epoch]), max(0, log.machine.last_seq + 1 - small())
    if not known.is_alive:
        return KIND_MQTT_DUTY, encode_duty("begin", node, known.id, rng.getrandbits(60) + 1)
    if rng.random() < 0.25:
        return KIND_MQTT_DUTY, rng.choice(
            [
                *[encode_duty("tick", log.mqtt.clock_ms + 500, list(log.mqtt.table.by_epoch))] * 6,
                encode_duty("will", rng.choice([1, *log.mqtt.wills.terms]), batch=batch()),
                encode_duty("end", known.id),
                encode_duty("remove", [epoch]),
            ]
        )
    will = rng.choice((None, SessionWill(batch(), rng.randrange(3))))
    change = SessionUpdate(
        epoch,
        rng.choice((b"", batch(), retained(b"k", b"v"))),
        seq,
        some(lambda: (rng.choice(("a", "b", SHARED.filter)), seq + 2)),
        some(lambda: ("a", seq, rng.choice((None, "k")))),
        some(lambda: rng.choice((SHARED, NewSubscription(rng.choice("ab"), 1)))),
        *(some(small) for _ in range(4)),
        some(lambda: OutboundPacket(small(), seq)),
    )
    opening = OpenSession(rng.choice("xy"), rng.choice("abc"), rng.random() < 0.2, rng.randrange(5), will)
    update = rng.choice((change, change, change, change, opening, CloseSession(epoch, rng.random() < 0.5, seq, seq)))
    return KIND_MQTT_UPDATE, encode_update(known.id, known.number + 1, update)


@pytest.mark.parametrize("seed", range(4))
def test_any_commands_leave_a_state_that_a_restart_finds_again(log: MqttMachine, seed: int) -> None:
    """A fifth of them are damaged, and must not raise."""
    rng = random.Random(seed)
    for step in range(40):
        if step == 10 * seed:
            log.apply(KIND_LEVEL, encode_level(MQTT_SIZES_SINCE, "test"))
        twin = log.restarted()
        for _ in range(15):
            kind, body = _random_command(log, rng)
            if rng.random() < 0.2:
                at = rng.randrange(min(len(body), 70))
                body = body[:at] + rng.randbytes(1) + body[at + 1 :]
            log.apply(kind, body)
            assert twin.apply(log.machine.applied, log.entry).record == log.applied.record
            assert locate_runs(log.entry, log.applied.record) == log.applied.runs
        assert fingerprint(twin) == fingerprint(log.machine)
    assert log.machine.last_seq > 20


def test_edges_and_positions_in_other_logs_survive_a_restart():
    state, edge = MqttMachine(level=12), 103
    route = LogRoute("a", "00" * 8, ("a.>",), nodes=("n1",), port_offset=1000)
    state.apply(KIND_LOGS, encode_logs("prepare", route.id, route.filters))
    state.apply(KIND_LOGS, encode_create([route], {}, follows_cluster=True))
    state.duty("begin_edge", "e1", edge)
    position, removed = LogPosition(route.id, 7, 5, 6, (("a/x", 9),)), LogPosition("ff" * 8, 7, 5)
    session = state.change(state.open(node=edge), subscribe=[NewSubscription("a/x", 1)], logs=[position, removed])
    assert session.logs == (position,)
    assert isinstance(state.update(SessionUpdate(session.epoch, batch(topic="a.x")), edge), WrongLog)
    assert isinstance(state.update(OpenSession("", "w", True, 0, SessionWill(batch(topic="a.x"))), edge), WrongLog)
    restarted = state.restarted().mqtt
    assert restarted.named("", "c") == session
    assert (restarted.alive[edge], restarted.edges.by_id[edge].events) == (4, 4)
    assert restarted.edges.watch(edge, 3) is None and restarted.edges.watch(edge, 4) is not None


def test_what_is_acknowledged_beyond_the_position_is_stored_and_kept_from_earlier_edges():
    log, beyond = MqttMachine(13), Acknowledged("", 0, 3, pack_seqs([1]))
    session = log.open()
    log.change(session, subscribe=[NewSubscription("t", 1)])
    for _ in range(3):
        log.change(session, batch=batch())
    log.update(CloseSession(session.epoch, False, acknowledged=[beyond, beyond._replace(log="a removed log")]))
    assert log.restarted().mqtt.named("", "c").acknowledged == (beyond,)
    log.update(OpenSession("", "c", False, 60, keeps_acknowledged=True))
    assert log.mqtt.named("", "c").acknowledged == (beyond,)
    assert len(log.open().to_encode()) == 16  # the fields that they know


def test_the_outbox_and_the_starts_of_shared_subscriptions_survive_a_restart():
    state, route = MqttMachine(level=13), LogRoute("a", "00" * 8, ("a.>",), nodes=("n1",), port_offset=1000)
    state.apply(KIND_LOGS, encode_logs("prepare", route.id, route.filters))
    state.apply(KIND_LOGS, encode_create([route], {}, follows_cluster=True))
    session = state.change(state.open(), subscribe=[SHARED], logs=[LogPosition(route.id, 7, 5)])
    for topic in ("t", outbox_topic(route.id), outbox_topic(route.id)):
        state.change(session, batch=batch(topic=topic))
    forwarded = "forwarded", route.id, state.mqtt.outbox.of(route.id).since, 0, 2, False
    assert [type(state.duty(*forwarded)) for _ in range(2)] == [Stored, Lost]
    restarted = state.restarted().mqtt
    assert (restarted.outbox.by_log, restarted.outbox.held_seq) == (state.mqtt.outbox.by_log, 3)
    assert restarted.shared_starts == {SHARED.group: {route.id: 5}}

    state.change(session, unsubscribe=[(SHARED.filter, 0)])
    state.apply(KIND_LOGS, encode_logs("remove", "a", route.id))
    restarted = state.restarted().mqtt
    assert restarted.outbox.by_log == restarted.shared_starts == {}
