"""Users' text stays text: in a shell, for our own parser, on a terminal and in an error."""

from __future__ import annotations

import json
import subprocess
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from support.prerequisites import needs, require

import lanyinglog
from lanyinglog.text.escaping import command, shell_word, visible, visible_json
from lanyinglog.text.redaction import without_credentials

WORDS = [
    *("", "a b", "it's", "$(false)", "`false`", "a;b", "*", ">", "~", "~root", "=ls", "%1", "!!", "#a", "{a,b}"),
    *("[::1]:7420", "a\\", "\\';false;'", '"', "café", "注文", "a\nb", "\x1b[2J", "a\u202eb", "\x9b1f", "\udcff"),
]


@pytest.mark.parametrize("shell", ["bash", "zsh"])
def test_a_shell_reads_each_word_as_it_was(shell: str) -> None:
    require(shell)
    line = "printf '%s\\0' " + " ".join(map(shell_word, WORDS))
    printed = subprocess.run([shell, "-c", line], capture_output=True, check=True).stdout
    assert line.isprintable()
    assert printed.decode(errors="surrogateescape").split("\0")[:-1] == WORDS


def test_arguments_that_look_like_options_stand_behind_two_dashes() -> None:
    assert command("dlq list", "eu", options=("--dir", "my log")) == "lanyinglog dlq list --dir 'my log' eu"
    assert command("group remove", "--yes", options=("--dir", "d")) == "lanyinglog group remove --dir d -- --yes"


@given(st.text(st.characters(exclude_categories=["Cs"])))
def test_what_is_shown_can_be_printed_and_json_keeps_its_value(text: str) -> None:
    shown = visible_json(json.dumps(text, ensure_ascii=False))
    assert visible(text).isprintable() and shown.isprintable()
    assert json.loads(shown) == text


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        ("no file 'eyJhbGciOiJFUzI1NiJ9.eyJzdWIiOiJhIn0.c2ln-_x'", "no file '[token]'"),
        ("-----BEGIN EC PRIVATE KEY-----\nMIGH\n-----END EC PRIVATE KEY-----: no file", "[private key]: no file"),
        ("not '-----BEGIN PRIVATE KEY-----\\nMIGH", "not '[private key]"),
        ("it begins with -----BEGIN PRIVATE KEY-----", "it begins with -----BEGIN PRIVATE KEY-----"),
    ],
)
def test_credentials_are_left_out(text: str, shown: str) -> None:
    assert without_credentials(text) == shown


def dashboard(expression: str, node: str = "n2") -> Any:
    """The value of ``expression`` among the dashboard's functions for commands."""
    page = (Path(lanyinglog.__file__).parent / "web" / "dashboard" / "commands.js").read_text()
    functions = page[page.index("function quoted(") : page.index("/** A shell command with")].replace("export ", "")
    cluster = {
        "node": node,
        "nodes": [{"node": "n0"}, {"node": "n1", "client": "a:1"}, {"node": "n2", "client": "b:1"}],
    }
    program = f"""const known = {json.dumps({"cluster": cluster})}
        const hex = (n, digits) => n.toString(16).padStart(digits, 0)
        {functions}; console.log(JSON.stringify({expression}))"""
    return json.loads(subprocess.run(["node", "-e", program], capture_output=True, check=True).stdout)


@needs("Node.js", "bash")
def test_the_dashboards_command_publishes_the_message_that_was_typed() -> None:
    messages = [*WORDS[:-1], "--", "-5", "--help", "--file=x", "@file"]
    *lines, dash = dashboard(f"{json.dumps([*messages, '-'])}.map((one) => commandLine('publish', 'a', one))")
    assert lines == [command("publish", "a", one, options=("--server", "b:1")) for one in messages]
    shown = subprocess.run(
        ["bash", "-c", f'lanyinglog() {{ cat; echo " $*"; }}; {dash}'], capture_output=True, input=b""
    )
    assert shown.stdout == b"- publish --server b:1 -- a -\n"


@needs("Node.js")
@pytest.mark.parametrize(("serving", "server"), [("n2", "b:1"), ("an edge", "a:1")])
def test_the_dashboards_advice_is_for_its_own_cluster(serving: str, server: str) -> None:
    verbs = ["webhook remove", "group remove", "table list", "mqtt list", "provider test", "pusher"]
    shown = dashboard(f"{json.dumps(verbs)}.map((one) => withServer(`lanyinglog ${{one}}`))", serving)
    assert shown == [f"lanyinglog {verb} --server {server}" for verb in verbs]
    name = "--user 'lanyinglog group list'"
    assert (
        dashboard(f"withServer(`lanyinglog key free {name}`)", serving)
        == f"lanyinglog key free --server {server} {name}"
    )
