"""The limit on open files of a node, an edge or a pusher."""

from __future__ import annotations

import resource
from contextlib import suppress

_FILES_WITHOUT_LIMIT = 1 << 20


def allow_files() -> None:
    """Raises the soft limit on open files to the hard limit. Most systems default to 1,024, for programs that use
    ``select``.
    """
    allowed, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    # macOS defaults to 256 and reports no hard limit, but rejects values above the kernel's (setrlimit(2)).
    wanted = _FILES_WITHOUT_LIMIT if most == resource.RLIM_INFINITY else most
    while wanted > allowed != resource.RLIM_INFINITY:
        with suppress(ValueError, OSError):
            resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, most))
            return
        wanted //= 2
