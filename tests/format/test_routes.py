"""Routes: each topic has one log, and a filter names exactly the logs that can have its topics."""

from __future__ import annotations

from itertools import product

import pytest

from lanyinglog.errors import BadRequest, ProtocolError, WrongLog
from lanyinglog.format.routes import NO_ROUTES, LogRoute, Routes, check_log_name, check_route_filters, overlap, part_of
from lanyinglog.format.topics import matcher

ROUTES = Routes(
    [
        LogRoute("quotes", "01", ("quotes.>", "fx")),
        *(LogRoute(f"inbox.{part}", f"1{part}", ("user.*", "user.*.>"), part, 2) for part in range(2)),
        LogRoute("eu", "02", ("orders.*.eu",)),
    ],
    version=9,
)
TOKENS = ("quotes", "fx", "user", "orders", "eu", "anna", "bob")
TOPICS = [".".join(tokens) for length in range(1, 5) for tokens in product(TOKENS, repeat=length)]


def test_the_part_is_the_crc32c_of_the_token() -> None:
    """Other clients compute it too, and it decides where stored messages are."""
    assert part_of("123456789", 31) == 0xE3069283 % 31
    assert {ROUTES.log_of(f"user.{name}") for name in TOKENS} == {"inbox.0", "inbox.1"}
    assert all(ROUTES.log_of(f"user.{name}") == ROUTES.log_of(f"user.{name}.a.b") for name in TOKENS)


@pytest.mark.parametrize(
    ("topic", "log"),
    [("quotes.eur", "quotes"), ("quotes", "main"), ("fx", "quotes"), ("fx.a", "main"), ("orders.1.eu", "eu"),
     ("orders.1.us", "main"), ("$table.quotes", "main"), ("$dead.billing", "main")],
)  # fmt: skip
def test_a_topic_is_in_the_log_that_matches_it_or_in_main(topic: str, log: str) -> None:
    assert (ROUTES.log_of(topic), NO_ROUTES.log_of(topic)) == (log, "main")


def test_the_logs_of_a_filter_are_those_of_its_topics() -> None:
    logs = {topic: ROUTES.log_of(topic) for topic in TOPICS}
    tokens = ("quotes", "fx", "user", "orders", "eu", "*")
    for start in (start for length in range(3) for start in product(tokens, repeat=length)):
        for pattern in (".".join((*start, last)) for last in (*tokens, ">")):
            found = {logs[topic] for topic in filter(matcher([pattern]), TOPICS)}
            assert set(ROUTES.logs_of([pattern])) == found, pattern


def test_filters_overlap_if_a_topic_matches_both() -> None:
    patterns = ["user", "user.*", "user.>", "user.*.>", "user.anna", "*.eu", "*.*.eu", ">", "fx.*"]
    topics = {pattern: set(filter(matcher([pattern]), TOPICS)) for pattern in patterns}
    for one, other in product(patterns, repeat=2):
        assert overlap(one, other) == bool(topics[one] & topics[other])


def test_a_batch_or_group_over_two_logs_is_refused_with_both_names() -> None:
    assert ROUTES.log_of_batch(["quotes.a", "fx"]) == ROUTES.log_of_group("g", ["quotes.>", "$dead.g"]) == "quotes"
    with pytest.raises(BadRequest, match=r"log quotes .* log main"):
        ROUTES.log_of_batch(["quotes.a", "orders"])
    with pytest.raises(BadRequest, match="main and eu"):
        ROUTES.log_of_group("g", ["orders.>"])


def test_a_reader_is_refused_only_by_a_log_that_can_have_nothing_for_it() -> None:
    ROUTES.check_reader("main", ["orders.>"])
    ROUTES.check_reader("quotes", ["$dead.billing"])
    with pytest.raises(WrongLog) as caught:
        ROUTES.check_reader("main", ["quotes.*"])
    assert caught.value.hint == "quotes"


@pytest.mark.parametrize("name", ["main", "", "Quotes", "a.0", "../a", "a~1", "0a", "a" * 33, "a\n"])
def test_a_name_that_is_no_plain_directory_name_is_refused(name: str) -> None:
    with pytest.raises(BadRequest):
        check_log_name(name)


@pytest.mark.parametrize(
    ("filters", "parts", "why"),
    [([">"], 1, "begin with a name"), (["$dead.x"], 1, "stay in main"), (["a.>"], 2, r"has no \*"),
     (["a.*.b", "a.b.*"], 2, "two parts"), ([], 1, "1 to 16"), (["a..b"], 1, "empty")],
)  # fmt: skip
def test_filters_that_can_not_be_routed_are_refused(filters: list[str], parts: int, why: str) -> None:
    with pytest.raises(BadRequest, match=why):
        check_route_filters(filters, parts)


def test_routes_survive_the_wire_and_malformed_ones_are_not_believed() -> None:
    answer = ROUTES.as_dict()
    assert Routes.of(answer) == ROUTES != Routes(ROUTES, version=10)
    first, *others = answer["logs"]
    for rows in (None, [1], [{}], [first | {"name": "../x"}], [first | {"parts": "2"}], others[1:]):
        with pytest.raises(ProtocolError):
            Routes.of({"version": 1, "logs": rows})
