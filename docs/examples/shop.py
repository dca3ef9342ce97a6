"""A shop: each order is paid, packed and sent once, whatever fails on the way.

    python docs/examples/shop.py [SERVER [SECONDS]] [--database URL]

The stock and the orders are in SQL, by default in a temporary SQLite file. One transaction takes a gift box from the
stock, stores the order, and adds it to the outbox (docs/outbox.md). So the log has an order exactly if SQL has it.
There are more customers than boxes, and no box is sold twice.

Each status is a topic, and workers carry orders from one to the next. Banks and vans fail now and then, and then the
step is tried again. One customer wants "a dozen" pieces, which the packers' program can't read. This order fails until
it is a dead letter, while all others go on. Somebody reads the letter, mends the program, and has the order delivered
again. Meanwhile a promotion appears at its time, and brings the other customers.

Each customer has a topic of their own, and a token that opens no other. The last one waits for SECONDS or so, and can
look at the order in a browser (shop.html).

The cluster's pusher does the rest. Each step notifies the customers who have the shop's app, in the same transaction. A
webhook tells the accountant's server of each order that is sent, although that server fails now and then. At the end
those customers get an offer in two variants, and `why` says what became of it for some of them.
"""

from __future__ import annotations

import argparse
import base64
import hmac
import json
import os
import random
import secrets
import subprocess
import sys
import tempfile
import threading
from collections import Counter
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from datetime import UTC, datetime, timedelta
from functools import partial
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import urlsplit

import anyio
from rich.live import Live
from rich.table import Table
from sqlalchemy import Engine, create_engine, text

import lanyinglog
import lanyinglog.sync
from lanyinglog import outbox
from lanyinglog.access import tokens

ORDERS = 300
"""There are as many boxes, and each order takes one."""
CUSTOMERS = 320
WITH_APP = range(10, ORDERS + 1, 10)
"""The customers who get notifications."""
NUMERALS: dict[str, int] = {}
"""Numbers that the packers know as words. That there are none is the bug."""


def charge(order: dict) -> None:
    # Tell a real bank the order's number. Then it charges once, even if this worker dies before it can say so.
    if random.random() < 0.1:
        raise ConnectionError("the bank does not answer")


def pack(order: dict) -> None:
    order["pieces"] = NUMERALS.get(order["wants"]) or int(order["wants"])


def load(order: dict) -> None:
    if random.random() < 0.1:
        raise TimeoutError("the van is late")


STEPS = {"placed": (charge, "paid"), "paid": (pack, "packed"), "packed": (load, "sent")}
"""The status of an order -> what has to be done with it, and its status after that."""
STATUSES = (*STEPS, "sent")
TITLES = {"paid": "Thank you", "packed": "Your order is packed", "sent": "Your order is on its way"}


def customer_of(shop: str, number: int) -> str:
    return f"{shop}-{number}"


SCHEMA = (
    "CREATE TABLE IF NOT EXISTS shop_stock (shop VARCHAR(20) PRIMARY KEY, boxes INTEGER)",
    "CREATE TABLE IF NOT EXISTS shop_orders (shop VARCHAR(20), number INTEGER, wants TEXT, PRIMARY KEY (shop, number))",
)


@contextmanager
def open_database(url: str | None, server: str) -> Iterator[Engine]:
    """Creates the tables, and runs the outbox's relay. A real shop has migrations, and runs the relay as a service."""
    with lanyinglog.sync.connect(server) as client:  # the relay gets all nodes, since one may die while it starts
        servers = ",".join(node["client"] for node in client.status())
    with tempfile.TemporaryDirectory() as folder, open(f"{folder}/relay.log", "w") as log:
        url = url or f"sqlite:///{folder}/shop.db?timeout=60"
        command, variables = [sys.executable, "-m", "lanyinglog", "outbox"], os.environ | {"LANYINGLOG_DATABASE": url}
        subprocess.run([*command, "init"], env=variables, stdout=log, check=True)
        with (engine := create_engine(url)).begin() as sql:
            for statement in SCHEMA:
                sql.execute(text(statement))
        with subprocess.Popen([*command, "run", "--server", servers], env=variables, stderr=log) as relay:
            print(f"The relay's log: {log.name}")
            try:
                yield engine
            finally:
                relay.terminate()
                relay.wait()
                if url.startswith(f"sqlite:///{folder}"):  # or doctor would miss the relay of this temporary database
                    with lanyinglog.sync.connect(servers) as client:
                        client.table("lanyinglog.outbox").delete(url.partition("?")[0][-100:])


def sell(database: Engine, shop: str) -> None:
    """One customer's transaction. All of it happens, or none."""
    with database.begin() as sql:
        # Testing and taking are one statement, so two customers can't both get the last box.
        take = text("UPDATE shop_stock SET boxes = boxes - 1 WHERE shop = :shop AND boxes > 0")
        if not sql.execute(take, {"shop": shop}).rowcount:
            return
        number = ORDERS - sql.scalar(text("SELECT boxes FROM shop_stock WHERE shop = :shop"), {"shop": shop})
        order = {"number": number, "wants": "a dozen" if number == 1 else str(random.randint(1, 9))}
        sql.execute(text("INSERT INTO shop_orders VALUES (:shop, :number, :wants)"), {"shop": shop, **order})
        outbox.insert(sql, f"{shop}.customers.{customer_of(shop, number)}", "placed")
        outbox.insert(sql, f"{shop}.orders.placed", order)


