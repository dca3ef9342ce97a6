"""Bootstraps a checkout's virtual environment: ``.venv`` beside ``pyproject.toml``, pinned by ``constraints.txt``.

The commands in the README need only a Python interpreter. They call `ensure`, which creates the environment if it is
missing or out of date and re-executes the command in it. Later runs take milliseconds, because a stamp file records
what the environment was built from.

This module uses only the standard library, and must be importable on an old Python so that it can report the version
problem. ``LANYINGLOG_NO_VENV=1`` skips the bootstrap, for users who manage their own environment.
"""

from __future__ import annotations

import hashlib
import importlib.util
import os
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent.parent
ENVIRONMENT = ROOT / ".venv"
PYTHON_MIN = (3, 11)
_IMPORTS = (
    "anyio",
    "argon2",
    "click",
    "cryptography",
    "google_crc32c",
    "h11",
    "idna",
    "jwt",
    "lmdb",
    "lz4",
    "msgpack",
    "msgspec",
    "pycurl",
    "pysyncobj",
    "prometheus_client",
    "rich",
    "sniffio",
    "sortedcontainers",
    "structlog",
    "trio",
    "tzdata",
    "webencodings",
    "wsproto",
    "zstandard",
)
NO_VENV_VARIABLE = "LANYINGLOG_NO_VENV"
_INSIDE_VARIABLE = "LANYINGLOG_INSIDE_VENV"  # set in the re-executed process, to prevent an exec loop
_NEWER = [f"python3.{minor}" for minor in range(20, PYTHON_MIN[1] - 1, -1)]


def is_checkout() -> bool:
    """Whether this package runs from a source checkout rather than from an installation."""
    return (ROOT / "pyproject.toml").is_file() and (ROOT / "constraints.txt").is_file()


def ensure(arguments: list[str], *, extra: str | None = None) -> None:
    """Returns if this process runs in the checkout's environment, and otherwise re-executes it there.

    ``arguments`` are passed to the environment's interpreter to run the calling program again. ``extra`` names a
    package extra to install as well; without it, any environment that has the package's dependencies is accepted.
    Prints a message and exits with code 1 if the environment can't be set up.
    """
    if os.environ.get(NO_VENV_VARIABLE) or os.environ.get(_INSIDE_VARIABLE) == str(ENVIRONMENT) or not is_checkout():
        return
    if extra is None and sys.version_info >= PYTHON_MIN and all(map(importlib.util.find_spec, _IMPORTS)):
        return
    if os.name == "nt":
        _give_up("this command needs Linux or WSL; for the client and its commands on Windows, run: pip install .")
    import fcntl

    if sys.version_info < PYTHON_MIN:
        _restart_with_newer(arguments)
    python = ENVIRONMENT / "bin" / "python"
    with (ROOT / "pyproject.toml").open() as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # a concurrent command waits here, then finds the work done
        if not _is_current(python, extra):
            _make(python, extra)
    os.execve(python, [str(python), *arguments], {**os.environ, _INSIDE_VARIABLE: str(ENVIRONMENT)})


def _restart_with_newer(arguments: list[str]) -> None:
    for name in _NEWER:
        found = shutil.which(name)
        if found:
            os.execv(found, [found, *arguments])
    wanted = ".".join(map(str, PYTHON_MIN))
    _give_up(f"this is Python {sys.version.split()[0]}; lanyinglog needs {wanted} or later, and none is on the PATH")


def _stamp_file(extra: str | None) -> Path:
    return ENVIRONMENT / f"made-for-{extra or 'use'}"


def _stamp() -> str:
    made_from = [str(ROOT).encode(), *((ROOT / name).read_bytes() for name in ("pyproject.toml", "constraints.txt"))]
    return hashlib.sha256(b"\0".join(made_from)).hexdigest()


def _is_current(python: Path, extra: str | None) -> bool:
    try:
        return python.exists() and _stamp_file(extra).read_text() == _stamp()
    except FileNotFoundError:
        return False


def _is_of_this_python(python: Path) -> bool:
    try:
        result = subprocess.run(
            [python, "-c", "import sys; print(sys.version)"], capture_output=True, text=True, check=True
        )
    except (OSError, subprocess.CalledProcessError):
        return False
    return result.stdout.strip() == sys.version.strip()


def _make(python: Path, extra: str | None) -> None:
    print("setting up .venv (first run only: a minute, or more if pip compiles) ...", file=sys.stderr, flush=True)
    _stamp_file(extra).unlink(missing_ok=True)
    if ENVIRONMENT.exists() and not _is_of_this_python(python):
        shutil.rmtree(ENVIRONMENT)  # venv would keep the links to the other interpreter, and mix the two
    if importlib.util.find_spec("ensurepip") is not None:
        _call([sys.executable, "-m", "venv", str(ENVIRONMENT)], "make .venv")
        install = [str(python), "-m", "pip"]
    elif importlib.util.find_spec("pip") is not None:
        _call([sys.executable, "-m", "venv", "--without-pip", str(ENVIRONMENT)], "make .venv")
        install = [sys.executable, "-m", "pip", "--python", str(python)]
    else:
        _give_up("this Python has neither ensurepip nor pip; on Debian and Ubuntu: apt install python3-venv")
    package = f"{ROOT}[{extra}]" if extra else str(ROOT)
    _call([*install, "install", "-c", str(ROOT / "constraints.txt"), "-e", package], "install the dependencies")
    _stamp_file(extra).write_text(_stamp())


def _call(command: list[str], purpose: str) -> None:
    environment = {key: value for key, value in os.environ.items() if key not in ("PYTHONPATH", "PYTHONHOME")}
    # pip's warnings and notices are about pip. They help only if something has failed.
    result = subprocess.run(
        command,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        env=environment,
        errors="replace",
        check=False,
    )
    if result.returncode != 0:
        sys.stderr.write(result.stdout)
        _give_up(f"could not {purpose}: {shlex.join(command)} exited with code {result.returncode}")


def _give_up(message: str) -> None:
    print(f"lanyinglog: {message}", file=sys.stderr)
    sys.exit(1)
