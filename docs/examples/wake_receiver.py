"""A receiver for the provider ``http``. Put the call of your push service's SDK into `wake`.

pip install standardwebhooks
python wake_receiver.py wake.secret 8000
"""

import json
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from standardwebhooks import Webhook, WebhookVerificationError


def wake(notification: dict, tokens: list[str]) -> list[str]:
    """Returns the tokens that the service does not know any more. Raises `OSError` if the service fails."""
    print(notification["title"], "for", len(tokens), "devices", flush=True)
    return []


class Receiver(ThreadingHTTPServer):
    def __init__(self, secret: str, port: int, wake=wake) -> None:
        super().__init__(("127.0.0.1", port), Handler)
        self.webhook, self.wake = Webhook(secret), wake
        self.lock = threading.Lock()
        self.sent: set[tuple[str, str]] = set()  # in production, a table whose rows expire after the ttl

    def pass_on(self, notification: dict) -> list[str]:
        id = notification["id"]
        with self.lock:
            tokens = [token for token in notification["tokens"] if (id, token) not in self.sent]
            gone = self.wake(notification, tokens) if tokens else []
            self.sent.update((id, token) for token in tokens if token not in gone)
        return gone


class Handler(BaseHTTPRequestHandler):
    server: Receiver

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["content-length"]))
        try:
            status, gone = 200, self.server.pass_on(self.server.webhook.verify(body, dict(self.headers)))
        except WebhookVerificationError:
            status, gone = 401, []
        except OSError:
            status, gone = 503, []
        self.send_response(status)
        self.end_headers()
        self.wfile.write(json.dumps({"gone": gone}).encode())


if __name__ == "__main__":
    Receiver(Path(sys.argv[1]).read_text().strip(), int(sys.argv[2])).serve_forever()
