"""Payments over HTTP, each of which is repeated at every node and edge, whichever release those run at the time.

Its arguments are the web ports, and the tokens of a backend and of an end user. It pays until its input ends, and
answers each line of input when another round is done. In the end it repeats every payment once more, and checks that
each is stored once.
"""

from __future__ import annotations

import http.client
import itertools
import json
import os
import random
import sys
import threading
import time
import traceback
from collections import Counter
from collections.abc import Callable
from typing import Any, NamedTuple

TIMEOUT_S = 120
PAUSE_S = 0.1
NUMBERED_KEY = "till"
_RETRIED = (500, 503, 504)


class Payment(NamedTuple):
    """A request with an idempotency key. ``field`` is the part of its response that every retry must repeat."""

    token: str
    key: str
    target: str
    body: str
    field: str = "first_seq"
    content_type: str = "application/json"


class Payments:
    def __init__(self, servers: list[str], tokens: dict[str, str]) -> None:
        self.servers, self.tokens = servers, tokens
        self.rng = random.Random(0)
        self.results: dict[Payment, object] = {}
        self.expected: list[str] = []
        self.rounds = 0
        self.changed = threading.Condition()
        self.closing = threading.Event()

    def pay(self) -> None:
        while not self.closing.wait(PAUSE_S):
            for user, token in self.tokens.items():
                self._pay_in_each_way(user, token)
                self._repeat_everywhere(self.rng.choice(list(self.results)))
            with self.changed:
                self.rounds += 1
                self.changed.notify_all()

    def _pay_in_each_way(self, user: str, token: str) -> None:
        """Both users choose the same keys, which are each user's own."""
        number = self.rounds + 1
        ways = ("plain", "quoted", "numbered", "line-1", "line-2", "line-3")
        plain, quoted, numbered, *lines = payloads = [f"{user} {number} {way}" for way in ways]
        self.expected += payloads
        self._repeat_everywhere(Payment(token, f"plain-{number}", "/v1/topics/payments", plain))
        self._repeat_everywhere(Payment(token, f'"quoted-{number}"', "/v1/topics/payments", quoted))
        self._repeat_everywhere(Payment(token, f"later-{number}", "/v1/topics/payments?delay=1h", user, "id"))
        # A producer remembers only the results of its last batches, so this one is not repeated later.
        batch = Payment(token, NUMBERED_KEY, f"/v1/messages?batch=main:{number}", _as_lines([numbered]))
        self._repeat_everywhere(batch)
        del self.results[batch]
        upload = Payment(token, f"file-{number}", "/v1/messages", _as_lines(lines), "last_seq", "application/x-ndjson")
        self._until_answered(lambda server: self._send(server, upload._replace(body=_as_lines(lines[:1]))))
        self._repeat_everywhere(upload)

    def _repeat_everywhere(self, payment: Payment) -> None:
        if payment not in self.results:
            self.results[payment] = self._until_answered(lambda server: self._send(server, payment))[payment.field]
        for server in self.servers:
            answer = self._send(server, payment)
            if answer is not None:
                first = self.results[payment]
                assert answer[payment.field] == first, f"{payment.key} had {first}, and at {server} {answer}"

    def _until_answered(self, ask: Callable[[str], dict[str, Any] | None]) -> dict[str, Any]:
        deadline = time.monotonic() + TIMEOUT_S
        while (answer := ask(self.rng.choice(self.servers))) is None:
            assert time.monotonic() < deadline, "no server answers"
            time.sleep(PAUSE_S)
        return answer

    def _send(self, server: str, payment: Payment) -> dict[str, Any] | None:
        headers = {"Idempotency-Key": payment.key, "Content-Type": payment.content_type}
        return self._ask(server, "POST", payment.target, payment.body, payment.token, headers)

    def _ask(
        self, server: str, method: str, target: str, body: str | None, token: str, headers: dict[str, str]
    ) -> dict[str, Any] | None:
        """The response, or None if the server is down or can't reach a leader."""
        connection = http.client.HTTPConnection(server, timeout=TIMEOUT_S)
        try:
            connection.request(method, target, body, {"Authorization": f"Bearer {token}", **headers})
            response = connection.getresponse()
            text = response.read()
        except (OSError, http.client.HTTPException):
            return None
        finally:
            connection.close()
        if response.status in _RETRIED:
            return None
        assert response.status == 200, f"{target} with {headers} at {server}: {response.status} {text!r}"
        return json.loads(text)

    def wait_round(self) -> None:
        """Returns when a whole round has passed since the call."""
        with self.changed:
            goal = self.rounds + 2
            assert self.changed.wait_for(lambda: self.rounds >= goal, TIMEOUT_S), "the payments have stopped"

    def verify(self) -> None:
        for payment, server in zip(self.results, itertools.cycle(self.servers)):
            answer = self._send(server, payment)
            assert answer is not None and answer[payment.field] == self.results[payment], (payment.key, server, answer)
        stored: Counter[str] = Counter()
        page = self._get("/v1/messages?filter=payments&from=first&count=1000")
        while page["messages"]:
            stored.update(message["payload"] for message in page["messages"])
            page = self._get(f"/v1/messages?filter=payments&after={page['after']}&count=1000")
        expected = Counter(self.expected)
        assert stored == expected, f"stored again: {stored - expected}, missing: {expected - stored}"

    def _get(self, target: str) -> dict[str, Any]:
        return self._until_answered(lambda server: self._ask(server, "GET", target, None, self.tokens["backend"], {}))


def _as_lines(payloads: list[str]) -> str:
    return "".join(json.dumps({"topic": "payments", "payload": payload}) + "\n" for payload in payloads)


def _exit_at_error(failure: threading.ExceptHookArgs) -> None:
    traceback.print_exception(failure.exc_value)
    os._exit(1)


def main(servers: str, backend_token: str, user_token: str) -> None:
    tokens = {"backend": backend_token, "anna": user_token}
    payments = Payments(servers.split(","), tokens)
    threading.excepthook = _exit_at_error
    thread = threading.Thread(target=payments.pay, daemon=True)
    thread.start()
    for _ in sys.stdin:
        payments.wait_round()
        print(len(payments.expected), flush=True)
    payments.closing.set()
    thread.join()
    payments.verify()
    print(len(payments.expected), flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
