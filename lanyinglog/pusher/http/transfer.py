"""One of libcurl's easy handles: its options, the response that it collects, and the meaning of its errors."""

from __future__ import annotations

import math
import os
import re
from collections.abc import Callable
from typing import Any

import pycurl
import trio

from lanyinglog._version import __version__
from lanyinglog.push.addresses import ForwardProxy, HttpOrigin
from lanyinglog.push.http import HttpRequest, HttpResponse
from lanyinglog.pusher.http.authorities import TrustedAuthorities
from lanyinglog.pusher.http.failures import HttpFailure

USER_AGENT = f"lanyinglog/{__version__}"
HEAD_BYTES_MAX = 64 << 10
"""The most that a response's status line and headers may take."""
SENDS_MAX = 5
"""How often a request is sent if it meets connections that the server is closing."""
KEEPALIVE_S = 60
"""TCP probes an idle connection this often. Otherwise a NAT forgets it, and the next request waits for its timeout."""
IDLE_S_MAX = 1_800
"""Apple asks that connections stay open, and treats frequent reconnects as an attack."""

_OPTIONS: dict[int, Any] = {
    pycurl.PROTOCOLS: pycurl.PROTO_HTTP | pycurl.PROTO_HTTPS,
    pycurl.PROXY: "",  # not even one from the environment
    pycurl.FOLLOWLOCATION: 0,
    pycurl.PATH_AS_IS: 1,
    pycurl.HTTP_VERSION: pycurl.CURL_HTTP_VERSION_2TLS,
    pycurl.SSLVERSION: pycurl.SSLVERSION_TLSv1_2,
    pycurl.NOSIGNAL: 1,
    pycurl.USERAGENT: USER_AGENT,
    pycurl.TCP_KEEPALIVE: 1,
    pycurl.TCP_KEEPIDLE: KEEPALIVE_S,
    pycurl.MAXAGE_CONN: IDLE_S_MAX,
    pycurl.UPLOAD_BUFFERSIZE: 16 << 10,  # the least. Each request in flight has one
}
_UNWANTED = ("accept", "content-type", "expect")
"""libcurl adds these headers, unless it is given them without a value."""
_HEADERS = re.compile(r"(?:[!#-'*+.0-9A-Z^-z|~-]+(?:;|: [^\0\r\n]+)\n)*")
_E_HTTP2_STREAM, _E_TOO_LARGE = 92, 100  # pycurl has no names for them
_GARBLED = (pycurl.E_UNSUPPORTED_PROTOCOL, pycurl.E_FTP_WEIRD_SERVER_REPLY, pycurl.E_WRITE_ERROR)


