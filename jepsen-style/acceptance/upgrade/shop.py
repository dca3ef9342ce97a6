"""A shop's backend. It uses only public names, so that it runs with the client of a release.

Its arguments are its name, its servers and the directory of its certificate. It takes orders until its input ends, and
answers each line of input when two more are done. In the end it checks that nothing was lost, repeated or reordered.
"""

from __future__ import annotations

import os
import ssl
import sys
import threading
import time
import traceback

from lanyinglog import sync

TIMEOUT_S = 120
PAUSE_S = 0.2


class Shop:
    def __init__(self, name: str, client: sync.Client) -> None:
        self.name, self.client = name, client
        self.orders: list[str] = []
        self.invoices: list[str] = []
        self.changed = threading.Condition()
        self.closing = threading.Event()

    def take_orders(self) -> None:
        while not self.closing.wait(PAUSE_S):
            order = str(len(self.orders))
            self.client.publish(f"orders.{self.name}", order)
            self.client.publish(f"log1.{self.name}", order)
            self.client.table(self.name).put(order, order)
            self.client.notify(self.name + order, order, wake_after=0)
            self.orders.append(order)

    def write_invoices(self) -> None:
        with self.client.work(self.name, f"orders.{self.name}", mode="exclusive") as jobs:
            for job in jobs:
                with jobs.transaction(job) as result:
                    result.publish(f"invoices.{self.name}", job.text)

    def follow_invoices(self) -> None:
        with self.client.subscribe(f"invoices.{self.name}", start="first") as messages:
            for message in messages:
                with self.changed:
                    self.invoices.append(message.text)
                    self.changed.notify_all()

    def wait_done(self, count: int) -> None:
        """Returns when ``count`` orders have invoices, and a pusher has delivered the last one's notification."""
        with self.changed:
            assert self.changed.wait_for(lambda: len(self.invoices) >= count, TIMEOUT_S), "an invoice is missing"
        self.require_notified(str(count - 1))

    def require_notified(self, order: str) -> None:
        deadline = time.monotonic() + TIMEOUT_S
        while not (inbox := self.client.push.inbox(self.name + order)):
            assert time.monotonic() < deadline, f"order {order} has no notification"
            time.sleep(PAUSE_S)
        assert len(inbox) == 1, inbox

    def verify(self) -> None:
        self.wait_done(len(self.orders))
        assert self.invoices == self.orders, self.invoices
        for topic in ("orders", "invoices", "log1"):
            with self.client.subscribe(f"{topic}.{self.name}", start="first", until="last") as messages:
                assert (stored := [message.text for message in messages]) == self.orders, (topic, stored)
        assert sorted(row.text for row in self.client.table(self.name).scan()) == sorted(self.orders)
        for order in self.orders:
            self.require_notified(order)


def _exit_at_error(failure: threading.ExceptHookArgs) -> None:
    traceback.print_exception(failure.exc_value)
    os._exit(1)


def main(name: str, servers: str, files: str) -> None:
    tls = ssl.create_default_context(cafile=f"{files}/ca.pem")
    tls.load_cert_chain(f"{files}/admin.pem", f"{files}/admin.key")
    shop = Shop(name, sync.connect(servers, tls=tls, timeout=TIMEOUT_S))
    threading.excepthook = _exit_at_error
    tasks = (shop.take_orders, shop.write_invoices, shop.follow_invoices)
    threads = [threading.Thread(target=task, daemon=True) for task in tasks]
    for thread in threads:
        thread.start()
    for _ in sys.stdin:
        shop.wait_done(len(shop.orders) + 2)
        print(len(shop.orders), flush=True)
    shop.closing.set()
    threads[0].join()
    shop.verify()
    print(len(shop.orders), flush=True)
    os._exit(0)  # closing the client would fail the other threads


if __name__ == "__main__":
    main(*sys.argv[1:])
