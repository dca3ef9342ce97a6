"""``python3 docs``: builds the manual as a web site with search into ``site/``, and serves it on loopback.

The pages are written to be read in the repository. So they are copied with their paths, together with each file that
they link to, and no link has to be rewritten. A broken link, or a page that the navigation lacks, fails the build.
``docs/site/generators`` makes the parts that come from the code, and ``--renew`` rewrites those that are committed.
"""

from __future__ import annotations

import argparse
import contextlib
import re
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any, ClassVar

ROOT = Path(__file__).resolve().parent.parent
# The interpreter puts docs/ first, but the product and the generators are elsewhere.
sys.path[:0] = [str(ROOT), str(ROOT / "docs" / "site")]

from lanyinglog.cli import checkout  # noqa: E402

SETTINGS = ROOT / "docs" / "site" / "mkdocs.yml"
_LINK = re.compile(r"\]\(([^)#\s:]+)(?:#[^)\s]*)?\)")
_PAGE = re.compile(r"[\w./-]+\.md$", re.MULTILINE)


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="python3 docs", description="Build the manual as a web site, and serve it.")
    parser.add_argument("--port", type=int, default=7900, help="the port on 127.0.0.1 (default: %(default)s)")
    parser.add_argument("--output", type=Path, default=ROOT / "site", help="the site's directory (default: site)")
    parser.add_argument("--build-only", action="store_true", help="exit when the site is built")
    parser.add_argument("--print", metavar="PART", help="only print a generated part, such as frames, as Markdown")
    parser.add_argument("--renew", action="store_true", help="only rewrite the generated parts of the pages")
    options = parser.parse_args(arguments)
    checkout.ensure([__file__, *arguments], extra="docs")
    if options.print is not None:
        return print_part(options.print)
    if options.renew:
        return renew()
    if problem := build(options.output):
        print(problem, file=sys.stderr)
        return 1
    return 0 if options.build_only else serve(options.output, options.port)


def print_part(name: str) -> int:
    from generators import PARTS  # needs the packages that `checkout.ensure` installs

    if name not in PARTS:
        print(f"there is no part {name!r}, only {', '.join(PARTS)}", file=sys.stderr)
        return 2
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)  # a pager may exit before the end
    print(PARTS[name]())
    return 0


def renew() -> int:
    from generators import outdated

    for page, text in outdated():
        page.write_text(text)
        print(f"renewed {page.relative_to(ROOT)}")
    return 0


def build(output: Path) -> str | None:
    """Replaces the site in ``output``. Returns what is wrong if it can't."""
    from generators import expand, python_api

    if output.exists() and any(output.iterdir()) and not (output / "search.json").exists():
        return f"{output} holds something else than the site; choose another --output"
    pages = {ROOT / name for name in _PAGE.findall(SETTINGS.read_text())}
    if forgotten := sorted(str(page.relative_to(ROOT)) for page in (ROOT / "docs").rglob("*.md") if page not in pages):
        return f"the navigation in {SETTINGS.relative_to(ROOT)} lacks {', '.join(forgotten)}"
    if missing := sorted(str(page.relative_to(ROOT)) for page in pages if not page.exists()):
        return f"the navigation in {SETTINGS.relative_to(ROOT)} names {', '.join(missing)}, which does not exist"
    if mistake := python_api.mistake():
        return mistake
    texts = {page: expand(page.read_text(), page) for page in pages}
    with tempfile.TemporaryDirectory(prefix="lanyinglog-site-") as name:
        project = Path(name)
        for file in {*pages, *_linked_files(texts), SETTINGS.with_name("manual.css")}:
            copy = project / "pages" / file.relative_to(ROOT)
            copy.parent.mkdir(parents=True, exist_ok=True)
            if file in pages:
                copy.write_text(texts[file])
            else:
                shutil.copy(file, copy)
        shutil.copy(SETTINGS, project)
        if subprocess.call([sys.executable, "-m", "zensical", "build", "--strict"], cwd=project):
            return "the site could not be built"
        _rank_guides_first(project / "site")
        shutil.rmtree(output, ignore_errors=True)
        shutil.move(project / "site", output)
    return None


def _rank_guides_first(site: Path) -> None:
    """Puts our search worker in the place of the theme's, which it then loads under another name."""
    (worker,) = site.glob("assets/javascripts/workers/search.*.js")
    worker.rename(worker.with_name("theme-search.js"))
    shutil.copy(SETTINGS.with_name("search.js"), worker)


def _linked_files(texts: dict[Path, str]) -> Iterator[Path]:
    for page, text in texts.items():
        targets = ((page.parent / link).resolve() for link in _LINK.findall(text))
        yield from (target for target in targets if target.is_file())


class _Files(SimpleHTTPRequestHandler):
    # A browser shows linked source files instead of saving them.
    extensions_map: ClassVar[dict[str, str]] = dict.fromkeys(  # type: ignore[misc]
        (".py", ".c", ".go", ".java", ".yml", ".yaml", ""), "text/plain; charset=utf-8"
    )

    def log_message(self, *_: Any) -> None:
        pass


def serve(site: Path, port: int) -> int:
    try:
        server = ThreadingHTTPServer(("127.0.0.1", port), partial(_Files, directory=site))
    except (OSError, OverflowError) as error:
        print(f"can't listen on port {port}: {error}; choose another --port", file=sys.stderr)
        return 1
    print(f"the manual is at http://127.0.0.1:{server.server_port}, until Ctrl-C", flush=True)
    with server, contextlib.suppress(KeyboardInterrupt):
        server.serve_forever()
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
