"""Options shared by commands, their environment variables, and the command class that reports errors.

``--some-option`` can be set as ``LANYINGLOG_SOME_OPTION``, with the exceptions listed in docs/cli.md. The variables of
``node`` are read by `process.settings` instead, which layers them over the settings file.

Some options are mutually exclusive, notably ``--server`` and ``--dir``; `applies` picks the effective one. A flag
overrides a variable. Two flags, or two variables, are an error, because a guess could select the wrong cluster.
"""

from __future__ import annotations

import difflib
import errno
import functools
import math
import os
import re
import time
from collections.abc import Callable, Iterable, Iterator
from datetime import datetime
from pathlib import Path
from typing import Any, TypeVar

import click
from click.core import ParameterSource

from lanyinglog.cli.terminal.output import command, exit_code, print_error, warn
from lanyinglog.cli.terminal.stdio import OutputLost
from lanyinglog.errors import ConfigError, LanyingError, Outcome, Unavailable
from lanyinglog.format.lineage import SEQ_MAX
from lanyinglog.net.address import CLIENT_LISTEN, CLIENT_PORT, Address, parse_addresses
from lanyinglog.process.settings import ENVIRONMENT_PREFIX
from lanyinglog.text import escaping, values

Decorated = TypeVar("Decorated", bound=Callable[..., Any])
Decorator = Callable[[Decorated], Decorated]
NEARLY = 0.9
"""A variable this similar to another must be a spelling mistake of one or two letters."""


class Command(click.Command):
    """A command that turns a `LanyingError` into a message on standard error and an exit code."""

    def invoke(self, ctx: click.Context) -> Any:
        try:
            _reject_misspelt(ctx)
            _check_unused_tls(ctx)
            return super().invoke(ctx)
        except OutputLost:
            raise  # the work may be done: see `cli.program.run`
        except LanyingError as error:
            failure = error
        except UnicodeEncodeError as error:
            if error.reason != "surrogates not allowed":  # those stand for the bytes of an argument that is not UTF-8
                raise
            failure = ConfigError(f"{os.fsencode(error.object)!r:.200} is not UTF-8: check the terminal's encoding")
        except OSError as error:
            failure = SystemFailure(f"{_error_path(error, ctx)}: {error.strerror or error}".removeprefix(": "))
            failure.advice = _SYSTEM_ADVICE.get(error.errno or 0, failure.advice)
        print_error(failure, form=ctx.params.get("form") or "auto")
        return exit_code(failure)


def _error_path(error: OSError, context: click.Context) -> str:
    """The file or directory that ``error`` concerns. ENOSPC does not identify the disk, so in that case this is the
    command's path argument with the least free space.
    """
    if error.errno != errno.ENOSPC:
        return str(error.filename or "")
    given = [value.absolute() for value in context.params.values() if isinstance(value, Path)]
    there = [next(filter(Path.exists, (path, *path.parents))) for path in given]
    import shutil  # most commands start faster without it

    return str(min(there, key=lambda path: shutil.disk_usage(path).free, default=""))


class SystemFailure(LanyingError):
    """The operating system refused something: a file, a directory, a socket."""

    code = "system"
    outcome = Outcome.DEFINITE
    advice = "fix the cause and try again"


_SYSTEM_ADVICE = {
    errno.EACCES: "run this command as the user who owns the files and runs the nodes",
    errno.ENOSPC: "free space on that disk",
}


class Count(click.IntRange):
    """A whole number in a range, such as ``500`` or ``10k``."""

    name = "number"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        count = values.parse_count(value) if isinstance(value, str) else None
        return super().convert(value if count is None else count, param, ctx)


class Seq(click.types.IntParamType):
    """An option's type for the seq of a condition. Unlike a `Count`, it is exact, so it has no units."""

    name = "seq"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> int:
        if not re.fullmatch(r"[0-9]{1,20}", str(value)) or int(value) > SEQ_MAX:
            self.fail(f"{value!r:.99} is not a seq: give a whole number from 0, such as 17", param, ctx)
        return int(value)


