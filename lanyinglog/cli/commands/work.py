"""The ``work`` command: runs a Python function as a worker of a consumer group."""

from __future__ import annotations

import asyncio
import importlib
import logging
import os
import signal
import sys
import threading
import time
import traceback
from contextlib import suppress
from functools import partial, reduce
from inspect import isasyncgenfunction, isgeneratorfunction
from typing import TYPE_CHECKING, Any

import click

from lanyinglog.cli import tls_options
from lanyinglog.cli.connect import log_option
from lanyinglog.cli.messages import parse_start
from lanyinglog.cli.options import Command, Count, Seconds, client_options, option
from lanyinglog.cli.retry_options import retry_arguments, retry_options
from lanyinglog.cli.terminal import output
from lanyinglog.errors import ConfigError
from lanyinglog.format.content import REPLIES
from lanyinglog.format.groups import Mode
from lanyinglog.format.topics import check_filter
from lanyinglog.net.address import Address
from lanyinglog.wire.groups import HELD_MAX

if TYPE_CHECKING:
    from anyio import CancelScope

    from lanyinglog.client.consumer.worker import Jobs
    from lanyinglog.client.handlers import Handler

CONCURRENCY_MAX = 1_024
LEAVE_S_MAX = 5.0
"""How long a stopping worker has, after the grace period, to hand its jobs back to the leader."""


@click.command(cls=Command)
@click.argument("group", metavar="GROUP")
@click.argument("words", nargs=-1, required=True, metavar="[FILTER]... MODULE:FUNCTION")
@option("--concurrency", type=Count(1, CONCURRENCY_MAX), default=1, help="Jobs that run at the same time.  [1]")
@click.option(
    "--credit", type=Count(1, HELD_MAX), help="Maximum jobs that the worker holds, including prefetched jobs."
)
@click.option(
    "--isolate-context/--no-isolate-context",
    default=True,
    help="Whether each async job starts with the worker's context variables, and not with those of the previous job."
    "  [--isolate-context]",
)
@retry_options
@option("--mode", type=click.Choice([mode.value for mode in Mode]), help="Delivery mode of a new group.  [shared]")
@click.option(
    "--hold/--no-hold",
    default=None,
    help="Whether retention keeps a new group's unfinished jobs and dead letters.  [--hold, unless for an end user]",
)
@option(
    "--grace",
    "grace_s",
    type=Seconds(),
    default=25.0,
    metavar="AGE",
    help="How long to wait for running jobs when stopping.  [25s]",
)
@option("--from", "start", default="first", metavar="first|new|SEQ|TIME", help="Where a new group starts.  [first]")
@option(
    "--allow-replies",
    "allow",
    default=REPLIES,
    metavar="FILTER",
    help="Also reply on these topics. A request for a reply elsewhere becomes a dead letter.  [only below _reply]",
)
@log_option("Work in this log or part only, if the filters span several.")
@client_options(float("inf"), "Exit after this long without a leader.")
def work(
    group: str,
    words: tuple[str, ...],
    concurrency: int,
    credit: int | None,
    isolate_context: bool,
    ack_timeout: float | None,
    max_deliver: int | None,
    backoff: str | None,
    mode: str | None,
    hold: bool | None,
    start: str,
    allow: str,
    log: str | None,
    grace_s: float,
    servers: tuple[Address, ...],
    timeout_s: float,
    form: str,
) -> int:
    """Call FUNCTION for each job of GROUP, until SIGTERM or Ctrl-C.

    A job is acknowledged when the function returns, and retried if it raises. An ordinary function runs in threads, and
    an async one under asyncio. Its result is the reply if the job is a request. An existing group needs no FILTER.
    --ack-timeout, --max-deliver, --backoff and --hold are options of a new group, and must match an existing one.
    """
    import anyio

    from lanyinglog.cli.outage_log import OutageLog
    from lanyinglog.cli.replies import call_and_reply
    from lanyinglog.cli.warnings.other_clusters import OtherClusterWarning
    from lanyinglog.client.client import Client, connect
    from lanyinglog.client.consumer.worker import CREDIT
    from lanyinglog.client.handlers import calling
    from lanyinglog.client.network.dialling import welcome_observers

    *filters, target = words
    check_filter(allow)
    retries = retry_arguments(ack_timeout, max_deliver, backoff)
    tls = tls_options.context()  # before the module can open a cluster's directory, which sets other files
    other_clusters = OtherClusterWarning(form)
    welcome_observers.append(other_clusters.note_welcome)
    handler = load_handler(target)
    logging.basicConfig(format="%(asctime)s %(levelname)s %(message)s")  # unless the module has configured it
    logging.getLogger("lanyinglog").disabled = False  # by default, `dictConfig` disables all loggers that exist

    [position] = parse_start(start, now_ns=time.time_ns()).values()

    def jobs_of(client: Client) -> Jobs:
        if log is not None:
            client = client.log(log)
        jobs = client.work(
            group, filters or None, mode=mode, hold=hold, start=position, credit=credit or CREDIT, **retries
        )
        return jobs._expecting_run()

    async def run() -> bool:
        with anyio.CancelScope() as running:
            shutdown = _Shutdown(running, grace_s)
            async with (
                connect(list(servers), timeout=timeout_s, tls=tls, on_state=OutageLog().note) as client,
                jobs_of(client) as jobs,
                calling(handler, client, jobs) as call,
            ):
                other_clusters.note_own(client._servers.pin)
                if form != "json":
                    output.note(f"working in {group} with {target}, {concurrency} at a time")
                with anyio.CancelScope() as handling:
                    shutdown.jobs, shutdown.scope = jobs, handling
                    handle = partial(call_and_reply, call, client, allow)
                    await jobs.run(handle, concurrency=concurrency, isolate_context=isolate_context)
                return not handling.cancelled_caught
        return True  # it had not joined yet

    if not anyio.run(run):
        _exit_unfinished()
    return output.OK


