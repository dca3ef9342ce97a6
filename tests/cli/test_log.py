"""``log info`` and ``log set`` as a user types them, and the effect of a limit on readers."""

from __future__ import annotations

import json
from datetime import datetime

import pytest
from support.cli_process import Cluster, run

import lanyinglog
from lanyinglog.cli.erasure_time import (
    COMPACTION_S,
    ERASURE_S,
    PURGE_S,
    erasure_by_limits,
    erasure_of_purge,
    erasure_of_user,
)
from lanyinglog.cli.terminal.units import parse_age, parse_count, parse_size
from lanyinglog.errors import ConfigError
from lanyinglog.limits import RETENTION_BOUNDS
from lanyinglog.log import cleaner, compaction_plan, indexer
from lanyinglog.node import erasing

SIZES = {"1000": 1_000, "64MB": 64_000_000, "1 GiB": 1 << 30, "1.5GB": 1_500_000_000, "8kB": 8_000, "2TiB": 2 << 40}


@pytest.mark.parametrize(("text", "size"), SIZES.items())
def test_a_size_is_what_people_write(text: str, size: int) -> None:
    assert parse_size(text) == size


AGES = {"90s": 90, "30m": 1_800, "12h": 43_200, "7d": 604_800, "8w": 4_838_400}


@pytest.mark.parametrize(("text", "seconds"), AGES.items())
def test_an_age_is_what_people_write(text: str, seconds: int) -> None:
    assert parse_age(text) == seconds


@pytest.mark.parametrize("text", ["", "MB", "-1", "1e6", "12 parsecs", "1QB", "0x10", "nan", "1..5"])
def test_what_is_no_size_no_age_and_no_count_is_refused(text: str) -> None:
    for parse in (parse_size, parse_age, parse_count):
        with pytest.raises(ConfigError):
            parse(text)


WRONG = {
    "nothing": ((), "nothing to change"),
    "an age without a unit": (("--max-age", "7"), "--max-age must be a duration in whole seconds with a unit"),
    "no age": (("--max-age", "0d"), "--max-age must be 1s to 36600d, not 0d"),
    "more than a century": (("--max-age", "9999w"), "--max-age must be 1s to 36600d, not 9999w"),
    "both": (("--max-bytes", "1GB", "--no-max-bytes"), "mutually exclusive"),
    "less than a batch": (("--max-bytes", "100"), f"--max-bytes must be {RETENTION_BOUNDS['bytes'][0]} to "),
    "no message": (("--max-messages", "0"), "--max-messages must be 1 to "),
    "a negative count": (("--max-messages", "-5"), "--max-messages must be a number"),
}


@pytest.mark.parametrize(("arguments", "words"), WRONG.values(), ids=WRONG)
def test_a_wrong_wish_is_wrong_usage_and_changes_nothing(
    cluster: Cluster, arguments: tuple[str, ...], words: str
) -> None:
    done = run("log", "set", *arguments, "--server", cluster.server)
    assert done.code == 2
    assert words in done.err
    (info,) = run("log", "info", "--server", cluster.server).rows
    assert (info["max_age_s"], info["max_bytes"], info["max_messages"]) == (None, None, None)


def test_a_limit_is_set_seen_obeyed_and_lifted(cluster: Cluster) -> None:
    assert run("publish", "kept", "--file", "-", "--server", cluster.server, stdin=b"line\n" * 500).code == 0
    (set_to,) = run("log", "set", "--max-messages", "10", "--max-age", "7d", "--yes", "--server", cluster.server).rows
    assert (set_to["max_messages"], set_to["max_age_s"], set_to["max_bytes"]) == (10, 604_800, None)
    with lanyinglog.sync.connect(cluster.server) as client:
        while client.log_info()["first_seq"] == 1:
            client.publish("kept", b"one more")
    (info,) = run("log", "info", "--server", cluster.server).rows
    assert info["first_seq"] > 1
    assert info["messages"] == info["last_seq"] - info["first_seq"] + 1
    asked = run("subscribe", "kept", "--from", "1", "--count", "1", "--server", cluster.server, "--format", "json")
    assert asked.code == 1
    assert "trimmed" in asked.err and "the log begins at" in asked.err
    refusal = json.loads(asked.err)
    assert f"--from {refusal['message'].split()[-1]};" in refusal["advice"]
    first = run("subscribe", "kept", "--from", "first", "--count", "1", "--server", cluster.server).rows[0]
    assert first["seq"] >= info["first_seq"]
    (lifted,) = run("log", "set", "--no-max-messages", "--no-max-age", "--server", cluster.server).rows
    assert (lifted["max_messages"], lifted["max_age_s"]) == (None, None)
    assert run("log", "info", "--server", cluster.server, "--format", "table").code == 0


def test_a_purge_says_when_the_data_is_erased(cluster: Cluster) -> None:
    with lanyinglog.sync.connect(cluster.server) as client:
        published = client.publish("person", b"x").timestamp // 10**9
    (row,) = run("log", "purge", "person", "--yes", "--server", cluster.server).rows
    assert 0 <= datetime.fromisoformat(row["erased_by"]).timestamp() - (published + PURGE_S + ERASURE_S) < 600