class Seconds(click.FloatRange):
    """A duration such as ``90``, ``5s`` or ``1h30m``, in seconds. It is positive, unless it ``may_be_zero``."""

    name = "number of seconds or duration such as 1h30m"

    def __init__(self, *, may_be_zero: bool = False) -> None:
        super().__init__(min=0, min_open=not may_be_zero)

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        typed = values.parse_duration(value) if isinstance(value, str) else None
        seconds = super().convert(value if typed is None else typed, param, ctx)
        return self.fail("nan is not a duration", param, ctx) if math.isnan(seconds) else seconds


def _reject_misspelt(context: click.Context) -> None:
    """Raises `ConfigError` for an unknown variable whose name is close to one of this command's. Ignoring a typo could
    send the command to the wrong cluster.
    """
    own = {str(param.envvar) for param in context.command.params if param.envvar}
    if context.command.name in ("node", "edge"):  # an edge has most of a node's variables, and often its environment
        own.update(_node_variables())
    unknown = [name for name in os.environ if name.startswith(ENVIRONMENT_PREFIX) and name not in own]
    if f"{ENVIRONMENT_PREFIX}URL" in unknown and f"{ENVIRONMENT_PREFIX}SERVER" in own - os.environ.keys():
        why = f"the cluster is chosen by --dir, --server or {ENVIRONMENT_PREFIX}SERVER"
        warn(f"{ENVIRONMENT_PREFIX}URL is ignored: {why}", form=context.params.get("form") or "auto")
    for name in unknown:
        near = difflib.get_close_matches(name, own, 1, cutoff=NEARLY)
        if near and name not in {*_node_variables(), *_variables(context.find_root().command, context)}:
            raise ConfigError(f"unknown variable {name}; did you mean {near[0]}?")


def _node_variables() -> Iterable[str]:
    from lanyinglog.node.settings import VARIABLES  # most commands start faster without it

    return VARIABLES


def _check_unused_tls(context: click.Context) -> None:
    """Warns about TLS options that have no effect. Before ``node`` or ``edge`` they raise `ConfigError`, because that
    process would serve without TLS.
    """
    typed = _typed_tls(context)[::2]
    if not typed:
        return
    names = {param.name for param in context.command.params}
    if context.command.name in ("node", "edge"):
        own = "a node's" if context.command.name == "node" else "an edge's"
        raise ConfigError(f"the options for {own} own certificate go after the command: move {', '.join(typed)}")
    if context.params.get("server") and not is_typed(context, "directory"):  # the --server of backup
        return
    if "servers" not in names or applies(context, *sorted(names & {"directory", "servers"})) == "directory":
        why = "it applies to connections to --server; local nodes have their own TLS settings"
        warn(f"{', '.join(typed)} before the command is ignored: {why}", form=context.params.get("form") or "auto")


def _typed_tls(context: click.Context) -> list[str]:
    """The TLS options given before the command, each followed by its value."""
    root = context.find_root()
    typed = [
        param for param in root.command.params if str(param.name).startswith("tls_") and is_typed(root, str(param.name))
    ]
    return [word for param in typed for word in (param.opts[0], str(root.params[str(param.name)]))]


def is_typed(context: click.Context, name: str) -> bool:
    """Whether the option ``name`` is on the command line, and not taken from a variable or a default."""
    return context.get_parameter_source(name) is ParameterSource.COMMANDLINE


def warn_if_typed(name: str, why: str) -> None:
    """Warns that the option ``name`` is ignored, if it is on the command line.

    It is not an error, because scripts that pass it work. A variable gets no warning: it is exported for other commands
    too.
    """
    context = click.get_current_context()
    if is_typed(context, name):
        flag = next(param.opts[0] for param in context.command.params if param.name == name)
        warn(f"{flag} is ignored: {why}", form=context.params.get("form") or "auto")


