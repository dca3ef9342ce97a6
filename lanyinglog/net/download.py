"""Downloads a small document over HTTPS. It blocks, so a node calls it in a thread."""

from __future__ import annotations

import time
import urllib.error
import urllib.request
from http.client import HTTPException
from typing import Any
from urllib.parse import urlsplit

from lanyinglog._version import __version__
from lanyinglog.errors import BadRequest
from lanyinglog.net.address import Address


def check_url(url: str) -> bool:
    """Raises `BadRequest` unless ``url`` is HTTPS, or HTTP on loopback, so that nobody can change the document on its
    way. Returns whether it is on loopback.
    """
    try:
        parts = urlsplit(url)
        is_local = Address(parts.hostname or "", parts.port or 0).is_loopback
    except ValueError as error:
        raise BadRequest(f"{url!r:.200} is not a URL: {error}") from None
    if "@" in parts.netloc:
        raise BadRequest("the URL must not contain a user or password")
    if not parts.hostname or not (parts.scheme == "https" or (parts.scheme == "http" and is_local)):
        raise BadRequest(f"{url!r:.200} must begin with https://, or http:// on loopback")
    return is_local


class _NoRedirects(urllib.request.HTTPRedirectHandler):
    def redirect_request(self, *_: Any) -> None:
        return None


def download(url: str, *, bytes_max: int, timeout_s: float) -> bytes:
    """Fetches ``url``, and returns the body of a 200 response. Raises `BadRequest` with the cause.

    It trusts the system's CAs or ``SSL_CERT_FILE``, obeys ``https_proxy``, and follows no redirect.
    """
    proxies = urllib.request.ProxyHandler({} if check_url(url) else None)
    request = urllib.request.Request(url, headers={"User-Agent": f"lanyinglog/{__version__}"})
    deadline, body = time.monotonic() + timeout_s, b""
    try:
        with urllib.request.build_opener(proxies, _NoRedirects).open(request, timeout=timeout_s) as response:
            while more := response.read1(bytes_max):
                body += more
                if len(body) > bytes_max:
                    raise BadRequest(f"{url} has more than {bytes_max:,} bytes")
                if time.monotonic() > deadline:
                    raise TimeoutError("timed out")
    except urllib.error.HTTPError as error:
        with error:
            target = f", to {error.headers['Location']!r:.200}" if "Location" in error.headers else ""
        raise BadRequest(f"{url} answered with status {error.code}{target}") from None
    except (OSError, HTTPException, ValueError) as error:
        raise BadRequest(f"cannot fetch {url}: {getattr(error, 'reason', error)!s:.200}") from None
    return body
