"""Direct I/O: writes whole blocks to a file, bypassing the page cache where the file system allows it.

The disk then reads them from this process's own memory. The kernel makes no copy and has no dirty pages to look for, so
a write and its sync take about half as much kernel time.
"""

from __future__ import annotations

import errno
import fcntl
import mmap
import os

_DIRECT = getattr(os, "O_DIRECT", 0)


class BlockFile:
    """Writes to the file behind ``descriptor`` with direct I/O where possible, and closes it in the end. Each write has
    whole blocks, and ``bytes_max`` at most.
    """

    def __init__(self, descriptor: int, bytes_max: int) -> None:
        self.descriptor = descriptor
        self._link = b"/proc/self/fd/%d" % descriptor
        self._memory = memoryview(mmap.mmap(-1, bytes_max))  # direct I/O needs page-aligned memory
        try:
            self._bypass(_DIRECT)
        except OSError:
            pass  # this file system has no direct I/O

    def _bypass(self, flag: int) -> None:
        flags = fcntl.fcntl(self.descriptor, fcntl.F_GETFL)
        fcntl.fcntl(self.descriptor, fcntl.F_SETFL, (flags & ~_DIRECT) | flag)

    def write(self, at: int, data: bytes) -> int:
        """Writes ``data`` at byte ``at``, and returns how much of it was written. It is durable after a sync."""
        part = self._memory[: len(data)]
        part[:] = data
        try:
            return os.pwrite(self.descriptor, part, at)
        except OSError as error:
            if error.errno != errno.EINVAL:
                raise
        self._bypass(0)  # its blocks are larger than ours
        return os.pwrite(self.descriptor, part, at)

    def is_deleted(self) -> bool:
        """Whether the file has been unlinked.

        It avoids ``fstat``. Once a file's times have been queried, Linux 6.13 and later give the next write a
        fine-grained timestamp. That dirties the inode on every write, and a sync may then take a third trip to the
        disk.
        """
        try:
            if not os.readlink(self._link).endswith(b" (deleted)"):
                return False
        except OSError:
            pass  # no /proc here
        return os.fstat(self.descriptor).st_nlink == 0

    def close(self) -> None:
        os.close(self.descriptor)
