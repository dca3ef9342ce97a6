"""Conditions are part of their batch, and no malformed ones get past the parsers."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st
from support.log.conditional_batches import batch, put, row

from lanyinglog.errors import (
    BadBatch,
    BadRequest,
    LanyingError,
)
from lanyinglog.format import codec
from lanyinglog.format.batch import parse_batch, skim_batch
from lanyinglog.format.conditions import Attempt, decode_conditions, encode_conditions
from lanyinglog.format.levels import CONDITIONS_SINCE
from lanyinglog.machine.commands import KIND_LEVEL, KIND_REFUSAL, encode_entry
from lanyinglog.machine.feature_level import encode_level
from lanyinglog.machine.state_machine import StateMachine


def test_conditions_survive_an_owner_are_checksummed_and_never_pass_for_a_plain_batch():
    one = batch([put("tea")], row("tea", 3, 7), attempt=Attempt(bytes(16), 2), owner="anyone")
    assert parse_batch(one.encoded) == one
    assert decode_conditions(one.conditions) == ([row("tea", 3, 7)], Attempt(bytes(16), 2))
    assert skim_batch(one.encoded, 0, len(one.encoded)) is None
    for at in range(one.runs[-1].stop, len(one.encoded)):
        with pytest.raises(BadBatch):
            parse_batch(one.encoded[:at] + bytes([one.encoded[at] ^ 1]) + one.encoded[at + 1 :])


VALUES = st.recursive(
    st.sampled_from([None, True, -1, 0, 1, 6, 1 << 63, 1.5, "", "a", "a.>", b"", bytes(16)]),
    lambda inner: st.lists(inner, max_size=8),
)


@given(st.data())
def test_malformed_conditions_and_refusals_are_errors(data):
    def with_one_wrong(values):
        at = data.draw(st.integers(0, len(values) - 1))
        inner = with_one_wrong(values[at]) if isinstance(values[at], list) and data.draw(st.booleans()) else None
        return [*values[:at], inner or data.draw(VALUES), *values[at + 1 :]]

    try:
        conditions, attempt = decode_conditions(codec.pack(with_one_wrong([[["t", "k", 1, 2]], [bytes(16), 1]])))
    except BadRequest:
        pass
    else:
        assert decode_conditions(encode_conditions(conditions, attempt)) == (conditions, attempt)
    machine = StateMachine()
    body = codec.pack(with_one_wrong([[1, 0, 0, bytes(16), 1, "", "a"], [bytes(16), 1], [["g", 1, 1]]]))
    commands = [(KIND_LEVEL, encode_level(CONDITIONS_SINCE, "1")), (KIND_REFUSAL, body), (KIND_REFUSAL, body)]
    assert all(isinstance(one, LanyingError) for one in machine.apply(1, encode_entry(1, commands)).results[1:])
    machine.take_checkpoint()
