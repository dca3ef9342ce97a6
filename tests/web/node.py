"""Runs the built JavaScript client in Node.js."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

from support.prerequisites import needs
from web.virtual_clock import VirtualClock

ROOT = Path(__file__).parents[2]
CLIENT = ROOT / "lanyinglog" / "web" / "lanyinglog.js"
NODE = shutil.which("node")
needs_node = needs("Node.js")


def start(script: str, *arguments: str, clock: VirtualClock | None = None) -> subprocess.Popen[str]:
    """``script`` of this folder, with pipes for its input and output. The address of the client comes first."""
    command = [
        str(NODE),
        "--experimental-websocket",
        *([] if clock is None else ["--import", clock.module]),
        str(Path(__file__).parent / script),
        CLIENT.as_uri(),
        *arguments,
    ]
    return subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
