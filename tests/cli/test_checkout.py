"""The checkout's own environment. It is made once and used by every later Python, and it is never a mix of two."""

import re
import sys
import tomllib
from importlib.metadata import packages_distributions
from pathlib import Path

import pytest

from lanyinglog.cli import checkout


@pytest.fixture
def environment(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A directory for ``.venv``. The commands that would install something there do nothing."""
    place = tmp_path / ".venv"
    monkeypatch.setattr(checkout, "ENVIRONMENT", place)
    monkeypatch.setattr(checkout, "_call", lambda command, purpose: place.mkdir(exist_ok=True))
    return place


def a_python_that_says(environment: Path, version: str) -> Path:
    python = environment / "bin" / "python"
    python.parent.mkdir(parents=True)
    python.write_text(f"#!/bin/sh\ncat <<'end'\n{version}\nend\n")
    python.chmod(0o755)
    return python


def test_an_environment_of_another_python_is_made_anew(environment: Path):
    python = a_python_that_says(environment, "3.11.0 (another one)")
    checkout._make(python, "test")
    assert not python.exists()


def test_an_environment_of_this_python_is_kept(environment: Path):
    python = a_python_that_says(environment, sys.version)
    checkout._make(python, "test")
    assert python.exists()


def test_an_environment_serves_whichever_python_asks(environment: Path, monkeypatch: pytest.MonkeyPatch):
    python = a_python_that_says(environment, sys.version)
    assert not checkout._is_current(python, "test")
    checkout._make(python, "test")
    monkeypatch.setattr(sys, "version", "3.13.0 (a later one)")
    assert checkout._is_current(python, "test")
    assert not checkout._is_current(python, None)


def test_an_environment_whose_python_went_away_is_not_current(environment: Path):
    python = a_python_that_says(environment, sys.version)
    checkout._make(python, None)
    python.unlink()
    assert not checkout._is_current(python, None)


def test_an_environment_that_lacks_anything_is_noticed():
    """Python packages of an older version were enough to begin with, and then no node started."""
    needed = tomllib.loads((checkout.ROOT / "pyproject.toml").read_text())["project"]["dependencies"]
    providers = packages_distributions()
    looked_for = {providers[module][0].lower().replace("_", "-") for module in checkout._IMPORTS}
    assert looked_for == {re.split(r"[>=\[]", one)[0] for one in needed}


def test_what_pip_prints_is_shown_only_if_it_fails(capfd: pytest.CaptureFixture[str]):
    pip = "echo notice; echo WARNING >&2; exit $0"
    checkout._call(["sh", "-c", pip, "0"], "install")
    assert capfd.readouterr() == ("", "")
    with pytest.raises(SystemExit):
        checkout._call(["sh", "-c", pip, "1"], "install")
    assert capfd.readouterr().err.startswith("notice\nWARNING\nlanyinglog: could not install: ")