async def buy(client: lanyinglog.Client, database: Engine, shop: str) -> None:
    """Some customers come at once, and the others when the promotion begins. Four are served at a time."""
    serve = partial(anyio.to_thread.run_sync, sell, database, shop, limiter=anyio.CapacityLimiter(4))
    with database.begin() as sql:
        sql.execute(text("INSERT INTO shop_stock VALUES (:shop, :boxes)"), {"shop": shop, "boxes": ORDERS})
    await client.publish_later(f"{shop}.promotion", b"half price", at=datetime.now(UTC) + timedelta(seconds=2))
    async with client.subscribe(f"{shop}.promotion") as promotions, anyio.create_task_group() as customers:
        for place in range(CUSTOMERS):
            if place == ORDERS // 2:
                await anext(promotions)
            customers.start_soon(serve)


async def admit(client: lanyinglog.Client, shop: str, customer: str) -> str:
    """A token for one customer. A real shop makes its key once (docs/tokens.md), and a token when somebody logs in."""
    private, public = tokens.new_key()
    key = await client.ask("key_set", key=shop, public=public, subscribe=[f"{shop}.customers.{{sub}}"], push=True)
    return lanyinglog.sign_token(private, customer, key=shop, cluster=key["cluster"])


async def work(client: lanyinglog.Client, shop: str, status: str, failures: Counter[str], pause_s: float) -> None:
    """One worker, for orders of one status. It works until it is stopped."""
    step, next_status = STEPS[status]
    async with client.work(f"{shop}.{status}", f"{shop}.orders.{status}", max_deliver=5, credit=10) as jobs:
        async for job in jobs:
            order = json.loads(job.payload)
            await anyio.sleep(pause_s)
            try:
                step(order)
            except Exception as error:
                failures[str(error)] += 1
                job.fail(str(error), delay=0.2)  # the fifth time, the order becomes a dead letter
                continue
            customer = customer_of(shop, order["number"])
            async with jobs.transaction(job) as result:  # the order has its next status once, whatever dies
                result.publish(f"{shop}.orders.{next_status}", json.dumps(order).encode())
                result.publish(f"{shop}.customers.{customer}", next_status.encode())
                if order["number"] in WITH_APP:  # each status replaces the one before
                    result.notify(customer, TITLES[next_status], url="/shop.html", collapse=f"order-{order['number']}")


async def read_letters(client: lanyinglog.Client, shop: str) -> None:
    """The developer, who mends what made an order fail, and has it delivered again."""
    async with client.subscribe(f"$dead.{shop}.*") as letters:
        async for letter in letters:
            NUMERALS["a dozen"] = 12
            await client.ask("letters_redrive", group=letter.headers["dead-group"])


class Accountant(ThreadingHTTPServer):
    """Another company's server, which knows nothing of the log. It has only the webhook's secret."""

    request_queue_size = 64

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Booking)
        self.secret = ""
        self.books: dict[str, int] = {}  # by webhook-id, because a request may come twice


class Booking(BaseHTTPRequestHandler):
    server: Accountant

    def do_POST(self) -> None:
        body, id = self.rfile.read(int(self.headers["content-length"])), self.headers["webhook-id"]
        # A real receiver uses the package standardwebhooks, which also checks the age.
        key = base64.b64decode(self.server.secret.removeprefix("whsec_"))
        signature = hmac.digest(key, f"{id}.{self.headers['webhook-timestamp']}.".encode() + body, "sha256")
        if not hmac.compare_digest(self.headers["webhook-signature"], f"v1,{base64.b64encode(signature).decode()}"):
            self.send_response(401)
        elif random.random() < 0.02:
            self.send_response(500)
        else:
            self.server.books[id] = json.loads(body)["data"]["number"]
            self.send_response(204)
        self.end_headers()

    def log_message(self, *_: object) -> None:
        pass


@asynccontextmanager
async def accounting(client: lanyinglog.Client, shop: str) -> AsyncIterator[dict[str, int]]:
    """Yields the accountant's books, which a webhook fills."""
    with Accountant() as server:
        threading.Thread(target=server.serve_forever, args=[0.05], daemon=True).start()
        url = f"http://127.0.0.1:{server.server_port}/orders"
        server.secret = await client.webhooks.add(shop, url, f"{shop}.orders.sent", backoff=10 * [0.5])
        yield server.books
        await client.webhooks.remove(shop)
        server.shutdown()


