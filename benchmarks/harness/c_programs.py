"""Compiles the load generators in C, when they are first used. The programs are removed when this process ends.

They share the machine with the servers. In Python, they would be slower than some of the servers that they measure.
"""

from __future__ import annotations

import atexit
import functools
import shutil
import subprocess
import tempfile
from pathlib import Path

from benchmarks.processes import BenchmarkError

SOURCES = Path(__file__).parents[1] / "systems"


@functools.cache
def _directory() -> Path:
    directory = Path(tempfile.mkdtemp(prefix="lanyinglog-bench-c-"))
    atexit.register(shutil.rmtree, directory, ignore_errors=True)
    return directory


@functools.cache
def _compile(source: str, libraries: tuple[str, ...]) -> tuple[str, str]:
    """The path of the compiled program, and what is missing to compile it. One of the two is empty."""
    compiler = shutil.which("cc") or shutil.which("gcc") or shutil.which("clang")
    if compiler is None:
        return "", "a C compiler (Debian: apt install gcc libc6-dev)"
    program = _directory() / Path(source).stem
    command = [compiler, "-O2", "-Wall", "-o", str(program), str(SOURCES / source), *(f"-l{one}" for one in libraries)]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    if result.returncode == 0:
        return str(program), ""
    missing = [one for one in libraries if f"-l{one}" in result.stderr or f"{one}/" in result.stderr]
    if missing:
        return "", " ".join(f"lib{one} (Debian: apt install lib{one}-dev)" for one in missing)
    return "", f"{source} to compile: {result.stderr.strip()[-500:]}"


def missing_tools(source: str, *libraries: str) -> str | None:
    """Names what is missing to compile a program; None if nothing is."""
    return _compile(source, libraries)[1] or None


def program(source: str, *libraries: str) -> str:
    """The path of a compiled program; `BenchmarkError` says what is missing."""
    path, problem = _compile(source, libraries)
    if problem:
        raise BenchmarkError(f"needs {problem}")
    return path
