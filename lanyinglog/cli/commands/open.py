"""The ``open`` command: opens the cluster's dashboard in a browser, with a token if it requires one.

Process arguments are visible to every user of a machine, so the token must not be passed to the browser as one. The
browser gets a single-use local URL that redirects to the dashboard. The full URL is printed only if there is no
browser, because the user then has to copy it.
"""

from __future__ import annotations

import getpass
import json
import os
import secrets
import socket
import urllib.error
import urllib.request
import webbrowser
from collections.abc import Mapping, Sequence
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Event, Thread
from typing import Any

import click

from lanyinglog.access.certificates import is_rule
from lanyinglog.cli import survey
from lanyinglog.cli.connect import connect
from lanyinglog.cli.options import Command, client_options, command_here, option, warn_if_typed
from lanyinglog.cli.terminal import output
from lanyinglog.errors import BadToken, ConfigError, Unavailable
from lanyinglog.net.address import Address, parse_address
from lanyinglog.text.text_files import read_pem

LIFE_S = 3_600
ANSWER_S = 3.0
BROWSER_START_S = 20.0
"""How long a browser may take to start."""


@click.command(name="open", cls=Command)
@option("--url", metavar="URL", help="Dashboard URL, if it is behind a proxy.  [that of a local node]")
@click.option(
    "--key",
    "file",
    type=click.Path(path_type=Path),
    metavar="FILE",
    help="Private key that signs the access token, if one is required."
    "  [the only signing key with --watch in the current directory]",
)
@client_options()
def browse(url: str | None, file: Path | None, servers: tuple[Address, ...], timeout_s: float, form: str) -> None:
    """Open the cluster's dashboard in a browser, or print its URL if there is no browser.

    If the dashboard requires an access token, the command signs a read-only token that is valid for an hour.
    """
    page = _checked(url) if url is not None else _page_here(servers)
    address = page
    if not _may_watch(page, None):
        token = _token(file, servers, timeout_s=timeout_s, form=form)
        if not _may_watch(page, token):
            raise BadToken(f"{page} rejects this cluster's tokens: does it belong to another cluster?")
        address = f"{page}/#token={token}"
    else:
        warn_if_typed("file", "the dashboard needs no token")
    is_open = _show(address)
    if not output.is_table(form):
        output.print_json({"address": page if is_open else address, "opened": is_open})
    elif is_open:
        output.note(f"{page} is open in your browser")
    else:
        output.echo(address)


def _checked(url: str) -> str:
    scheme, _, rest = url.partition("://")
    host = rest.partition("/")[0]
    is_near = scheme == "http" and parse_address("--url", host, default_port=80).is_loopback
    if not host or not (scheme == "https" or is_near):
        raise ConfigError("--url must start with https://, because tokens must not be sent unencrypted")
    return url.partition("#")[0].rstrip("/")


def _page_here(servers: Sequence[Address]) -> str:
    """The URL of a dashboard that a browser on this machine can reach."""
    answers = survey.ask(servers)[0]
    pages = {answer.node: (answer.status["client"], answer.health.get("web")) for answer in answers}
    for client, web in pages.values():
        if web is not None and _is_here(parse_address("client", client)):
            return f"http://{web}"
    if any(web for _, web in pages.values()):
        where = ", ".join(f"{name} ({client})" for name, (client, web) in pages.items() if web)
        raise ConfigError(
            f"the dashboard is reachable only from a node's own machine, such as {where}: run this there, or give a "
            "proxy's --url"
        )
    raise ConfigError("no node of this cluster serves the dashboard: set web_listen")


def _is_here(address: Address) -> bool:
    """Whether ``address`` belongs to this machine. No packet is sent."""
    try:
        family, kind, _, _, sockaddr = socket.getaddrinfo(address.host, address.port, type=socket.SOCK_DGRAM)[0]
        with socket.socket(family, kind) as probe:
            probe.connect(sockaddr)
            return bool(probe.getsockname()[0] == sockaddr[0])
    except OSError:
        return False


