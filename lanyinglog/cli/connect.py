"""Connects a command to its cluster, and explains what to do when no node answers.

The client retries until ``--timeout``, because nodes restart and elections finish. After 2 s without an answer it
prints one notice on standard error, except with ``--format json``. If no node ever answers, the error carries advice.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from functools import partial, wraps
from importlib import import_module
from typing import TYPE_CHECKING, Any

import click

from lanyinglog.cli import gc_freeze, tls_options
from lanyinglog.cli.options import Decorator, applies, client_options, stacked
from lanyinglog.cli.terminal import output
from lanyinglog.client.network.failures import FailureKind, NodeFailure
from lanyinglog.errors import Rewound, Unavailable, UnknownLog
from lanyinglog.format.routes import MAIN, Routes
from lanyinglog.net.address import Address
from lanyinglog.platforms import IS_POSIX

if TYPE_CHECKING:
    from lanyinglog.client.blocking import Client as Client
else:
    Client = Any  # for the annotations of commands, which start faster if only `connect` loads the client

Connect = Callable[..., AbstractContextManager[Client]]


@contextmanager
def connect(
    servers: Sequence[Address], *, timeout_s: float, form: str, zone: str | None = None, log: str | None = None
) -> Iterator[Client]:
    """Yields a blocking client for the cluster of ``servers`` that prints a notice when no node answers.

    With ``log``, it is bound to that log.
    """
    if "lanyinglog.sync" not in sys.modules:  # a command may connect many times
        with gc_freeze.uncollected():
            import_module("lanyinglog.sync")
    from lanyinglog import sync

    advice = partial(advice_for, servers, context=click.get_current_context(silent=True))

    def warn_no_answer(why: str) -> None:
        if form != "json":
            hint = advice(client.state.cause)
            output.note(f"lanyinglog: no answer yet: {why}; retrying for {timeout_s:g} s\n  advice: {hint}")

    with sync.connect(
        list(servers),
        timeout=timeout_s,
        tls=tls_options.context(),
        on_rewind=_warn_rewound,
        on_silence=warn_no_answer,
        zone=zone,
    ) as client:
        try:
            if log is None:
                yield client
            else:
                yield client.log(log)
        except Unavailable as error:
            if client.unanswered:
                error.advice = advice(client.state.cause)
            raise


def with_client(*timeout: Any) -> Decorator[Any]:
    """Returns a decorator that adds `options.client_options` to a command, and connects before the command runs. The
    command gets ``client`` and ``form``.

    If the command also has `log_option`, that binds the client.
    """

    def decorate(function: Callable[..., Any]) -> Callable[..., Any]:
        @wraps(function)
        def callback(*, connect: Connect, **rest: Any) -> Any:
            with connect(log=rest.pop("log", None)) as client:
                return function(client=client, **rest)

        return callback

    return stacked(with_connect(*timeout), decorate)


def with_connect(*timeout: Any) -> Decorator[Any]:
    """Returns a decorator that adds `options.client_options` to a command that has work to do before it connects. The
    command gets ``form``, and ``connect``, which is bound to the options.
    """

    def decorate(function: Callable[..., Any]) -> Callable[..., Any]:
        @wraps(function)
        def callback(*, servers: Sequence[Address], timeout_s: float, form: str, **rest: Any) -> Any:
            with _client_warnings(form):
                return function(connect=partial(connect, servers, timeout_s=timeout_s, form=form), form=form, **rest)

        return callback

    return stacked(client_options(*timeout), decorate)


@contextmanager
def _client_warnings(form: str) -> Iterator[None]:
    """Prints what the client logs as the command's own warnings, and so as JSON if that is the format."""
    import logging  # --help starts faster without it

    class Printer(logging.Handler):
        def emit(self, record: logging.LogRecord) -> None:
            output.warn(self.format(record), form=form)

    logger, printer = logging.getLogger("lanyinglog"), Printer(logging.WARNING)
    logger.addHandler(printer)
    try:
        yield
    finally:
        logger.removeHandler(printer)


def log_option(help: str) -> Decorator[Any]:
    """Returns the option ``--log NAME``, which is passed as ``log``: None unless it is given."""
    return click.option("--log", metavar="NAME", help=help)


def _warn_rewound(rewound: Rewound) -> None:
    output.note(f"lanyinglog: {rewound.message}: messages published in that range are lost; publishing continues")


def advice_for(servers: Sequence[Address], cause: NodeFailure | None, *, context: click.Context | None) -> str:
    """Advice for when none of ``servers`` is usable, based on the reason and on how they were specified."""
    encrypted = tls_options.advice_for(cause)
    if encrypted:
        return encrypted
    kind = None if cause is None else cause.kind
    if kind is FailureKind.FULL:
        return "the node is running, but it is full: close some of its clients, or raise its connections_max"
    if context is not None:
        given = applies(context, "directory", "servers")
    else:
        given = "servers"
    if context is not None and given == "directory":
        directory = context.params["directory"]
        return f"start its nodes with: {output.command('cluster start', directory)}; or check {directory}/*/node.log"
    if given is None:
        return (
            "if your cluster runs, give its directory (--dir) or its nodes (--server);"
            " otherwise start a local cluster with: lanyinglog cluster start --dir DIR"
        )
    if len(servers) == 1:
        silent = kind is FailureKind.TIMEOUT  # typical of an HTTP server waiting for a request
        advice = f"only {servers[0]} was tried: list more nodes in --server"
        if IS_POSIX:
            advice += ", or give the cluster's directory (--dir)"
        if silent:
            advice += ". If that is the HTTP port, use the client port instead"
        return advice
    return Unavailable.advice


def names_of(client: Client, log: str | None) -> list[str]:
    """The logs that ``--log`` means: one, or all parts of one. Raises `UnknownLog`."""
    if log is None or log == MAIN:
        return [MAIN]
    routes = Routes(client.logs())
    found = routes.named(log)
    if not found:
        raise UnknownLog(f"the cluster has no log {log!r}, only {', '.join(routes.names)}")
    return [route.name for route in found]
