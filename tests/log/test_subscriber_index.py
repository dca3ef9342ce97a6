"""Subscribers are found by topic. The answers are the same as from comparing each filter with it."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from lanyinglog.format.topics import check_filter, covers, matcher
from lanyinglog.log.subscriber_index import SubscriberIndex

TOPICS = st.lists(st.sampled_from("abc"), min_size=1, max_size=4).map(".".join) | st.sampled_from(
    ["$sys", "$sys.a", "$b", "$b.a"]
)
FILTERS = st.one_of(
    TOPICS,
    st.builds(
        lambda tokens, end: ".".join([*tokens, *end]) or ">",
        st.lists(st.sampled_from("abc*"), max_size=4),
        st.sampled_from([(), (">",)]),
    ),
    st.just("$sys.>"),
)


@given(
    wants=st.lists(st.lists(FILTERS, min_size=1, max_size=3), max_size=12),
    leaves=st.sets(st.integers(0, 11)),
    topics=st.lists(TOPICS, min_size=1, max_size=3),
)
def test_it_names_those_whose_filters_match(wants: list[list[str]], leaves: set[int], topics: list[str]) -> None:
    index: SubscriberIndex[int] = SubscriberIndex()
    for who, filters in enumerate(wants):
        index.add(who, map(check_filter, filters))
    for who in leaves & set(range(len(wants))):
        index.discard(who, wants[who])
    expected = {
        who
        for who, filters in enumerate(wants)
        if who not in leaves and (">" in filters or any(map(matcher(filters), topics)))
    }
    assert set(index.among(topics)) == expected
    for who, matched in index.among(topics).items():
        assert matched == [topic for topic in topics if ">" in wants[who] or matcher(wants[who])(topic)]


def test_removed_subscribers_leave_nothing_behind() -> None:
    index: SubscriberIndex[str] = SubscriberIndex()
    filters = ["a.b", "a.*", "a.*.c.>", ">"]
    for who in ("anna", "bob"):
        index.add(who, filters)
    for who in ("anna", "bob", "nobody"):
        index.discard(who, filters)
    assert not index._exact and not index._root.branches


@given(st.lists(FILTERS | st.just("$sys.*"), max_size=5), st.lists(TOPICS, min_size=9, max_size=9))
def test_several_filters_match_what_one_of_them_covers(filters: list[str], topics: list[str]) -> None:
    for topic in topics:
        assert matcher(filters)(topic) == any(covers(one, topic) for one in filters)
