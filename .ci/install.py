"""``python3 .ci/install.py PREFIX``: installs the missing programs of ``tests/support/prerequisites.py``.

Debian's packages need root or sudo. Those of conda-forge need micromamba, and go to PREFIX/PACKAGE. It prints
what tests may lack here, one name a line, and fails if an installation fails.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
sys.path[:0] = [str(ROOT), str(ROOT / "tests")]

from lanyinglog.cli import checkout  # noqa: E402

AS_ROOT = [] if os.geteuid() == 0 else ["sudo", "--non-interactive"]
APT = ["env", "DEBIAN_FRONTEND=noninteractive", "apt-get", "-qq", "-o", "DPkg::Lock::Timeout=300"]
INSTALL = [*APT, "install", "--no-install-recommends", "--no-remove"]
WITHOUT_SERVICES = """
policy=/usr/sbin/policy-rc.d
if [ ! -e $policy ]; then
    trap 'rm $policy' EXIT
    trap 'exit 1' HUP INT TERM
    printf '#!/bin/sh\\nexit 101\\n' >$policy && chmod +x $policy || exit
fi
"$@"
"""
"""Runs a command while packages may not start their services. A machine that has a policy keeps its own."""


def main(prefix: Path) -> None:
    checkout.ensure([__file__, str(prefix)], extra="test")
    from support.prerequisites import HISTORY, NEVER_INSTALLED, PREREQUISITES, RIGHTS_AND_SETTINGS  # it imports pytest

    missing = {name: needed for name, needed in PREREQUISITES.items() if not needed.is_met}
    installed = _from_debian({name: needed.debian.split() for name, needed in missing.items() if needed.debian})
    installed += _from_conda({name: needed.conda for name, needed in missing.items() if needed.conda}, prefix)
    unavailable = [name for name in missing if name not in (*installed, HISTORY)]
    print(*unavailable, *RIGHTS_AND_SETTINGS, *NEVER_INSTALLED, sep="\n")


def _from_debian(wanted: dict[str, list[str]]) -> list[str]:
    """Installs the packages of ``wanted``. Returns the names of those for which that is possible."""
    if not wanted or not _succeeds([*AS_ROOT, "apt-get", "--version"]):
        return []
    _run([*AS_ROOT, *APT, "update"])
    # A distribution may lack a package, or it may displace another, as MariaDB does with an installed MySQL.
    possible = [name for name, packages in wanted.items() if _succeeds([*INSTALL, "--simulate", *packages])]
    if packages := [package for name in possible for package in wanted[name]]:
        print("== installing", *packages, file=sys.stderr)
        _run([*AS_ROOT, "sh", "-c", WITHOUT_SERVICES, "sh", *INSTALL, *packages])
    return possible


def _from_conda(wanted: dict[str, str], prefix: Path) -> list[str]:
    """Each package gets an environment of its own, because they need different versions of the same libraries."""
    if not shutil.which("micromamba"):
        return []
    for package in wanted.values():
        print("== installing", package, file=sys.stderr)
        options = ["--prefix", str(prefix / package.partition("=")[0]), "--override-channels", "--channel=conda-forge"]
        _run(["micromamba", "create", "--yes", *options, package])
    return list(wanted)


def _succeeds(command: list[str]) -> bool:
    return bool(shutil.which(command[0])) and subprocess.run(command, capture_output=True, check=False).returncode == 0


def _run(command: list[str]) -> None:
    subprocess.run(command, stdin=subprocess.DEVNULL, stdout=sys.stderr, check=True)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
