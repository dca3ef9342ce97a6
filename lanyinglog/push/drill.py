"""The row that marks a restored cluster as a *drill*. While it exists, nobody is called, and nothing expires.

It is in the log, so it holds for every node and pusher, and after every restart. ``restore --drill`` writes it.
"""

from __future__ import annotations

from pathlib import Path

from lanyinglog.push.names import SETUP_TABLE
from lanyinglog.text.escaping import command

DRILL_KEY = "drill"
END_DRILL = f"lanyinglog table delete {SETUP_TABLE} {DRILL_KEY}"


def end_drill(directory: Path | None = None) -> str:
    """Returns the command that ends a drill, for pasting. Without a cluster's ``directory`` it has a placeholder, and
    never the default server.
    """
    options = ("--server", "HOST:PORT") if directory is None else ("--dir", directory)
    return command("table delete", SETUP_TABLE, DRILL_KEY, options=options)
