"""Filters of a key allow exactly what they match, each user for himself."""

from __future__ import annotations

from dataclasses import replace

import pytest
from hypothesis import example, given
from hypothesis import strategies as st
from support.access.room_members import is_allowed, member_of_7b, rights

from lanyinglog.access.memberships import ListedRooms
from lanyinglog.access.rights import ALL, ANYONE, OPEN, Rights, Token, is_for_end_users
from lanyinglog.errors import BadTopic, Forbidden
from lanyinglog.format.rooms import ROOMS_TABLE, membership_keys, room_prefix
from lanyinglog.format.topics import covers, matcher, topic_token
from lanyinglog.machine.tokens.key import Key
from lanyinglog.wire.operations import Right

TOKENS = st.sampled_from(["a", "$sys", "$a"])
TOPICS = st.lists(TOKENS, min_size=1, max_size=3).map(".".join)
FILTERS = st.builds(
    lambda tokens, end: ".".join(tokens + end),
    st.lists(st.sampled_from(["a", "$sys", "$a", "*"]), min_size=1, max_size=3),
    st.sampled_from([[], [">"]]),
) | st.just(">")


@given(FILTERS, FILTERS, TOPICS)
@example(">", "$a", "$a")
@example(">", "$sys", "$sys")
@example("a.>", "a", "a")
def test_a_filter_covers_another_one_only_if_it_matches_all_that_this_matches(
    allowed: str, asked: str, topic: str
) -> None:
    if covers(allowed, asked) and matcher([asked])(topic):
        assert matcher([allowed])(topic)
    assert covers(allowed, topic) == matcher([allowed])(topic)


@pytest.mark.parametrize(
    ("allowed", "asked", "does"),
    [
        (">", "a.>", True),
        ("a.>", ">", False),
        ("a.*", "a.>", False),
        ("a.*", "a.*", True),
        ("*.b", "a.b", True),
        ("a.b", "a.*", False),
        ("a.>", "a.*.c", True),
    ],
)
def test_some_filters_cover_others(allowed: str, asked: str, does: bool) -> None:
    assert covers(allowed, asked) is does


@given(st.text(min_size=1, max_size=20), st.text(min_size=1, max_size=20))
@example("a.b", "a%2Eb")
@example("*", ">")
def test_each_user_has_a_token_of_a_topic_alone(one: str, other: str) -> None:
    try:
        first, second = topic_token(one), topic_token(other)
    except BadTopic:
        return  # no token can have half of a surrogate pair
    assert (first == second) == (one == other)
    assert matcher(["user.*.inbox"])(f"user.{first}.inbox")


def test_a_user_has_a_channel_alone() -> None:
    anna = rights("anna.*", Key("public", subscribe=("user.{sub}.>", "news"), publish=("chat.{sub}",)))
    anna.check_subscribe(["user.anna%2E%2A.inbox", "news"])
    anna.check_publish(["chat.anna%2E%2A"])
    for asked in ("user.bob.inbox", "user.>", "user.anna.inbox", ">", "user.*.inbox"):
        with pytest.raises(Forbidden, match=r"allowed: user\.anna%2E%2A\.>, news"):
            anna.check_subscribe(["news", asked])
    with pytest.raises(Forbidden, match="publish"):
        anna.check_publish(["chat.bob"])


def test_a_token_narrows_and_never_widens() -> None:
    key = Key("public", subscribe=("orders.>",), publish=("orders.eu",))
    narrow = rights("till", key, subscribe=("orders.eu.>", "salaries"), publish=())
    assert narrow.subscribe == ["orders.eu.>"]
    assert narrow.publish == []


def test_a_token_that_asks_for_more_than_its_key_allows_gets_what_both_allow() -> None:
    """It got nothing of such a filter. So users lost all topics when their key lost one."""
    key = Key("public", subscribe=("user.{sub}.inbox", "news"), publish=("a.>",))
    anna = rights("anna", key, subscribe=("user.>", "$sys.access"), publish=("a.>", ">"))
    assert anna.subscribe == ["user.anna.inbox"]
    assert anna.publish == ["a.>"]


def test_each_administrative_operation_needs_its_right() -> None:
    nobody, watcher = Rights(), Rights(watch=True)
    with pytest.raises(Forbidden, match="--watch"):
        nobody.check(Right.WATCH)
    watcher.check(Right.WATCH)
    for one in (watcher, OPEN):
        with pytest.raises(Forbidden, match="--admin"):
            one.check(Right.ADMIN)
    Rights(admin=True).check(Right.ADMIN)


