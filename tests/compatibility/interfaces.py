"""The interfaces of the Java and JavaScript clients, as facts. They need no cluster, and no package of Maven or npm."""

from __future__ import annotations

import json
import subprocess
from pathlib import Path

from compatibility import typescript_declarations
from compatibility.facts import Facts, from_text, shape

import lanyinglog

PACKAGE = Path(lanyinglog.__file__).parent


def java(package: Path = PACKAGE) -> Facts:
    return _printed("java", "PublicMembers.java", *sorted((package / "java/src/main").rglob("*.java")))


def javascript(package: Path = PACKAGE) -> Facts:
    """The entry points of the npm package, and the exports of its builds and of the one for WeChat."""
    sdk = package / "web/sdk"
    entries = json.loads((sdk / "package.json").read_text())["exports"]
    builds = {
        "lanyinglog": sdk / entries["."]["default"],
        "lanyinglog in React Native": sdk / entries["."]["react-native"],
        "lanyinglog/mini": sdk / entries["./mini"]["default"],
        "lanyinglog-mini.js": package / "web/lanyinglog-mini.js",
        "lanyinglog/stores": sdk / entries["./stores"]["default"],
    }
    return shape("javascript package exports", entries) | _printed(
        "node", "exports.mjs", json.dumps(builds, default=str)
    )


def typescript(package: Path = PACKAGE) -> Facts:
    dist = package / "web/sdk/dist"
    found = typescript_declarations.facts(dist / "client.d.ts")
    for entry in sorted(dist.glob("*/index.d.ts")):
        found |= typescript_declarations.facts(entry, f"typescript lanyinglog/{entry.parent.name}")
    return found


def to_record() -> Facts:
    return java() | javascript() | typescript()


def _printed(interpreter: str, script: str, *arguments: object) -> Facts:
    command = [interpreter, str(Path(__file__).with_name(script)), *map(str, arguments)]
    return from_text(subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True, timeout=120).stdout)
