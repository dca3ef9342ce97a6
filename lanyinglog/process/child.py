"""Starts a child process that runs this package. Its supervisor decides when to end it, and when to start another."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Sequence
from contextlib import suppress

import trio

from lanyinglog.process.child_calls import ChildChannel
from lanyinglog.process.child_environment import child_environment


class ChildProcess(subprocess.Popen[bytes]):
    """One start of Python with ``arguments``. Raises `OSError`. End it with `aclose`.

    Two more arguments follow: the descriptor of the child's end of ``channel``, and the parent's process id.
    """

    def __init__(self, arguments: Sequence[str], *, pass_fds: Sequence[int] = (), stdout: int | None = None) -> None:
        self.channel = ChildChannel()
        try:
            super().__init__(
                [sys.executable, "-P", *arguments, str(self.channel.child_fd), str(os.getpid())],
                stdin=subprocess.PIPE,
                stdout=stdout,
                bufsize=0,
                env=child_environment(),
                pass_fds=[self.channel.child_fd, *pass_fds],
                start_new_session=True,  # Ctrl-C must reach the parent first, or it would restart the child
            )
        except OSError:
            self.channel.close()
            raise
        self.channel.started()

    async def send_assignment(self, assignment: bytes) -> None:
        """Writes all of the child's standard input. Unlike its arguments, other users can't read that."""
        assert self.stdin is not None
        with self.stdin, suppress(trio.BrokenResourceError):  # its exit says why
            async with trio.lowlevel.FdStream(os.dup(self.stdin.fileno())) as stream:
                await stream.send_all(assignment)

    async def wait_exit(self) -> str:
        """Waits until the child has ended, and returns its signal or exit code as text."""
        own_thread = trio.CapacityLimiter(1)  # many children must not use up the threads that do other work
        code = await trio.to_thread.run_sync(self.wait, abandon_on_cancel=True, limiter=own_thread)
        return f"signal {-code}" if code < 0 else f"exit code {code}"

    async def aclose(self) -> None:
        """Kills the child if it still runs, and waits for it even if cancelled."""
        if self.returncode is None:
            self.kill()
            with trio.CancelScope(shield=True):
                await self.wait_exit()
        self.channel.close()
        for pipe in (self.stdin, self.stdout):
            if pipe is not None:
                pipe.close()
