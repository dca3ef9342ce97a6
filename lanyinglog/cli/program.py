"""The ``lanyinglog`` program: its table of commands, and top-level error handling. docs/cli.md lists the exit codes.

Command modules are imported on demand, so that ``--help`` and a short ``publish`` start quickly.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence
from importlib import import_module
from pathlib import Path
from typing import Any

import click
from click.core import ParameterSource

import lanyinglog
from lanyinglog.cli import gc_freeze, tls_options
from lanyinglog.cli.options import Command, Decorator, format_option, option
from lanyinglog.cli.terminal import output, stdio
from lanyinglog.platforms import IS_POSIX, require_posix
from lanyinglog.process.settings import ENVIRONMENT_PREFIX

SECTIONS = {
    "Try it": {
        "demo": ("demo:demo", "Show that no message is lost when the leader is killed."),
        "dev": ("dev:dev", "Run a local cluster in the foreground until Ctrl-C."),
        "cluster": ("members:cluster", "Start and stop a local cluster; add and remove nodes."),
        "open": ("open:browse", "Open the cluster's dashboard in a browser."),
    },
    "Messages": {
        "publish": ("publish:publish", "Publish a message, or each line of a file."),
        "subscribe": ("subscribe:subscribe", "Print messages as they arrive."),
        "history": ("history:history", "Print the last messages, and page further back."),
        "count": ("history:count", "Count the messages after a seq, such as unread ones."),
        "delete": ("delete:delete", "Delete messages of a topic, by their seqs."),
        "request": ("request:request", "Publish a request, and print its reply."),
        "delayed": ("delayed:delayed", "List and cancel delayed messages."),
        "topics": ("log:topics", "List topics with message count, size and last seq."),
        "table": ("tables:table", "Put, get, list, watch and delete the rows of tables."),
        "outbox": ("outbox:outbox", "Publish the rows of an SQL outbox exactly once."),
    },
    "Workers": {
        "work": ("work:work", "Run a Python function as a worker of a consumer group."),
        "group": ("groups:group", "Inspect, change, move, pause and remove consumer groups."),
        "fate": ("fate:fate", "Tell what became of a message in each group and webhook."),
        "dlq": ("dlq:dlq", "List, redrive and drop a group's dead letters."),
        "webhook": ("webhooks:webhook", "Send messages to HTTP endpoints, signed and with retries."),
    },
    "Users and access": {
        "key": ("keys:key", "Manage token signing keys and access rules."),
        "token": ("keys:token", "Sign an access token for a user."),
        "login": ("logins:login", "Manage the user names and passwords of MQTT clients."),
        "room": ("rooms:room", "Add, remove and list the members of rooms."),
        "presence": ("presence:presence", "Print who is online in a topic, and who comes and goes."),
        "mqtt": ("mqtt:mqtt", "List and remove MQTT sessions."),
    },
    "Push": {
        "notify": ("notifications:notify", "Notify a user: in the inbox, in open apps and on devices."),
        "withdraw": ("notifications:withdraw", "Take a notification back from a user."),
        "why": ("notifications:why", "Explain what became of a user's notification."),
        "broadcast": ("broadcasts:broadcast", "Notify a whole audience; follow, pause and cancel that."),
        "audience": ("audiences:audience", "Manage the sets of users that broadcasts go to."),
        "category": ("notifications:category", "Set consent, quiet hours and caps for notifications."),
        "template": ("templates:template", "Keep the texts of notifications in several languages."),
        "user": ("users:user_group", "Show a user's inbox and preferences; forget a user."),
        "device": ("users:device", "List, add and remove a user's devices."),
        "provider": ("providers:provider", "Set up Web Push, APNs, FCM and other push services."),
    },
    "Servers": {
        "init": ("init:init", "Write certificates, settings and systemd units for a TLS cluster."),
        "cert": ("init:cert", "Issue and renew certificates."),
        "node": ("node:node", "Run one node in the foreground."),
        "edge": ("edge:edge", "Run an edge, which holds client connections for the nodes."),
        "pusher": ("pusher:pusher", "Run a pusher, which delivers webhooks and notifications."),
    },
    "Operations": {
        "status": ("status:status", "Show each node's role, term and position."),
        "doctor": ("doctor:doctor", "Check the cluster for problems and suggest fixes."),
        "clients": ("clients:clients", "List connected clients and subscriber lag."),
        "log": ("logs:log", "Create and list logs; set retention limits; purge topics."),
        "audit": ("audit:audit", "List who has made which administrative change, and when."),
        "backup": ("backup:backup", "Take a verified online backup of the logs."),
        "archive": ("archive:archive", "Archive the logs continuously; bring back any moment."),
        "restore": ("restore:restore", "Create a new cluster from a backup."),
        "takeover": ("takeover:takeover", "Continue on one node after the loss of a site."),
        "verify": ("verify:verify", "Check a data directory for corruption, offline."),
    },
}
COMMANDS = {name: row for section in SECTIONS.values() for name, row in section.items()}
POSIX_ONLY = frozenset({"demo", "dev", "node", "edge", "pusher", "backup", "archive", "restore", "takeover", "verify"})
"""The commands that are refused on Windows. They run a server or open stored data, so Windows can't even import
them."""


_HELP: Any = getattr(click.exceptions, "NoArgsIsHelpError", ())
"""The exception that click 8.2 and later raise when a group is called without a command. It shows the help, not an
error."""


class Program(click.Group):
    def list_commands(self, ctx: click.Context) -> list[str]:
        return list(COMMANDS)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        if cmd_name not in COMMANDS:
            return None
        if cmd_name in POSIX_ONLY and not IS_POSIX:
            return _refusing(cmd_name)
        module, _, attribute = COMMANDS[cmd_name][0].partition(":")
        with gc_freeze.uncollected():
            command = getattr(import_module(f"lanyinglog.cli.commands.{module}"), attribute)
        assert isinstance(command, click.Command)
        return command

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        width = max(map(len, COMMANDS))
        for title, section in SECTIONS.items():
            with formatter.section(title):
                formatter.write_dl([(name.ljust(width), summary) for name, (_, summary) in section.items()])

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Finds the command that ``args`` name, and suggests a similar one for an unknown name. click itself suggests
        only among commands that are loaded.
        """
        if args[0] not in COMMANDS and not ctx.resilient_parsing:
            from difflib import get_close_matches

            for similar in get_close_matches(args[0].lower(), COMMANDS, n=1):
                ctx.fail(f"No such command {args[0]!r}. Did you mean {similar!r}?")
        return super().resolve_command(ctx, args)


