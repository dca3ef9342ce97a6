"""Only a yes lets a command go on after its question."""

import pty
import select
import subprocess
import sys

import pytest

COMMAND = [sys.executable, "-c", "from lanyinglog.cli.terminal import output; output.confirm('Delete all?')"]


@pytest.mark.parametrize(
    ("answer", "is_redirected", "goes_on"),
    [
        pytest.param(b"y\n", False, True, id="yes"),
        pytest.param(b"n\n", False, False, id="no"),
        pytest.param(b"\n", False, False, id="enter"),
        pytest.param(b"\x04", False, False, id="ctrl-d"),
        pytest.param(b"ls\nyes\n", False, False, id="a pasted script"),
        pytest.param(b"YES\n", True, True, id="output in a file"),
    ],
)
def test_the_question_appears_on_the_terminal_and_takes_one_line(answer, is_redirected, goes_on):
    ours, theirs = pty.openpty()
    errors = subprocess.DEVNULL if is_redirected else theirs
    with (
        open(ours, "r+b", buffering=0) as screen,
        open(theirs, "rb", buffering=0) as terminal,
        subprocess.Popen(COMMAND, stdin=terminal, stdout=errors, stderr=errors) as process,
    ):
        try:
            shown = b""
            while b"Delete all? [y/N]" not in shown:
                assert select.select([screen], [], [], 60)[0], shown
                shown += screen.read(1_000)
            screen.write(answer)
            assert (process.wait(60) == 0) == goes_on
        finally:
            process.kill()


def test_a_yes_in_a_pipe_is_no_answer():
    done = subprocess.run(COMMAND, input=b"yes\n", capture_output=True, timeout=60)
    assert done.returncode != 0 and b"Delete all? Confirm with --yes" in done.stderr
