"""What an earlier release has stored opens whole: after a kill, after a clean stop, as a backup and as an archive."""

from __future__ import annotations

import base64
import hmac
import json
import os
import subprocess
import sysconfig
import tarfile
import threading
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from email.message import Message
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from queue import Queue
from typing import Any, NamedTuple

import pytest
from compatibility import (
    stored,
    stored_applications,
    stored_defaults,
    stored_fates,
    stored_lifetimes,
    stored_operations,
    stored_services,
    wire,
)
from compatibility.facts import RELEASES
from compatibility.mqtt_wire import Received, mqtt_connected
from compatibility.program import CLUSTER, PORT_OFFSET
from support.ports import RESERVED
from support.waiting import until

import lanyinglog.sync
from lanyinglog.cli.local.ports import reserve_ports
from lanyinglog.format.levels import HOLD_SINCE
from lanyinglog.log.trimmer import load_base
from lanyinglog.machine.parts import GROUPS_PART, PRODUCERS_PART
from lanyinglog.store import layout
from lanyinglog.store.lmdb_store import LmdbStore
from lanyinglog.store.table_rows import ROWS_FROM

PROGRAM = str(Path(sysconfig.get_path("scripts"), "lanyinglog"))
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith("LANYINGLOG_")}


class Opened(NamedTuple):
    server: str
    mqtt: str
    cluster: str
    client: Any
    last_seq: int
    notes: dict[str, Any]
    contents: dict[str, Any]


