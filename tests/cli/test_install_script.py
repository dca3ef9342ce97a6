"""The ``install.sh`` of ``init``, with its system paths in a temporary directory and stand-ins for systemd."""

from __future__ import annotations

import os
import pty
import re
import shutil
import subprocess
from dataclasses import dataclass
from pathlib import Path

import pytest
from support.cli_process import run
from support.prerequisites import needs

pytestmark = needs("Linux")

WITHOUT_OWNER = 'for word; do shift; case $word in -o|lanyinglog) ;; *) set -- "$@" "$word";; esac; done'


@dataclass(frozen=True)
class Machine:
    root: Path
    source: Path

    def install(self, *arguments: str, stdin: int = subprocess.DEVNULL) -> subprocess.CompletedProcess[str]:
        environment = os.environ | {"PATH": f"{self.root}/bin:{os.environ['PATH']}"}
        command = ["sh", str(self.source / "install.sh"), *arguments]
        return subprocess.run(command, stdin=stdin, env=environment, capture_output=True, text=True, timeout=60)


@pytest.fixture
def machine(tmp_path: Path) -> Machine:
    """A machine on which the script has run once. Its program prints its arguments."""
    assert run("init", "--dir", str(tmp_path / "prod"), "--hosts", "log1.invalid").code == 0
    made = Machine(tmp_path / "root", tmp_path / "prod" / "n1")
    programs = dict.fromkeys(("bin/id", "bin/useradd", "bin/runuser", "bin/systemctl", "bin/chown"), "")
    programs["bin/install"] = f'{WITHOUT_OWNER}\nexec {shutil.which("install")} "$@"'
    programs["opt/lanyinglog/bin/lanyinglog"] = 'echo "$@"'
    for name, text in programs.items():
        program = made.root / name
        program.parent.mkdir(parents=True, exist_ok=True)
        program.write_text(f"#!/bin/sh\n{text}\n")
        program.chmod(0o755)
    (made.root / "etc/systemd/system").mkdir(parents=True)
    script = made.source / "install.sh"
    script.write_text(re.sub(r"/(etc|var|opt)/", rf"{made.root}/\1/", script.read_text()))
    assert made.install().returncode == 0
    return made


def test_a_file_that_only_its_source_has_changed_is_replaced_unasked(machine: Machine) -> None:
    for text in ("# second", "# third"):
        (machine.source / "node.toml").write_text(text)
        assert machine.install().returncode == 0
        assert (machine.root / "etc/lanyinglog/node.toml").read_text() == text


@pytest.mark.parametrize(
    "name", ["lanyinglog/node.toml", "lanyinglog/cluster.secret", "systemd/system/lanyinglog.service"]
)
def test_a_file_that_was_changed_on_the_machine_needs_a_yes(machine: Machine, name: str) -> None:
    changed = machine.root / "etc" / name
    changed.write_text("changed")
    (machine.source / "providers.json").write_text("{}")
    refused = machine.install()
    assert refused.returncode == 2 and f"machine: {changed}. Replace them? Confirm with --yes" in refused.stderr
    assert changed.read_text() == "changed" and not (machine.root / "etc/lanyinglog/providers.json").exists()
    confirmed = machine.install("--yes")
    assert (confirmed.returncode, confirmed.stdout) == (0, "")  # it has not taken --yes for a backup to restore
    assert changed.read_text() == (machine.source / changed.name).read_text()


def test_without_checksums_each_file_that_differs_counts_as_changed(machine: Machine) -> None:
    (machine.root / "etc/lanyinglog/installed-node.sha256").unlink()
    (machine.source / "node.toml").write_text("# second")
    assert f"machine: {machine.root}/etc/lanyinglog/node.toml. Replace" in machine.install().stderr


@pytest.mark.parametrize(("answer", "is_kept"), [(b"y\n", False), (b"\n", True)])
def test_it_asks_on_a_terminal(machine: Machine, answer: bytes, is_kept: bool) -> None:
    changed = machine.root / "etc/lanyinglog/node.toml"
    changed.write_text("changed")
    ours, theirs = pty.openpty()
    with open(ours, "wb", buffering=0) as keyboard, open(theirs, "rb"):
        keyboard.write(answer)
        assert "[y/N]" in machine.install(stdin=theirs).stderr
    assert (changed.read_text() == "changed") == is_kept
