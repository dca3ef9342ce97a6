"""Makes parts of the system stuck, and requires that `doctor` names each.

Each part is a generator that breaks something, yields the check and the word by which `doctor` must name it, and then
repairs it.
"""

from __future__ import annotations

import math
import sqlite3
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager

import psutil
from suite import push_setup
from suite.receivers import WebhookReceiver

import lanyinglog
from acceptance.installation import EDGE, PUSHER, WAIT_S_MAX
from acceptance.production.deployment import LOGS, Deployment

Stuck = Iterator[tuple[str, str]]
DOCTOR_S = 20
EXPECTED = ("disk room", "disk speed", "distances", "open files", "mqtt refusal", "dead letters", "leaders")
"""Checks that depend on the machine, on what the workloads do on purpose, or on a balancing that takes its time."""


def problems(deployment: Deployment, check: str = "", word: str = "") -> list[str]:
    """What `doctor` complains of: in ``check`` and with ``word``, if they are given."""
    rows = deployment.run(f"doctor --timeout {DOCTOR_S}", codes=(0, 4))
    rows = [row for row in rows if not row["ok"] and row["check"] not in EXPECTED]
    return _naming([f"{row['check']}: {row['node'] or ''} {row['found']}" for row in rows], check, word)


def _naming(found: Sequence[str], check: str, word: str) -> list[str]:
    return [one for one in found if one.startswith(check) and word in one]


def require_noticed(deployment: Deployment, parts: Sequence[Callable[[Deployment], Stuck]]) -> None:
    """Breaks all ``parts`` at once. Each is repaired when `doctor` has named it."""
    with ExitStack() as stack:
        repairs = {part: stack.enter_context(ExitStack()) for part in parts}
        unnoticed = {part: repairs[part].enter_context(contextmanager(part)(deployment)) for part in parts}
        deadline = time.monotonic() + WAIT_S_MAX
        while unnoticed and time.monotonic() < deadline:
            time.sleep(1)
            found = problems(deployment)
            for part in [part for part, words in unnoticed.items() if _naming(found, *words)]:
                deployment.say(f"doctor names the {part.__name__}")
                del unnoticed[part]
                repairs[part].close()
        for part in unnoticed:
            deployment.report(f"doctor misses the {part.__name__}", f"after {WAIT_S_MAX} s it names only {found}")


def webhook_without_receiver(deployment: Deployment) -> Stuck:
    with WebhookReceiver() as receiver:
        receiver.refusals = math.inf
        deployment.run(f"webhook add warehouse {receiver.url} --filter shop.orders")
        yield "webhook", "warehouse"
        deployment.run("webhook remove warehouse --yes")


def group_without_worker(deployment: Deployment) -> Stuck:
    with deployment.client.work("refunds", f"{LOGS[1]}.refunds"):
        pass
    deployment.client.publish(f"{LOGS[1]}.refunds", b"17")
    yield "workers", "refunds"
    deployment.run("group remove refunds --yes")


def invalid_outbox_row(deployment: Deployment) -> Stuck:
    with closing(sqlite3.connect(deployment.database, timeout=WAIT_S_MAX, isolation_level=None)) as database:
        database.execute("INSERT INTO lanyinglog_outbox (topic, payload) VALUES ('shop..>', '')")
        yield "outbox", "aside"
        database.execute("DELETE FROM lanyinglog_outbox WHERE topic = 'shop..>'")


def locked_outbox(deployment: Deployment) -> Stuck:
    with closing(sqlite3.connect(deployment.database, timeout=WAIT_S_MAX)) as database:
        database.execute("BEGIN EXCLUSIVE")
        yield "outbox", ""


def provider_that_is_down(deployment: Deployment) -> Stuck:
    mock = deployment.receivers.sellers_mock
    mock.answer("fcm", "UNAVAILABLE")
    # A provider is judged by its last 50 users. These still have their phones.
    users = push_setup.USERS[:180:3]
    deployment.client.publish_batch(
        [lanyinglog.notification(one, "Sold", wake_after=0, providers=["seller"]) for one in users]
    )
    yield "provider", "seller"
    mock.answer("fcm", "sent")


def frozen_edge(deployment: Deployment) -> Stuck:
    with _frozen(deployment.family(EDGE)):
        yield "edge", EDGE


def frozen_pusher(deployment: Deployment) -> Stuck:
    with _frozen(deployment.family(PUSHER)):
        yield "pusher", ""


@contextmanager
def _frozen(processes: Sequence[psutil.Process]) -> Iterator[None]:
    with ExitStack() as stack:
        for process in processes:
            process.suspend()
            stack.callback(process.resume)
        yield


QUICK = (webhook_without_receiver, group_without_worker, invalid_outbox_row)
SLOW = ((frozen_pusher, frozen_edge), (provider_that_is_down, locked_outbox))
"""Further rounds, which ``--quick`` leaves out."""
