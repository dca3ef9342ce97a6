"""A receiver of webhooks on loopback, in threads. A test decides how it answers."""

from __future__ import annotations

import json
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from standardwebhooks import Webhook

WAIT_S = 60


@dataclass
class Received:
    path: str
    headers: dict[str, str]
    body: bytes
    status: int | None = None

    @property
    def event(self) -> Any:
        return json.loads(self.body)

    def verified(self, secret: str) -> Any:
        return Webhook(secret).verify(self.body, self.headers)


class Receiver(ThreadingHTTPServer):
    """``answer`` returns a status, a status with headers, or None to stay silent until the test ends."""

    request_queue_size = 128

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.answer: Callable[[Received], Any] = lambda request: 204
        self.requests: list[Received] = []
        self.changed = threading.Condition()
        self.closing = threading.Event()

    def accepted(self) -> list[Any]:
        """The data of the requests that got a 2xx."""
        return [one.event["data"] for one in self.requests if one.status == 204]

    def wait(self, condition: Callable[[], object]) -> None:
        with self.changed:
            assert self.changed.wait_for(condition, WAIT_S), [(one.status, one.body) for one in self.requests[-20:]]


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    server: Receiver

    def handle(self) -> None:
        with suppress(ConnectionError):
            super().handle()

    def do_POST(self) -> None:
        request = Received(self.path, dict(self.headers), self.rfile.read(int(self.headers["content-length"])))
        with self.server.changed:
            answer = self.server.answer(request)
            request.status, headers = answer if isinstance(answer, tuple) else (answer, {})
            self.server.requests.append(request)
            self.server.changed.notify_all()
        if request.status is None:
            self.close_connection = self.server.closing.wait()
            return
        self.send_response(request.status)
        for name, value in {**headers, "content-length": "0"}.items():
            self.send_header(name, value)
        self.end_headers()

    def log_message(self, *_: object) -> None:
        pass


@contextmanager
def receiving() -> Iterator[Receiver]:
    with Receiver() as receiver:
        thread = threading.Thread(target=receiver.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield receiver
        finally:
            receiver.closing.set()
            receiver.shutdown()
            thread.join()
