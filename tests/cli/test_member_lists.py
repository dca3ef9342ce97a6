"""`cluster add` and `cluster remove` change only the names in a node's lists."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from lanyinglog.cli.local.directory import LocalNode
from lanyinglog.cli.local.member_lists import update_member_lists, with_members
from lanyinglog.net.address import Address

MEMBERS = {"n1": "a:1", "n3": "c:1"}


@pytest.mark.parametrize("newline", ["\n", "\r\n"])
@pytest.mark.parametrize("rest", ["", "\n", '\n\n[clients]\nn2 = "b:2"\n'])
def test_addresses_comments_and_other_sections_stay(tmp_path, newline, rest):
    start = 'node = "n1"\n[ peers ]  # all\nn1 = "[::1]:1"  # moved\n'
    before, after = ((start + line + rest).replace("\n", newline) for line in ('"n2" = "b:1"', 'n3 = "c:1"'))
    node = LocalNode("n3", Address("c", 2), Address("c", 1), tmp_path)
    node.config_file.write_bytes(before.encode())
    update_member_lists(SimpleNamespace(members=[node], departed=["n2"]))
    assert node.config_file.read_bytes().decode() == after.replace('n2 = "b:2"', 'n3 = "c:2"')


@pytest.mark.parametrize(
    "text", ["", 'peers = "n1=a:1"', 'peers = {n1 = "a:1"}', "[peers", '[peers]\nn2 = """\nb:1"""']
)
def test_any_other_form_is_left_to_the_operator(text):
    with pytest.raises(ValueError):
        with_members(text, "peers", MEMBERS, ["n2"])
