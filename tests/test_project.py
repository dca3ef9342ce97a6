"""The project keeps its promises to strangers: documented commands exist, links work, and files have the right form."""

from __future__ import annotations

import re
import shlex
import subprocess
import sys
import tomllib
from importlib.metadata import distributions
from pathlib import Path

import click
import generators
import lowest
import pytest
from packaging.requirements import Requirement
from packaging.specifiers import SpecifierSet
from support.manual import anchors
from support.prerequisites import HISTORY, needs
from support.project_files import project_files

import lanyinglog
from lanyinglog.cli.program import program

ROOT = Path(__file__).resolve().parent.parent


FILES = project_files(ROOT)
SOURCES = [path for path in FILES if path.suffix == ".py"]
DOCUMENTS = [path for path in FILES if path.suffix == ".md"]


def _id(path: Path) -> str:
    return str(path.relative_to(ROOT))


@needs(HISTORY)
def test_each_file_in_git_counts_as_the_projects() -> None:
    listed = subprocess.check_output(["git", "-c", f"safe.directory={ROOT}", "ls-files", "-z"], cwd=ROOT, text=True)
    tracked = {ROOT / name for name in listed.split("\0")}
    assert [path for path in tracked - set(FILES) if path.is_file()] == []


def test_what_a_user_or_a_tool_has_added_is_not_the_projects(tmp_path: Path) -> None:
    (tmp_path / ".gitignore").write_text((ROOT / ".gitignore").read_text())
    for name in ("hello.py", "venv/pip.py", "docs/node_modules/README.md", "docs/cli.md"):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).touch()
    assert project_files(tmp_path) == [tmp_path / ".gitignore", tmp_path / "docs/cli.md"]


def test_every_source_file_has_a_docstring() -> None:
    docstring = re.compile(r'(#.*\n|\n)*r?"""\s*[^\s"]')
    assert [_id(source) for source in SOURCES if not docstring.match(source.read_text())] == []


@pytest.mark.parametrize("pattern", [r"/(home|root|Users|work)/", "TO" + "DO"], ids=["a local path", "unfinished work"])
def test_no_file_mentions(pattern: str) -> None:
    others = [path for path in FILES if path != Path(__file__)]
    assert [_id(path) for path in others if re.search(pattern, path.read_text(errors="replace"))] == []


@pytest.mark.parametrize("document", DOCUMENTS, ids=_id)
def test_links_lead_somewhere(document: Path) -> None:
    for target, anchor in re.findall(r"\]\(([^)#\s]*)(?:#([^)\s]+))?\)", document.read_text()):
        if "://" not in target:
            path = document.parent / target if target else document
            assert path.exists(), f"{document} links to {target}"
            assert not anchor or anchor in anchors(path), f"{document} links to {target}#{anchor}"


def test_the_generated_parts_of_the_manual_are_current() -> None:
    pages = [_id(page) for page, _ in generators.outdated()]
    assert not pages, f"{', '.join(pages)} must follow the code: run `python3 docs --renew`, and commit the result"


def _commands() -> list[tuple[str, list[str]]]:
    """``(document, words)`` for each of our command lines in a document's code."""
    found = []
    for document in DOCUMENTS:
        text = document.read_text()
        code = (
            "\n".join(re.findall(r"```sh\n(.*?)```", text, re.S)) + "\n" + "\n".join(re.findall(r"`([^`\n]+)`", text))
        )
        for line in code.replace("\\\n", " ").splitlines():
            match = re.match(
                r"(?:lanyinglog|python3? -m lanyinglog) (.*)", re.split(r"  #| \| while ", line)[0].strip()
            )
            if match and not re.search(r"[|.]{2,}|[A-Z]{3,}|\[", match[1]):
                found.append((_id(document), shlex.split(match[1])))
    return found


def test_there_are_commands_in_the_documents() -> None:
    assert len(_commands()) >= 6