def info_of(rules: dict | None = None, held_rule: str | None = None, **fields: object) -> dict:
    """The ``log_info`` of a log with ``rules``, which map filters to ages. The group billing holds ``held_rule``."""
    rows = [{"topics": topics, "max_age_s": age_s, "held_by": None} for topics, age_s in (rules or {}).items()]
    for row in rows:
        if row["topics"] == held_rule:
            row |= {"held_by": "billing", "held_for": "jobs"}
    limits = dict.fromkeys(("max_age_s", "max_bytes", "max_messages"))
    return {"log": "main", "level": 18, "file_bytes": 0, "rules": rows, **limits, **fields}


HELD = {"held_bytes": 1, "held_by": "billing", "held_for": "jobs"}
PURGES = {
    "no limits": (info_of(log="orders"), PURGE_S + ERASURE_S, "lanyinglog log compact --log orders"),
    "a hold": (info_of(max_age_s=60, **HELD), PURGE_S + ERASURE_S, "erases the data"),
    "a drill": (info_of(max_age_s=60, drill=True), PURGE_S + ERASURE_S, "erases the data"),
    "a shorter age": (info_of(max_age_s=60), 60 + ERASURE_S, "erases the data"),
    "damage": (info_of(problem="a block is damaged"), None, "a block is damaged"),
    "level 17": (info_of(level=17), None, "From feature level 18"),
}


@pytest.mark.parametrize(("info", "seconds", "words"), PURGES.values(), ids=PURGES)
def test_a_purge_is_erased_within_a_day_whatever_the_limits_are(info: dict, seconds: int | None, words: str) -> None:
    at, said = erasure_of_purge(info, 0)
    assert at == seconds and words in said
    assert cleaner.PURGE_SCAN_S + indexer.CLEAN_S < PURGE_S


PUSH = {"$push.>": 100, "$table.push.>": 200}
LATER_S = COMPACTION_S + ERASURE_S
USERS = {
    "the longer rule": (info_of(PUSH), 200 + LATER_S, "erases the data"),
    "a rule for everything": (info_of({">": 100, "orders.>": None}), 100 + LATER_S, "erases the data"),
    "receipts kept longer": (info_of({**PUSH, "$push.receipts": 900}), 900 + LATER_S, "erases the data"),
    "receipts kept for ever": (info_of({**PUSH, "$push.receipts": None}), None, "--topics '$push.receipts' --max"),
    "one rule is missing": (info_of({"$push.>": 100}), None, "one: lanyinglog log set --topics '$table.push.>' --max"),
    "no rule can be set": (info_of(max_messages=5), None, "no rule gives an age to $push.> and $table.push.>"),
    "only the log's age": (info_of(max_age_s=10**6), 10**6 + ERASURE_S, "erases the data"),
    "the log's age is shorter": (info_of(PUSH, max_age_s=150), 150 + ERASURE_S, "erases the data"),
    "only the log's age is held": (info_of(PUSH, max_age_s=300, **HELD), 200 + LATER_S, "erases the data"),
    "a held age without rules": (info_of(max_age_s=300, **HELD), None, "the group billing"),
    "a held rule": (info_of(PUSH, "$push.>"), None, "the group billing has unfinished jobs"),
    "another rule is held": (info_of({**PUSH, "chat.>": 5}, "chat.>"), 200 + LATER_S, "erases the data"),
    "a limit on messages": (info_of(max_messages=5), None, "set an age limit"),
    "a drill": (info_of(PUSH, drill=True), None, "drill"),
    "level 17": (info_of(level=17), None, "set an age limit"),
}


@pytest.mark.parametrize(("info", "seconds", "words"), USERS.values(), ids=USERS)
def test_a_user_is_erased_by_the_rules_for_push_or_by_the_age(info: dict, seconds: int | None, words: str) -> None:
    at, said = erasure_of_user(info, 0)
    assert at == seconds and words in said
    assert compaction_plan.RECENT_S <= COMPACTION_S


@pytest.mark.parametrize(
    ("info", "seconds", "words"),
    [
        ({"max_age_s": 60, "file_bytes": 2 * 10**9}, 60 + 600 + 2 * 180, "the log orders erases the data"),
        (
            {"max_bytes": 10**9},
            None,
            "For a fixed time, set an age limit: lanyinglog log set --max-age 30d --log orders",
        ),
        ({"max_age_s": 60, "held_bytes": 1, "held_by": "billing"}, None, "the group billing has unfinished jobs"),
        ({"max_age_s": 60, "problem": "entry 7 is damaged"}, None, "entry 7 is damaged"),
    ],
)
def test_a_time_of_erasure_is_given_only_if_it_can_be_kept(info: dict, seconds: int | None, words: str) -> None:
    at, said = erasure_by_limits(info_of(log="orders", **info), 0)
    assert at == seconds and words in said
    assert 2 * max(erasing.PASS_PAUSE_S_MAX, indexer.CUT_S) <= ERASURE_S


def test_a_purge_of_nothing_says_so(cluster: Cluster) -> None:
    done = run("log", "purge", "nobody.>", "--yes", "--server", cluster.server)
    assert (done.code, done.err) == (0, "lanyinglog: no topic with messages matches nobody.>\n")
