"""Deleting needs a permission of its own, and a deletion is read by those who may read its message."""

from __future__ import annotations

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st
from support.access.room_members import is_allowed, rights
from support.session.tokens import PRIVATE, PUBLIC

from lanyinglog import sign_token
from lanyinglog.access import tokens
from lanyinglog.access.certificates import MARK, check_rule, rule_for_anyone
from lanyinglog.access.memberships import ListedRooms
from lanyinglog.access.rights import ALL, ANYONE, OPEN, Rights, Verifier
from lanyinglog.access.writes import check_write
from lanyinglog.errors import BadRequest, Forbidden, NotSent
from lanyinglog.format.reply_topics import new_reply_filters
from lanyinglog.machine.tokens.key import Key

CLASSROOM = Key(
    "public",
    subscribe=("room.{room}.>",),
    publish=("room.{room}.{sub}",),
    delete=("room.{room}.{sub}", "room.{room:teacher}.>", "notes.{sub}"),
    rooms=True,
)
FILTERS = st.sampled_from(
    [">", "a", "a.*", "*.b", "a.b", "$sys.>", "$sys.deleted.>", "$sys.deleted.a", "_reply.>", "_reply.anna"]
)


def in_7b(role="", **claims):
    return replace(rights("anna", CLASSROOM, **claims), rooms=ListedRooms({"7b": role}))


def may_delete(who, topic):
    return is_allowed(check_write, who, [f"$sys.deleted.{topic}"], (), ())


def test_no_other_permission_includes_it_but_full_ones_do():
    everything_else = Key("public", publish=(">", "$sys.>", "$sys.deleted.>"), subscribe=(">",), admin=True)
    assert not may_delete(rights("anna", everything_else), "trades")
    assert may_delete(ALL, "trades") and may_delete(OPEN, "trades")


def test_it_does_not_include_publishing():
    moderator = rights("anna", Key("public", delete=("chat.>",)))
    assert may_delete(moderator, "chat.7") and moderator.may_write
    assert not is_allowed(check_write, moderator, ["$sys.deleted.chat.7", "chat.7"], (), ())


@pytest.mark.parametrize(
    ("role", "allowed"),
    [("", ["room.7b.anna", "notes.anna"]), ("teacher", ["room.7b.anna", "room.7b.ben", "notes.anna"])],
)
def test_members_delete_their_own_lines_and_teachers_any_in_their_room(role, allowed):
    topics = ["room.7b.anna", "room.7b.ben", "room.8a.anna", "notes.anna", "notes.ben"]
    assert [topic for topic in topics if may_delete(in_7b(role), topic)] == allowed


@pytest.mark.parametrize(
    ("claims", "allowed"),
    [
        ({}, ["room.7b.anna", "notes.anna"]),
        ({"delete": ["notes.>", "trades"]}, ["notes.anna"]),
        ({"delete": ["room.7b.>"], "publish": []}, ["room.7b.anna"]),
        ({"delete": []}, []),
        ({"push": False}, []),
        *(({claim: [">"]}, []) for claim in ("publish", "subscribe", "groups", "table_read", "table_write")),
    ],
)
def test_a_token_with_any_narrowing_claim_deletes_only_what_it_names(claims, allowed):
    signed = sign_token(PRIVATE, "anna", key="web", cluster="c", **claims)
    token = tokens.read(signed, verifier_of=lambda *_: Verifier("web", "c", [PUBLIC]))
    anna = replace(Rights.of(token, CLASSROOM), rooms=ListedRooms({"7b": ""}))
    assert [topic for topic in ("room.7b.anna", "notes.anna", "trades") if may_delete(anna, topic)] == allowed


def test_a_read_only_token_stays_so_when_its_key_gains_the_permission():
    reader = rights("anna", CLASSROOM._replace(publish=()), publish=())
    assert not reader.may_write and reader.as_dict()["delete"] == []
    with pytest.raises(Forbidden, match="needs the claim delete"):
        reader.check_delete(["notes.anna"])


def test_a_process_that_may_have_missed_a_removal_deletes_nothing_by_rooms():
    class CutOff(ListedRooms):
        def are_unknown_for(self, topic):
            return True

    anna = replace(in_7b(), rooms=CutOff({"7b": ""}))
    anna.check_delete(["notes.anna"])
    with pytest.raises(NotSent):
        anna.check_delete(["room.7b.anna"])


def test_the_rule_for_anyone_takes_it_without_a_name():
    rule = rule_for_anyone({ANYONE: Key(MARK, delete=("wall",))})
    assert may_delete(Rights.of(ANYONE, rule), "wall")
    with pytest.raises(BadRequest, match="has no name"):
        check_rule(ANYONE, {"delete": ["wall.{sub}"]})


@given(st.lists(FILTERS, max_size=3), FILTERS)
def test_deletions_are_read_exactly_by_those_who_may_read_the_messages(permissions, asked):
    anna = Rights(subscribe=permissions)
    may_read = is_allowed(anna.check_subscribe, [asked])
    assert is_allowed(anna.check_subscribe, [f"$sys.deleted.{asked}"]) == may_read
    assert anna.may_see(f"$sys.deleted.{asked}") == may_read


@pytest.mark.parametrize("permission", ["$sys.>", "$sys.*.chat", "$sys.deleted.>", "$sys.deleted.chat"])
def test_a_permission_for_sys_opens_no_deletions(permission):
    assert not is_allowed(Rights(subscribe=[permission]).check_subscribe, ["$sys.deleted.chat"])


def test_the_deletions_of_a_reply_topic_need_its_secret():
    topic, secret = new_reply_filters()
    anna = rights("anna", Key("public", subscribe=(">", "_reply.>")))
    assert not is_allowed(anna.check_subscribe, [f"$sys.deleted.{topic}"])
    anna.check_subscribe([f"$sys.deleted.{topic}", secret])


def test_a_group_of_deletions_needs_a_permission_without_rooms():
    anna = replace(in_7b(), groups=["recalls"], subscribe=["news"])
    anna.check_group("recalls", ["$sys.deleted.news"])
    anna.check_subscribe(["$sys.deleted.room.7b.>"])
    assert not is_allowed(anna.check_group, "recalls", ["$sys.deleted.room.7b.>"])
