"""The pusher's JSON is read by earlier releases, which have Python's own parser, and it reads theirs."""

import json
from pathlib import Path
from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from lanyinglog.format.notifications import compact_json
from lanyinglog.push.broadcasts.progress import BroadcastProgress, UserOutcomes
from lanyinglog.push.broadcasts.visits import VisitsRow
from lanyinglog.push.notifications.history import CapCounts, Decisions
from lanyinglog.push.notifications.inbox import InboxIndex, index_of
from lanyinglog.push.notifications.profiles import device_of, profile_of
from lanyinglog.push.rows import MALFORMED, decode, decode_row, encode_json, parse_object
from lanyinglog.push.timers import Timer, fire_timer
from lanyinglog.push.transaction import Changes

SCALARS = st.none() | st.booleans() | st.integers(-(2**200), 2**200) | st.floats(allow_nan=False, allow_infinity=False)
VALUES = st.recursive(SCALARS | st.text(), lambda one: st.lists(one) | st.dictionaries(st.text(), one), max_leaves=5)


@given(VALUES)
def test_each_library_reads_what_the_other_writes(value):
    row = {"value": value}
    assert repr(json.loads(encode_json(row))) == repr(parse_object(compact_json(row))) == repr(row)


def test_what_only_pythons_parser_takes_is_still_read():
    assert parse_object(b'{"a":"\\ud800","b":Infinity}') == {"a": "\ud800", "b": float("inf")}


@pytest.mark.parametrize("encoded", [b"", b"[]", b'{"a":"\xff"}', b'{"a":' + b"[" * 100_000], ids=lambda one: one[:9])
def test_anything_else_is_malformed(encoded):
    with pytest.raises(MALFORMED):
        parse_object(encoded)


STORED = sorted((Path(__file__).parents[1] / "compatibility/releases").glob("*/contents.json"))
READERS = {
    "push.users profile": lambda row: profile_of(row).to_json(),
    "push.users index": lambda row: index_of(row).to_json(),
    "push.users history": lambda row: decode(row.value, Decisions),
    "push.users counts": lambda row: decode(row.value, CapCounts),
    "push.visits": lambda row: decode(row.value, VisitsRow),
    "push.timers": lambda row: decode(row.value, Timer),
}


def stored_rows(table):
    for path in STORED:
        for key, value, *_ in json.loads(path.read_bytes())["contents"].get("tables", {}).get(table, ()):
            yield SimpleNamespace(key=key, value=value.encode())


@pytest.mark.parametrize("name", READERS)
def test_the_rows_of_every_release_are_written_back_as_they_were(name):
    table, _, part = name.partition(" ")
    rows = [row for row in stored_rows(table) if row.key.endswith(part)]
    assert rows
    assert [encode_json(READERS[name](row)) for row in rows] == [row.value for row in rows]


def test_the_progress_of_every_release_keeps_its_values():
    rows = [row for row in stored_rows("push.setup") if row.key.startswith("progress.")]
    assert rows
    for row in rows:
        assert json.loads(encode_json(decode(row.value, BroadcastProgress))).items() >= json.loads(row.value).items()


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (InboxIndex, b'{"ids":["soon"]}'),
        (InboxIndex, b'{"ids":[],"expiry":"nan"}'),
        (InboxIndex, b'{"ids":[],"first":"\\ud800"}'),
        (CapCounts, b'{"woken":{"offers":[1e300]}}'),
        (CapCounts, b'{"steps":{"soon":[]}}'),
        (Decisions, b'{"more":' + b"[" * 100_000),
        (BroadcastProgress, b'{"variants":[{}],"best":1}'),
        (UserOutcomes, b'{"awaited":{"0123456789abcdef\\n":0}}'),
        (VisitsRow, b'{"hours":[1],"last":0}'),
    ],
    ids=lambda case: str(case)[:40],
)
def test_a_row_of_the_wrong_shape_counts_as_absent(kind, value):
    assert decode_row(SimpleNamespace(value=value), kind) is None


def test_a_device_with_text_that_could_not_be_stored_is_malformed():
    fields = {"id": "0" * 32, "provider": "fcm", "token": "t", "registered": 1, "seen": 1}
    assert device_of(fields).token == "t"
    with pytest.raises(MALFORMED):
        device_of(fields | {"keys": {"auth": "\ud800"}})


def test_a_malformed_timer_is_deleted_with_an_event_that_names_the_field():
    fire_timer(changes := Changes(), SimpleNamespace(key="k", value=b'{"topic":"$push.wake","payload":5}'))
    deletion, event = changes
    assert (deletion.key, deletion.payload) == (b"k", b"")
    assert "payload" in json.loads(event.payload)["reason"]
