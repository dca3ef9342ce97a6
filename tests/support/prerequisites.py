"""What some tests need of a machine, and how to get it. Every skip comes from here, so that it has a remedy.

A test is marked with ``@needs("nginx")``, and a fixture calls ``require("nginx")``. A further program is one more line
in `PREREQUISITES`, from which ``.ci/install.py`` installs it.
"""

from __future__ import annotations

import ctypes.util
import glob
import os
import platform
import re
import shutil
import sys
from collections import Counter
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple, NoReturn

import pytest


class Prerequisite(NamedTuple):
    is_met: bool
    remedy: str
    debian: str = ""
    """The packages that provide it, if Debian has a suitable version."""
    conda: str = ""
    """Otherwise, the package of conda-forge."""


def program(command: str, *, package: str) -> Prerequisite:
    """A program in the PATH, which comes with this ``package`` of Debian."""
    return _of_debian(shutil.which(command), package)


def _of_debian(found: object, package: str) -> Prerequisite:
    return Prerequisite(bool(found), f"apt install {package}", debian=package)


def _of_conda(command: str, package: str, remedy: str) -> Prerequisite:
    return Prerequisite(shutil.which(command) is not None, f"{remedy} (conda-forge: {package})", conda=package)


CHROMIUM = shutil.which("chromium") or shutil.which("chromium-browser") or shutil.which("google-chrome")
UWSGI = f"uwsgi_python3{sys.version_info.minor}"
"""It loads the packages of the tests, so it must embed their version of Python."""
_GIT = Path(__file__).resolve().parents[2] / ".git"
_HAS_NATS = bool(shutil.which("nats-server") or shutil.which("nats-server", path="/usr/sbin"))
_HAS_POSTGRESQL = bool(shutil.which("initdb") or glob.glob("/usr/lib/postgresql/*/bin/initdb"))
HISTORY = "the repository's history"
"""CI never allows a skip for this."""
PREREQUISITES = {
    "a C compiler": program("cc", package="gcc libc6-dev"),
    "bash": program("bash", package="bash"),
    "caddy": program("caddy", package="caddy"),
    "Chromium": _of_debian(CHROMIUM, "chromium"),
    "curl": program("curl", package="curl"),
    "DuckDB": _of_conda("duckdb", "duckdb-cli", "put duckdb in the PATH"),
    "Firefox": program("firefox-esr", package="firefox-esr"),
    "glibc": Prerequisite(platform.libc_ver()[0] == "glibc", "run the tests on a system with glibc, such as Debian"),
    "Go": program("go", package="golang-go"),
    "Java": program("javac", package="default-jdk-headless"),
    "jq": program("jq", package="jq"),
    "libnats": _of_debian(ctypes.util.find_library("nats"), "libnats-dev"),
    "Linux": Prerequisite(sys.platform == "linux", "run the tests on Linux"),
    "MariaDB": program("mariadb-install-db", package="mariadb-server"),
    "Maven": program("mvn", package="maven"),
    "mdb_dump": program("mdb_dump", package="lmdb-utils"),
    "Mosquitto": program("mosquitto", package="mosquitto"),
    "mosquitto_sub": program("mosquitto_sub", package="mosquitto-clients"),
    "MySQL": _of_conda(os.environ.get("MYSQLD", ""), "mysql-server=8", "set MYSQLD to the mysqld of MySQL 8"),
    "nats-server": Prerequisite(_HAS_NATS, "install version 2.11 or later from https://nats.io/download"),
    "nginx": Prerequisite(bool(shutil.which("nginx")), "apt install nginx, and put /usr/sbin in the PATH", "nginx"),
    "Node.js": _of_conda("node", "nodejs", "install Node.js 20 or later"),
    "npm": _of_conda("npm", "nodejs", "install Node.js 20 or later"),
    "ntfy": _of_conda("ntfy", "ntfy", "put ntfy in the PATH"),
    "openssl": program("openssl", package="openssl"),
    "PostgreSQL": _of_debian(_HAS_POSTGRESQL, "postgresql"),
    "Prometheus": program("prometheus", package="prometheus"),
    "promtool": program("promtool", package="prometheus"),
    "root": Prerequisite(os.geteuid() == 0, "run the tests as root"),
    "SeaweedFS": _of_conda("weed", "seaweedfs", "put weed in the PATH"),
    "systemd-analyze": program("systemd-analyze", package="systemd"),
    "the program tc": program("tc", package="iproute2"),
    "uWSGI": program(UWSGI, package="uwsgi-plugin-python3"),
    HISTORY: Prerequisite(
        _GIT.exists() and not (_GIT / "shallow").exists(), "run the tests in a whole clone: git fetch --unshallow"
    ),
    "zsh": program("zsh", package="zsh"),
}

_NAMESPACES = "apt install util-linux mount iproute2, and run as root or allow unprivileged user namespaces"
RIGHTS_AND_SETTINGS = {
    "a file system of a fixed size": _NAMESPACES,
    "a network namespace": _NAMESPACES,
    "by this machine's clock": "set this machine's clock to the present time",
    "more open files": "raise the hard limit of open files (ulimit -Hn)",
}
"""No package provides these. ``jepsen-style`` and the compatibility tests check them themselves."""
NEVER_INSTALLED = {"a virtual machine": "apt install qemu-system-x86 mmdebstrap nbdkit xfsprogs"}
"""CI allows a skip for these, because their packages are large and only one scheduled check uses them."""
_REMEDIES = {
    **{name: prerequisite.remedy for name, prerequisite in PREREQUISITES.items()},
    **RIGHTS_AND_SETTINGS,
    **NEVER_INSTALLED,
    "the packages of Maven": "let Maven reach its central repository or a mirror",
    "the packages of npm": "let npm reach its registry or a mirror",
}


def needs(*names: str) -> pytest.MarkDecorator:
    """Skips the marked test unless this machine has all of ``names``."""
    missing = [name for name in names if not PREREQUISITES[name].is_met]
    return pytest.mark.skipif(bool(missing), reason=f"needs {'; '.join(missing)}")


def require(*names: str) -> None:
    """Like `needs`, for a fixture."""
    mark = needs(*names)
    if mark.args[0]:
        pytest.skip(mark.kwargs["reason"])


def skip(reason: str) -> NoReturn:
    """For what a test finds missing only when it tries."""
    assert remedies(reason), reason
    pytest.skip(reason)


def remedies(reason: str) -> list[str]:
    """What to do about a ``reason`` such as ``needs curl; jq``."""
    return list(dict.fromkeys(_REMEDIES[name] for name in named_in(reason)))


def named_in(reason: str) -> list[str]:
    """The prerequisites that the ``reason`` of a skip names."""
    return [name for name in _REMEDIES if re.search(rf"(^|^needs |; ){re.escape(name)}\b", reason)]


def summary(reasons: Iterable[str]) -> list[str]:
    """Lines that count ``reasons``, of which each skipped test has one, and say how to get those tests to run."""
    counts = Counter(reasons)
    lines = [f"== skipped: {counts.total()}"] if counts else []
    for reason, count in counts.most_common():
        lines.append(f"{count:5}  {reason}")
        lines += [f"         {remedy}" for remedy in remedies(reason)]
    return lines