class CurlTransfer:
    """Carries one request at a time to ``origin``. ``open_socket`` gets it and libcurl's address, and may refuse.

    ``on_head`` is called when a response's headers are complete, ``on_repeat`` when libcurl is about to send it again,
    and ``on_http1`` when it finds that the server cannot multiplex, with True if that has demanded HTTP/1.1.
    None of them may call libcurl.
    """

    def __init__(
        self,
        origin: HttpOrigin,
        authorities: TrustedAuthorities,
        proxy: ForwardProxy | None,
        open_socket: Callable[[CurlTransfer, Any], Any],
        on_head: Callable[[CurlTransfer], None],
        on_repeat: Callable[[CurlTransfer], None],
        on_http1: Callable[[bool], None],
    ) -> None:
        self.curl = curl = pycurl.Curl()
        self._origin, self._on_head, self._on_repeat, self._on_http1 = origin, on_head, on_repeat, on_http1
        for option, value in _OPTIONS.items():
            curl.setopt(option, value)
        self._proxy = proxy
        if proxy is not None:
            curl.setopt(pycurl.PROXY, str(proxy))
            curl.setopt(pycurl.PROXYUSERPWD, proxy.login or None)
            curl.setopt(pycurl.NOPROXY, "")  # or the environment could name exceptions
            curl.setopt(pycurl.HTTPPROXYTUNNEL, 1)
        for option, path in ((pycurl.CAPATH, authorities.directory), (pycurl.CAINFO, authorities.file)):
            curl.setopt(option, path and os.fsencode(path))
        if authorities.pem is not None and origin.scheme == "https":
            curl.setopt(pycurl.CAINFO_BLOB, authorities.pem)
        self._open_socket = open_socket
        curl.setopt(pycurl.OPENSOCKETFUNCTION, self._on_open)
        curl.setopt(pycurl.RESOLVER_START_FUNCTION, lambda *_: 1)  # it must not look up a name by itself
        curl.setopt(pycurl.PREREQFUNCTION, self._on_connected)
        curl.setopt(pycurl.DEBUGFUNCTION, self._on_trace)
        curl.setopt(pycurl.HEADERFUNCTION, self._on_header)
        curl.setopt(pycurl.WRITEFUNCTION, self._on_body)
        self._url, self._method, self._given = "", "POST", dict[str, str]()
        self._set_headers(self._given)
        self.task: trio.lowlevel.Task | None = None
        self.began = self.deadline = self.body_s = math.inf
        self.local_port = 0
        """It tells the connection of the last send from others."""
        self.sends = 0
        """How often libcurl has begun to send the request."""
        self.is_waiting = False
        """Whether it has no connection, and is opening none."""
        self.error: str | None = None
        """Why it has ended, if it has no status. None if its deadline came first."""
        self.status = self._bytes_max = 0
        self.is_http2 = self._may_multiplex = self._was_refused = self._is_connecting = False
        self._head = self._body = b""

    def prepare(self, request: HttpRequest, target: str) -> None:
        """Sets up the handle to send ``request`` to ``target``. Raises `HttpFailure` for a header that would change the
        meaning of the request.
        """
        curl = self.curl
        if request.headers != self._given:
            self._set_headers(dict(request.headers))
        if target != self._url:
            curl.setopt(pycurl.URL, f"{self._origin}{target}")
            self._url = target
        if request.method != self._method:
            if not (request.method.isascii() and request.method.isalpha()):
                raise HttpFailure("the method of the request has a character that HTTP forbids")
            curl.setopt(pycurl.CUSTOMREQUEST, request.method)
            curl.setopt(pycurl.NOBODY, request.method == "HEAD")
            self._method = request.method
        curl.setopt(pycurl.POSTFIELDS, request.body)
        self._bytes_max, self.body_s = request.response_bytes_max, request.response_body_s
        self.sends, self.status, self.is_waiting, self._was_refused = 0, 0, True, False
        self._head = self._body = b""

    def allow_multiplexing(self, may_multiplex: bool) -> None:
        """Sets whether the request may wait to share an HTTP/2 connection. Call it whenever libcurl gets the request:
        the server's protocol may have become known since `prepare`.
        """
        if may_multiplex != self._may_multiplex:
            self.curl.setopt(pycurl.VERBOSE, may_multiplex)
            # Waits for a connection that is being opened. With HTTP/1.1, that could last until its first answer.
            self.curl.setopt(pycurl.PIPEWAIT, may_multiplex)
            self._may_multiplex = may_multiplex

    def _set_headers(self, headers: dict[str, str]) -> None:
        lines = [f"{name}: {value}" if value else f"{name};" for name, value in headers.items()]
        joined = "\n".join([*lines, ""])
        if joined.count("\n") != len(lines) or not _HEADERS.fullmatch(joined):  # libcurl sends whatever it is given
            raise HttpFailure("a header of the request has a character that HTTP forbids")
        lines += [f"{name}:" for name in _UNWANTED if name not in headers]
        self.curl.setopt(pycurl.HTTPHEADER, [line.encode() for line in lines])
        self._given = headers

    def _on_open(self, _: object, address: Any) -> Any:
        self._is_connecting = True
        return self._open_socket(self, address)

    def _on_connected(self, _ip: str, _local_ip: str, _port: int, local_port: int) -> int:
        """Counts a send just before libcurl makes it, or aborts it if the request must not be sent again.

        libcurl sends a request again if a reused connection ends without an answer. That is right
        for HTTP/1.1, whose servers close idle connections unannounced. An HTTP/2 server says what it has not processed.
        """
        self.is_waiting = self._is_connecting = False
        self.local_port = local_port
        if self.sends >= SENDS_MAX or (self.sends and self._may_multiplex and not self._was_refused):
            return int(pycurl.PREREQFUNC_ABORT)
        self.sends, self._was_refused = self.sends + 1, False
        return int(pycurl.PREREQFUNC_OK)

    def _on_trace(self, kind: int, text: bytes) -> None:
        """Reads libcurl's debug output for refused streams, repeated sends and the use of HTTP/1.1.

        libcurl tells nowhere else that the server has refused a stream. Without this, it would count as failed.
        """
        if kind != pycurl.INFOTYPE_TEXT:
            if (
                kind == pycurl.INFOTYPE_HEADER_OUT
                and text.partition(b"\r\n")[0].endswith(b" HTTP/1.1")
                and not text.startswith(b"CONNECT ")
            ):
                self._on_http1(False)
        elif b"Downgrades to HTTP/1.1" in text:  # after HTTP_1_1_REQUIRED, libcurl sends it again
            self._was_refused = True
            self._on_http1(True)
        elif b"refused by server" in text:
            self._was_refused = True
        elif b"retrying a fresh connect" in text:
            self.is_waiting = True
            self._on_repeat(self)

    def _on_header(self, line: bytes) -> int | None:
        if self.status or self._is_connecting:
            return None  # a trailer, or a proxy's answer to CONNECT, whose 200 must not count as the server's
        self._head += line
        if len(self._head) > HEAD_BYTES_MAX:
            return 0
        if line in (b"\r\n", b"\n"):
            version, status = self._head.split(None, 2)[:2]
            if status.startswith(b"1"):  # 100 Continue, or 103 Early Hints
                self._head = b""
            elif status[:3].isdigit():
                self.status, self.is_http2 = int(status[:3]), version == b"HTTP/2"
                self._on_head(self)
        return None

    def _on_body(self, part: bytes) -> int | None:
        self._body += part
        return 0 if len(self._body) > self._bytes_max else None

    def response(self) -> HttpResponse:
        """Returns the response that has been received. Call it once there is a `status`, which says what happened to
        the request, even if the body is cut off.
        """
        headers = {}
        for line in self._head.decode("latin-1").split("\n")[1:-2]:
            name, _, value = line.partition(":")
            headers[name.lower()] = value.strip()
        return HttpResponse(self.status, headers, self._body[: self._bytes_max])

    def explain(self, code: int, message: str) -> str:
        """Names the cause of an error of libcurl. Only for TLS is ``message`` quoted, so no path is shown."""
        authority, number = self._origin.authority, self.curl.getinfo(pycurl.OS_ERRNO)
        cause = os.strerror(number).lower() if number else "the connection was closed"
        if self._proxy is not None:
            authority += f" through the proxy {self._proxy.origin.authority}"
            if (status := self.curl.getinfo(pycurl.HTTP_CONNECTCODE)) >= 300:
                advice = ": check the user and password in --proxy" * (status in (401, 407))
                return f"cannot connect to {authority}: it answers {status}{advice}"
        if code == pycurl.E_PEER_FAILED_VERIFICATION:
            why = "Hostname mismatch" if "subject name" in message else message.rpartition(": ")[2]
            return f"TLS with {authority} failed: its certificate is not trusted ({why})"
        if code in (pycurl.E_SSL_CONNECT_ERROR, pycurl.E_SSL_CACERT_BADFILE):
            return f"TLS with {authority} failed: {message.rpartition('::')[2]}"
        if code == pycurl.E_COULDNT_CONNECT:
            return f"cannot connect to {authority}: {cause}"
        if code == pycurl.E_URL_MALFORMAT:
            return f"cannot connect to {authority}: libcurl does not take the URL"
        if code == _E_TOO_LARGE or len(self._head) > HEAD_BYTES_MAX:  # libcurl itself refuses a line of 100 KiB
            cause = f"the answer's headers are larger than {HEAD_BYTES_MAX >> 10} KiB"
        elif code in _GARBLED:
            cause = "the response is not valid HTTP"
        elif code == _E_HTTP2_STREAM:
            cause = "it reset the stream"
        return f"no response from {authority}: {cause}"
