"""A cluster with default settings works for eleven years, if its operator does once a month what `doctor` advises.

The shop is that of the check ``production``. The time of day jumps by a month at a time, while the processes run. At
each of `AGES`, and after a holiday, the features must work, and `doctor` must find no problem.
"""

from __future__ import annotations

import json
import math
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Any

import mock_providers
from cryptography import x509
from paho.mqtt import client as paho
from suite import push_setup
from suite.receivers import WebhookReceiver, work_left

from acceptance.assertions import Skipped, require
from acceptance.installation import EDGE, HOSTS, NODES, PUSHER
from acceptance.production import process_logs
from acceptance.production.app_client import app_client
from acceptance.production.deployment import LOGS, Deployment, wait_until
from acceptance.production.features import FEATURES, Feature, dead_letters
from acceptance.production.procedures import ROUTINE, replace_the_ca
from acceptance.production.stuck_parts import DOCTOR_S, problems
from acceptance.production.workloads import Workloads
from acceptance.scale import Scale
from acceptance.shifted_clock import run_shifted, set_day
from lanyinglog.net.address import MQTT_PORT_OFFSET

AGES = (1, 30, 300, 800, 4_000)
MONTH_DAYS = 30
QUICK_LOOK_DAYS = 120
"""A quick run omits the monthly `doctor` while the certificates last longer than this."""
HOLIDAY = range(30, 38)
REMEDIES: dict[str, Callable[[Deployment], object]] = {
    "replace the CA": replace_the_ca,
    "renew it": lambda deployment: deployment.run("cert renew --dir", deployment.files),
}
"""What the operator does, by the first words of `doctor`'s advice."""


class _LifelongWorkloads(Workloads):
    """The others assume that no token expires and no cap begins anew: `phones`, `rooms` and `sensor` replace them."""

    NAMES = ("atomic", "bank")


def run(scale: Scale) -> dict[str, Any]:
    if mock_providers.NODE is None:
        raise Skipped("needs Node.js")
    with tempfile.TemporaryDirectory(prefix="lanyinglog-check-") as directory:
        run_shifted(run_shop, directory, scale.quick)
        found, figures = json.loads(Path(directory, "result.json").read_text())
    require(not found, "\n".join([*map(": ".join, found.items()), f"found: {'; '.join(found)}"]))
    return dict(figures)


def run_shop(directory: str, is_quick: bool) -> None:
    """Writes the findings and figures to ``result.json``."""
    with ExitStack() as stack:
        deployment = Deployment(Path(directory), stack)
        with deployment.step("the check could not go on"):
            _use(deployment, is_quick)
        logs = {file.parent.name: file.read_text(errors="replace") for file in deployment.files.glob("*/*.log")}
        for kind, text in process_logs.errors(logs):
            deployment.report(kind, text)
    Path(directory, "result.json").write_text(json.dumps([deployment.findings, deployment.figures]))


def _use(deployment: Deployment, is_quick: bool) -> None:
    deployment.run("log set --max-age 30d --yes")
    deployment.run(f"log create {LOGS[1]} --topics {LOGS[1]}.> --max-age 30d")
    workloads = _LifelongWorkloads(deployment)
    with workloads.copying(), ExitStack() as stack:
        # A dead letter that nobody drops holds back retention, which `doctor` rightly reports after a month.
        lasting = [feature for feature in FEATURES if feature not in (app_client, dead_letters)]
        features = [*lasting, phones, rooms, sensor, billing]
        actions = [stack.enter_context(contextmanager(one)(deployment)) for one in features]
        workloads.start()
        for day in sorted({*AGES, HOLIDAY.stop, *range(0, AGES[-1], MONTH_DAYS)}):
            with _holiday(deployment) if day == HOLIDAY.stop else ExitStack():
                set_day(day)
            if day % MONTH_DAYS == 0 and (not is_quick or _certificate_days(deployment) < QUICK_LOOK_DAYS):
                _follow_advice(deployment, day)
            if day in (0, *AGES, HOLIDAY.stop):
                deployment.say(f"day {day}")
                with contextmanager(app_client)(deployment):  # its token lasts an hour
                    for action in filter(None, actions):
                        action()
                for procedure in ROUTINE if day == AGES[-1] or not is_quick else ():
                    procedure(deployment)
                wait_until(partial(problems, deployment))
                wait_until(partial(work_left, deployment.client, within_s=60))


def _certificate_days(deployment: Deployment) -> int:
    certificate = x509.load_pem_x509_certificate((deployment.files / "admin.pem").read_bytes())
    return (certificate.not_valid_after_utc - datetime.now(UTC)).days


