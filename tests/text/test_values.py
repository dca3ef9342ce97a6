"""Values as people type them mean the same in flags, settings, HTTP parameters and Python."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

import click
import pytest
from hypothesis import given
from hypothesis import strategies as st

from lanyinglog.cli.options import Count, Seconds
from lanyinglog.client.groups import group_options
from lanyinglog.errors import BadRequest, ConfigError
from lanyinglog.gateway.writes.publish import TIMEOUT
from lanyinglog.node.settings import load_node_config
from lanyinglog.text.values import parse_count, parse_duration, parse_size, parse_time

NOON = int(datetime(2026, 5, 1, 12, tzinfo=UTC).timestamp()) * 10**9
HOUR = 3_600 * 10**9


def time_of(text):
    return parse_time(text, now_ns=NOON, is_local=False)


MEANINGS = {
    parse_duration: {
        "90": 90, "0.5": 0.5, "1e-3": 0.001, "5s": 5, "250ms": 0.25, "1.5h": 5_400, "1h30m": 5_400, "1h 30min": 5_400,
        "2 days": 172_800, "1W": 604_800, "0.1h": 360,
    },
    parse_size: {
        "512": 512, "1M": 10**6, "10G": 10**10, "10gb": 10**10, "10Gi": 10 << 30, "1.5 KiB": 1_536, "1kB": 1_000,
        "9223372036854775807": 2**63 - 1,
    },
    parse_count: {"500": 500, "10_000": 10_000, "2.5k": 2_500, "1M": 10**6},
    time_of: {
        "2026-05-01T12:00Z": NOON, "2026-05-01 12:00Z": NOON,
        "2026-05-01T14:00+02:00": NOON, "2026-05-01T14:00:00 02:00": NOON, "2h ago": NOON - 2 * HOUR, "17ns": 17,
        "-1h30m": NOON - HOUR * 3 // 2, "-9999w": 0,
    },
}  # fmt: skip
NONSENSE = {
    parse_duration: ["1M", "1m1h", "1h30", "-5s", "nan", "inf", "1,5h", "5 parsecs", "\N{ARABIC-INDIC DIGIT FIVE}s"],
    parse_size: ["G", "-1", "1e6", "1QB", "1,000"],
    parse_count: ["1.000", "1.0005k", "1Gi", "1,000"],
    time_of: ["20260501", "-50", "10m", "1969-12-31T00:00Z", "2300-01-01T00:00Z", "2026-02-30", "9" * 19 + "ns"],
}


@pytest.mark.parametrize("parse", MEANINGS)
def test_each_spelling_has_its_meaning(parse) -> None:
    assert {text: parse(text) for text in MEANINGS[parse]} == MEANINGS[parse]


@pytest.mark.parametrize("text", ["2026-05-01", "2026-05-01 12:00"])
def test_only_a_person_may_omit_the_zone_of_a_time(text) -> None:
    with pytest.raises(BadRequest, match="has no zone"):
        time_of(text)
    assert parse_time(text, now_ns=NOON, is_local=True) == int(datetime.fromisoformat(text).timestamp()) * 10**9


@pytest.mark.parametrize("parse", NONSENSE)
def test_what_is_ambiguous_or_no_value_is_not_read(parse) -> None:
    assert [text for text in [*NONSENSE[parse], "", " ", "1" * 5_000] if parse(text) is not None] == []


@given(st.text("0123456789.-+:_ eEhmsMGibTZnago\0", max_size=30))
def test_no_text_makes_a_parser_raise(text: str) -> None:
    assert all((value := parse(text)) is None or value >= 0 for parse in MEANINGS)


def test_flags_and_http_parameters_take_units_and_keep_their_bounds() -> None:
    assert [Seconds().convert(text, None, None) for text in ("1m30s", "2.5", "inf")] == [90, 2.5, float("inf")]
    assert (Count(1).convert("10k", None, None), TIMEOUT.parse("1m30s"), TIMEOUT.parse("2.5")) == (10_000, 90, 2.5)
    with pytest.raises(click.BadParameter):
        Count(1, 9).convert("1k", None, None)
    with pytest.raises(BadRequest, match="timeout must be"):
        TIMEOUT.parse("1h")


def test_a_setting_takes_the_units_of_what_it_measures(tmp_path) -> None:
    file = tmp_path / "node.toml"
    file.write_text('node = "n1"\ndata = "d"\nheartbeat_s = "50ms"\n[limits]\nstore_bytes_max = "10Gi"\n')
    environ = {"LANYINGLOG_CONNECTIONS_MAX": "10k", "LANYINGLOG_SCRUB_BYTES_S_MAX": "2m"}
    config = load_node_config(file, environ=environ, flags={"token_leeway_s": "2m", "handshake_s_max": "1m"})
    limits = config.limits
    assert (config.heartbeat_s, config.token_leeway_s, limits.handshake_s_max) == (0.05, 120, 60)
    assert (limits.store_bytes_max, limits.connections_max, limits.scrub_bytes_s_max) == (10 << 30, 10_000, 2 * 10**6)
    with pytest.raises(ConfigError, match="as in 64MiB"):
        load_node_config(file, flags={"queue_bytes_max": "5s"})


def test_the_options_of_a_group_take_timedeltas() -> None:
    options = group_options(None, timedelta(minutes=2), [0.5, timedelta(hours=1)])
    assert options == {"ack_timeout_s": 120, "backoff_ms": [500, 3_600_000]}
    for ack_timeout, backoff in ((timedelta(seconds=1.5), None), (None, [-1]), (None, "1s"), (None, [1] * 33)):
        with pytest.raises(BadRequest):
            group_options(None, ack_timeout, backoff)
