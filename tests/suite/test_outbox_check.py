"""The outbox's checks tell a correct log from each kind of wrong one."""

import pytest
from acceptance.assertions import Violated
from acceptance.outbox_writers import Span, require_once_in_order

SPANS = {"first": Span(0, 1), "second": Span(2, 3), "slow": Span(0, 4), "rolled back": Span(0, 1)}
COMMITTED = {"first", "second", "slow"}


@pytest.mark.parametrize(
    ("published", "says"),
    [
        (["first", "slow"], r"1 committed orders are not in the log, such as \['second'\]"),
        (["first", "second", "slow", "second"], "more than once"),
        (["first", "rolled back", "second", "slow"], "were not committed"),
        (["second", "slow", "first"], "order first is behind second"),
    ],
)
def test_a_wrong_log_is_a_violation(published: list[str], says: str) -> None:
    with pytest.raises(Violated, match=says):
        require_once_in_order(published, COMMITTED, SPANS)


@pytest.mark.parametrize("place", range(3))
def test_transactions_that_overlap_may_come_in_any_order(place: int) -> None:
    published = ["first", "second"]
    published.insert(place, "slow")
    require_once_in_order(published, COMMITTED, SPANS)
