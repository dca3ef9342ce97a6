"""`cluster add` and `cluster remove` change only the names in a node's lists."""

from __future__ import annotations

import pytest

from lanyinglog.cli.local.member_lists import with_members

MEMBERS = {"n1": "a:1", "n3": "c:1"}


@pytest.mark.parametrize("newline", ["\n", "\r\n"])
@pytest.mark.parametrize("rest", ["", "\n", '\n\n[clients]\nn2 = "b:2"\n'])
def test_addresses_comments_and_other_sections_stay(newline, rest):
    start = 'node = "n1"\n[ peers ]  # all\nn1 = "[::1]:1"  # moved\n'
    before, after = ((start + line + rest).replace("\n", newline) for line in ('"n2" = "b:1"', 'n3 = "c:1"'))
    assert with_members(before, "peers", MEMBERS, ["n2"]) == after


@pytest.mark.parametrize(
    "text", ["", 'peers = "n1=a:1"', 'peers = {n1 = "a:1"}', "[peers", '[peers]\nn2 = """\nb:1"""']
)
def test_any_other_form_is_left_to_the_operator(text):
    with pytest.raises(ValueError):
        with_members(text, "peers", MEMBERS, ["n2"])
