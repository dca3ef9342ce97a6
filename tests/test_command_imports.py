"""``cli/commands/`` holds only commands. What several of them need lies in ``cli/``."""

from __future__ import annotations

import ast
from pathlib import Path

import pytest

PACKAGE = Path(__file__).resolve().parent.parent / "lanyinglog"
COMMANDS = PACKAGE / "cli" / "commands"


def _taken_from_commands(tree: ast.Module) -> set[str]:
    """The names that a module imports from ``cli/commands/``, also inside functions."""
    names = set()
    for node in ast.walk(tree):
        if not isinstance(node, ast.Import | ast.ImportFrom):
            continue
        for alias in node.names:
            path = alias.name
            if isinstance(node, ast.ImportFrom):
                path = f"{node.module}.{alias.name}"
            if path.startswith("lanyinglog.cli.commands"):
                names.add(alias.asname or alias.name)
    return names


def _registered(tree: ast.Module) -> set[str]:
    """The commands that a module adds to a group, and the groups to which it adds commands."""
    names = set()
    for node in ast.walk(tree):
        match node:
            case ast.Call(func=ast.Attribute(attr="add_command"), args=[ast.Name(id=command)]):
                names.add(command)
            case ast.Call(func=ast.Attribute(value=ast.Name(id=group), attr="command" | "group")):
                names.add(group)
    return names


def _borrowed(source: str) -> set[str]:
    tree = ast.parse(source)
    return _taken_from_commands(tree) - _registered(tree)


def _command_files() -> list[Path]:
    return sorted(set(COMMANDS.glob("*.py")) - {COMMANDS / "__init__.py"})


def test_a_command_imports_another_only_to_register_it():
    borrowed = {file.name: _borrowed(file.read_text()) for file in _command_files()}
    assert {name: names for name, names in borrowed.items() if names} == {}


@pytest.mark.parametrize(
    ("source", "borrowed"),
    [
        ("from lanyinglog.cli.commands.log import log, parse_age\n@log.command()\ndef create(): ...", {"parse_age"}),
        ("from lanyinglog.cli.commands.status import status\ncluster.add_command(status)", set()),
        ("def ask():\n    from lanyinglog.cli.commands import status", {"status"}),
        ("import lanyinglog.cli.commands.status", {"lanyinglog.cli.commands.status"}),
    ],
    ids=["a group and a function", "a subcommand", "inside a function", "a whole module"],
)
def test_registering_is_told_from_other_uses(source, borrowed):
    assert _borrowed(source) == borrowed


def test_no_other_module_imports_a_command():
    """`program` loads the one that is called by its name, so that the others cost no time."""
    others = [file for file in PACKAGE.rglob("*.py") if file.parent != COMMANDS]
    mentioning = [file for file in others if "commands" in file.read_text()]  # parsing all would take seconds
    assert [file for file in mentioning if _taken_from_commands(ast.parse(file.read_text()))] == []


def test_each_module_defines_a_command():
    assert [file.name for file in _command_files() if not _registered(ast.parse(file.read_text()))] == []