async def offer(client: lanyinglog.Client, shop: str) -> list[str]:
    """Sends an offer to the customers with the app, and says what became of it for three of them."""
    customers = [customer_of(shop, number) for number in WITH_APP]
    await client.push.set_category("offers", cap="2/day", quiet="22:00-08:00", zone="Asia/Shanghai")
    for customer, choice in zip(customers, ({"off": ["offers"]}, {"consent": {"offers": False}}), strict=False):
        await client.push.register(customer, "console", f"phone-of-{customer}", zone="Europe/Berlin")
        await client.push.prefer(customer, wait=60, **choice)
    await client.audiences.add(shop, customers)
    # A real trial takes an hour, and needs thousands of customers who open what they get.
    id = await client.broadcasts.send(shop, ["Half price", "Tea for two"], url="/shop.html", category="offers", trial=1)
    while (await client.broadcasts.info(id)).state != "done":  # noqa: ASYNC110
        await anyio.sleep(0.2)
    return [f"{one}: {await client.push.why(one, id)}" for one in (*customers[:2], customers[-1])]


async def open_apps(client: lanyinglog.Client, shop: str) -> int:
    """Customers read their inboxes. Returns how many find their order's last status there, and no earlier one."""
    told = 0
    for customer in (customer_of(shop, number) for number in WITH_APP):
        while not (inbox := await client.push.inbox(customer)) or inbox[-1].notification.title != TITLES["sent"]:  # noqa: ASYNC110
            await anyio.sleep(0.05)  # the pusher may be a moment behind
        told += len(inbox) == 1
        if customer != customer_of(shop, ORDERS):  # that one is yours
            await client.push.report(customer, inbox[-1].id, "confirmed")  # so no device is woken for it
    return told


async def watch(client: lanyinglog.Client, shop: str) -> None:
    """Shows how far the orders are, until all are sent."""
    reached = Counter[str]()

    def bars() -> Table:
        table = Table.grid(padding=(0, 2))
        for status in STATUSES:
            table.add_row(status, f"{reached[status]:3}", "█" * (50 * reached[status] // ORDERS))
        return table

    with Live(get_renderable=bars):
        async with client.subscribe(f"{shop}.orders.*") as changes:
            while reached["sent"] < ORDERS:
                reached[(await anext(changes)).topic.rpartition(".")[2]] += 1


async def main(database: Engine, server: str, seconds: float) -> bool:
    shop = f"shop-{secrets.token_hex(3)}"  # each run has topics of its own
    print(f'Read along: lanyinglog subscribe "{shop}.>" --from first --server {server}')
    failures = Counter[str]()
    async with lanyinglog.connect(server) as client, accounting(client, shop) as books:
        token = await admit(client, shop, customer_of(shop, ORDERS))
        print(f"Your order: http://127.0.0.1:{(urlsplit(f'//{server}').port or 7420) + 300}/shop.html#{token}")
        print("Only this command serves that page: lanyinglog dev --pages docs/examples\n")
        async with anyio.create_task_group() as people:
            people.start_soon(buy, client, database, shop)
            people.start_soon(read_letters, client, shop)
            for status in 2 * tuple(STEPS):  # two workers for each
                people.start_soon(work, client, shop, status, failures, 2 * seconds / ORDERS)
            await watch(client, shop)
            people.cancel_scope.cancel()
        print("\n\nWaiting for the pusher.")
        told = await open_apps(client, shop)
        print("\nThe offer:", *await offer(client, shop), sep="\n")
        while len(books) < ORDERS:  # noqa: ASYNC110
            await anyio.sleep(0.1)
        async with client.subscribe(f"{shop}.orders.*", until="last") as changes:
            history = Counter([(one.topic, json.loads(one.payload)["number"]) async for one in changes])
    print("\nTried again, because", *(f"{count:5} × {why}" for why, count in failures.items()), sep="\n")
    with database.connect() as sql:
        sold = set(sql.scalars(text("SELECT number FROM shop_orders WHERE shop = :shop"), {"shop": shop}))
    print(f"\n{CUSTOMERS} customers wanted one of {ORDERS} boxes, and SQL has {len(sold)} orders")
    each = Counter(topic.rpartition(".")[2] for topic, _ in history)
    counts = ", ".join(f"{each[status]} {status}" for status in STATUSES)
    print(f"{counts}: {history.total() - len(history)} of them twice")
    booked = len(set(books.values()))
    print(f"{told} customers were told that it is on its way, and the accountant has booked {booked} orders")
    expected = Counter((f"{shop}.orders.{status}", number) for status in STATUSES for number in sold)
    return history == expected and (len(sold), told, booked) == (ORDERS, len(WITH_APP), ORDERS)


if __name__ == "__main__":
    parser = argparse.ArgumentParser()
    parser.add_argument("server", nargs="?", default="127.0.0.1:7420")
    parser.add_argument("seconds", nargs="?", type=float, default=60)
    parser.add_argument("--database", metavar="URL", help="as SQLAlchemy takes it: postgresql+psycopg://shop@db/shop")
    options = parser.parse_args()
    with open_database(options.database, options.server) as database:
        sys.exit(0 if anyio.run(main, database, options.server, options.seconds) else 1)