def _may_watch(page: str, token: str | None) -> bool:
    """Whether ``token`` grants the watch right at ``page``. Raises `BadToken` with the reason if it is rejected."""
    headers = {} if token is None else {"Authorization": f"Bearer {token}"}
    handlers = [] if page.startswith("https:") else [urllib.request.ProxyHandler({})]
    try:
        request = urllib.request.Request(f"{page}/v1/rights", headers=headers)
        with urllib.request.build_opener(*handlers).open(request, timeout=ANSWER_S) as answer:
            return json.load(answer).get("watch") is True
    except urllib.error.HTTPError as error:
        if error.code != HTTPStatus.UNAUTHORIZED:
            raise ConfigError(f"{page} is not a node's dashboard: it returned {error.code}") from error
        if token is not None:
            raise BadToken(f"{page} rejects the token: {json.load(error).get('detail')}") from error
        return False
    except (OSError, ValueError, AttributeError) as error:
        raise Unavailable(f"{page} does not answer as a lanyinglog node: {getattr(error, 'reason', error)}") from error


def _token(file: Path | None, servers: Sequence[Address], *, timeout_s: float, form: str) -> str:
    """Signs a read-only token with the key's rights to watch, subscribe and read tables."""
    from lanyinglog.access.tokens import sign

    with connect(servers, timeout_s=timeout_s, form=form) as client:
        keys = {row["key"]: row for row in client.ask("keys")["rows"] if not is_rule(row["key"])}
    if file is None:
        file = _only_key_file(keys)
    private = read_pem(file, "PRIVATE KEY")
    row = keys.get(file.stem)
    if row is None:
        raise ConfigError(
            f"the name of {file} matches no signing key of this cluster; known keys: {', '.join(keys) or 'none'}"
        )
    if wrong := _why_unfit(row):
        raise ConfigError(f"users of {file.stem} {wrong}: create another signing key with {_make_key()}")
    life_s = min(LIFE_S, row["life_s"])
    names = {"key": file.stem, "cluster": row["cluster"], "user": getpass.getuser()}
    return sign(private, **names, life_s=life_s, publish=(), groups=(), table_write=(), push=False)


def _why_unfit(row: Mapping[str, Any]) -> str:
    """Why a key can't sign a dashboard's token. A token can't give up the rights that are named here."""
    if row["admin"] or row.get("campaigns"):
        return f"may {'change the cluster' if row['admin'] else 'send broadcasts'}, which a dashboard token should not"
    return "" if row["watch"] else "may not watch"


def _make_key() -> str:
    return command_here("key add", "page", options=("--watch", "--subscribe", ">"))


def _only_key_file(keys: Mapping[str, Mapping[str, Any]]) -> Path:
    names = [name for name, row in keys.items() if not _why_unfit(row) and "/" not in name]
    files = [file for name in names if (file := Path(f"{name}.pem")).is_file()]
    if len(files) == 1:
        return files[0]
    if files:
        raise ConfigError(f"{' and '.join(map(str, files))} could each sign the token: choose one with --key")
    raise ConfigError(f"the dashboard needs a token, and no key file here has --watch. Create one: {_make_key()}")


def _show(address: str) -> bool:
    """Opens ``address`` in the browser. Returns False if there is none, or if it never requests the redirect."""
    browser = _browser()
    if browser is None:
        return False
    with _RedirectServer(address) as redirect:
        Thread(target=redirect.serve_forever, daemon=True).start()
        Thread(target=browser.open, args=(redirect.address,), daemon=True).start()  # may block until the browser closes
        was_used = redirect.used.wait(BROWSER_START_S)
        redirect.shutdown()
    return was_used


def _browser() -> webbrowser.BaseBrowser | None:
    """The graphical browser, or None. The dashboard needs JavaScript."""
    if not any(map(os.environ.get, ("DISPLAY", "WAYLAND_DISPLAY", "BROWSER"))):
        return None
    try:
        return webbrowser.get()
    except webbrowser.Error:
        return None


class _RedirectServer(ThreadingHTTPServer):
    """Redirects the first request for its secret path to ``target``."""

    def __init__(self, target: str) -> None:
        super().__init__(("127.0.0.1", 0), _Visit)
        self.targets = [target]
        self.path = f"/{secrets.token_urlsafe(16)}"
        self.address = f"http://127.0.0.1:{self.server_port}{self.path}"
        self.used = Event()


class _Visit(BaseHTTPRequestHandler):
    server: _RedirectServer

    def do_GET(self) -> None:
        redirect = self.server
        if self.path != redirect.path or not redirect.targets:
            self.send_error(HTTPStatus.NOT_FOUND)
            return
        self.send_response(HTTPStatus.FOUND)
        self.send_header("location", redirect.targets.pop())
        self.send_header("cache-control", "no-store")
        self.end_headers()
        redirect.used.set()

    def log_message(self, format: str, *args: Any) -> None:
        """Logs nothing, because the URL is a secret."""