def _refusing(name: str) -> click.Command:
    any_words = {"ignore_unknown_options": True, "allow_extra_args": True}

    @click.command(name, cls=Command, context_settings=any_words, add_help_option=False)
    @format_option()
    def refuse(form: str) -> None:
        require_posix(name)

    return refuse


def _file_option(name: str, help: str) -> Decorator[Any]:
    return option(name, type=click.Path(path_type=Path), metavar="FILE", help=help)


@click.group(
    cls=Program,
    context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100},
    epilog="Many options can also be set as environment variables: --server is LANYINGLOG_SERVER."
    " Paths such as docs/deployment.md name pages of the manual, which is in the source repository.",
)
@click.version_option(lanyinglog.__version__, message="lanyinglog %(version)s", help="Show the version.")
@_file_option("--tls-cert", "Client certificate, for a cluster that uses TLS.")
@_file_option("--tls-key", "Private key of the client certificate.")
@_file_option("--tls-ca", "CA that signed the nodes' certificates.")
def program(tls_cert: Path | None, tls_key: Path | None, tls_ca: Path | None) -> None:
    """A Raft-replicated message log with subscriptions, consumer groups and push."""
    tls_options.use(tls_cert, tls_key, tls_ca)


def run(arguments: Sequence[str] | None = None) -> int:
    """Runs the command line ``arguments`` (default: this process's) and returns the exit code."""
    arguments = sys.argv[1:] if arguments is None else list(arguments)
    try:
        code = _run(arguments)
        sys.stdout.flush()
    except stdio.ReaderGone:
        stdio.give_up_stdout()
        return output.OK
    except stdio.OutputLost as error:
        stdio.give_up_stdout()
        output.print_error(error, form=_requested_format(arguments))
        return output.OUTPUT_LOST
    return code


def _run(arguments: list[str]) -> int:
    try:
        code = program.main(args=arguments, prog_name="lanyinglog", standalone_mode=False)
    except click.ClickException as error:
        if isinstance(error, _HELP):
            error.show()
            return output.USAGE
        context = getattr(error, "ctx", None)
        pieces = context.command.collect_usage_pieces(context) if context else ["--help"]
        usage = " ".join(filter(None, [context.command_path if context else "lanyinglog", *pieces]))
        output.print_wrong_usage(_usage_message(error), usage, form=_requested_format(arguments))
        return error.exit_code
    except (click.Abort, KeyboardInterrupt):
        return output.INTERRUPTED
    except SystemExit as ended:  # a command that printed its summary before exiting
        code = ended.code
    return code if isinstance(code, int) else output.OK


def _usage_message(error: click.ClickException) -> str:
    """The text of a usage error. If the value came from an environment variable, it names the variable."""
    context, param = getattr(error, "ctx", None), getattr(error, "param", None)
    if context and param and context.get_parameter_source(param.name) is ParameterSource.ENVIRONMENT:
        return f"Invalid value for {param.envvar}: {error.message}"
    if isinstance(error, click.NoSuchOption) and context is not None:
        if context.parent is None:
            return f"{error.format_message()} A command's options go after its name."
        if any(error.option_name in top_option.opts for top_option in program.params):
            return (
                f"{error.option_name} goes before the command: lanyinglog {error.option_name} ... {context.info_name}"
            )
        if context.info_name == "publish" and not error.option_name.startswith("--"):
            return f"{error.format_message()} Put -- before a TEXT that starts with -"
        if context.parent.info_name == "table" and not error.option_name.startswith("--"):
            return f"{error.format_message()} Put -- before a KEY or VALUE that starts with -"
    return error.format_message()


def _requested_format(arguments: Sequence[str]) -> str:
    """The value of ``--format``, read directly from ``arguments`` for errors that occur outside a parsed command."""
    form = os.environ.get(f"{ENVIRONMENT_PREFIX}FORMAT", "auto")
    for index, argument in enumerate(arguments):
        if argument == "--":
            break
        if argument == "--format":
            form = "".join(arguments[index + 1 : index + 2])
        elif argument.startswith("--format="):
            form = argument.removeprefix("--format=")
    return form


def main() -> None:
    """Runs this process's command line, and exits with its code. This is the console script."""
    stdio.prepare()
    sys.exit(run())
