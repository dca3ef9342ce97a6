"""The built stores, against a cluster in memory and in virtual time."""

from __future__ import annotations

import json
import re
import textwrap
from functools import cache
from pathlib import Path

import pytest
from support.docs.guide_blocks import DOCS, Every, select
from web.node import needs_node, start

CLAIMS = [
    (script, claim)
    for script in ("stores/reading.mjs", "stores/sending.mjs", "stores/removing.mjs")
    for claim in re.findall(r'^  async "(.+)"\(', (Path(__file__).parent / script).read_text(), re.M)
]


@cache
def results_of(script: str) -> dict[str, str]:
    with start(script) as process:
        try:
            return json.loads(process.communicate(timeout=120)[0])
        finally:
            process.kill()


@needs_node
@pytest.mark.parametrize(("script", "claim"), CLAIMS)
def test_the_stores(script: str, claim: str) -> None:
    result = results_of(script)[claim]
    assert result == "passed", result


def test_the_guide_shows_the_example_as_it_is() -> None:
    provider, hooks = select("react.md", Every("tsx"))
    example = (DOCS / "examples/react_classroom/Classroom.tsx").read_text()
    assert provider.code in example
    assert textwrap.indent(hooks.code, "  ") in example
