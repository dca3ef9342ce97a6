"""The reference of the command line, from the texts of ``--help`` and ``command_output.toml``."""

from __future__ import annotations

import tomllib
from collections.abc import Iterator
from pathlib import Path

import click

from generators.markup import code, paragraphs, prose, table
from lanyinglog.cli.program import program

JSON_OUTPUT = {
    name: text
    for names, text in tomllib.loads(Path(__file__).with_name("command_output.toml").read_text()).items()
    for name in names.split(", ")
}


def commands() -> str:
    return paragraphs(_command(click.Context(program, info_name="lanyinglog")))


def _command(context: click.Context) -> Iterator[str]:
    command, names = context.command, context.command_path.split()[1:]
    if names:
        yield f"#{'#' * len(names)} {' '.join(names)}"
    yield f"```text\n{' '.join([context.command_path, *command.collect_usage_pieces(context)])}\n```"
    yield from map(prose, (command.help or "").replace("\b", "").split("\n\n"))
    yield table(("option", "meaning", "variable"), _options(context))
    if output := JSON_OUTPUT.get(" ".join(names)):
        yield f"**JSON output:** {output}"
    if isinstance(command, click.Group):
        for name in command.list_commands(context):
            if (child := command.get_command(context, name)) and not child.hidden:
                yield from _command(click.Context(child, context, name))


def _options(context: click.Context) -> Iterator[tuple[str, str, str]]:
    for option in context.command.params:
        if isinstance(option, click.Option) and (record := option.get_help_record(context)):
            yield code(record[0]), prose(record[1]), code(option.envvar) if option.envvar else ""
