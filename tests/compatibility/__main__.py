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

from compatibility import interfaces, stored, surface  # noqa: E402
from compatibility.behaviour.catalog import PROGRAMS  # noqa: E402
from compatibility.facts import RELEASES, as_text, not_yet_recorded  # noqa: E402


def main() -> None:
    parser = argparse.ArgumentParser(prog="python tests/compatibility", description=__doc__)
    commands = parser.add_subparsers(dest="command", required=True)
    commands.add_parser("surface", help="print the public surface")
    commands.add_parser("record", help="write releases/NAME").add_argument("name", metavar="NAME")
    _add_compare_arguments(commands.add_parser("compare", help="run the same programs on two versions"))
    options = parser.parse_args()
    if options.command == "compare":
        # The other commands also run on old releases, which lack what this one imports.
        from compatibility.behaviour.comparison import compare

        sys.exit(compare(options.only.split(","), baseline=options.baseline, candidate=options.candidate))
    if options.command == "surface":
        print(as_text(surface.observed()), end="")
        return
    target = RELEASES / options.name
    if target.exists():
        parser.error(f"{target} exists, and the record of a release never changes")
    files = stored.write()
    for name, facts in (("interfaces.txt", interfaces.to_record()), ("surface.txt", surface.to_record())):
        files[name] = as_text(not_yet_recorded(facts, name)).encode()
    target.mkdir(parents=True)
    for name, content in files.items():
        (target / name).write_bytes(content)
    print(f"{target}: {', '.join(files)}")


def _add_compare_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("baseline", nargs="?", metavar="BASELINE", help="a release or revision [the last release]")
    parser.add_argument("--with", dest="candidate", help="the release or revision to judge [the checkout]")
    parser.add_argument("--only", metavar="PROGRAM,...", default=",".join(PROGRAMS), help=", ".join(PROGRAMS))


main()
