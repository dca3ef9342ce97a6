"""Every block of Python for users runs, and the tables about the Python client say what the code says."""

from __future__ import annotations

import re
import textwrap
from pathlib import Path
from typing import Any

import anyio
import pytest
from client.loopback import Loopback

import lanyinglog
import lanyinglog.sync
from lanyinglog import errors
from lanyinglog.format.batch import MESSAGE_BYTES_MAX
from lanyinglog.format.lineage import Era

ROOT = Path(__file__).parents[2]
PAGE = (ROOT / "docs" / "python-client.md").read_text()
PAGES = (
    *(ROOT / "docs" / f"{name}.md" for name in ("python-client", "retention", "tables", "history")),
    *(ROOT / "docs" / f"{name}.md" for name in ("logs", "slow-links")),
)
BLOCKS = [
    pytest.param(block, id=f"{page.stem}:{block.strip().splitlines()[0]}")
    for page in PAGES
    for block in re.findall(r"```python\n(.*?)```", page.read_text(), re.DOTALL)
]


@pytest.mark.parametrize("block", BLOCKS)
def test_a_block_runs(cluster: Loopback, block: str, capsys: Any) -> None:
    source = block.replace("127.0.0.1:7420", cluster.servers[0])
    server = cluster.servers[0]
    for node in cluster.nodes:
        node.lineage = node.announced_eras = (Era(1, 1),)
    with lanyinglog.sync.connect(server) as client:
        client.publish_many("events.a", [b"x", b"y"])
        client.publish("orders.eu", b"x")
        if "connect(" in source:
            exec(compile(source, "a page", "exec"), {})
        elif "await " in source or "async " in source:
            names: dict[str, Any] = {}
            exec(
                compile(
                    f"async def block(client):\n{textwrap.indent(source, '    ')}", "a page", "exec", dont_inherit=True
                ),
                names,
            )

            async def main() -> None:
                with anyio.fail_after(60):
                    async with lanyinglog.connect(server) as connected:
                        await names["block"](connected)

            anyio.run(main)
        else:
            exec(compile(source, "a page", "exec"), {"client": client})


def test_the_pages_have_blocks() -> None:
    assert len(BLOCKS) >= 11


def rows(first_column: str) -> list[list[str]]:
    """The rows of the tables whose first column is headed so."""
    tables = [part for part in PAGE.split("\n\n") if part.startswith(f"| {first_column} |")]
    assert tables
    lines = [line for table in tables for line in table.splitlines()[2:]]
    return [[cell.strip() for cell in line.strip("|").split("|")] for line in lines]


def test_the_table_of_errors_is_true() -> None:
    for names, outcome, *_ in rows("error"):
        for name in re.findall(r"`(\w+)`", names):
            if name != "TypeError":
                assert str(getattr(errors, name).outcome) == outcome, name


def test_the_largest_message_is_named() -> None:
    assert f"{MESSAGE_BYTES_MAX:,} bytes" in (ROOT / "docs" / "limits.md").read_text()
