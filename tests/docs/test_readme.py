"""Each README runs from top to bottom in one shell, in a copy of the checkout.

The shell has namespaces of its own. So the default ports are free, nothing reaches the internet, and no node outlives
a failure.
"""

import os
import re
import shlex
import shutil
import subprocess
import sys
import sysconfig
from pathlib import Path

import pytest
from suite.sandbox import why_not_isolated
from support.manual import ROOT
from support.prerequisites import HISTORY, needs, skip

in_both_languages = pytest.mark.parametrize("name", ["README.md", "README.zh-CN.md"])

OMITTED = (
    "python3 tests",  # the default tier, which has its own stage in CI
    "pip install .",  # it needs the package index, so the packages of the tests stand in
)


def script_of(readme: str) -> str:
    """The page's commands. A program is saved under the last file name that the text before it has."""
    steps = []
    for text, language, block in re.findall(r"(.*?)```(\w+)\n(.*?)```", readme, re.S):
        if language == "sh":
            steps.append(block)
        else:
            *_, file = re.findall(r"`(\S+\.py)`", text)
            steps.append(f"printf %s {shlex.quote(block)} > {file}")
    script = "\n".join(steps)
    for command in OMITTED:
        assert script.count(command) == 1
        script = script.replace(command, "true")
    return script.replace(" && ", "; ")  # `bash -e` ignores a failure before &&


def git(directory: Path, *arguments: str) -> list[str]:
    return subprocess.check_output(["git", *arguments], cwd=directory, text=True).splitlines()


def copy_checkout(target: Path) -> None:
    for file in git(ROOT, "ls-files", "--", ":!tests"):
        (target / file).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / file, target / file)
    git(target, "init", "--quiet")
    git(target, "add", "--all")


def run_isolated(script: str, directory: Path) -> str:
    unshare = ["unshare", "--net", "--pid", "--kill-child", "--mount-proc"]
    unshare += [] if os.geteuid() == 0 else ["--map-root-user"]
    variables = {
        "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
        "PYTHONPATH": f"{directory}:{sysconfig.get_path('purelib')}",
        "LANG": "C.UTF-8",
    }
    command = [*unshare, "bash", "-euxo", "pipefail", "-c", f"ip link set lo up\n{script}"]
    done = subprocess.run(
        command, cwd=directory, env=variables, input=b"", capture_output=True, timeout=280, check=False
    )
    assert done.returncode == 0, (done.stdout + done.stderr).decode()
    return done.stdout.decode()


@needs("bash", "curl", HISTORY)
@in_both_languages
def test_the_blocks_run_in_order_and_leave_only_what_git_ignores(name: str, tmp_path: Path) -> None:
    if reason := why_not_isolated():
        skip(f"needs a network namespace: {reason}")
    script = script_of((ROOT / name).read_text())
    copy_checkout(tmp_path)

    output = run_isolated(f"{script}\ncurl -s 127.0.0.1:7620/live || echo stopped", tmp_path)

    assert re.findall(r"(\d+) lots at", output) == ["17", "18"]
    assert "16" in output.splitlines(), "the order lowers the stock"
    assert output.count("#token=ey") == script.count("#token="), "echo hides the exit code of the command in it"
    assert output.endswith("stopped\n")
    assert git(tmp_path, "ls-files", "--others", "--modified", "--exclude-per-directory=.gitignore") == []


@in_both_languages
def test_the_figures_of_orders_are_those_of_the_manual(name: str) -> None:
    on_loopback = (ROOT / "docs" / "performance.md").read_text().partition("| rented-")[0]
    measured = re.findall(r"\(PostgreSQL: ([\d,]+)\) \| ([\d,]+) ", on_loopback)
    quoted = re.findall(r"\| ([\d,]+) \| ([\d,]+) \|", (ROOT / name).read_text())
    assert quoted and quoted == [(ours, theirs) for theirs, ours in measured]


def test_the_waits_of_jobs_are_those_of_the_manual() -> None:
    manual = (ROOT / "docs" / "performance.md").read_text()
    row = next(line for line in manual.splitlines() if line.startswith("| jobs |"))
    measured = re.findall(r"([\d.]+) / ([\d.]+)", row)
    quoted = re.findall(r"\| ([\d.]+) ms \| ([\d.]+) ms \|", (ROOT / "README.md").read_text())
    assert quoted and quoted == measured
