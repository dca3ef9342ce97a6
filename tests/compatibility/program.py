"""Runs the installed command ``lanyinglog``, which it knows only by its entry point.

Each run is a fork of this process, so several hundred of them cost no imports. A fork is safe only while no other
thread runs: callers close their blocking clients first.
"""

from __future__ import annotations

import os
import signal
import socket
import sys
import tempfile
import traceback
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from functools import cache
from importlib.metadata import entry_points
from pathlib import Path
from typing import IO, Any, NamedTuple
from unittest import mock

import click

CLUSTER = "recorded"
PORT_OFFSET = 1_000
"""A second log listens this far above the ports of its node."""


class Done(NamedTuple):
    code: int
    out: str
    err: str


@cache
def _entry_point() -> Callable[[], None]:
    main: Callable[[], None] = entry_points(group="console_scripts")["lanyinglog"].load()
    return main


@cache
def commands() -> dict[str, click.Context]:
    """``lanyinglog log set`` and every other command -> a context of it. This imports all that they need."""
    with mock.patch.object(click.Command, "main", autospec=True, return_value=0) as main, suppress(SystemExit):
        _entry_point()()
    found: dict[str, click.Context] = {}

    def add(context: click.Context) -> None:
        found[context.command_path] = context
        if isinstance(group := context.command, click.Group):
            for name in group.list_commands(context):
                command = group.get_command(context, name)
                assert command is not None
                add(click.Context(command, parent=context, info_name=name))

    add(click.Context(main.call_args.args[0], info_name="lanyinglog"))
    return found


def has_flag(command: str, flag: str) -> bool:
    return any(flag in one.opts for one in commands()[f"lanyinglog {command}"].command.params)


def _fork(words: tuple[object, ...], out: IO[Any], err: IO[Any], environment: Mapping[str, str]) -> int:
    commands()
    sys.stdout.flush()
    if pid := os.fork():
        return pid
    code: Any = 1
    try:
        for descriptor, file in enumerate((os.open(os.devnull, os.O_RDONLY), out.fileno(), err.fileno())):
            os.dup2(file, descriptor)
        os.environ.update(environment)
        sys.argv = ["lanyinglog", *map(str, words)]
        _entry_point()()
    except SystemExit as ended:
        code = ended.code or 0
    except BaseException:
        traceback.print_exc()
    finally:
        sys.stdout.flush()
        sys.stderr.flush()
        os._exit(code)


def run(*words: object, environment: Mapping[str, str] | None = None) -> Done:
    with tempfile.TemporaryFile("w+") as out, tempfile.TemporaryFile("w+") as err:
        _, status = os.waitpid(_fork(words, out, err, environment or {}), 0)
        out.seek(0)
        err.seek(0)
        return Done(os.waitstatus_to_exitcode(status), out.read(), err.read())


def node(*flags: object, log: Path, stop: signal.Signals = signal.SIGKILL) -> AbstractContextManager[None]:
    return server("node", "--cluster", CLUSTER, *flags, log=log, stop=stop)


@contextmanager
def server(*words: object, log: Path, stop: signal.Signals = signal.SIGKILL) -> Iterator[None]:
    """A node, edge or pusher, until the block ends with the signal ``stop``."""
    with log.open("a") as file:
        pid = _fork((*words, "--log-format", "json"), file, file, {})
    try:
        yield
    except Exception as error:
        error.add_note(f"{log} ends with:\n{log.read_text()[-1_000:]}")
        raise
    finally:
        os.kill(pid, stop)
        os.waitpid(pid, 0)


def free_addresses(count: int) -> list[str]:
    with ExitStack() as stack:
        sockets = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return [f"127.0.0.1:{one.getsockname()[1]}" for one in sockets]


def free_addresses_with_offset(count: int) -> list[str]:
    """The ports that are `PORT_OFFSET` above these are free too."""
    while True:
        found = free_addresses(count)
        ports = {int(address.rpartition(":")[2]) for address in found}
        with suppress(OSError, OverflowError), ExitStack() as stack:
            for port in (*ports, *(port + PORT_OFFSET for port in ports)):
                stack.enter_context(socket.create_server(("127.0.0.1", port)))
            return found


@contextmanager
def workplace() -> Iterator[None]:
    """An empty working directory, so that every path is relative, and an environment without our variables."""
    others = {name: value for name, value in os.environ.items() if not name.startswith("LANYINGLOG_")}
    before = os.getcwd()
    with tempfile.TemporaryDirectory() as directory, mock.patch.dict(os.environ, others, clear=True):
        os.chdir(directory)
        try:
            yield
        finally:
            os.chdir(before)
