"""The static file server of ``dev --pages``, for web pages under development.

It also serves the JavaScript client at ``/lanyinglog.js`` and its service worker, even while the nodes are down. The
nodes are configured to allow this server's origins and no others. Like a node with ``web_open``, it serves only
its own account's browsers, and rejects requests from other sites' pages. It serves no dotfile and no key.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import ExitStack
from functools import partial
from http import HTTPStatus
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from importlib import resources
from pathlib import Path
from threading import Thread
from typing import Any

from lanyinglog.cli.local.directory import ProcessError
from lanyinglog.gateway.http.origin_check import is_forwarded, why_refused
from lanyinglog.net.accounts import UNKNOWN_ACCOUNT, why_stranger

_SCRIPTS = ("/lanyinglog.js", "/lanyinglog-push.js", "/lanyinglog-sw.js")
_PRIVATE_SUFFIXES = (".key", ".pem", ".p8", ".p12", ".pfx", ".secret", ".mdb")


def serve_pages(directory: Path, port: int, stack: ExitStack) -> Sequence[str]:
    """Serves the files in ``directory`` until ``stack`` ends. Returns the origins of its pages. `ProcessError` if
    ``port`` is taken."""
    try:
        server = ThreadingHTTPServer(("127.0.0.1", port), partial(_Handler, directory=str(directory)))
    except OSError as error:
        raise ProcessError(f"--pages cannot listen on port {port}: {error.strerror}") from error
    stack.callback(server.server_close)
    Thread(target=server.serve_forever, daemon=True).start()
    stack.callback(server.shutdown)
    return [f"http://{host}:{port}" for host in ("127.0.0.1", "localhost")]


def _is_private(path: Path) -> bool:
    is_hidden = any(part.startswith(".") and part != ".well-known" for part in path.parts)
    return is_hidden or path.suffix.lower() in _PRIVATE_SUFFIXES


class _Handler(SimpleHTTPRequestHandler):
    def send_head(self) -> Any:
        refusal = self._refusal()
        if refusal is None:
            return super().send_head()
        self.send_error(HTTPStatus.FORBIDDEN, explain=refusal)
        return None

    def _refusal(self) -> str | None:
        headers = {name.lower(): value for name, value in self.headers.items()}
        stranger = why_stranger(self.connection)
        if stranger == UNKNOWN_ACCOUNT:
            return "these pages are only for the account that runs dev, and the system does not tell who has connected"
        if stranger or is_forwarded(headers):
            return "these pages are only for the account that runs dev, and not for a proxy or another account"
        if _is_private(Path(super().translate_path(self.path)).relative_to(self.directory)):
            return "dotfiles, private keys and data files are not served"
        return why_refused(headers)

    def translate_path(self, path: str) -> str:
        if (name := path.partition("?")[0]) in _SCRIPTS:
            return str(resources.files("lanyinglog") / "web" / name.removeprefix("/"))
        return super().translate_path(path)

    def end_headers(self) -> None:
        self.send_header("cache-control", "no-cache")  # so that a reload shows what was changed
        super().end_headers()

    def log_message(self, format: str, *args: Any) -> None:
        """Logs nothing, because the terminal shows the cluster."""
