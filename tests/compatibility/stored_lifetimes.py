"""What `stored` adds for level 18: retention rules, blocks, deleted messages, a withdrawal and an alias."""

from __future__ import annotations

from compatibility import program, stored_operations, wire
from support.waiting import until

import lanyinglog

TOPIC = "lines"
USER = "dora"
_KEY, _ALIAS = b"k" * 16, b"a" * 32


def contents(client):
    rules = client.log("main").log_info()["rules"]
    with client.log("main").subscribe(f"$sys.deleted.{TOPIC}", start="first", until="last") as deletions:
        deleted = [int(deletion.payload) for deletion in deletions]
    return {
        "rules": {rule["topics"]: rule["max_age_s"] for rule in rules},
        "deleted": deleted,
        "inbox after a withdrawal": [entry.notification.title for entry in client.push.inbox(USER)],
    }


def write_blocks(server):
    """Compacts the log so far. Its blocks have a gap of expired messages, and a run with a blank message."""
    with lanyinglog.sync.connect(server) as client:
        client.set_retention(messages=None)  # such a limit excludes rules
        client.set_retention(topics="expiring.>", age_s=1)
        client.set_retention(topics="expiring.kept", age_s=None)
        client.publish_batch([("expiring.a", b"expired"), ("expiring.kept", b"kept by a narrower rule")])
        _, deleted, _ = client.publish_many(TOPIC, [b"before", b"deleted, and erased", b"after"])
        client.delete_message(TOPIC, deleted.seq)
        until(lambda: not client.topics("expiring.a"), what="the message has expired")
        client.set_retention(topics="expiring.>", age_s=365 * 86_400)
    stored_operations.archive(server)  # an archiver that comes after the compaction would leave a gap
    done = program.run("log", "compact", "--server", server)
    assert done.code == 0, done.err


def write_push(client):
    """Needs a pusher."""
    _, withdrawn = (client.notify(USER, title, wake_after=0) for title in ("Stays", "Withdrawn"))
    until(lambda: len(client.push.inbox(USER)) == 2, what="both are in the inbox")
    client.withdraw(USER, withdrawn)
    until(lambda: len(client.push.inbox(USER)) == 1, what="one is withdrawn")


def write(server, client, public_key):
    """Stores a deletion that is not erased yet. Returns the seq of the batch that has an alias."""
    client.delete_message(TOPIC, client.publish(TOPIC, b"deleted, but still in its entry").seq)
    client.ask("key_set", key="moderator", public=public_key, delete=[TOPIC], by="recorder")
    return {"aliased": _publish(server, b"p" * 16, idempotency_key=_KEY, alias=_ALIAS)}


def check(server, client, *, aliased):
    """The alias still names its batch, the watermark still stops a reader, and the blocks can be cleaned."""
    assert _publish(server, _ALIAS[:16], idempotency_key=_ALIAS[16:]) == aliased
    assert client.history("expiring.a").trimmed
    before, after = client.history(TOPIC).messages
    client.delete_message(TOPIC, before.seq)
    assert [message.seq for message in client.history(TOPIC).messages] == [after.seq]


def _publish(server, producer, **header):
    with wire.connected(server, {}) as (connection, _):
        reply = connection.ask(wire.PUBLISH, header, wire._batch(b"aliased", producer))
    return reply.header["first_seq"]
