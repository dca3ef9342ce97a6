"""Names are shown in their own script, unless that could mislead."""

from __future__ import annotations

import json
import subprocess
from pathlib import Path
from urllib.parse import unquote

import pytest
from hypothesis import given
from hypothesis import strategies as st
from support.prerequisites import needs

import lanyinglog
from lanyinglog import topic_token
from lanyinglog.cli.terminal.terminal_table import table_lines
from lanyinglog.errors import BadTopic
from lanyinglog.format.readable import readable
from lanyinglog.format.topics import check_filter, check_topic

ROOM, USER = topic_token("三年级"), topic_token("李娜")
DECODED = ["三年级", "三年级\uff081\uff09班", "Jörg", "Привет", "हिन्दी", "7b"]
ESCAPED = [
    *(".", "*", ">", " ", "%", "\x1b", "\x9b", "\u202e", "\u200f", "\u200b", "\u2028", "\xa0", "\u3000", "\u0301"),
    *("\u3002", "\uff0e", "\uff0a", "\uff1e", "\uff05", "\u3164", "\ua4f8", "\u1433", "\u0660", "\ue000"),
]
SHOWN = {
    **{f"room.{topic_token(name)}": f"room.{name}" for name in DECODED},
    **{topic_token(f"{one}三"): f"{topic_token(one)}三" for one in ESCAPED},
    topic_token("三\ufe0f"): "三%EF%B8%8F",
    **{one: one for one in ("%E4%B8", "%e4%b8%89", "%ED%A0%80", "%C0%AE", "100%", topic_token(ROOM), "三")},
}


def test_letters_are_decoded_and_whatever_could_mislead_is_not() -> None:
    assert {name: readable(name) for name in SHOWN} == SHOWN


@needs("Node.js")
def test_the_dashboard_shows_the_same() -> None:
    page = (Path(lanyinglog.__file__).parent / "web" / "dashboard" / "names.js").read_text().replace("export ", "")
    functions = page[page.index("const MISLEADING") : page.index("const nameSpan")]
    twins = json.dumps(["room.三年级", f"room.{ROOM}"])
    program = f"""{functions}; console.log(JSON.stringify([{json.dumps(list(SHOWN))}.map(readable),
        {twins}.map((one) => shownName(one, "table"))]))"""
    shown, apart = json.loads(subprocess.run(["node", "-e", program], capture_output=True, check=True).stdout)
    assert shown == list(SHOWN.values()) and apart == json.loads(twins)


@given(st.lists(st.text(st.characters(exclude_categories=["Cs"]), min_size=1, max_size=4), min_size=1, max_size=4))
def test_what_is_shown_is_printable_and_leads_back(names: list[str]) -> None:
    exact = ".".join(map(topic_token, names))
    shown = readable(exact)
    assert check_topic(shown).isprintable() and shown.count(".") == len(names) - 1
    assert [unquote(token) for token in shown.split(".")] == names


def test_a_table_is_aligned_and_keeps_topics_apart_that_would_look_the_same() -> None:
    rows = [{"topic": topic, "n": 1} for topic in (f"a.{ROOM}", "b.李娜", f"b.{USER}")]
    assert table_lines(rows, ("topic", "n"), width=80)[2:] == [
        "a.三年级              1",
        "b.李娜                1",
        "b.%E6%9D%8E%E5%A8%9C  1",
    ]


def test_a_topic_that_only_its_escapes_make_too_long_says_so() -> None:
    with pytest.raises(BadTopic, match=r"277 bytes.* 97 without the escapes"):
        check_filter(f"room.{topic_token('级' * 30)}.>")
    with pytest.raises(BadTopic, match=r"are allowed$"):
        check_topic("x" * 256 + "%20")
