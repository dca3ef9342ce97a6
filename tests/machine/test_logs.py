"""The rows about logs: no topic ever has messages in two logs, whatever races with a creation."""

from __future__ import annotations

from itertools import count

import pytest
from support.encoded_runs import OutgoingMessage, encode_run

from lanyinglog.errors import BadRequest, UnknownLog, WrongLog
from lanyinglog.format.batch import encode_batch
from lanyinglog.format.conditions import Refusal, RefusalReason
from lanyinglog.format.results import Stored
from lanyinglog.format.routes import LOGS_MAX, LogRoute
from lanyinglog.machine import commands
from lanyinglog.machine.commands import KIND_BATCH, KIND_LEVEL, KIND_LOGS, encode_entry, join_transaction
from lanyinglog.machine.delayed import encode_delay
from lanyinglog.machine.feature_level import FeatureLevel, encode_level
from lanyinglog.machine.logs import ANNOUNCED_NS_MAX, encode_create, encode_logs, encode_restored
from lanyinglog.machine.refusals import RefusedBatch
from lanyinglog.machine.state_machine import Result, StateMachine
from lanyinglog.machine.tokens.access import encode_access
from lanyinglog.machine.transaction import Preconditions

_numbers = count(1)


def route(name: str, *filters: str, part: int = 0, parts: int = 1) -> LogRoute:
    number = next(_numbers)
    return LogRoute(name, f"{number:016x}", filters, part, parts, nodes=("n1", "n2"), port_offset=number)


def batch(*topics: str, producer: int = 0, number: int = 1) -> bytes:
    runs = [encode_run(topic, [OutgoingMessage(b"x")]) for topic in topics]
    return encode_batch((producer or next(_numbers)).to_bytes(16, "big"), number, runs)


class RestartingLog:
    """A state machine that restarts from its rows after each entry."""

    def __init__(self) -> None:
        self.machine, self.rows, self.timestamp = StateMachine(), {}, 1
        self.give(KIND_LEVEL, encode_level(FeatureLevel.KNOWN, "1.0"))

    def give(self, kind: int, body: bytes) -> Result:
        index = self.machine.applied + 1
        [result] = self.machine.apply(index, encode_entry(self.timestamp, [(kind, body)])).results
        self.rows |= self.machine.take_checkpoint().rows
        self.machine = StateMachine()
        self.machine.load(index, [(key, row) for key, row in self.rows.items() if row is not None])
        return result

    def do(self, action: str, *values: object) -> Result:
        return self.give(KIND_LOGS, encode_logs(action, *values))

    def prepare(self, new: LogRoute) -> None:
        assert isinstance(self.do("prepare", new.id, new.filters), Stored)

    def commit(self, *new: LogRoute) -> Result:
        return self.give(KIND_LOGS, encode_create(new, {"age_s": 60}, follows_cluster=True))

    def create(self, *new: LogRoute) -> Result:
        self.prepare(new[0])
        return self.commit(*new)

    @property
    def names(self) -> tuple[str, ...]:
        return self.machine.logs.routes.names


_WITH_A_KEY = Preconditions([], access=encode_access("set", "k", {"public": "p"}, [1])).encode()
WAYS_IN = {
    "a batch": lambda topic: (KIND_BATCH, batch("other", topic)),
    "a transaction": lambda topic: (commands.KIND_TRANSACTION, join_transaction(_WITH_A_KEY, batch(topic))),
    "a delayed batch": lambda topic: (commands.KIND_DELAY, encode_delay(500, next(_numbers), batch(topic))),
}


@pytest.mark.parametrize("way", WAYS_IN)
def test_a_message_that_races_with_a_route_is_kept_and_the_route_is_refused(way: str) -> None:
    log, quotes = RestartingLog(), route("quotes", "quotes.>")
    log.prepare(quotes)
    assert isinstance(log.give(*WAYS_IN[way]("quotes.eur")), Stored)
    refusal = log.commit(quotes)
    assert isinstance(refusal, BadRequest) and "'quotes.eur' has messages in main" in refusal.message
    assert log.names == ("main",)


@pytest.mark.parametrize("way", WAYS_IN)
def test_only_a_delayed_message_prevents_a_creation_that_purges(way: str) -> None:
    log, quotes = RestartingLog(), route("quotes", "quotes.>")
    log.do("prepare", quotes.id, quotes.filters, True)
    assert isinstance(log.give(*WAYS_IN[way]("quotes.eur")), Stored)
    assert isinstance(log.commit(quotes), BadRequest if way == "a delayed batch" else Stored)


@pytest.mark.parametrize("way", WAYS_IN)
def test_after_a_route_main_refuses_its_topics_and_names_the_log(way: str) -> None:
    log, quotes = RestartingLog(), route("quotes", "quotes.>")
    log.prepare(quotes)
    assert isinstance(log.give(*WAYS_IN[way]("orders.eu")), Stored)
    assert isinstance(log.commit(quotes), Stored)
    before = log.machine.last_seq, len(log.machine.delayed.sizes)
    refusal = log.give(*WAYS_IN[way]("quotes.eur"))
    assert isinstance(refusal, WrongLog) and refusal.hint == "quotes"
    assert (log.machine.last_seq, len(log.machine.delayed.sizes)) == before


