"""Has the installed release write a small log with everything that it can store, and reads such a log back."""

from __future__ import annotations

import io
import json
import math
import os
import signal
import socket
import tarfile
import time
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import jwt
from compatibility import (
    program,
    stored_applications,
    stored_campaigns,
    stored_defaults,
    stored_fates,
    stored_increments,
    stored_lifetimes,
    stored_operations,
    stored_services,
    wire,
)
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from support.waiting import until

import lanyinglog

ARCHIVES = ("killed", "stopped", "backup")
"""The same log three times: after SIGKILL, after a clean stop, and as a backup."""
FILTERS = [">", "$dead.>", "$sys.>"]
SOON_S = 120
"""A delayed message and a failed one fall due this long after the log was written."""
KEY_LIFE_S = 10 * 365 * 86_400
_LOG_KEYS = ("max_age_s", "max_bytes", "max_messages", "first_seq")
_GROUP_KEYS = ("options", "paused", "acked", "failed", "letters", "letter_seqs", "missed")


def private_key() -> Any:
    """A key for these tests alone, which everybody can make."""
    return Ed25519PrivateKey.from_private_bytes(bytes(32))


def token(key: str, user: str, cluster: str, issued_at: int) -> str:
    claims = {"iss": key, "aud": cluster, "sub": user, "iat": issued_at, "exp": issued_at + KEY_LIFE_S}
    return jwt.encode(claims, private_key(), "EdDSA")


def public_key() -> str:
    """Its public half as PEM."""
    pem: bytes = private_key().public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
    return pem.decode()


# ------------------------------------------------------------------------------------------------------------ reading
def contents(client: Any, *, last_seq: float) -> dict[str, Any]:
    """What a blocking client finds in the log, up to ``last_seq``, as JSON."""
    found = _log_contents(client.log("main"), last_seq)
    found["logs"] = {log.name: _log_contents(client.log(log.name), math.inf) for log in client.logs()}
    found |= stored_applications.contents(client)
    found |= stored_campaigns.contents(client)
    found |= stored_lifetimes.contents(client)
    return found | stored_services.contents(client)


def _messages(client: Any, last_seq: float) -> dict[str, Any]:
    # Not ``until=last_seq``, which would wait for ever if messages are lost.
    with client.subscribe(FILTERS, start="first", until="last") as subscription:
        messages = [one for one in subscription if one.seq <= last_seq]
    rows = [[m.seq, m.timestamp, m.topic, m.key and m.key.hex(), dict(m.headers), m.payload.hex()] for m in messages]
    stats = [stat for pattern in FILTERS for stat in client.topics(pattern) if stat.last_seq <= last_seq]
    # The bytes of a run with deleted messages are an estimate, which differs before and after the run is compacted.
    stats = [stat for stat in stats if stat.topic != stored_lifetimes.TOPIC]
    return {
        "messages": rows,
        "topics": {one.topic: [one.messages, one.bytes, one.last_seq, one.last_timestamp] for one in stats},
    }


def _log_contents(client: Any, last_seq: float) -> dict[str, Any]:
    found, info = _messages(client, last_seq), client.log_info()
    found["log"] = {key: info[key] for key in _LOG_KEYS}
    groups = {row["group"]: client.ask("group_info", group=row["group"]) for row in client.ask("groups")["rows"]}
    found["groups"] = {name: {key: info[key] for key in _GROUP_KEYS} for name, info in groups.items()}
    if info.get("log", "main") == "main":
        found["keys"] = {row["key"]: row for row in client.ask("keys")["rows"]}
    return found


# ------------------------------------------------------------------------------------------------------------ writing
def write() -> dict[str, bytes]:
    """File name -> content: the `ARCHIVES`, the continuous archive, and ``contents.json``: what the release read."""
    with program.workplace(), ExitStack() as until_killed:
        server, peer, mqtt = program.free_addresses_with_offset(3)
        flags = ["--id", "n1", "--data", "data", "--client-listen", server, "--peer-listen", peer]
        flags += ["--mqtt-listen", mqtt, "--mqtt-open"]
        with program.node(*flags, log=Path("node.log")):
            with lanyinglog.sync.connect(server) as client:
                _write_messages(client)
            stored_operations.archive(server)
            stored_lifetimes.write_blocks(server)
            notes = stored_services.write(server, mqtt, until_killed)
            notes |= stored_applications.write(server, public_key())
            stored_operations.write(server, public_key())
            stored_campaigns.write(server, public_key())
            with lanyinglog.sync.connect(server) as client:
                notes |= _write_groups(client)
                _write_keys(client)
                wire.delay_as(token("web", "anna", program.CLUSTER, int(time.time())), server, b"chat.anna")
                stored_increments.write(server)
                notes["own_names"] = publish_own_names(server, program.CLUSTER)
                notes["traced"] = stored_fates.write(server, client)
                notes["defaults"] = stored_defaults.write(client)
                notes["lifetimes"] = stored_lifetimes.write(server, client, public_key())
                notes["audit"] = stored_operations.audit_trails(client)
                found = contents(client, last_seq=math.inf)  # first, because entries stay in the wal only briefly
                stored_services.freeze_second_log(client, until_killed)
                last_seq = client.publish("newest", b"in the wal, if there is one").seq
                found |= _messages(client.log("main"), last_seq)
                expected = {"last_seq": last_seq, "notes": notes, "contents": found}
        until_killed.close()
        assert b"in the wal" not in Path("data/main/data.mdb").read_bytes(), "the wal is empty: try again"
        files = {"killed.tar.xz": _archive("data", "data.mdb", "wal", "log.id")}
        with program.node(*flags, log=Path("node.log"), stop=signal.SIGTERM):
            with lanyinglog.sync.connect(server) as client:
                assert client.log_info() and contents(client, last_seq=last_seq) == expected["contents"]
            done = program.run("backup", "backup", "--data", "data", "--server", server)
            assert done.code == 0, done.err
        files["stopped.tar.xz"] = _archive("data", "data.mdb", "wal", "log.id")
        files["backup.tar.xz"] = _archive("backup", "data.mdb", "backup.json")
        # Last, because the archiver's report changes a table.
        with program.node(*flags, log=Path("node.log"), stop=signal.SIGTERM):
            stored_operations.archive(server)
        files["archive.tar.xz"], notes["archive"] = _archive("archive", "*"), stored_operations.listing()
        assert time.time() < notes["written_at"] + SOON_S, "this took too long: try again"
    return files | {"contents.json": json.dumps(expected, indent=1).encode() + b"\n"}


