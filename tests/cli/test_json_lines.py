"""Messages as JSON lines: one log takes in what another gives out, and nothing else."""

from __future__ import annotations

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st
from support.cli_process import Cluster, run

import lanyinglog
from lanyinglog.errors import BadBatch
from lanyinglog.format.batch import MESSAGE_BYTES_MAX, Message
from lanyinglog.format.json_lines import LINE_BYTES_MAX, from_line, to_line

TEXTS = st.text(st.characters(exclude_categories=["Cs"]), max_size=20)


@given(
    payload=st.binary(max_size=50) | TEXTS.map(str.encode),
    key=st.none() | st.binary(max_size=20),
    headers=st.dictionaries(TEXTS.filter(bool), TEXTS, max_size=3),
)
def test_what_is_printed_is_read(payload: bytes, key: bytes | None, headers: dict[str, str]) -> None:
    line = to_line(Message(7, 9, "a.b", key, headers, payload))
    assert line.count(b"\n") == 1
    assert from_line(line, 1) == ("a.b", payload, key, headers, True)


def test_a_time_has_its_nanoseconds_as_text() -> None:
    line = json.loads(to_line(Message(1, 1_797_492_472_000_000_009, "a", None, {}, b"")))
    assert line["time"] == "2026-12-17T07:27:52.000000009Z"


def test_the_largest_message_fits_in_a_line() -> None:
    assert len(to_line(Message(1, 1, "a", None, {}, b"\x01" * MESSAGE_BYTES_MAX))) <= LINE_BYTES_MAX


@pytest.mark.parametrize(
    ("line", "why"),
    [
        (b"x", "invalid or incomplete JSON"),
        (b"[" * 100_000, "invalid or incomplete JSON"),
        (b"{", "; write one object a line"),
        ('{"payload": "é"}'.encode("cp1252"), "it is not UTF-8: save it as UTF-8"),
        ('{"payload": "x"}'.encode("utf-16-le"), "it has a NUL character"),
        (b"1", "it is not a JSON object"),
        (b"[\r", "it begins a JSON array"),
        (b'[{"payload": "x"}]', "it is a JSON array"),
        (b'{"payload": "x"},', "it ends with a comma"),
        (b'{"payload": "x"}\r{"payload": "y"}', "CR alone"),
        (b'{"payload": {"price": NaN}}', "payload has NaN or Infinity"),
        (b'{"payload": ["\\ud83d"]}', "half of a character"),
        (b'{"payload": "\\ud83d"}', "half of a character"),
        (b'{"order": 1}', "To publish the line as it is"),
        (b'{"key": "k", "seq": 1, "time": "", "value": "v"}', "for table load"),
        (b'{"key": "k"}', "it has neither payload nor payload_b64"),
        (b'{"payload": 1}', "payload must be a string"),
        (b'{"payload": "x", "payload_b64": "eA=="}', "it has both payload and payload_b64"),
        (b'{"payload_b64": "x"}', "payload_b64 is not valid base64"),
        (b'{"payload_b64": 1}', "payload_b64 must be a string"),
        (b'{"payload": "x", "key": 1}', "key must be a string"),
        (b'{"payload": "x", "headers": {"a": 1}}', "headers must be an object whose values are strings"),
        (b'{"payload": "x", "headers": "a"}', "headers must be an object whose values are strings"),
        (b'{"payload": "x", "topic": 1}', "topic must be a string"),
        (b'{"payload": "x", "header": {"a": "b"}}', "unknown field 'header'; did you mean headers?"),
        (b'{"payload": "x", "KEY": "k"}', "unknown field 'KEY'; did you mean key?"),
        (b'{"payload": "x", "desk": "paris"}', "unknown field 'desk'; a message has topic, payload, "),
    ],
)
def test_what_is_no_message_is_told(line: bytes, why: str) -> None:
    with pytest.raises(BadBatch) as caught:
        from_line(line, 5)
    assert caught.value.message.startswith("line 5 is not a message: ")
    assert why in caught.value.message
    assert "checksum" not in caught.value.advice