def command_here(subcommand: str, *arguments: object, options: Iterable[object] = ()) -> str:
    """A command line to suggest to the user, with the options that select the same cluster as this invocation."""
    context = click.get_current_context()
    names = sorted(context.params.keys() & {"directory", "servers"})
    if subcommand.startswith(("dlq ", "group ")) and context.params.get("log"):
        options = ("--log", context.params["log"], *options)
    if applies(context, *names) == "directory":
        return escaping.command(subcommand, *arguments, options=("--dir", context.params["directory"], *options))
    if is_typed(context, "servers"):
        options = ("--server", ",".join(map(str, context.params["servers"])), *options)
    subcommand = " ".join([*map(escaping.shell_word, _typed_tls(context)), subcommand])
    return escaping.command(subcommand, *arguments, options=options)


_COMMAND = re.compile(
    r" '[^']*'|lanyinglog ((?:cluster|dlq|group|key|log|login|mqtt|room|table|user|webhook) [a-z-]+"
    r"|provider test|pusher)"
)


def advice_here(advice: str) -> str:
    """Adds this invocation's cluster options to the commands in ``advice``. A name can't be mistaken for a command,
    because one with spaces is quoted.
    """
    return _COMMAND.sub(lambda found: command_here(found[1]) if found[1] else found[0], advice)


def _variables(command: click.Command | None, context: click.Context) -> Iterator[str]:
    if command is not None:
        yield from (str(param.envvar) for param in command.params if param.envvar)
    if isinstance(command, click.Group):
        for name in command.list_commands(context):
            yield from _variables(command.get_command(context, name), context)


def parsed_by(parse: Callable[[str], object]) -> Callable[[click.Context, click.Parameter, str | None], object]:
    """An option callback that applies ``parse`` to the value, if any, and reports a `ConfigError` as a usage error."""

    def callback(_ctx: click.Context, param: click.Parameter, value: str | None) -> object:
        try:
            return None if value is None else parse(value)
        except ConfigError as error:
            raise click.BadParameter(error.message, param=param) from error

    return callback


def parse_time(text: str, examples: str = "2026-05-01, 2026-05-01T12:00Z or -2h") -> datetime:
    """Parses a date or time, which is local unless it has a zone. Raises `ConfigError`."""
    found = values.parse_time(text, now_ns=time.time_ns(), is_local=True)
    if found is None:
        raise ConfigError(f"{text!r:.99} is not a time from 1970 to 2262, such as {examples}")
    return values.as_datetime(found)


def parse_later_time(text: str) -> datetime:
    """Parses a date or time as `parse_time` does, but its error has examples that lie ahead."""
    day = time.strftime("%Y-%m-%d", time.localtime(time.time() + 2 * 86_400))
    return parse_time(text, f"'{day} 08:00' or {day}T08:00+08:00")


def stacked(*decorators: Decorator[Any]) -> Decorator[Any]:
    """One decorator that has the effect of ``decorators`` written one below the other."""
    return lambda function: functools.reduce(lambda inner, outer: outer(inner), reversed(decorators), function)


def option(name: str, *others: str, **settings: Any) -> Decorator[Any]:
    """Returns a ``click.option`` that can also be set by its environment variable, ``LANYINGLOG_NAME``."""
    variable = ENVIRONMENT_PREFIX + name.removeprefix("--").upper().replace("-", "_")
    return click.option(name, *others, envvar=variable, **settings)


def applies(context: click.Context, *names: str) -> str | None:
    """Returns which of the mutually exclusive parameters ``names`` was given, or None.

    A flag overrides a variable. Raises `ConfigError` for two flags, or for two variables and no flag.
    """
    for source in (ParameterSource.COMMANDLINE, ParameterSource.ENVIRONMENT):
        given = [name for name in names if context.get_parameter_source(name) is source]
        if len(given) > 1:
            known = {param.name: param for param in context.command.params if isinstance(param, click.Option)}
            if source is ParameterSource.COMMANDLINE:
                raise ConfigError(f"{' and '.join(known[name].opts[0] for name in given)} are mutually exclusive")
            variables = " and ".join(str(known[name].envvar) for name in given)
            flags = " or ".join(known[name].opts[0] for name in given)
            raise ConfigError(f"{variables} are mutually exclusive, and both are set: unset one, or give {flags}")
        if given:
            return given[0]
    return None