def test_a_read_only_client_can_cause_no_write() -> None:
    """Everybody could have messages cancelled that do not exist, and each time the log grew."""
    with pytest.raises(Forbidden, match="--publish"):
        Rights(subscribe=["a"], watch=True).check(Right.PUBLISH)
    for one in (OPEN, Rights(publish=["a"])):
        one.check(Right.PUBLISH)


def test_no_wildcard_covers_what_belongs_to_push() -> None:
    rights = Rights(publish=[">"], subscribe=[">", "$push.notify"], groups=[">"], table_read=[">"], admin=True)
    with pytest.raises(Forbidden):
        rights.check_publish(["$push.notify"])
    with pytest.raises(Forbidden):
        rights.check_subscribe(["$push.receipts"])
    with pytest.raises(Forbidden, match="work in group"):
        rights.check_group("push.planner", ["$push.notify"])
    for name in ("webhook.billing", "push.planner", "push.send.apns.bulk"):
        with pytest.raises(Forbidden, match="work in group"):
            rights.check_group(name, ["$push.notify" if name == "webhook.billing" else "orders"])
    rights.check_group("push.emails", ["emails"])  # an application's own group, from before there was a pusher
    named = Rights(publish=["$push.>"], subscribe=["$push.>"], groups=["push.>"])
    named.check_publish(["$push.notify"])
    named.check_group("push.planner", ["$push.notify"])


@pytest.mark.parametrize("rights", [OPEN, Rights(table_read=["push.>"], table_write=["push.>"], admin=True)])
def test_secrets_need_full_rights(rights: Rights) -> None:
    checks = [
        lambda rights: rights.readable_keys("push.secrets"),
        lambda rights: rights.check_table_read("push.secrets", [b"a"]),
        lambda rights: rights.check_table_write("push.secrets", [b"a"]),
        *(lambda rights, one=one: rights.check_subscribe([f"$table.{one}"]) for one in ("push.secrets", "push.*", ">")),
    ]
    for check in checks:
        check(ALL)
        with pytest.raises(Forbidden, match="full rights"):
            check(rights)
    rights.check_subscribe(["$table.push.status"])


@pytest.mark.parametrize(
    ("key", "claims", "has_share", "may_hold"),
    [
        ({"groups": ("billing",)}, {}, True, True),
        ({"groups": ("billing",), "backend": False}, {}, True, False),
        ({"groups": (">",)}, {"groups": ("anna",)}, True, False),
        ({"groups": ("team",), "subscribe": ("user.{sub}",)}, {}, True, False),
        ({"groups": ("team",), "push": True}, {}, True, False),
        ({"groups": ("{sub}",), "backend": True}, {}, False, True),
        ({"groups": ("{sub}",), "admin": True}, {}, False, True),
    ],
)
def test_end_users_have_a_share_and_may_not_hold_back_retention(key, claims, has_share, may_hold) -> None:
    rights = Rights.of(Token("web", "anna", 0, 0, **claims), Key("public", **key))
    assert rights.creator == ("token:web:anna" if has_share else "", may_hold)


def test_a_right_to_the_users_of_push_covers_the_steps_that_were_kept_there():
    rights = Rights(user="support", table_read=("push.users:anna",))
    rights.check_table_read("push.steps", [b"anna.18f47d5f6b1b8006"])
    for table, key in (("push.steps", b"bob.18f47d5f6b1b8006"), ("push.inbox", b"anna.18f47d5f6b1b8006")):
        with pytest.raises(Forbidden):
            rights.check_table_read(table, [key])
    with pytest.raises(Forbidden):
        rights.check_table_write("push.steps", [b"anna.18f47d5f6b1b8006"])


@pytest.mark.parametrize(
    ("check", "allowed", "forbidden"),
    [
        (Rights.check_publish, (["asks.7b"],), (["news.7b"],)),
        (Rights.check_subscribe, (["news.7b"],), (["asks.7b"],)),
        (Rights.readable_keys, ("scores", b"7b"), ("votes",)),
        (Rights.check_table_read, ("scores", [b"7b"]), ("scores", [b"8a"])),
        (Rights.check_table_write, ("votes", [b"7b"]), ("scores", [b"7b"])),
    ],
)
def test_a_right_in_a_room_gives_no_other_kind_of_right(check, allowed, forbidden) -> None:
    assert is_allowed(check, member_of_7b(), *allowed) and not is_allowed(check, member_of_7b(), *forbidden)


@pytest.mark.parametrize(
    ("kind", "in_own", "in_any"), [("subscribe", "news.7b", "news.*"), ("table_read", "scores:7b", "scores")]
)
def test_rights_in_rooms_are_listed_by_kind(kind: str, in_own: str, in_any: str) -> None:
    assert (member_of_7b().in_own_rooms(kind), member_of_7b().in_any_room(kind)) == ([in_own], [in_any])