def run(*words: object) -> str:
    command = [PROGRAM, *map(str, words)]
    done = subprocess.run(command, capture_output=True, text=True, env=ENVIRONMENT, timeout=120, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def rows_of(*words: object) -> list[Any]:
    return [json.loads(line) for line in run(*words, "--format", "json").splitlines()]


def unpack(archive: Path, directory: Path, only_log: str = "") -> Path:
    """The archives of releases with one log have no folder for it."""
    with tarfile.open(archive) as opened:
        for member in opened:
            content = opened.extractfile(member)
            assert content is not None
            file = directory / ("" if "/" in member.name else only_log) / member.name
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_bytes(content.read())
    return directory


def set_clocks(monkeypatch: pytest.MonkeyPatch, now: float) -> None:
    """For this process and those that it starts. Notifications, sessions and tokens would expire by the real date."""
    shift_s, real_ns = int(now - time.time()), time.time_ns
    monkeypatch.setattr(time, "time_ns", lambda: real_ns() + shift_s * 10**9)
    monkeypatch.setattr(time, "time", lambda: real_ns() / 1e9 + shift_s)
    paths = [str(Path(__file__).with_name("shifted_clock")), ENVIRONMENT.get("PYTHONPATH")]
    monkeypatch.setitem(ENVIRONMENT, "PYTHONPATH", os.pathsep.join(filter(None, paths)))
    monkeypatch.setitem(ENVIRONMENT, "CLOCK_SHIFT_S", str(shift_s))


@pytest.fixture(params=sorted(RELEASES.glob("*/*.tar.xz")), ids=lambda path: f"{path.parent.name} {path.name}")
def opened(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Opened]:
    """Today's node on the data of an archive, ten minutes after that was written."""
    archive, data = request.param, tmp_path / "data"
    recorded = json.loads(archive.with_name("contents.json").read_text())
    set_clocks(monkeypatch, recorded["contents"]["messages"][-1][1] / 1e9 + 600)
    server, peer, mqtt = (f"127.0.0.1:{reserve_ports(RESERVED, (0, PORT_OFFSET))}" for _ in range(3))
    is_backup = archive.name.startswith(("backup", "archive"))
    cluster = "restored" if is_backup else CLUSTER
    identity = ["--data", str(data), "--id", "n1", "--cluster", cluster, "--peers", f"n1={peer}"]
    if archive.name.startswith("archive"):
        run("archive", "extract", unpack(archive, tmp_path / "archive"), tmp_path / "backup")
        run("restore", "--live", tmp_path / "backup", *identity)
    elif is_backup:
        run("restore", "--live", unpack(archive, tmp_path / "backup"), *identity)
    else:
        run("verify", unpack(archive, data, "main"))
    times = ["--heartbeat", "0.02", "--election-timeout", "0.1"]
    ports = ["--client-listen", server, "--mqtt-listen", mqtt, "--mqtt-open"]
    with running("node", *identity, *times, *ports), lanyinglog.sync.connect(server, timeout=60) as client:
        yield Opened(server, mqtt, cluster, client, **recorded)


@contextmanager
def running(*words: str) -> Iterator[None]:
    with subprocess.Popen([PROGRAM, *words], env=ENVIRONMENT) as process:
        try:
            yield
        finally:
            process.kill()


def known_part(found: Any, recorded: Any, depth: int = 0) -> Any:
    """``found`` without the keys that later releases add to a group, its options, or a key."""
    if not isinstance(found, dict) or not isinstance(recorded, dict):
        return found
    names = found if depth == 1 else found.keys() & recorded.keys()  # on this level are names of topics, groups, keys
    return {name: known_part(found[name], recorded.get(name), depth + 1) for name in names}


def test_each_release_has_all_archives() -> None:
    for release in RELEASES.iterdir():
        names = {*stored.ARCHIVES, *({"archive"} & json.loads((release / "contents.json").read_text())["notes"].keys())}
        assert {path.name for path in release.glob("*.xz")} == {f"{name}.tar.xz" for name in names}


@pytest.mark.parametrize("packed", sorted(RELEASES.glob("*/archive.tar.xz")), ids=lambda path: path.parent.name)
def test_a_continuous_archive_is_listed_as_before_and_gives_an_earlier_moment(packed: Path, tmp_path: Path) -> None:
    """The next test extracts all of it."""
    recorded, archive = json.loads(packed.with_name("contents.json").read_text()), unpack(packed, tmp_path / "archive")
    for found, listed in zip(rows_of("archive", "info", archive), recorded["notes"]["archive"], strict=True):
        assert {key: found[key] for key in listed} == listed
    (seq,) = (message[0] for message in recorded["contents"]["messages"] if message[2] == "hooked.eu")
    (main,) = rows_of("archive", "extract", archive, tmp_path / "backup", "--until", f"main:{seq}", "--skip", "quotes")
    assert main["last_seq"] == seq


def test_a_log_of_an_earlier_release_opens_whole_and_goes_on(opened: Opened, tmp_path: Path) -> None:
    client = opened.client
    for key in opened.contents.get("keys", {}).values():
        key["cluster"] = opened.cluster  # a restored cluster has a new name
    for log, recorded in {"main": opened.contents, **opened.contents.get("logs", {})}.items():
        until(lambda log=log: client.log(log).log_info()["level"] >= HOLD_SINCE, what=f"{log} has its new level")
        for name, group in recorded.get("groups", {}).items():
            if "defaults" not in opened.notes:  # the log was below that level
                group["options"]["hold"] |= not name.startswith("push.")
    assert known_part(stored.contents(client, last_seq=opened.last_seq), opened.contents) == opened.contents
    newest = client.publish("after", b"the upgrade")
    assert newest.seq > opened.last_seq
    assert opened.contents["messages"][-1][1] < newest.timestamp < time.time_ns() + 10**9
    if "audit" in opened.notes:
        check_operations(client, opened.notes["audit"])
    if opened.notes:
        assert client.cancel_delayed(lanyinglog.Later(*opened.notes["waiting"])) == "cancelled"
        check_group(client)
        check_delayed(client)
        check_tokens(opened.server, opened.cluster, written_at=int(opened.notes["written_at"]))
    if seqs := opened.notes.get("own_names"):
        assert stored.publish_own_names(opened.server, opened.cluster) == seqs and len(set(seqs)) == 2
    if "traced" in opened.notes:
        check_dead_letter(client.log("main"), **opened.notes["traced"])
    if "defaults" in opened.notes:
        stored_defaults.check(client.log("main"), **opened.notes["defaults"])
    if "lifetimes" in opened.notes:
        stored_lifetimes.check(opened.server, client.log("main"), **opened.notes["lifetimes"])
    if "services" in opened.notes:
        check_services(opened, tmp_path / "pusher")


@pytest.mark.parametrize("packed", sorted(RELEASES.glob("*/stopped.tar.xz")), ids=lambda path: path.parent.name)
def test_a_release_has_written_the_rows_that_todays_code_derives_from_its_entries(packed: Path, tmp_path: Path) -> None:
    """Otherwise `doctor` would report a node that has applied these entries after its upgrade."""
    with closing(LmdbStore.open(unpack(packed, tmp_path, "main") / "main", node="n1", cluster=CLUSTER)) as store:
        first, machine = store.bounds()[0], load_base(store)
        for index in range(first, store.applied() + 1):
            machine.apply(index, store.entry(index).command)
        derived = {**dict(store.base_rows(first, bytes_max=1 << 30)), **machine.take_checkpoint().rows}
        with store.long_read() as tables:
            stored = {key: layout.unseal(key, value) for key, value in tables.items(layout.ROWS)}
    keys = [key for key in {*stored, *derived} if key.startswith((PRODUCERS_PART, GROUPS_PART, ROWS_FROM))]
    assert keys and [key for key in keys if stored.get(key) != derived.get(key)] == []


def check_operations(client: Any, recorded_trails: dict[str, list[Any]]) -> None:
    """The audit trails begin as they did, and a row expires by the age that the release has stored."""
    for log, trail in stored_operations.audit_trails(client).items():
        recorded = recorded_trails[log]
        assert [known_part(*pair, depth=2) for pair in zip(trail, recorded, strict=False)] == recorded
    client.table("expired").put("ben", b"1")
    until(lambda: client.table("expired").get("ben", linearizable=True) is None, what="the row has expired")
    assert client.table("carts").get("anna").value == b"1"


def check_group(client: Any) -> None:
    """The group gets what it had not settled, and its dead letter when that is redriven, but nothing else."""
    client.ask("letters_redrive", group="billing")
    client.publish("orders.eu", b"new")
    found = {}
    with client.work("billing") as jobs:
        for _ in range(4):
            with jobs.next_job(timeout=60) as job:
                found[job.payload] = job.deliveries
    assert found == {b"failed": 2, b"untouched": 1, b"rejected": 1, b"new": 1}
    info = client.ask("group_info", group="billing")
    assert (info["acked"], info["failed"], info["letters"]) == (6, 0, 0)


def check_dead_letter(client: Any, *, seq: int, timestamp: int) -> None:
    """The fate of the message has the stored trace, and its redriven job has the original's time."""
    (status,) = until(lambda: client.fate(seq).groups, lambda groups: groups[0].why != "searching")
    assert (status.why, status.reason, status.trace) == ("dead_letter", wire.REASON, wire.TRACE)
    client.ask("letters_redrive", group=stored_fates.GROUP)
    with client.work(stored_fates.GROUP) as jobs:
        job = jobs.next_job(timeout=60)
        job.ack()
    assert (job.original_seq, job.original_timestamp) == (seq, timestamp)


def check_delayed(client: Any) -> None:
    """The cancelled message was due earlier than the one that comes."""
    with client.subscribe("delayed") as messages:
        assert [message.payload for message in messages.next_batch(timeout=60)] == [b"due"]


def check_tokens(server: str, cluster: str, *, written_at: int) -> None:
    def welcomes(key: str, user: str, issued_at: int) -> bool:
        with wire.connected(server, {}, token=stored.token(key, user, cluster, issued_at)) as (_, reply):
            return reply.kind != wire.ERROR

    now, before = int(time.time()), written_at - 60
    assert welcomes("web", "ben", now)
    assert not welcomes("web", "ben", before)
    assert welcomes("web", "anna", before)
    assert not welcomes("removed", "anna", now)


def check_services(opened: Opened, directory: Path) -> None:
    """What waited for a worker, an MQTT client or a pusher goes on."""
    client, notes = opened.client, opened.notes["services"]
    with client.log("quotes").work("traders") as jobs, jobs.next_job(timeout=60) as job:
        assert job.payload == b"untouched"
    assert client.publish("quotes.eur", b"new").seq == 3
    check_mqtt(opened)
    with receiver() as (url, requests):
        client.webhooks.set_url("billing", url)
        client.webhooks.resume("billing")
        with running(*stored_services.pusher_files(directory), "--server", opened.server):
            check_signed(*requests.get(timeout=60), notes["webhook_secret"])
            check_notifications(client, notes)
            if "applications" in opened.notes:
                check_applications(opened)
            assert client.push.register("anna", "console", "phone-1", wait=60).applied
            id = client.notify("anna", "After the upgrade", wake_after=0)
            until(lambda: "sent" in stored_services.statuses(client, "anna", id), what="a new one is sent")
            assert len(client.push.devices("anna")) == 1


def check_applications(opened: Opened) -> None:
    """Verdicts on named batches, a login with its rights in a room, a user's share and a template still hold."""
    client, notes = opened.client, opened.notes["applications"]
    again = stored_applications.publish_named(client)
    assert (again.first_seq, again.duplicate) == (notes["named"], True)
    with pytest.raises(lanyinglog.Conflict):
        stored_applications.publish_refused(client)
    with pytest.raises(AssertionError, match="CONNACK"), mqtt_connected(opened.mqtt, "tablet", "anna", "wrong"):
        pass
    with mqtt_connected(opened.mqtt, "tablet", "anna", notes["password"]) as connection:
        connection.subscribe("room/7b/+")
        client.publish("room.7b.ben", b"hello")
        assert connection.receive().payload == b"hello"
    assert client.ask("owner_free", owner="token:web:anna")["delayed"] == 1
    user = stored_applications.USER
    until(lambda: "sent" in stored_services.statuses(client, user, notes["waiting"]), what="the template is sent")


def check_mqtt(opened: Opened) -> None:
    for client_id in ("online", "offline"):
        with mqtt_connected(opened.mqtt, client_id) as connection:
            assert connection.resumed
            assert connection.receive() == Received("lamp/1/set", b"owed", retained=False)
    with mqtt_connected(opened.mqtt, "new") as connection:
        connection.subscribe("lamp/#")
        assert connection.receive() == Received("lamp/1/state", b"on", retained=True)


def check_notifications(client: Any, notes: dict[str, Any]) -> None:
    def has(id: str, status: str) -> None:
        until(lambda: status in stored_services.statuses(client, "anna", id), what=f"{id} is {status}")

    has(notes["waiting_for_timer"], "sent")
    has(notes["waiting_for_pusher"], "sent")
    client.push.report_with_secret(notes["device_secret"], notes["unread"], "opened")
    has(notes["unread"], "opened")


def check_signed(headers: Message, body: bytes, secret: str) -> None:
    assert json.loads(body)["data"] == {"order": 42}
    signed = f"{headers['webhook-id']}.{headers['webhook-timestamp']}.".encode() + body
    digest = hmac.digest(base64.b64decode(secret.removeprefix("whsec_")), signed, "sha256")
    assert f"v1,{base64.b64encode(digest).decode()}" in headers["webhook-signature"].split()


@contextmanager
def receiver() -> Iterator[tuple[str, Queue[tuple[Message, bytes]]]]:
    """A URL, and the headers and bodies that it gets."""
    requests: Queue[tuple[Message, bytes]] = Queue()

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            requests.put((self.headers, self.rfile.read(int(self.headers["content-length"]))))
            self.send_response(204)
            self.end_headers()

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.02,))
        thread.start()
        try:
            yield f"http://127.0.0.1:{server.server_port}/", requests
        finally:
            server.shutdown()
            thread.join()
