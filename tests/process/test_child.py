"""A child process gets its assignment and its channel, and does not outlive `aclose`."""

from __future__ import annotations

import os
import signal
import subprocess

import pytest
import trio

from lanyinglog.process.child import ChildProcess

pytestmark = pytest.mark.trio

_REPORT = "import os, sys; os.fstat(int(sys.argv[1])); print(len(sys.stdin.read()), sys.argv[2]); sys.exit(3)"


async def test_a_child_reads_an_assignment_that_exceeds_the_pipe():
    child = ChildProcess(["-c", _REPORT], stdout=subprocess.PIPE)
    await child.send_assignment(b"x" * 1_000_000)
    assert await child.wait_exit() == "exit code 3"
    assert child.stdout.read() == f"1000000 {os.getpid()}\n".encode()
    await child.aclose()


async def test_a_child_that_has_exited_needs_no_assignment():
    child = ChildProcess(["-c", _REPORT])
    child.kill()
    assert await child.wait_exit() == "signal 9"
    await child.send_assignment(b"x")
    await child.aclose()


async def test_closing_kills_a_frozen_child_even_if_cancelled():
    child = ChildProcess(["-c", _REPORT])
    child.send_signal(signal.SIGSTOP)
    with trio.CancelScope() as scope:
        scope.cancel()
        await child.aclose()
    assert child.returncode == -signal.SIGKILL
