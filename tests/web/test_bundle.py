"""The committed file is made from the present sources, and small enough to be sent with every page."""

from __future__ import annotations

import gzip
import hashlib
import json
import re
import subprocess
import tomllib
from pathlib import Path

from web.node import NODE, ROOT, needs_node

import lanyinglog

WEB = Path(lanyinglog.__file__).parent / "web"
SOURCES = WEB / "sdk"
FOLDERS = ("react", "stores")
"""Those that are entry points of their own."""
CLIENT_FOLDERS = (".", "consumer", "network", "platform", "producer", "push", "tables")


def client_files(root: Path, pattern: str) -> list[Path]:
    return [path for folder in CLIENT_FOLDERS for path in (root / folder).glob(pattern)]


def test_the_built_client_is_up_to_date() -> None:
    folders = sorted((*CLIENT_FOLDERS, *FOLDERS))
    paths = [path for folder in folders for path in sorted((SOURCES / folder).glob("*.ts"))]
    sources = hashlib.sha256(b"".join(path.read_bytes() for path in paths)).hexdigest()
    packaged = [f"sdk/dist/{name}" for name in ("mini.js", "react.js", "stores.js", "stores.cjs")]
    for name in ("lanyinglog.js", "lanyinglog-push.js", "lanyinglog-sw.js", "lanyinglog-mini.js", *packaged):
        first = (WEB / name).read_text().splitlines()[0]
        assert f"sources {sources[:16]} " in first, f"run `npm install && npm run build` in {SOURCES}"


def test_the_built_client_is_small() -> None:
    built = (WEB / "lanyinglog.js").read_bytes()
    assert len(gzip.compress(built, compresslevel=9)) <= 55 * 1024  # the default level depends on Python's version
    assert (WEB / "lanyinglog-mini.js").stat().st_size <= 167_000


def test_the_build_for_apps_has_nothing_that_their_engines_reject() -> None:
    rejected = r"\\p\{|globalThis|\.at\(|replaceAll|URLSearchParams|\b\d+n\b|\bimport\(|\?\?|for await"
    assert re.findall(rejected, (WEB / "lanyinglog-mini.js").read_text()) == []
    assert re.findall(rejected, (SOURCES / "dist/stores.cjs").read_text()) == []


def test_the_client_the_stores_and_the_hooks_are_apart() -> None:
    hooks, stores = ((SOURCES / f"dist/{folder}.js").read_text() for folder in FOLDERS)
    assert hooks.splitlines()[1] == '"use client";'
    assert set(re.findall(r'from "(.*)"', hooks)) == {"react", "lanyinglog", "./stores.js"}
    assert re.findall(r"^import|WebSocket", stores, re.MULTILINE) == []
    assert "createSession" not in (WEB / "lanyinglog.js").read_text()


def test_bundlers_are_asked_to_follow_only_the_import_of_the_push_code() -> None:
    followed = re.findall(r"import\((?!/\* webpackIgnore)(.*?)\)", (WEB / "lanyinglog.js").read_text())
    assert followed == ['"./lanyinglog-push.js"']


def test_the_wheel_takes_every_file_of_the_package() -> None:
    patterns = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["setuptools"]["package-data"]["lanyinglog"]
    taken = {path for pattern in patterns for path in WEB.parent.glob(pattern)}
    types = {SOURCES / "dist" / folder / "index.d.ts" for folder in FOLDERS}
    assert types <= set((SOURCES / "dist").rglob("*")) <= taken


def test_the_build_for_browsers_has_no_code_for_apps() -> None:
    assert re.findall("connectSocket|too_many_sockets|isDraining|seed", (WEB / "lanyinglog.js").read_text()) == []


def test_the_build_renames_only_private_names() -> None:
    """Any other name may also be a field of a reply. Code that reads it would compile, and fail only in the bundle."""
    types = "".join(path.read_text() for path in client_files(SOURCES / "dist", "*.d.ts"))
    classes = "".join(re.findall(r"^export declare class .*?^}", types, re.MULTILINE | re.DOTALL))
    members = set(re.findall(r"^    (?:readonly |get )?([a-z]\w*)[(:]", classes, re.MULTILINE))
    built = "".join(path.read_text() for path in WEB.glob("lanyinglog*.js"))
    assert "publish" in members
    assert members - set(re.findall(r"\w+", built)) == set()


def test_the_package_has_the_version_of_the_node() -> None:
    assert json.loads((SOURCES / "package.json").read_text())["version"] == lanyinglog.__version__


def test_the_package_has_the_built_client_and_its_present_types() -> None:
    for name in ("lanyinglog.js", "lanyinglog-push.js", "lanyinglog-sw.js"):
        assert (SOURCES / "dist" / name).read_bytes() == (WEB / name).read_bytes()
    first_lines = {path.read_text().splitlines()[0] for path in (WEB / "lanyinglog.js", SOURCES / "dist/client.d.ts")}
    assert len(first_lines) == 1
    only_for_apps = {"utf8", *(path.stem for path in client_files(SOURCES, "*_mini.ts"))}
    typed = {path.name.removesuffix(".d.ts") for path in client_files(SOURCES / "dist", "*.d.ts")}
    assert typed == {path.stem for path in client_files(SOURCES, "*.ts")} - only_for_apps


@needs_node
def test_node_imports_the_package_from_a_link_to_its_folder_as_npm_makes_it(tmp_path: Path) -> None:
    (tmp_path / "node_modules").mkdir()
    (tmp_path / "node_modules" / "lanyinglog").symlink_to(SOURCES)
    program = 'import { topicToken } from "lanyinglog"; console.log(topicToken("a.b"))'
    command = [str(NODE), "--input-type=module", "--eval", program]
    assert subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=True).stdout == "a%2Eb\n"


def test_webpack_is_told_to_leave_the_modules_of_node_alone() -> None:
    """`in_build_tools` tries webpack itself."""
    comments = re.findall(r'import\(([^"()]*)"node:', (WEB / "lanyinglog.js").read_text())
    assert set(comments) == {"/* webpackIgnore: true */"}
