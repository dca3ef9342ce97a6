"""Builds the Java client once for a run of the tests, with its linters and its JUnit tests."""

from __future__ import annotations

import fcntl
import os
from pathlib import Path

from acceptance.assertions import Skipped
from acceptance.java_programs import ROOT, Library

from support.prerequisites import require, skip

REPOSITORY = f"-Dmaven.repo.local={ROOT / 'build' / 'maven'}"
"""Maven keeps its downloads in the checkout, and not in the user's home."""


def built_library(tmp_path: Path) -> Library:
    """The build is beside a test's ``tmp_path``. Workers share it, also because Maven does not lock its downloads."""
    require("Java", "Maven")
    shared = tmp_path.parents[1 if "PYTEST_XDIST_WORKER" in os.environ else 0]
    library = Library(shared / "java-client")
    with (shared / "java-client.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        try:
            is_built = (library.directory / "classpath").exists()
            return library if is_built else library.build(REPOSITORY, "-Plint", "verify")
        except Skipped as why:
            skip(str(why))
