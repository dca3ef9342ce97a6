"""What the applications use besides the workloads. To add a feature, write a function, and list it in `FEATURES`.

Each is a generator. Up to its ``yield`` it sets the feature up, and names `Deployment.examples` for the operator's
reads. It may yield an action, which is repeated throughout the run. After the ``yield`` it checks the result.
"""

from __future__ import annotations

import random
import sqlite3
from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial
from itertools import cycle, product

from suite import push_setup
from suite.receivers import registrations_left

import lanyinglog
from acceptance.assertions import require
from acceptance.installation import WAIT_S_MAX
from acceptance.production.app_client import app_client
from acceptance.production.apps import mini_program
from acceptance.production.archive import archive
from acceptance.production.audit import dropped_table
from acceptance.production.deployment import Deployment, wait_until
from acceptance.production.holds import holds
from lanyinglog import outbox
from lanyinglog.pusher.provider_file import ProviderEntry, editing_providers

Feature = Iterator[Callable[[], None] | None]
ACTION_PAUSE_S = 2.0
REGULAR = push_setup.USERS[9]
"""A customer who has all devices, and more than a page of everything."""
PAST = 120


def notifications(deployment: Deployment) -> Feature:
    """A third of the phones are gone, and providers and the webhook's receiver fail in turn."""
    client, receivers = deployment.client, deployment.receivers
    with editing_providers(deployment.pusher_settings.parent) as entries:
        entries["console"] = ProviderEntry({})
    receivers.register(client)
    for user, provider in product(push_setup.USERS[2::3], push_setup.PROVIDERS):
        receivers.uninstall(user, provider)
    wait_until(partial(registrations_left, client))
    deployment.run("template set shipped --language en --title Shipped")
    receivers.mock.answer("webpush", "503", times=1)
    past = [
        lanyinglog.notification(REGULAR, f"Order {number}", wake_after=0, providers=["webpush"])
        for number in range(PAST)
    ]
    newest = lanyinglog.notification_id(client.publish_batch(past)[-1].timestamp)
    [sale] = deployment.run(f"broadcast send {push_setup.AUDIENCE} Sale --provider xiaomi")
    deployment.examples |= {"user": REGULAR, "why": newest, "broadcast": sale["id"], "template": "shipped"}
    deployment.examples |= {"audience": push_setup.AUDIENCE, "webhook": push_setup.WEBHOOK}
    failures = cycle([("webpush", "503"), ("xiaomi", "10002"), ("fcm", "reset"), ("webpush", "goaway")])

    def fail_sometimes() -> None:
        if random.random() < 0.3:
            receivers.mock.answer(*next(failures), times=1)
            receivers.webhook.refusals = 1

    yield fail_sometimes
    require("503" in receivers.mock.counts()["webpush"], "no push had to be retried")


def customers(deployment: Deployment) -> Feature:
    """Browsers with tokens fill their carts, chat, and read their inboxes."""
    own = "--publish user.{sub}.> --subscribe user.{sub}.> --table-read carts:{sub} --table-write carts:{sub}"
    deployment.add_key("web", f"{own} --push --change-rooms-as teacher")
    deployment.client.publish_batch([(f"user.{REGULAR}.chat", f"你好 {number}") for number in range(PAST)])
    deployment.run(f"table put carts {REGULAR} tea")
    deployment.run(f"publish user.{REGULAR}.reminders Hello --delay 1d")
    deployment.run("login add till --key web")
    deployment.examples |= {"table": "carts", "key": REGULAR, "filter": f"user.{REGULAR}.chat"}

    def visit() -> None:
        user, cart = random.choice(push_setup.MEMBERS), {"tea": random.randrange(10**6)}
        send = partial(deployment.send, deployment.token("web", user))
        send("PUT", f"/v1/tables/carts/{user}", cart)
        send("POST", f"/v1/topics/user.{user}.chat", cart)
        send("GET", "/v1/push/inbox")
        row = send("GET", f"/v1/tables/carts/{user}?format=json&linearizable=true")
        require(str(cart["tea"]) in str(row["value"]), f"{user} put {cart}, and then got {row}")

    yield visit


def orders(deployment: Deployment) -> Feature:
    """The outbox publishes each committed order once and in order, and none that was rolled back."""
    committed: list[str] = []
    published: list[str] = []
    after = deployment.client.newest_seq()

    def read() -> bool:
        nonlocal after
        with deployment.client.subscribe("shop.orders", start=after + 1, until="last") as messages:
            for message in messages:
                published.append(message.payload.decode())
                after = message.seq
        return len(published) < len(committed)

    def order() -> None:
        with closing(sqlite3.connect(deployment.database, timeout=WAIT_S_MAX)) as database:
            outbox.insert(database, "shop.orders", "rolled back")
            database.rollback()
            outbox.insert(database, "shop.orders", name := f"order {len(committed)}")
            outbox.notify(database, random.choice(push_setup.USERS), name, wake_after=0)
            database.commit()
        committed.append(name)
        read()

    yield order
    wait_until(lambda: read() and f"{len(published)} of {len(committed)} orders are published")
    require(published == committed, f"the log has other orders than were committed: {published}")
    deployment.figures["orders"] = len(committed)


def increment(deployment: Deployment) -> Feature:
    """The backend and a till with a token number their orders, and no number is repeated."""
    deployment.add_key("tills", "--table-read numbers --table-write numbers")
    numbers: list[int] = []
    receipts: list[int] = []

    def take_numbers() -> None:
        numbers.append(deployment.client.table("numbers").increment("orders"))
        answer = deployment.send(deployment.token("tills", "till"), "POST", "/v1/tables/numbers/till")
        require(answer["sum"] is not None, f"the till got no number: {answer}")
        receipts.append(answer["sum"])

    yield take_numbers
    require(numbers == list(range(1, len(numbers) + 1)), f"the orders have the numbers {numbers}")
    # The till repeats a request without an Idempotency-Key, so it may skip a number.
    require(receipts == sorted(set(receipts)), f"the receipts have the numbers {receipts}")
    deployment.figures["increments"] = len(numbers)


def dead_letters(deployment: Deployment) -> Feature:
    """A worker has once rejected an invoice. It stays, or retention would overtake its group."""
    deployment.client.publish("shop.invoices", b"\xff is no text")
    with deployment.client.work("invoices", "shop.invoices") as jobs:
        next(jobs).reject("unreadable")
        deployment.examples["dlq"] = "invoices"
        yield None
    deployment.run("group remove invoices --yes")


FEATURES = (
    archive,
    dropped_table,
    notifications,
    customers,
    app_client,
    mini_program,
    orders,
    increment,
    holds,
    dead_letters,
)
