"""A backend whose worker is away during an upgrade. It uses only public names, so that it runs with a release's client.

Its arguments are one of `STEPS`, its servers and the directory of its certificate.
"""

from __future__ import annotations

import ssl
import sys
from itertools import islice

from lanyinglog import sync

GROUP, TOPIC = "billing", "unbilled"
ORDERS = 20
MESSAGES_MAX = 200
"""The limit. It keeps the backlog by itself until `flood`, because the release would not."""
TIMEOUT_S = 120


def leave(client: sync.Client) -> None:
    """Creates the group without hold, gives it a backlog, and sets the limit."""
    with client.work(GROUP, TOPIC, mode="exclusive", hold=False, start="new"):
        pass
    for order in range(ORDERS):
        client.publish(TOPIC, str(order))
    client.set_retention(messages=MESSAGES_MAX)


def flood(client: sync.Client) -> None:
    """Publishes other messages, until the backlog is beyond the limit."""
    for _ in range(2):
        client.publish_batch([("clicks", b"click")] * MESSAGES_MAX)


def work(client: sync.Client) -> None:
    """Joins with the options of `leave`, and must get the whole backlog."""
    missed = client.ask("group_info", group=GROUP)["missed"]
    assert not missed, f"the group has missed {missed} messages"
    billed = []
    with client.work(GROUP, TOPIC, mode="exclusive", hold=False) as jobs:
        for job in islice(jobs, ORDERS):
            billed.append(int(job.text))
            job.ack()
    assert billed == list(range(ORDERS)), billed


STEPS = {"leave": leave, "flood": flood, "work": work}


def main(step: str, servers: str, files: str) -> None:
    tls = ssl.create_default_context(cafile=f"{files}/ca.pem")
    tls.load_cert_chain(f"{files}/admin.pem", f"{files}/admin.key")
    with sync.connect(servers, tls=tls, timeout=TIMEOUT_S) as client:
        STEPS[step](client)


if __name__ == "__main__":
    main(*sys.argv[1:])
