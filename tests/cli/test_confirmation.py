"""A question about a probable mistake stops a person who says no, and never a script."""

import os
import pty
import select
import subprocess
import sys

import pytest

PROGRAM = """
import sys
from lanyinglog.cli.warnings import confirmation
confirmation.ANSWER_S = float(sys.argv[1])
confirmation.confirm_or_warn("this deletes all", form="auto")
"""
NEVER_S = 3_600


@pytest.mark.parametrize(
    ("ahead", "answer", "is_shown", "answer_s", "goes_on"),
    [
        pytest.param(b"", b"y\n", True, NEVER_S, True, id="yes"),
        pytest.param(b"", b"n\n", True, NEVER_S, False, id="no"),
        pytest.param(b"", b"\n", True, NEVER_S, False, id="enter"),
        pytest.param(b"", b"\x04", True, NEVER_S, False, id="ctrl-d"),
        pytest.param(b"n\n", b"", False, NEVER_S, False, id="no in advance"),
        pytest.param(b"no", b"", True, 0.1, False, id="no without enter"),
        pytest.param(b"", b"", True, 0.1, True, id="ssh -t"),
        pytest.param(b"", b"", False, 0.1, True, id="output in a file"),
        pytest.param(b"", b"n\n", False, NEVER_S, False, id="no with output in a file"),
        pytest.param(b"exit\n", b"", True, NEVER_S, True, id="a script on the terminal"),
        pytest.param(b"\x04", b"", True, NEVER_S, True, id="no input"),
    ],
)
def test_only_an_answer_stops_the_command(ahead, answer, is_shown, answer_s, goes_on):
    ours, theirs = pty.openpty()
    command, errors = [sys.executable, "-c", PROGRAM, str(answer_s)], theirs if is_shown else subprocess.DEVNULL
    with open(ours, "r+b", buffering=0) as screen, open(theirs, "rb", buffering=0) as terminal:
        screen.write(ahead)
        with subprocess.Popen(command, stdin=terminal, stdout=errors, stderr=errors) as process:
            try:
                shown = b""
                while answer and b"Go on?" not in shown:
                    assert select.select([screen], [], [], 60)[0], shown
                    shown += screen.read(1_000)
                screen.write(answer)
                assert (process.wait(60) == 0) == goes_on
            finally:
                process.kill()
        os.set_blocking(theirs, False)
        assert (terminal.read(100) == b"exit\n") == (ahead == b"exit\n")
