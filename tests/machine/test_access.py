"""Keys and revocations as replicated state."""

from __future__ import annotations

import pytest

from lanyinglog.errors import BadRequest
from lanyinglog.format.key_fields import KEY_FIELDS
from lanyinglog.machine.feature_level import FeatureLevel
from lanyinglog.machine.legacy_topic_table import TopicTable
from lanyinglog.machine.producers import Producers
from lanyinglog.machine.state_part import ApplyContext
from lanyinglog.machine.tokens import access
from lanyinglog.machine.tokens.access import Access, encode_access
from lanyinglog.machine.tokens.key import Key

SECOND_NS = 1_000_000_000


def apply(state: Access, at_s: int, verb: str, key: str, *values: object) -> None:
    state.change(
        encode_access(verb, key, *values),
        ApplyContext(1, 0, TopicTable(), Producers(), at_s * SECOND_NS, FeatureLevel.KNOWN),
    )


def revoked_ns(state: Access, key: str, user: str) -> int:
    """The latest time at which tokens of ``user`` may have been revoked. 0 if they never were."""
    return max((one.times_ns[0] for one in state.revocations_of(key, user)), default=0)


def test_a_checkpoint_has_all_of_it() -> None:
    state, rows = Access(), dict[bytes, bytes]()
    for at_s, command in enumerate(
        [
            ("set", "web", {"public": "x", "publish": ["a.>"], "life_s": 100}),
            ("set", "gone", {"public": "x"}),
            ("revoke", "web", "anna"),
            ("revoke", "gone", "anna"),
            ("remove", "gone"),
            ("revoke", "web", ""),
        ],
        start=1,
    ):
        apply(state, at_s, *command)
        for key, row in state.take_changes().items():
            if row is None:
                del rows[key]
            else:
                rows[key] = row
    again = Access()
    again.load(rows)
    assert again.keys == state.keys and list(again.keys) == ["web"]
    assert revoked_ns(again, "web", "anna") == revoked_ns(state, "web", "anna") == 6 * SECOND_NS
    assert revoked_ns(again, "gone", "anna") == revoked_ns(state, "gone", "anna") == 4 * SECOND_NS


@pytest.mark.parametrize("user", ["anna", ""])
def test_each_of_many_revocations_holds_after_the_clock_has_jumped_both_ways(user: str) -> None:
    """The log's timestamps stay an hour ahead, and the leader remembers a time that was days behind."""
    state, start_s = Access(), 1_000_000
    apply(state, start_s, "set", "web", {"public": "x"})
    for now_s in range(start_s, start_s + 1_200, 60):
        apply(state, start_s + 3_600, "revoke", "web", user, [now_s * SECOND_NS, (now_s - 172_800) * SECOND_NS])
        (revocation,) = state.revocations_of("web", "anna")
        assert revocation.covers(now_s - 1, now_s * SECOND_NS)
        assert not revocation.covers(now_s + 10, (now_s + 10) * SECOND_NS)
        assert len(revocation.times_ns) <= 8


