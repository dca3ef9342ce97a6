"""Starts a node with its connections routed through the proxy, a shiftable wall clock, and optionally a defect.

The command is ``python node_launcher.py CLOCK_FILE ROUTES DEFECT -- ARGUMENTS OF lanyinglog``:

- CLOCK_FILE has a signed 64-bit number of nanoseconds, which is added whenever the node reads the wall clock.
- ROUTES is a JSON file with a proxy address for each address that the node may dial.
- DEFECT is a name in `suite.defects`, or ``-``.

The processes that the node starts for its other logs are prepared in the same way, and so are edges and their children.
It replaces names before the program starts. The product itself stays as it is.
"""

from __future__ import annotations

import json
import mmap
import os
import runpy
import struct
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

import trio

ROOT = Path(__file__).resolve().parent.parent
_OFFSET = struct.Struct("<q")


def shift_clock(file: str) -> None:
    """Makes ``time.time`` and ``time.time_ns`` wrong by the number in ``file``, which may change at any moment."""
    descriptor = os.open(file, os.O_RDONLY)
    offset = mmap.mmap(descriptor, _OFFSET.size, prot=mmap.PROT_READ)
    os.close(descriptor)
    time_ns = time.time_ns

    def shifted_ns() -> int:
        shift: int = _OFFSET.unpack_from(offset)[0]
        return time_ns() + shift

    time.time_ns = shifted_ns
    time.time = lambda: shifted_ns() / 1e9


def dial_through(file: str) -> None:
    """Routes connections to the addresses in ``file`` through the proxy."""
    routes = json.loads(Path(file).read_text())
    open_stream = trio.open_tcp_stream

    async def through_proxy(host: str, port: int, **options: Any) -> trio.SocketStream:
        proxy_host, proxy_port = routes.get(f"{host}:{port}", (host, port))
        return await open_stream(proxy_host, proxy_port, **options)

    trio.open_tcp_stream = through_proxy


def launch_children_too(options: list[str]) -> None:
    """Starts the product's own child processes through this launcher, with the same ``options``."""
    start = subprocess.Popen.__init__

    def through_launcher(self: Any, command: Any, *more: Any, **named: Any) -> None:
        if list(command[:2]) == [sys.executable, "-P"] and command[2] in ("-m", "-c"):
            command = [sys.executable, "-P", __file__, *options, *command[2:]]
        start(self, command, *more, **named)

    subprocess.Popen.__init__ = through_launcher  # type: ignore[method-assign, assignment]


def main(arguments: list[str]) -> None:
    """Turns this process into the node."""
    clock_file, routes_file, defect, kind, *program = arguments
    sys.path[:0] = [str(ROOT), str(ROOT.parent)]
    from suite.sandbox import end_with_parent

    if kind == "--":  # whether a child ends with its parent is the product's business
        end_with_parent()
        launch_children_too(arguments[:3])
    shift_clock(clock_file)
    dial_through(routes_file)
    if defect != "-":
        from suite.defects import plant

        plant(defect)
    sys.argv = ["lanyinglog", *program] if kind == "--" else program
    if kind == "-m":
        runpy.run_module(program[0], run_name="__main__")
    elif kind == "-c":
        exec(program[0], {})
    else:
        from lanyinglog.cli.program import main as run_program

        run_program()


if __name__ == "__main__":
    main(sys.argv[1:])
