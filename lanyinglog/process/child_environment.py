"""The environment of a child process that runs this package."""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path


def child_environment(environ: Mapping[str, str] = os.environ) -> dict[str, str]:
    """``environ`` with this copy of the package on ``PYTHONPATH``, since another one or none may be installed."""
    root = str(Path(__file__).resolve().parents[2])
    return {**environ, "PYTHONPATH": os.pathsep.join(filter(None, [root, environ.get("PYTHONPATH")]))}