class _Shutdown:
    """Handles SIGTERM and Ctrl-C: stops ``jobs``, and cancels ``scope`` after the grace period or a second signal.

    A thread ends the process if that has no effect, because a handler blocks the event loop or no leader answers.
    """

    def __init__(self, scope: CancelScope, grace_s: float) -> None:
        self.scope, self._grace_s = scope, grace_s
        self.jobs: Jobs | None = None
        self._loop, self._is_stopping = asyncio.get_running_loop(), False
        for number in (signal.SIGTERM, signal.SIGINT):
            signal.signal(number, self._on_signal)

    def _on_signal(self, *_: object) -> None:
        if self._is_stopping or self.jobs is None:
            wait_s = 0.0
        else:
            wait_s = min(self._grace_s, threading.TIMEOUT_MAX / 2)
        self._is_stopping = True
        if self.jobs is not None:
            self.jobs.stop()
        with suppress(RuntimeError):  # the loop has ended
            self._loop.call_soon_threadsafe(self._cancel_after, wait_s)
        last_resort = threading.Timer(wait_s + LEAVE_S_MAX, _exit_unfinished)
        last_resort.daemon = True
        last_resort.start()

    def _cancel_after(self, wait_s: float) -> None:
        if wait_s:
            output.note(f"stopping: jobs in progress have {wait_s:g} s to end")
        self.scope.deadline = self._loop.time() + wait_s


def _exit_unfinished() -> None:
    output.note("stopped before all jobs were acknowledged: they will be delivered again")
    sys.stdout.flush()
    os._exit(output.FAILED)  # their threads can't be cancelled, and Python would wait for them


def load_handler(target: str) -> Handler:
    """Imports ``module:function``, looking in the current directory first. Raises `ConfigError`."""
    module, _, name = target.partition(":")
    module = module.removesuffix(".py").replace("/", ".")
    if not all(part.isidentifier() for part in (*module.split("."), *name.split("."))):
        raise ConfigError(f"the last argument must be MODULE:FUNCTION, such as shop:bill, not {target!r}")
    sys.path.insert(0, os.getcwd())
    try:
        found: Any = importlib.import_module(module)
    except Exception as error:
        if isinstance(error, ModuleNotFoundError) and f"{module}.".startswith(f"{error.name}."):
            raise ConfigError(f"there is no module {module!r} in {os.getcwd()} or on Python's path") from None
        traceback.print_exc()
        raise ConfigError(f"importing {module} raised {type(error).__name__}: {error}") from None
    with suppress(AttributeError):
        handler = reduce(getattr, name.split("."), found)
        if callable(handler):
            if isgeneratorfunction(handler) or isasyncgenfunction(handler):
                raise ConfigError(f"{target} is a generator, whose body would never run: remove its yield")
            return handler  # type: ignore[no-any-return]
    raise ConfigError(f"{module} has no function {name!r}")
