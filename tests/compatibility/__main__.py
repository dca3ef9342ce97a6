"""Records the release that is installed in this Python: ``python tests/compatibility record NAME``.

``python tests/compatibility surface`` only prints its public surface. ``python tests/compatibility compare`` runs the
same programs on the last release and on the checkout. README.md in this folder has the rest.
"""

from __future__ import annotations

import argparse
import sys
from pathlib import Path

sys.path[0] = str(Path(__file__).resolve().parent.parent)
sys.path.insert(1, str(Path(__file__).resolve().parents[2] / "jepsen-style"))

from compatibility import differences, interfaces, stored, surface  # noqa: E402
from compatibility.behaviour.catalog import PROGRAMS  # noqa: E402
from compatibility.behaviour.comparison import compare  # noqa: E402
from compatibility.facts import RELEASES, as_text, record  # noqa: E402


def main() -> None:
    parser = argparse.ArgumentParser(prog="python tests/compatibility", description=__doc__)
    commands = parser.add_subparsers(dest="command", required=True)
    commands.add_parser("surface", help="print the public surface")
    commands.add_parser("record", help="record the release NAME").add_argument("name", metavar="NAME")
    _add_compare_arguments(commands.add_parser("compare", help="run the same programs as on the previous release"))
    options = parser.parse_args()
    if options.command == "compare":
        sys.exit(compare(options.only.split(","), candidate=options.candidate))
    if options.command == "surface":
        print(as_text(surface.observed()), end="")
        return
    target = RELEASES / options.name
    if target.exists():
        parser.error(f"{target} exists, and the record of a release never changes")
    _record(target)


def _record(target: Path) -> None:
    """Adds the release's stored data, and replaces the record of the surface with this release's."""
    surfaces = {"interfaces.txt": interfaces.to_record(), "surface.txt": surface.to_record()}
    files = stored.write() | {name: as_text(facts).encode() for name, facts in surfaces.items()}
    replaced = record()
    target.mkdir()
    for name, content in files.items():
        (target / name).write_bytes(content)
    for name in surfaces:
        (replaced / name).unlink()
    differences.clear()
    print(f"{target}: {', '.join(files)}")


def _add_compare_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--with", dest="candidate", help="the revision to judge [the checkout]")
    parser.add_argument("--only", metavar="PROGRAM,...", default=",".join(PROGRAMS), help=", ".join(PROGRAMS))


main()
