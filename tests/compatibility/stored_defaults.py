"""What `stored` adds for level 17: an idempotency key, an exclusive group's last job, and a rule with ``full``."""

from __future__ import annotations

import pytest

import lanyinglog

GROUP = "matching"


def write(client):
    """Returns the seq of the key's message, and that of the job which `GROUP` has finished."""
    keyed = client.publish_once("order-7", [("once", b"tea")])
    finished, _ = client.publish_many(GROUP, [b"finished", b"waiting"])
    with client.work(GROUP, GROUP, mode="exclusive") as jobs:
        next(jobs).ack()
    client.ask("key_set", key="cert:operator", public="certificate", full=True, by="recorder")
    return {"keyed": keyed.first_seq, "finished": finished.seq}


def check(client, *, keyed, finished):
    assert client.publish_once("order-7", [("once", b"tea")]).first_seq == keyed
    with pytest.raises(lanyinglog.KeyReused):
        client.publish_once("order-7", [("once", b"coffee")])
    with client.work(GROUP) as jobs:
        assert next(jobs).previous_seq == finished