def publish_own_names(server: str, cluster: str) -> list[int]:
    tokens = {user: token("web", user, cluster, int(time.time())) for user in ("anna", "carl")}
    return [stored_increments.publish_named(server, one, user) for user, one in tokens.items()]


def _write_messages(client: Any) -> None:
    for number in range(12):
        client.publish("trimmed", b"%d" % number)
    client.set_retention(messages=2)
    until(lambda: client.log_info()["first_seq"] > 1, what="the log is trimmed")
    client.set_retention(messages=1_000, bytes=1 << 30)
    client.publish("plain", "größer".encode(), key=b"\0\xff", headers={"unit": "°C"})
    client.publish("plain", b"")
    client.publish_batch([("accounts.anna", b"-10"), ("accounts.ben", b"+10", b"key")])
    for compression in ("zstd", "lz4"):
        with client.publisher(compression=compression) as publisher:
            publisher.send_many(f"compressed.{compression}", [b"again and " * 8] * 3)
    client.publish("purged.a", b"gone")
    client.purge("purged.>")
    client.publish("purged.a", b"after the purge")
    client.publish("$price.eu", b"4.25")


def _write_groups(client: Any) -> dict[str, Any]:
    """Of five orders, the group ``billing`` has acknowledged two, buried one and failed one. One is untouched."""
    written_at = time.time()
    client.publish_many("orders.eu", [b"acknowledged", b"rejected", b"failed", b"in a transaction", b"untouched"])
    with client.work("billing", "orders.>", max_deliver=3, ack_timeout=90) as jobs:
        next(jobs).ack()
        next(jobs).reject("no stock")
        next(jobs).fail("later", delay=SOON_S)
        with jobs.transaction(next(jobs)) as result:
            result.publish("invoices", b"invoice")
    with client.work("paused", "orders.>", mode="key_shared", hold=True, start="new"):
        client.ask("group_pause", group="paused", paused=True)
    client.publish_later("delayed", b"due", delay=SOON_S)
    cancelled = client.publish_later("delayed", b"cancelled", delay=SOON_S - 1)
    assert client.cancel_delayed(cancelled) == "cancelled"
    waiting = client.publish_later("delayed", b"waiting", at=datetime.now(UTC) + timedelta(days=300))
    return {"written_at": written_at, "waiting": list(waiting)}


def _write_keys(client: Any) -> None:
    """The key ``web`` has revoked the tokens of ``ben``. The key ``removed`` is gone."""
    rights = {"subscribe": ["user.{sub}.>"], "publish": ["chat.{sub}"], "life_s": KEY_LIFE_S, "messages_s": 100}
    for key in ("web", "removed"):
        client.ask("key_set", key=key, public=public_key(), by="recorder", **rights)
    client.ask("key_revoke", key="web", user="ben", by="recorder")
    client.ask("key_remove", key="removed", by="recorder")


def _archive(directory: str, *names: str) -> bytes:
    """Those of the files that exist, at any depth, without owner and time."""
    files = sorted(file for name in names for file in Path(directory).rglob(name) if file.is_file())
    assert files
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w:xz") as archive:
        for file in files:
            content = file.read_bytes()
            for private in (os.getcwd(), socket.gethostname(), lanyinglog.__file__.rpartition("/")[0]):
                is_distinct = len(private) > 4  # a shorter name may be there by chance
                assert not (is_distinct and private.encode() in content), f"{file} names this machine: {private}"
            member = tarfile.TarInfo(str(file.relative_to(directory)))
            member.size, member.mode = len(content), 0o600
            archive.addfile(member, io.BytesIO(content))
    return packed.getvalue()
