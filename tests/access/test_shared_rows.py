"""Which rows and groups ``key free`` takes for a user's own."""

import pytest

from lanyinglog.access.shared_rows import own_group_test, own_row_test
from lanyinglog.format import rooms
from lanyinglog.machine.tokens.key import Key

KEY = Key(
    "x",
    publish=("user.{sub}.>", "room.{room}.state.{sub}", "room.{room}.>", "lobby.>"),
    table_read=("scores:{sub}",),
    table_write=("lists", "scores", "settings:{sub}", "boards:{room}", "read:{room}.{sub}"),
    rooms=True,
)


@pytest.mark.parametrize(
    ("table", "own", "shared"),
    [
        ("settings", ["7", "7.dark"], ["77", "8.7"]),
        ("lists", [], ["family", "7"]),
        ("scores", [], ["7"]),
        ("boards", [], ["a.1", "7.1", "a.7"]),
        ("read", ["a.7", "7.7.more"], ["7.8"]),
        ("mqtt.retained", ["user.7.place", "room.a.state.7"], ["room.7.topic", "lobby.7"]),
        ("push.rooms", [*rooms.membership_keys("a", "7")], [*rooms.membership_keys("7", "ben"), "damaged"]),
    ],
)
def test_a_row_is_a_users_own_if_a_right_to_write_covers_it_by_the_users_name(table, own, shared):
    assert list(filter(own_row_test("token:replaced:7", table, {"web": KEY}), own + shared)) == own
    assert not any(map(own_row_test("anyone", table, {"web": KEY}), own + shared))


def test_the_users_name_counts_as_it_is_escaped():
    is_own = own_row_test("token:web:a.b", "settings", {"web": KEY})
    assert is_own("a%2Eb") and not is_own("a.b")


def test_a_group_is_a_users_own_if_a_right_of_any_key_covers_it_by_the_users_name():
    keys = {"web": Key("x", groups=("tickets", "team.>")), "next": Key("x", groups=("inbox.{sub}", "of.{sub}.>"))}
    names = ["inbox.a%2Eb", "of.a%2Eb.phone", "inbox.ben", "tickets", "team.a%2Eb"]
    assert list(filter(own_group_test("token:web:a.b", keys), names)) == names[:2]
    assert not any(map(own_group_test("anyone", keys), names))
