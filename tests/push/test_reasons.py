"""The codes of reasons: each fits a text that the product gives, and has a translation."""

import ast
import json
import re
from pathlib import Path

import pytest

import lanyinglog
from lanyinglog.push.reasons import TEXTS, code_of, coded

PACKAGE = Path(lanyinglog.__file__).parent
PLACEHOLDER = re.compile(r"\{\w+\}")
ASSEMBLED = {"one_device", "devices", "unknown_user", "not_in_audience", "quota", "quota_unless_sent", "needs_template"}
ASSEMBLED |= {"no_consent", "consent_withdrawn", "device_removed", "device_suspended"}
ASSEMBLED |= {"provider_halted", "provider_rejected", "provider_unavailable", "service_unavailable", "provider_fails"}
"""No single string of the source has these texts."""


def test_no_text_has_been_reworded_without_its_code():
    files = [*PACKAGE.glob("push/*/*.py"), PACKAGE / "push/limiting.py", *PACKAGE.glob("client/push/*.py")]
    found = set()
    for file in [*files, PACKAGE / "diagnostics/push_checks.py", PACKAGE / "pusher/sender.py"]:
        for node in ast.walk(ast.parse(file.read_text())):
            if isinstance(node, ast.JoinedStr):
                found.add(code_of("".join(one.value if isinstance(one, ast.Constant) else "x" for one in node.values)))
            elif isinstance(node, ast.Constant) and " " in str(node.value):
                found.add(code_of(str(node.value)))
    assert TEXTS.keys() - found - ASSEMBLED == set()


def test_each_code_is_found_from_its_text_and_is_translated_with_its_own_values():
    chinese = json.loads(re.search(r"reasons = (\{.*?\n\})", (PACKAGE / "web/zh.js").read_text(), re.DOTALL)[1])
    assert chinese.keys() == TEXTS.keys()
    for code, text in TEXTS.items():
        assert code_of(PLACEHOLDER.sub("促销", text)) == code
        assert set(PLACEHOLDER.findall(chinese[code])) <= set(PLACEHOLDER.findall(text))


@pytest.mark.parametrize(
    ("text", "values"),
    [
        ("until 08:00: quiet hours in Asia/Shanghai", {"time": "08:00", "zone": "Asia/Shanghai"}),
        ("no retry within the TTL: HTTP 503", {"reason": {"text": "HTTP 503", "code": "other", "values": {}}}),
    ],
)
def test_a_text_gives_its_values(text, values):
    assert coded(text)["values"] == values