@pytest.mark.parametrize(("document", "words"), _commands(), ids=lambda value: str(value)[:60])
def test_a_documented_command_parses(document: str, words: list[str]) -> None:
    command: click.Command = program
    context = click.Context(program, info_name="lanyinglog")
    while isinstance(command, click.Group):
        _, words, _ = command.make_parser(context).parse_args(list(words))  # options before the verb
        if not words:
            return  # a page may name a group of commands
        name, found, words = command.resolve_command(context, words)
        assert found is not None and name is not None
        command, context = found, click.Context(found, parent=context, info_name=name)
    if words:
        command.make_parser(context).parse_args(list(words))


def test_the_version_is_in_the_changelog() -> None:
    assert f"## {lanyinglog.__version__}" in (ROOT / "CHANGELOG.md").read_text()


def test_each_dependency_has_its_exact_version() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    extras = project["optional-dependencies"]
    wanted = {*project["dependencies"], *extras["test"]}
    lines = (ROOT / "constraints.txt").read_text().splitlines()
    pinned = {line.split("==")[0].lower() for line in lines if "==" in line}
    for requirement in wanted:
        name = re.split(r"[<>=!~ \[]", requirement)[0].lower()
        assert name in pinned, f"constraints.txt does not name {name}"


def test_each_pin_accepts_the_oldest_python() -> None:
    """A package may ask for a later patch release than a distribution has: Debian 12 stays at 3.11.2."""
    oldest = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["requires-python"].removeprefix(">=")
    lines = (ROOT / "constraints.txt").read_text().splitlines()
    pins = set()
    for pin in (Requirement(line) for line in lines if "==" in line):
        if pin.marker is None or pin.marker.evaluate({"python_version": oldest}):
            pins.add(f"{pin.name}{pin.specifier}".lower().replace("_", "-"))
    for one in (installed.metadata for installed in distributions()):
        if f"{one['Name']}=={one['Version']}".lower().replace("_", "-") in pins:
            assert oldest in SpecifierSet(one.get("Requires-Python", "")), one["Name"]


def test_the_run_with_the_lowest_versions_lowers_every_dependency_of_users() -> None:
    versions = lowest.lowest_versions((ROOT / "pyproject.toml").read_text())
    constraints = (ROOT / "constraints.txt").read_text()
    lowered = lowest.constraints_with(versions, constraints).splitlines()
    assert len(lowered) == constraints.count("==")
    assert {"anyio", "h11", "trio", "prometheus-client"} <= versions.keys() and "pytest" not in versions
    assert {f"{name}=={version}" for name, version in versions.items()} <= set(lowered)


def test_importing_the_package_costs_nothing() -> None:
    code = "import sys, lanyinglog; print(sorted({'anyio', 'trio', 'lmdb', 'click'} & set(sys.modules)))"
    result = subprocess.run([sys.executable, "-c", code], cwd=ROOT, capture_output=True, text=True, check=True)
    assert result.stdout.strip() == "[]"


@pytest.mark.parametrize("module", ["access.tokens", "sync", "outbox", "push.providers.base", "pytest_plugin"])
def test_what_applications_import_does_not_load_the_raft_engine(module: str) -> None:
    """PySyncObj replaces ``socket.inet_ntop`` by a function that works only on Windows."""
    code = f"import sys, lanyinglog.{module}; sys.exit('pysyncobj' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", code], cwd=ROOT, check=False).returncode == 0


def test_the_readmes_commands_know_all_nodes_of_their_cluster() -> None:
    for readme in ROOT.glob("README*.md"):
        code = "".join(re.findall(r"```\w+\n(.*?)```", readme.read_text(), re.DOTALL))
        commands = re.findall(r"(?:^|\()lanyinglog .*", code, re.MULTILINE)
        assert commands and [one for one in commands if "--dir my-cluster" not in one] == []
        assert [one.count(",") for one in re.findall(r'connect\("(.*?)"', code)] == [2, 2]
