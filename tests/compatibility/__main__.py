"""Records the release that is installed in this Python: ``python tests/compatibility record NAME``.

``python tests/compatibility surface`` only prints its public surface. README.md in this folder has the rest.
"""

from __future__ import annotations

import argparse
import sys
from pathlib import Path

sys.path[0] = str(Path(__file__).resolve().parent.parent)

from compatibility import interfaces, stored, surface  # noqa: E402
from compatibility.facts import RELEASES, as_text, not_yet_recorded  # noqa: E402


def main() -> None:
    parser = argparse.ArgumentParser(prog="python tests/compatibility", description=__doc__)
    commands = parser.add_subparsers(dest="command", required=True)
    commands.add_parser("surface", help="print the public surface")
    commands.add_parser("record", help="write releases/NAME").add_argument("name", metavar="NAME")
    options = parser.parse_args()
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


main()