@pytest.mark.parametrize("more", [(), ("--delay", "1h")], ids=["at once", "delayed"])
@pytest.mark.parametrize(("field", "warnings"), [("time", 1), ("timestamp", 1), ("seq", 0)])
def test_publish_says_once_that_it_ignores_the_times_of_its_input(
    cluster: Cluster, field: str, warnings: int, more: tuple[str, ...]
) -> None:
    lines = b'{"payload": "x"}\n' + b'{"payload": "x", "%s": 1}\n' % field.encode() * 3
    ended = run("publish", "timed", "--json", "-", *more, "--server", cluster.server, stdin=lines)
    assert (ended.code, ended.rows[0]["acknowledged"]) == (0, 4)
    assert ended.err.count("time and timestamp are ignored") == warnings


def test_a_log_goes_into_another_with_keys_and_headers(cluster: Cluster) -> None:
    with lanyinglog.sync.connect(cluster.server) as client:
        client.publish("copy.a", b"text", key=b"k", headers={"h": "1"})
        client.publish("copy.b", b"\xff\x00", key=b"\xfe")
        client.publish("copy.a", b"")
    out = run(
        "subscribe", "copy.*", "--from", "first", "--until", "last", "--format", "json", "--server", cluster.server
    )
    ended = run("publish", "--json", "-", "--server", cluster.server, stdin=out.out)
    assert (ended.code, ended.rows[0]["acknowledged"]) == (0, 3), ended.err
    assert run("publish", "moved", "--json", "-", "--server", cluster.server, stdin=out.out + b"\n").code == 0
    with (
        lanyinglog.sync.connect(cluster.server) as client,
        client.subscribe(["copy.*", "moved"], start="first", until="last") as messages,
    ):
        found = [(one.topic, one.payload, one.key, one.headers) for one in messages]
    assert found[3:6] == found[:3]
    assert found[6:] == [("moved", *rest) for _, *rest in found[:3]]


def test_a_line_that_is_no_message_ends_it_behind_those_before(cluster: Cluster) -> None:
    lines = [
        {"topic": "bad.one", "payload": "1"},
        {"topic": "bad..two", "payload": "2"},
        {"topic": "bad.one", "payload": "3"},
    ]
    given_lines = b"".join(json.dumps(line).encode() + b"\n" for line in lines)
    ended = run("publish", "--json", "-", "--server", cluster.server, stdin=given_lines)
    assert (ended.code, ended.rows[0]["acknowledged"]) == (1, 1)
    assert "line 2" in ended.err
    without = run("publish", "--json", "-", "--server", cluster.server, stdin=b'{"payload": "x"}\n')
    assert (without.code, "line 1 is not a message: it has no topic" in without.err) == (1, True)


def test_lines_in_utf_16_are_published_and_loaded(cluster: Cluster) -> None:
    lines = '{"payload": "上"}\r\n{"payload": "b"}\r\n'  # one byte of 上 is that of LF
    done = run("publish", "wide", "--json", "-", "--server", cluster.server, stdin=lines.encode("utf-16"))
    assert (done.code, done.rows[0]["acknowledged"]) == (0, 2)
    row = '{"key": "k", "value": "上"}\r\n'.encode("utf-16")
    assert run("table", "load", "wide", "-", "--server", cluster.server, stdin=row).code == 0
    with lanyinglog.sync.connect(cluster.server) as client:
        assert [message.text for message in client.history("wide").messages] == ["上", "b"]
        assert client.table("wide").get("k").value == "上".encode()


def test_own_objects_are_sent_to_the_option_that_takes_them(cluster: Cluster) -> None:
    ended = run("publish", "own", "--json", "-", "--server", cluster.server, stdin=b'\xef\xbb\xbf\r\n{"order": 1}\r\n')
    assert (ended.code, "line 2 " in ended.err, "use --file" in ended.err) == (1, True, True)


@pytest.mark.parametrize(
    "more", [("a", "text"), ("--file", "-"), ("--key", "k"), ("--header", "a=b")], ids=lambda m: m[0]
)
def test_json_brings_all_there_is(more: tuple[str, ...]) -> None:
    assert run("publish", "--json", "-", *more).code == 2


def test_topics_are_filtered(cluster: Cluster) -> None:
    with lanyinglog.sync.connect(cluster.server) as client:
        client.publish("sift.a", b"x")
        client.publish("sift.b.c", b"x")
    assert [row["topic"] for row in run("topics", "sift.*", "--server", cluster.server).rows] == ["sift.a"]
    assert run("topics", "sift..x", "--server", cluster.server).code == 2
