"""Which dead letters share a pattern, and which a filter selects."""

import pytest

from lanyinglog.errors import BadRequest
from lanyinglog.format.dead_letters import NO_REASON, PATTERN_CHARS_MAX, LetterFilter, pattern_of


@pytest.mark.parametrize(
    ("reason", "pattern"),
    [
        ("KeyError: 'vat'", "KeyError: 'vat'"),
        ("order 4711 lacks vat", "order * lacks vat"),
        ("订单4711缺少税号", "订单*缺少税号"),
        ("no cart 0b9f6c1e-abcd-4f00-beef-93a1c2d3e4f5 for ch_3NkQ", "no cart * for *"),
        ("anna.b@example.com owes 12.50 for [1, 2, 3]", "* owes * for [*]"),
        ("S3Error: HTTP 503 from 10.0.0.7:443/orders/17", "S3Error: HTTP 503 from */orders/*"),
        ("503 try again in 30 s", "503 try again in * s"),
        ("two\n lines\x1b", "two lines"),
        ("", NO_REASON),
        pytest.param("x" * 1_000, "x" * PATTERN_CHARS_MAX, id="long"),
    ],
)
def test_a_pattern_hides_ids_and_keeps_the_cause(reason: str, pattern: str) -> None:
    assert pattern_of(reason) == pattern


@pytest.mark.parametrize(
    ("condition", "matching", "other"),
    [
        ("reason", "7 lacks", "iban"),
        ("pattern", "order * lacks vat", "order * lacks"),
        ("topic", "orders.*", "orders"),
        ("key", "anna", "ann"),
        ("since_ns", 50, 51),
        ("until_ns", 51, 50),
        ("until_ns", 51, 0),
    ],
)
def test_each_condition_selects(condition, matching, other) -> None:
    letter = ({"dead-reason": "order 7 lacks vat", "dead-topic": "orders.eu"}, b"anna", 50)
    assert LetterFilter(**{condition: matching}).matches(*letter)
    assert not LetterFilter(**{condition: other}).matches(*letter)
    assert LetterFilter(**{condition: other}).has_conditions


@pytest.mark.parametrize("condition", ["reason", "pattern", "topic", "key"])
def test_an_empty_value_is_refused(condition) -> None:
    with pytest.raises(BadRequest, match="selects no dead letter"):
        LetterFilter(**{condition: ""})
