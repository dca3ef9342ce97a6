"""The entry point of a child of `supervisor`. It reads its `Assignment` from standard input."""

from __future__ import annotations

import pickle
import shutil
import socket
import sys
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import NamedTuple

import trio

from lanyinglog.edge.process import EdgeProcess, run_until_stopped
from lanyinglog.edge.settings import EdgeConfig
from lanyinglog.process.child_calls import answer_parent
from lanyinglog.process.log_output import configure_logging
from lanyinglog.remote.relay import is_abstract


class Assignment(NamedTuple):
    """What a child needs: its inherited listeners, and the path of the socket at which its parent relays the feed."""

    config: EdgeConfig
    number: int
    listeners: Mapping[str, Sequence[int]]
    relay: Path


def main() -> None:
    assignment: Assignment = pickle.load(sys.stdin.buffer)
    configure_logging(assignment.config.log_format, process=assignment.number)
    sockets = {
        key: [socket.socket(fileno=descriptor) for descriptor in found] for key, found in assignment.listeners.items()
    }
    process = EdgeProcess(assignment.config, sockets, number=assignment.number, relay=assignment.relay)
    sys.exit(run_until_stopped(partial(_serve, process, assignment, int(sys.argv[1]))))


async def _serve(process: EdgeProcess, assignment: Assignment, channel_fd: int, stop: trio.Event) -> None:
    async def is_serving() -> bool:
        return process.context is not None

    async def answer() -> None:
        await answer_parent(channel_fd, {"is_serving": is_serving, **process.answers.handlers()})
        if not is_abstract(assignment.relay):
            shutil.rmtree(assignment.relay.parent, ignore_errors=True)  # the parent was killed
        nursery.cancel_scope.cancel()  # the feed has gone with the parent, and a new edge needs the ports

    async with trio.open_nursery() as nursery:
        nursery.start_soon(answer)
        await process.run(stop)
        nursery.cancel_scope.cancel()
