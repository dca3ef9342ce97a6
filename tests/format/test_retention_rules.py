"""Which rule decides for a topic, and what a reader is told, compared with trying every topic."""

from itertools import product

import pytest
from hypothesis import given
from hypothesis import strategies as st

from lanyinglog.errors import Trimmed
from lanyinglog.format.retention_rules import ANY_EXPIRY, Rules, TopicRule, contains, overlaps
from lanyinglog.format.topics import matcher

FIRST_TOKENS = ["a", "b", "$push", "_reply"]
TOPICS = [
    ".".join((first, *rest))
    for first in (*FIRST_TOKENS, "z")
    for length in range(4)
    for rest in product("abz", repeat=length)
]
FILTERS = st.builds(
    lambda first, rest, end: ".".join((first, *rest, *end)),
    st.sampled_from([*FIRST_TOKENS, "*"]),
    st.lists(st.sampled_from("ab*"), max_size=2),
    st.sampled_from([(), (">",)]),
) | st.just(">")
SHOP = Rules(
    [TopicRule(">", 60, 30), TopicRule("orders.>", None), TopicRule("chat.>", 10, 50), TopicRule("chat.help.>", 20, 40)]
)


def read_with(pattern):
    return set(filter(matcher([pattern]), TOPICS))


def ruled_by(rule):
    return set(TOPICS) if rule == ">" else read_with(rule)


@given(FILTERS, FILTERS)
def test_filters_overlap_and_contain_each_other_as_their_topics_do(rule, pattern):
    assert overlaps(rule, pattern) == bool(ruled_by(rule) & read_with(pattern))
    assert {topic for topic in TOPICS if contains(rule, topic)} == ruled_by(rule)
    if contains(rule, pattern):
        assert ruled_by(pattern) <= ruled_by(rule)


@given(st.lists(st.tuples(FILTERS, st.integers(0, 9)), max_size=6), st.lists(FILTERS, min_size=1, max_size=3))
def test_the_watermark_of_each_topic_of_a_reader_is_between_its_floor_and_its_ceiling(wanted, filters):
    rules = Rules()
    for topics, watermark in wanted:
        others = [rule.topics for rule in rules if overlaps(rule.topics, topics)]
        if all(contains(other, topics) or contains(topics, other) for other in others):
            rules = rules.with_rule(TopicRule(topics, 1, watermark))
    floor, ceiling = rules.expiry(filters)
    assert all(floor <= rules.watermark_of(topic) <= ceiling for topic in filter(matcher(filters), TOPICS))


def test_the_narrowest_rule_decides():
    topics = ["orders.eu", "chat.7b", "chat.help.anna", "ticks", "$push.notify"]
    assert list(map(SHOP.watermark_of, topics)) == [0, 50, 40, 30, 30]


@pytest.mark.parametrize(
    ("filters", "after", "accepted"),
    [(["orders.>"], 0, 0), (["chat.>"], 50, 0), (["chat.help.*"], 40, 0), ([">"], 0, 50), (["chat.>"], 0, ANY_EXPIRY)],
)
def test_a_reader_that_misses_nothing_or_accepts_it_is_not_stopped(filters, after, accepted):
    assert SHOP.check_read(filters, after=after, accepted=accepted) is None


@pytest.mark.parametrize(
    ("filters", "after", "hint"),
    [(["chat.7b"], 0, "51"), (["chat.>"], 0, "41"), (["chat.>"], 40, None), (["chat.7b", "orders.>"], 0, None)],
)
def test_a_hint_never_jumps_over_messages_that_remain(filters, after, hint):
    with pytest.raises(Trimmed) as raised:
        SHOP.check_read(filters, after=after, accepted=0)
    assert raised.value.hint == hint


def test_a_reader_below_its_floor_is_stopped_although_it_has_accepted_that_seq():
    with pytest.raises(Trimmed) as raised:
        SHOP.check_read(["chat.>"], after=10, accepted=50)
    assert raised.value.hint == "41"
