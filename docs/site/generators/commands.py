"""The reference of the command line, from the texts of ``--help`` and ``command_output.toml``."""

from __future__ import annotations

import tomllib
from collections import Counter
from collections.abc import Iterator, Sequence
from pathlib import Path

import click

from generators.markup import code, paragraphs, prose, table
from lanyinglog.cli.program import program

JSON_OUTPUT = {
    name: text
    for names, text in tomllib.loads(Path(__file__).with_name("command_output.toml").read_text()).items()
    for name in names.split(", ")
}
SHARED_MIN = 50
"""An option that this many commands have, with the same text, is described only once."""
Row = tuple[str, str, str]
_TITLES = ("option", "meaning", "variable")


def commands() -> str:
    root, *others = _contexts(click.Context(program, info_name="lanyinglog"))
    counts = Counter(row for context in others for row in _options(context))
    shared = [row for row, count in counts.items() if count >= SHARED_MIN]
    blocks = [*_command(root, ()), "A command whose usage names one of these options takes it as described here:"]
    blocks.append(table(_TITLES, shared))
    return paragraphs([*blocks, *(block for context in others for block in _command(context, shared))])


def _contexts(context: click.Context) -> Iterator[click.Context]:
    """Yields ``context``, and those of all visible commands below it."""
    yield context
    if isinstance(context.command, click.Group):
        for name in context.command.list_commands(context):
            if (child := context.command.get_command(context, name)) and not child.hidden:
                yield from _contexts(click.Context(child, context, name))


def _command(context: click.Context, shared: Sequence[Row]) -> Iterator[str]:
    command, names = context.command, context.command_path.split()[1:]
    if names:
        yield f"#{'#' * len(names)} {' '.join(names)}"
    rows = list(_options(context))
    flags = [f"[{row[0].strip('`').split()[0]}]" for row in rows if row in shared]
    yield f"```text\n{' '.join([context.command_path, *command.collect_usage_pieces(context), *flags])}\n```"
    yield from map(prose, (command.help or "").replace("\b", "").split("\n\n"))
    yield table(_TITLES, [row for row in rows if row not in shared])
    if output := JSON_OUTPUT.get(" ".join(names)):
        yield f"**JSON output:** {output}"


def _options(context: click.Context) -> Iterator[Row]:
    for option in context.command.params:
        if isinstance(option, click.Option) and (record := option.get_help_record(context)):
            yield code(record[0]), prose(record[1]), code(option.envvar) if option.envvar else ""