def _follow_advice(deployment: Deployment, day: int) -> None:
    """Other findings are judged only at `AGES`, because right after a jump every report is a month old."""

    def advised(words: str | tuple[str, ...]) -> list[dict[str, Any]]:
        rows = deployment.run(f"doctor --timeout {DOCTOR_S}", codes=(0, 4))
        return [row for row in rows if (row["advice"] or "").startswith(words)]

    rows = advised(tuple(REMEDIES))
    require(all(row["ok"] for row in rows), f"on day {day}, doctor has a problem that it has not announced: {rows}")
    for words, remedy in REMEDIES.items():
        if any(row["advice"].startswith(words) for row in rows):
            deployment.say(f"day {day}: doctor says: {words}")
            remedy(deployment)
            deployment.figures[words] += 1
            wait_until(partial(advised, words))


@contextmanager
def _holiday(deployment: Deployment) -> Iterator[None]:
    """All is off during the block. A webhook's receiver stops before the cluster does, and starts after it."""
    client = deployment.client
    with WebhookReceiver() as receiver:
        receiver.refusals = math.inf
        client.webhooks.add("erp", receiver.url, "shop.stock")
        seqs = {ack.seq for ack in client.publish_batch([("shop.stock", b"tea")] * 30)}
        wait_until(lambda: client.webhooks.info("erp").why != "down" and "the webhook is not down")
        for name in (PUSHER, EDGE, *NODES):
            deployment.stop(name)
        yield
        deployment.start(*NODES, EDGE, PUSHER)
        wait_until(lambda: client.webhooks.info("erp").why not in ("down", "paused") and "the webhook is not tried")
        receiver.refusals = 0
        wait_until(lambda: not seqs & set(receiver.seqs) and f"after the holiday: {client.webhooks.info('erp').words}")
        client.webhooks.remove("erp")


def phones(deployment: Deployment) -> Feature:
    """Phones that never send a receipt get a notification and a broadcast, by each provider."""
    client, receivers, [user] = deployment.client, deployment.receivers, push_setup.SMALL_AUDIENCE_MEMBERS
    client.audiences.add(push_setup.SMALL_AUDIENCE, [user])

    def lacking(id: str) -> object:
        records = (*receivers.mock.records(), *receivers.sellers_mock.records())
        accepted = (one for one in records if one["id"] == id and one["answer"] in ("sent", "goaway"))
        sent = {(one["provider"], one["token"]) for one in accepted}
        return len(sent) < len(push_setup.PROVIDERS) and f"{len(sent)} phones have got it: {client.push.why(user, id)}"

    def notify() -> None:
        require(len(client.push.devices(user)) == len(push_setup.PROVIDERS), "phones that work were removed")
        [sale] = deployment.run(f"broadcast send {push_setup.SMALL_AUDIENCE} Sale")
        for id in (client.notify(user, "Shipped", wake_after=0.1), sale["id"]):
            wait_until(partial(lacking, id))

    yield notify


def rooms(deployment: Deployment) -> Feature:
    """A member since the first day may still read its room. It needs `holds`."""
    yield lambda: deployment.send(deployment.token("club", "max"), "GET", "/v1/messages?filter=club.chess&from=first")


def sensor(deployment: Deployment) -> Feature:
    """An MQTT device subscribes on the first day only, and still gets what it publishes. It needs `customers`."""
    topic, received = "user/sensor/readings", list[bytes]()

    def report() -> None:
        device, reading = paho.Client(paho.CallbackAPIVersion.VERSION2, "sensor", False), b"%d" % len(received)
        device.username_pw_set("sensor", deployment.token("web", "sensor"))
        device.on_message = lambda _, __, message: received.append(message.payload)
        device.connect(HOSTS[EDGE], deployment.port + MQTT_PORT_OFFSET)
        device.loop_start()
        try:
            wait_until(lambda: not device.is_connected() and "the MQTT device is not admitted")
            if not received:
                device.subscribe(topic, 1)
            device.publish(topic, reading, 1, retain=not received)  # the first may overtake the subscription
            wait_until(lambda: reading not in received and "the MQTT device has not got its message")
        finally:
            device.disconnect()
            device.loop_stop()

    yield report


def billing(deployment: Deployment) -> Feature:
    """One ``lanyinglog work`` runs through all the years."""
    directory = deployment.directory
    (directory / "billing.py").write_text("def bill(job):\n    open(f'bill-{job.seq}', 'w').close()\n")
    command = [sys.executable, "-m", "lanyinglog", "work", "billing", "shop.bills", "billing:bill"]
    worker = deployment.stack.enter_context(subprocess.Popen(command, env=deployment.environment, cwd=directory))
    deployment.stack.callback(worker.kill)

    def bill() -> None:
        seq = deployment.client.publish("shop.bills", b"19.90").seq
        wait_until(lambda: not (directory / f"bill-{seq}").exists() and "`lanyinglog work` has not done its job")

    yield bill