def test_revocations_go_when_no_token_can_be_left(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(access, "REVOKED_MAX", 2)
    state = Access()
    apply(state, 1, "set", "web", {"public": "x", "life_s": 10})
    apply(state, 1, "revoke", "web", "anna")
    apply(state, 5, "revoke", "web", "bob")
    with pytest.raises(BadRequest, match="revocations"):
        apply(state, 6, "revoke", "web", "carl")
    apply(state, 12, "revoke", "web", "carl")
    assert not revoked_ns(state, "web", "anna")
    assert revoked_ns(state, "web", "bob")


def test_a_restart_does_not_change_the_capacity_for_revocations(monkeypatch: pytest.MonkeyPatch) -> None:
    """The message that tells of it is stored only with it. So the logs of two nodes would have differed."""
    monkeypatch.setattr(access, "REVOKED_MAX", 2)
    state, again = Access(), Access()
    for key, life_s in (("web", 100), ("app", 10)):
        apply(state, 1, "set", key, {"public": "x", "life_s": life_s})
    for key in ("web", "app"):  # in the same moment
        apply(state, 1, "revoke", key, "anna")
    again.load({key: row for key, row in state.take_changes().items() if row is not None})
    for one in (state, again):
        apply(one, 50, "revoke", "web", "bob")
        assert revoked_ns(one, "web", "anna") and not revoked_ns(one, "app", "anna")


def test_all_tokens_of_a_key_can_be_revoked_when_single_revocations_are_at_capacity(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The error says to do that, and it was refused, too. One that lasts long kept all behind it."""
    monkeypatch.setattr(access, "REVOKED_MAX", 3)
    state = Access()
    apply(state, 1, "set", "long", {"public": "x", "life_s": 1_000})
    apply(state, 1, "set", "web", {"public": "x", "life_s": 10})
    apply(state, 1, "revoke", "long", "anna")
    apply(state, 2, "revoke", "web", "anna")
    apply(state, 5, "revoke", "web", "bob")
    apply(state, 13, "revoke", "web", "carl")
    assert not revoked_ns(state, "web", "anna")
    with pytest.raises(BadRequest, match="revoke all tokens of the key"):
        apply(state, 14, "revoke", "web", "dora")
    apply(state, 14, "revoke", "web", "")
    assert revoked_ns(state, "web", "bob") == revoked_ns(state, "web", "dora") == 14 * SECOND_NS
    apply(state, 15, "revoke", "web", "dora")
    assert revoked_ns(state, "long", "anna") == SECOND_NS


def test_a_name_counts_on_all_nodes_whichever_characters_their_python_knows() -> None:
    """The leader's Python knew a new emoji and another node's did not. So only one of them had the change, and the
    message that tells of it, and all later messages had other seqs there."""
    unknown = "anna\u0378"
    assert not unknown.isprintable()
    state = Access()
    apply(state, 1, "set", unknown, {"public": "x"})
    apply(state, 2, "revoke", unknown, unknown)
    assert revoked_ns(state, unknown, unknown) == 2 * SECOND_NS


@pytest.mark.parametrize("is_forgotten_before", [True, False])
def test_a_longer_token_lifetime_brings_no_revoked_token_back(
    monkeypatch: pytest.MonkeyPatch, *, is_forgotten_before: bool
) -> None:
    """Tokens may live longer than their key allows at the moment, and count if it allows that later."""
    monkeypatch.setattr(access, "REVOKED_MAX", 1)
    state = Access()
    apply(state, 1_000, "set", "web", {"public": "x", "life_s": 10})
    apply(state, 1_000, "revoke", "web", "anna")
    if is_forgotten_before:
        apply(state, 1_011, "revoke", "web", "bob")
    apply(state, 1_012, "set", "web", {"public": "x", "life_s": 500})
    with pytest.raises(BadRequest, match="revocations"):
        apply(state, 1_020, "revoke", "web", "carl")
    assert revoked_ns(state, "web", "anna") >= 1_000 * SECOND_NS
    assert revoked_ns(state, "web", "dora") == 1_002 * SECOND_NS, "tokens that counted until now still do"


def test_a_key_that_is_added_again_brings_no_revoked_token_back(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(access, "REVOKED_MAX", 2)
    state = Access()
    for name in ("web", "app"):
        apply(state, 1, "set", name, {"public": "x", "life_s": 10})
    apply(state, 2, "revoke", "web", "anna")
    apply(state, 3, "revoke", "web", "bob")
    apply(state, 4, "remove", "web")
    apply(state, 5_000, "revoke", "app", "anna")
    apply(state, 5_001, "revoke", "app", "")  # there is no room, so those that have ended would go
    apply(state, 5_002, "set", "web", {"public": "x", "life_s": 10_000})
    assert revoked_ns(state, "web", "anna") == 3 * SECOND_NS


@pytest.mark.parametrize(
    "body",
    [
        b"",
        b"\xc0",
        encode_access("set", "web"),
        encode_access("set", "web", 5),
        encode_access("remove", "web"),
        encode_access("set", "", {"public": "x"}),
        encode_access("set", "web\0anna", {"public": "x"}),
        encode_access("set", "w" * 65, {"public": "x"}),
    ],
)
def test_bytes_that_make_no_sense_change_nothing(body: bytes) -> None:
    state = Access()
    with pytest.raises(BadRequest):
        state.change(body, ApplyContext(1, 0, TopicTable(), Producers(), 1))
    assert not state.keys and not state.changes


def test_presence_waits_for_its_level_and_is_kept_from_an_earlier_edge() -> None:
    state, values = Access(), {"public": "x", "presence": []}
    with pytest.raises(BadRequest, match="--presence"):
        state.change(encode_access("set", "web", values), ApplyContext(1, 0, TopicTable(), Producers(), 0, 13))
    apply(state, 1, "set", "web", values)
    for level, expected in ((13, None), (14, ())):
        (copy := Access()).put_row(b"web", state.row(b"web", level))
        assert copy.keys["web"].presence == expected


def test_campaigns_waits_for_its_level_and_gives_nothing_at_an_earlier_edge() -> None:
    state, values = Access(), {"public": "x", "campaigns": True}
    with pytest.raises(BadRequest, match="--campaigns"):
        state.change(encode_access("set", "web", values), ApplyContext(1, 0, TopicTable(), Producers(), 0, 14))
    apply(state, 1, "set", "web", values)
    for level, expected in ((14, Key("x")), (15, Key("x", campaigns=True))):
        (copy := Access()).put_row(b"web", state.row(b"web", level))
        assert copy.keys["web"] == expected


def test_delete_waits_for_its_level_and_gives_nothing_at_an_earlier_edge() -> None:
    state, values = Access(), {"public": "x", "delete": ["chat.{sub}"]}
    with pytest.raises(BadRequest, match="--delete"):
        state.change(encode_access("set", "web", values), ApplyContext(1, 0, TopicTable(), Producers(), 0, 17))
    apply(state, 1, "set", "web", values)
    for level, expected in ((17, Key("x")), (18, Key("x", delete=("chat.{sub}",)))):
        (copy := Access()).put_row(b"web", state.row(b"web", level))
        assert copy.keys["web"] == expected


def test_the_table_of_fields_has_each_field_of_a_key_once():
    assert sorted(field.name for field in KEY_FIELDS) == sorted(Key._fields)