def test_a_refusal_uses_up_no_batch_number_and_never_answers_a_stored_batch() -> None:
    log = RestartingLog()
    stored = log.give(KIND_BATCH, batch("quotes.eur", producer=1 << 40))  # and purged, as far as the leader can see
    log.create(route("quotes", "quotes.>"))
    again = log.give(KIND_BATCH, batch("quotes.eur", producer=1 << 40))
    assert isinstance(stored, Stored) and isinstance(again, Stored) and again.duplicate
    assert isinstance(log.give(KIND_BATCH, batch("quotes.eur", producer=1 << 40, number=2)), WrongLog)
    assert log.give(KIND_BATCH, batch("orders", producer=1 << 40, number=2)).first_seq == 2


def test_an_announcement_that_nobody_finishes_expires_and_can_not_be_finished_then() -> None:
    log, quotes = RestartingLog(), route("quotes", "quotes.>")
    log.prepare(quotes)
    log.timestamp += ANNOUNCED_NS_MAX + 1
    log.give(KIND_BATCH, batch("quotes.eur"))
    assert not log.machine.logs.is_active
    assert "took too long" in log.commit(quotes).message


def test_of_two_creations_with_overlapping_filters_one_succeeds() -> None:
    log, one, other = RestartingLog(), route("one", "a.*.c"), route("other", "a.b.>")
    log.prepare(one)
    log.prepare(other)
    assert isinstance(log.commit(other), Stored)
    assert "overlaps 'a.b.>' of the log other" in log.commit(one).message


def test_a_cluster_has_at_most_32_logs() -> None:
    log = RestartingLog()
    log.create(*(route(f"a.{part}", "a.*", part=part, parts=LOGS_MAX - 1) for part in range(LOGS_MAX - 1)))
    assert len(log.names) == 32
    assert "at most 32 logs" in log.create(route("b", "b")).message


def test_a_late_removal_leaves_a_newer_log_of_the_same_name() -> None:
    log, old, new = RestartingLog(), route("quotes", "quotes.>"), route("quotes", "quotes.>")
    log.create(old)
    log.do("remove", "quotes", old.id)
    assert isinstance(log.give(KIND_BATCH, batch("quotes.x")), Stored)
    log.create(new)
    assert isinstance(log.do("remove", "quotes", old.id), UnknownLog)
    assert (log.names, log.machine.logs.removed) == (("main", "quotes"), (old.id,))


def test_a_node_that_left_a_log_returns_only_after_a_restore() -> None:
    log = RestartingLog()
    log.create(route("quotes", "quotes.>"))
    with pytest.raises(BadRequest, match="n2 still runs quotes"):
        log.machine.logs.check_unused("n2")
    log.do("remove_node", "quotes", "n2")
    log.machine.logs.check_unused("n2")
    assert "can't return" in log.do("add_node", "quotes", "n2").message
    assert "the only node" in log.do("remove_node", "quotes", "n1").message
    log.give(KIND_LOGS, encode_restored({"quotes": ["n2", "m1"]}))
    table = log.machine.logs
    assert table.routes.get("quotes").nodes == table.foundings["quotes"].founders == ("m1", "n2")


def test_a_founded_log_takes_only_its_part_and_its_dead_letters() -> None:
    log, parts = RestartingLog(), [route(f"inbox.{part}", "user.*", part=part, parts=2).as_dict() for part in (0, 1)]
    log.do("found", "inbox.1", parts, {"age_s": 60})
    results = [log.give(KIND_BATCH, batch(topic)) for topic in ("$dead.g", "orders", *(f"user.{n}" for n in range(8)))]
    hints = [None if isinstance(result, Stored) else result.hint for result in results]
    assert hints[:2] == [None, "main"] and set(hints[2:]) == {None, "inbox.0"}
    assert isinstance(log.do("found", "inbox.0", parts, {}), BadRequest)
    assert (log.machine.logs.own, log.machine.log_start.retention.age_s) == ("inbox.1", 60)


@pytest.mark.parametrize(
    "body",
    [b"", encode_logs("sing"), encode_logs("create", [], {}, True), encode_logs("create", [7], {}, True),
     encode_logs("prepare", [], ["a"]), encode_logs("restored", 1), encode_logs("remove")],
)  # fmt: skip
def test_a_malformed_command_is_an_error_and_changes_nothing(body: bytes) -> None:
    log = RestartingLog()
    assert isinstance(log.give(KIND_LOGS, body), BadRequest)
    assert not any(key.startswith(b"l") for key in log.rows)


def test_a_refusal_yields_to_an_earlier_ack_and_to_the_route_of_its_topic() -> None:
    def refuse(topic: str, number: int) -> Result:
        refused = RefusedBatch(Refusal(RefusalReason.CHANGED, 0, 1), (7).to_bytes(16), number, "", topic, None)
        return log.give(commands.KIND_REFUSAL, refused.encode())

    log = RestartingLog()
    log.create(route("quotes", "quotes.>"))
    log.give(KIND_BATCH, batch("orders", producer=7))
    assert refuse("orders", 1).duplicate
    assert isinstance(refuse("quotes.eur", 2), WrongLog)
