"""``python3 tests/lowest.py``: the tests, with the lowest version of each dependency that ``pyproject.toml`` allows.

It installs these versions into a temporary environment, runs pytest there with the given arguments, and removes the
environment again. Test tools and indirect dependencies have the versions of ``constraints.txt``. ``--only NAME``, which
may be repeated, lowers only that dependency, as when an application has pinned it and gets the newest of all others.

Use the oldest Python that the project supports, because old versions have no wheels for newer ones.
"""

from __future__ import annotations

import argparse
import os
import re
import subprocess
import sys
import tempfile
import tomllib
import venv
from collections.abc import Mapping
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
USERS_EXTRAS = ("sql", "s3")


def lowest_versions(pyproject: str) -> dict[str, str]:
    """The lowest allowed version of each package that users install. `ValueError` if one has no lower bound."""
    project = tomllib.loads(pyproject)["project"]
    extras = [one for name in USERS_EXTRAS for one in project["optional-dependencies"][name]]
    versions = {}
    for requirement in [*project["dependencies"], *extras]:
        found = re.match(r"([\w.-]+).*?[>=]=([\d.]+)", requirement)
        if found is None:
            raise ValueError(f"the requirement {requirement!r} has no lower bound")
        versions[found[1].lower()] = found[2]
    return versions


def constraints_with(versions: Mapping[str, str], constraints: str) -> str:
    """``constraints`` with ``versions`` in place of its own."""
    lines = []
    for name, pinned in re.findall(r"^([\w.-]+)==(.+)$", constraints.lower(), re.MULTILINE):
        version = versions.get(name.removesuffix("-binary"), pinned)
        lines.append(f"{name}=={version}\n")
    return "".join(lines)


def main() -> int:
    """Returns the exit code of pytest, or of pip if the versions can't be installed together."""
    versions = lowest_versions((ROOT / "pyproject.toml").read_text())
    parser = argparse.ArgumentParser(description=__doc__, allow_abbrev=False)
    parser.add_argument("--only", action="append", choices=sorted(versions), metavar="NAME")
    options, for_pytest = parser.parse_known_args()
    versions = {name: versions[name] for name in options.only or versions}
    print("installing", *(f"{name}=={version}" for name, version in versions.items()), flush=True)
    environment = {name: value for name, value in os.environ.items() if name not in ("PYTHONPATH", "PYTHONHOME")}
    environment["LANYINGLOG_NO_VENV"] = "1"  # or programs that the tests start would switch to the checkout's .venv
    environment["PYTHONHASHSEED"] = "1"  # SQLAlchemy 2.0 prints a table's options in the order of a set
    with tempfile.TemporaryDirectory(prefix="lanyinglog-lowest-") as scratch:
        venv.create(scratch, with_pip=True, symlinks=True)
        constraints, python = Path(scratch, "constraints.txt"), Path(scratch, "bin", "python")
        constraints.write_text(constraints_with(versions, (ROOT / "constraints.txt").read_text()))
        install = [python, "-m", "pip", "install", "-q", "--no-compile", "--no-warn-conflicts", "-c"]
        # Two steps, because test tools may ask for newer versions than users need.
        for command in (
            [*install, ROOT / "constraints.txt", "-e", f"{ROOT}[test]"],
            [*install, constraints, "-e", f"{ROOT}[{','.join(USERS_EXTRAS)}]"],
            [python, "-m", "pytest", *for_pytest],
        ):
            if code := subprocess.call(command, cwd=ROOT, env=environment):
                return code
        return 0


if __name__ == "__main__":
    sys.exit(main())
