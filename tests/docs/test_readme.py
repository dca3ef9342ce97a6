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
    "python3 jepsen-style run --preset smoke",  # it takes a minute, and the suite has its own tests
    "pip install .",  # it needs the package index, so the packages of the tests stand in
)


def until_it_prints(command: str, text: str) -> str:
    """For a command that a reader ends with Ctrl-C. It ends with the shell's namespace."""
    return f"grep --max-count=1 {shlex.quote(text)} <({command}\n)"


def script_of(readme: str) -> str:
    """The page's commands. A program is saved under the last file name that the text before it has."""
    steps = []
    _excerpt, *blocks = re.findall(r"(.*?)```(\w+)\n(.*?)```", readme, re.S)
    for text, language, block in blocks:
        if "lanyinglog work" in block:
            *earlier_commands, worker = block.splitlines()
            steps += [*earlier_commands, until_it_prints(worker, "cooking one tea")]
        elif language == "sh":
            steps.append(block)
        elif language == "js":
            program = shlex.quote(block.replace("/lanyinglog.js", "./lanyinglog/web/sdk/dist/lanyinglog.js"))
            node = "node --experimental-websocket --input-type=module"
            steps.append(until_it_prints(f"{node} --eval {program}", "showing two coffees"))
        else:
            *_, file = re.findall(r"`(\S+\.py)`", text)
            steps.append(f"printf %s {shlex.quote(block)} > {file}")
    script = "\n".join(steps)
    for command in OMITTED:
        assert script.count(command) == 1
        script = script.replace(command, "true")
    script = script.replace("PYTHONPATH=", "PYTHONPATH=$PYTHONPATH:")  # it has the packages of the tests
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
        "PYTHONUNBUFFERED": "1",
        "LANG": "C.UTF-8",
    }
    command = [*unshare, "bash", "-euxo", "pipefail", "-c", f"ip link set lo up\n{script}"]
    done = subprocess.run(
        command, cwd=directory, env=variables, input=b"", capture_output=True, timeout=280, check=False
    )
    assert done.returncode == 0, (done.stdout + done.stderr).decode()
    return done.stdout.decode()


@needs("bash", "curl", "Node.js", HISTORY)
@in_both_languages
def test_the_blocks_run_in_order_and_leave_only_what_git_ignores(name: str, tmp_path: Path) -> None:
    if reason := why_not_isolated():
        skip(f"needs a network namespace: {reason}")
    script = script_of((ROOT / name).read_text())
    copy_checkout(tmp_path)

    output = run_isolated(f"{script}\ncurl -s 127.0.0.1:7620/live || echo stopped", tmp_path)

    assert re.findall(r"one tea|two coffees", output) == ["one tea", "two coffees"] * 2
    assert "16" in output.splitlines(), "the order lowers the stock"
    assert output.count("#token=ey") == script.count("#token="), "echo hides the exit code of the command in it"
    assert output.endswith("stopped\n")
    assert git(tmp_path, "ls-files", "--others", "--modified", "--exclude-per-directory=.gitignore") == []


@in_both_languages
def test_the_first_block_is_a_part_of_the_program_that_runs(name: str) -> None:
    excerpt = re.search(r"```python\n(.*?)```", (ROOT / name).read_text(), re.S)[1]
    program = (ROOT / "docs" / "examples" / "order.py").read_text()
    assert re.sub(r"#.*|\s", "", excerpt) in re.sub(r"#.*|\s", "", program)


@in_both_languages
def test_each_pair_of_figures_is_in_one_row_of_the_manual(name: str) -> None:
    manual = (ROOT / "docs" / "performance.md").read_text()
    rows = [set(re.findall(r"\d[\d.,]*", line)) for line in manual.splitlines() if line.startswith("|")]
    quoted = re.findall(r"\| ([\d.,]+) \| ([\d.,]+) \|", (ROOT / name).read_text().replace("**", ""))
    assert len(quoted) >= 5
    assert [pair for pair in quoted if not any(row.issuperset(pair) for row in rows)] == []
