"""A backend for the check ``takeover``. It uses only public names, so that it runs with a released client too.

Its arguments are ``write`` or ``probe``, the servers, and the directory of its certificate.
"""

from __future__ import annotations

import os
import ssl
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor, wait
from itertools import count

import lanyinglog
from lanyinglog import sync

LOGS = ("main", "log1")
REFUSAL_S = 3.0


def write(client: sync.Client) -> None:
    """Prints the log, the seq and the payload of each acknowledged message, and when it was sent."""

    def publish(log: str) -> None:
        try:
            for number in count():
                sent_at = time.time()
                ack = client.publish(f"{log}.orders", str(number))
                os.write(1, f"{log} {ack.seq} {number} {sent_at}\n".encode())
                time.sleep(0.05)
        except lanyinglog.LanyingError as error:
            os.write(2, f"{error!r}\n".encode())
            os._exit(1)

    list(ThreadPoolExecutor().map(publish, LOGS))


def probe(client: sync.Client) -> None:
    """For each line of input, which is a timeout, prints the kinds of requests that were answered."""

    def subscribe() -> None:
        with client.subscribe("main.orders", start="first") as messages:
            next(messages)

    def work() -> None:
        with client.work("probe", "main.orders") as jobs:
            next(jobs).ack()

    kinds: dict[str, Callable[[], object]] = {
        "publish": lambda: client.publish("main.probe", ""),
        "publish_once": lambda: client.publish_once(os.urandom(8).hex(), [("main.probe", "")]),
        "publish_later": lambda: client.publish_later("main.probe", "", delay=999),
        "get": lambda: client.table("probe").get("key"),
        "history": lambda: client.history("main.orders"),
        "operation": client.log_info,
        "subscribe": subscribe,
        "work": work,
    }
    for line in sys.stdin:
        pool = ThreadPoolExecutor(len(kinds))
        calls = {pool.submit(call): kind for kind, call in kinds.items()}
        print(*(calls[call] for call in wait(calls, float(line)).done if call.exception() is None), flush=True)


if __name__ == "__main__":
    role, servers, files = sys.argv[1:]
    tls = ssl.create_default_context(cafile=f"{files}/ca.pem")
    tls.load_cert_chain(f"{files}/admin.pem", f"{files}/admin.key")
    with sync.connect(servers, tls=tls, timeout=120, on_rewind=lambda _: None) as connected:
        {"write": write, "probe": probe}[role](connected)
