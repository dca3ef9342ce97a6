"""The notation of a position in several logs."""

import pytest

from lanyinglog.errors import BadRequest
from lanyinglog.format.lineage import Era
from lanyinglog.format.positions import format_positions, names_logs, parse_positions


@pytest.mark.parametrize(
    ("parts", "text"),
    [
        ({"main": "16@3f2a91c0"}, "16@3f2a91c0"),
        ({"quotes": "7"}, "quotes:7"),
        ({"quotes": "7@0000000a", "inbox.1": "2", "main": "16"}, "main:16,inbox.1:2,quotes:7@0000000a"),
    ],
)
def test_only_a_position_in_main_alone_has_no_name(parts, text):
    assert format_positions(parts) == text
    assert names_logs(text) == (list(parts) != ["main"])
    assert parse_positions(text).keys() == parts.keys()


def test_each_log_has_its_seq_and_era():
    assert parse_positions("main:0,q:7@0000000a", seq_min=0) == {"main": (0, ()), "q": (7, (Era(10, 1),))}


@pytest.mark.parametrize(
    "text",
    ["", "q:", "q:0", "Q:1", "q:1,", "1,q:1", "q:1,q:2", "q:1@a", "q:1\n", ",".join(f"q{n}:1" for n in range(33))],
)
def test_a_malformed_position_is_refused(text):
    with pytest.raises(BadRequest, match="position"):
        parse_positions(text)
