"""Python and JavaScript have one rule for the names of users and rooms, whatever their versions of Unicode."""

import json
import subprocess
import sys

import pytest
from web.node import CLIENT, NODE, ROOT, needs_node

from lanyinglog.errors import BadRequest
from lanyinglog.format.rooms import check_room, check_user, room_topic
from lanyinglog.text.escaping import visible

REAL_NAMES = ["张\u3000伟", "علی\u200cرضا", "👩\u200d🏫", "李\ue863", "李\U0002ebf0", "anna\u0378"]


def in_javascript(program):
    command = [str(NODE), "--input-type=module", "-e", program]
    return json.loads(subprocess.run(command, capture_output=True, check=True, timeout=60).stdout)


def is_refused(code):
    try:
        check_room(chr(code))
    except BadRequest:
        return True
    return False


@pytest.mark.parametrize("name", REAL_NAMES)
def test_a_real_name_is_valid_and_is_shown_with_escapes(name):
    assert check_user(name) == check_room(name) == name
    assert "\\" in visible(name) or name.isprintable()


@pytest.mark.parametrize("check", [check_user, check_room])
@pytest.mark.parametrize(
    ("name", "words"),
    [
        ("a\x85", "0085, a control"),
        ("a\u2028", "2028, a line separator"),
        ("a\udc80", "DC80, a surrogate"),
        ("a\u202eb", "202E, a direction"),
        ("\ufeffa", "FEFF, an invisible"),
    ],
)
def test_a_refusal_names_the_character(check, name, words):
    with pytest.raises(BadRequest, match=words) as caught:
        check(name)
    assert caught.value.message.isprintable()


@needs_node
def test_javascript_refuses_the_same_characters():
    refused = in_javascript(f"""
        const {{ roomTopic }} = await import({json.dumps(CLIENT.as_uri())}), refused = []
        for (let code = 0; code <= {sys.maxunicode}; code += code < 0x10000 ? 1 : 97)
          try {{ roomTopic("{{room}}", String.fromCodePoint(code)) }} catch {{ refused.push(code) }}
        console.log(JSON.stringify(refused))
    """)
    assert refused == list(filter(is_refused, range(0x10000)))
    assert not any(chr(code).isprintable() for code in refused), "earlier releases accept all printable names"


@needs_node
def test_the_dashboard_shows_a_joiner_that_joins_nothing():
    page = (ROOT / "lanyinglog" / "web" / "dashboard" / "dom.js").read_text().replace("export ", "")
    source = page[page.index("const visible =") : page.index("/** Creates an element.")]
    names = [*REAL_NAMES, "an\u200dna", "李\u200c娜"]
    shown = in_javascript(f"{source}\nconsole.log(JSON.stringify({json.dumps(names)}.map(visible)))")
    assert shown == [*REAL_NAMES, "an\\u200dna", "李\\u200c娜"]


def test_a_pattern_has_no_unknown_placeholder():
    with pytest.raises(BadRequest, match="no placeholder"):
        room_topic("room.{room}.{user}", "7b", "anna")
