"""``doctor`` names the users who are in too many rooms."""

from types import SimpleNamespace

from lanyinglog.diagnostics import room_checks
from lanyinglog.format.rooms import user_prefix
from lanyinglog.format.tables import RowPage

KEYS = [user_prefix(user) + room for user, rooms in (("anna", "ab"), ("bert", "abcd"), ("carl", "a")) for room in rooms]


def read_page(after):
    keys = [key for key in KEYS if key > (after or "")][:3]
    return RowPage([SimpleNamespace(key=key) for key in keys], 1, max(keys, default=None))


def test_rooms_are_counted_across_pages_and_a_user_at_the_limit_is_not_named(monkeypatch):
    monkeypatch.setattr(room_checks, "ROOMS_OF_USER_MAX", 2)
    (finding,) = room_checks.check_rooms(read_page, float("inf"))
    assert not finding.ok and finding.found.startswith("bert is in more than 2 rooms")


def test_a_count_that_runs_out_of_time_says_so():
    (finding,) = room_checks.check_rooms(read_page, 0)
    assert finding.ok and "not counted" in finding.found