def cluster_options(directory_help: str) -> Decorator[Any]:
    """Returns the options ``--server`` and ``--dir``, which are passed as ``servers`` and ``directory``. ``directory``
    is None unless it applies.
    """

    def decorate(function: Callable[..., Any]) -> Callable[..., Any]:
        @functools.wraps(function)
        def callback(*, directory: Path | None, **rest: Any) -> Any:
            by_directory = applies(click.get_current_context(), "directory", "servers") == "directory"
            return function(directory=directory if by_directory else None, **rest)

        return callback

    server = option(
        "--server",
        "servers",
        callback=parsed_by(lambda text: parse_addresses("it", text, default_port=CLIENT_PORT)),
        default=str(CLIENT_LISTEN),
        show_default=True,
        metavar="HOST:PORT[,...]",
        help="Client addresses of the cluster. One is enough, but others help when a node is down.",
    )
    return stacked(server, directory_option(required=False, help=directory_help), decorate)


def client_options(
    timeout_s: float = 10.0, timeout_help: str = "How long to wait for the leader.", *formats: str
) -> Decorator[Any]:
    """The options of a command that is a client of the cluster. ``--server`` or ``--dir`` is passed as ``servers``,
    ``--timeout`` as ``timeout_s``, and ``--format`` as ``form``.
    """

    def decorate(function: Callable[..., Any]) -> Callable[..., Any]:
        @functools.wraps(function)
        def callback(*, directory: Path | None, servers: tuple[Address, ...], **rest: Any) -> Any:
            return function(servers=servers if directory is None else servers_in(directory), **rest)

        return callback

    cluster = cluster_options("Local cluster directory, instead of --server.")
    return stacked(cluster, decorate, timeout_option(timeout_s, timeout_help), format_option(*formats))


def servers_in(directory: Path) -> tuple[Address, ...]:
    """Client addresses of the running nodes of ``directory``. A stopped node's port may belong to another cluster."""
    from lanyinglog.cli.local.directory import open_cluster
    from lanyinglog.cli.local.processes import running

    servers = tuple(member.client for member in running(open_cluster(directory).members))
    if servers:
        return servers
    error = Unavailable(f"no node of {directory} is running")
    error.advice = f"start them with: {command('cluster start', directory)}"
    raise error


def format_option(*extra: str) -> Decorator[Any]:
    """Returns the option ``--format``, which is passed as ``form``. ``extra`` are further formats."""
    return option(
        "--format",
        "form",
        type=click.Choice(["auto", "table", "json", *extra]),
        default="auto",
        show_default=True,
        help="Output format. auto: a table on a terminal, otherwise one JSON object per line.",
    )


def timeout_option(default_s: float, what: str) -> Decorator[Any]:
    """Returns the option ``--timeout``, which is passed in seconds as ``timeout_s``. ``what`` is its help."""
    return option(
        "--timeout",
        "timeout_s",
        type=Seconds(),
        default=default_s,
        show_default=True,
        metavar="DURATION",
        help=what,
    )


def directory_option(*, required: bool, help: str) -> Decorator[Any]:
    """Returns the option ``--dir``, which is passed as ``directory``."""
    return option("--dir", "directory", type=click.Path(path_type=Path, file_okay=False), required=required, help=help)


class TakesNegativeText(Command):
    """A command that parses a negative number as TEXT rather than as an option."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        others = [re.sub(r"^-(?=[0-9.,]+$)", "", argument) for argument in args]
        if others != args and not ctx.resilient_parsing:
            self.make_parser(ctx).parse_args(others)  # raises if an option is misspelt
            ctx.ignore_unknown_options = True
        return super().parse_args(ctx, args)
