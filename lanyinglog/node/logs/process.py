"""The process of a log other than ``main``. Only a node starts it (`supervisor`).

Its arguments are the log's name (for ``ps``), the descriptor of its channel and the node's process id. It reads its
assignment from standard input, and if it fails it writes the reason to standard output.

It never outlives its node, which would find the directory and the ports in use when it restarts. It stops when its
channel closes. Linux also kills it, which works even if it is frozen.
"""

from __future__ import annotations

import os
import signal
import sys
from contextlib import suppress

_PR_SET_PDEATHSIG = 1


def main(channel_fd: int, parent: int) -> int:
    if sys.platform == "linux":
        with suppress(ImportError, OSError, AttributeError):
            import ctypes

            ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
    data = sys.stdin.buffer.read()
    if os.getppid() != parent:
        return 1
    from lanyinglog.node.logs.assignment import LogAssignment
    from lanyinglog.node.logs.other_log import run

    return run(LogAssignment.decode(data), channel_fd)


if __name__ == "__main__":
    sys.exit(main(int(sys.argv[2]), int(sys.argv[3])))