def test_a_user_reads_no_membership_of_others_in_other_rooms() -> None:
    for key in (*membership_keys("8a", "anna"), *membership_keys("8a", "eve"), "damaged"):
        assert not is_allowed(member_of_7b().check_table_read, ROOMS_TABLE, [key.encode()])


@pytest.mark.parametrize(
    ("options", "named"),
    [
        ({}, ["room.7b"]),
        ({"presence": ("lobby",)}, ["lobby"]),
        ({"presence": ()}, []),
        ({"backend": True}, ["lobby", "room.7b"]),
        ({"admin": True}, ["lobby", "room.7b"]),
    ],
)
def test_an_end_user_sees_names_only_in_rooms_unless_the_key_says_where(options, named) -> None:
    key = Key("public", subscribe=("lobby", "room.{room}"), publish=("room.{room}",), rooms=True, **options)
    anna = replace(rights("anna", key), rooms=ListedRooms({"7b": ""}))
    assert [topic for topic in ("lobby", "room.7b", "room.8a") if is_allowed(anna.check_presence, topic)] == named


def test_who_subscribes_is_hidden_from_anonymous_clients_and_where_the_key_says_so() -> None:
    key = Key("public", subscribe=("a", "b"))
    assert not rights("anna", key).may_see_names("a") and not Rights.of(ANYONE, key).may_see_names("a")
    assert [is_allowed(Rights(subscribe=["a", "b"], presence=["a"]).check_presence, one) for one in "ab"] == [
        True,
        False,
    ]


def test_anonymous_clients_may_not_hold_back_retention_and_backends_are_no_end_users() -> None:
    assert not Rights.of(ANYONE, Key("public")).may_hold
    assert not any(is_for_end_users(Key("public", push=True, **{flag: True})) for flag in ("admin", "backend"))


def test_the_size_of_a_table_is_for_operators_and_those_who_may_read_all_of_it() -> None:
    assert all(one.may_list("t") for one in (Rights(watch=True), Rights(admin=True), Rights(table_read=["t"])))
    assert not any(one.may_list("t") for one in (Rights(), Rights(table_read=["t:anna"])))


def test_an_open_node_allows_the_console() -> None:
    assert is_allowed(OPEN.check_campaigns) and not is_allowed(Rights(watch=True).check_campaigns)


@pytest.mark.parametrize(
    ("more", "listed", "present"),
    [
        ({}, [], []),
        ({"publish": ("feedback.{sub}",)}, [], []),
        ({"publish": ("room.{room:teacher}",)}, ["7b", "8a"], ["7b", "8a"]),
        ({"table_write": ("boards:{room}",)}, ["7b", "8a"], ["7b", "8a"]),
        ({"table_write": ("push.rooms:{room:teacher}",)}, ["8a"], []),
        ({"presence": ("room.{room}",)}, ["7b", "8a"], ["7b", "8a"]),
        ({"presence": ("room.{room:teacher}",)}, ["8a"], ["8a"]),
        ({"presence": ("room.7b",)}, ["7b"], ["7b"]),
        ({"presence": (), "publish": ("room.{room}",)}, [], []),
        ({"backend": True}, ["7b", "8a"], ["7b", "8a"]),
    ],
)
def test_members_see_each_other_only_if_their_key_writes_in_rooms_or_says_so(more, listed, present):
    key = Key("public", subscribe=("room.{room}",), rooms=True, **more)
    roles = {"7b": "", "8a": "teacher"}
    anna = replace(rights("anna", key), rooms=ListedRooms(roles))
    assert [room for room in roles if is_allowed(anna.check_presence, f"room.{room}")] == present
    for room in roles:
        others, own = (membership_keys(room, user)[1].encode() for user in ("ben", "anna"))
        assert anna.readable_keys(ROOMS_TABLE).has(others) == (room in listed)
        assert is_allowed(anna.check_table_read, ROOMS_TABLE, [others]) == (room in listed)
        assert is_allowed(anna.check_table_read, ROOMS_TABLE, [own])


def test_the_refusal_of_a_list_of_members_names_the_option():
    anna = rights("anna", Key("public", subscribe=("room.{room}",), rooms=True))
    with pytest.raises(Forbidden, match="members of '7b': that requires a signing key with --presence"):
        replace(anna, rooms=ListedRooms({"7b": ""})).readable_keys(ROOMS_TABLE, room_prefix("7b").encode())
