"""Uploads and downloads keep their progress through failed requests, and a bucket gets the checksum that it wants."""

from __future__ import annotations

import os
import threading
from collections import Counter
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, HTTPServer
from math import inf
from types import SimpleNamespace

import pytest
import trio
from archive.memory_bucket import MemoryBucket
from s3_server import environment_for
from structlog.testing import capture_logs
from support.archive.growth import OLD

from lanyinglog.archive import log_archiver, retrying_store, s3
from lanyinglog.archive.layout import fetch_object, read_object, write_object
from lanyinglog.archive.object_store import ArchiveRefused, ArchiveUnavailable
from lanyinglog.archive.s3 import BucketStore
from lanyinglog.errors import Unavailable
from lanyinglog.format.archive_report import Schedule
from lanyinglog.store.external_readers import IDLE_S_MAX
from lanyinglog.wire.backup import BackupPart


class ScriptedS3(BaseHTTPRequestHandler):
    def do_PUT(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        status, body, headers = self.server.script(self.headers)
        self.send_response(status)
        usual = {"Content-Length": len(body), "ETag": '"1"', "Last-Modified": self.date_time_string(0)}
        for name, value in (usual | headers).items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    def do_GET(self):
        self.do_PUT()


@pytest.fixture
def bucket(monkeypatch):
    """Takes a function from a request's headers to the status, body and headers of its response."""
    with HTTPServer(("127.0.0.1", 0), ScriptedS3) as server:
        for name in [one for one in os.environ if one.startswith("AWS_")]:
            monkeypatch.delenv(name)
        for name, value in environment_for(endpoint := f"http://127.0.0.1:{server.server_port}").items():
            monkeypatch.setenv(name, value)

        def scripted(script):
            server.script = script
            return BucketStore("s3://bucket", endpoint)

        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        yield scripted
        server.shutdown()


@pytest.fixture
def retrying(monkeypatch):
    monkeypatch.setattr(retrying_store, "PAUSE_S_MIN", 0)

    def wrapped(store, patience_s=60):
        made = retrying_store.RetryingStore(store, patience_s)
        made._has_answered = True
        return made

    return wrapped


@pytest.mark.parametrize(("is_locked", "expected"), [(True, [False, True, True]), (False, [False, False])])
def test_only_a_bucket_that_demands_a_checksum_gets_one(bucket, is_locked, expected):
    seen = []

    def script(headers):
        seen.append("x-amz-checksum-sha256" in headers)
        refusal = b"<Message>Content-MD5 OR x-amz-checksum- HTTP header is required</Message>"
        return (200, b"", {}) if seen[-1] == is_locked else (400, refusal, {})

    store = bucket(script)
    for name in "ab":
        store.put(name, b"1")
    assert seen == expected


@pytest.mark.parametrize(("later", "beginnings"), [(b"0123456789", 1), (b"abcdefghij", 2)], ids=["same", "rewritten"])
def test_download_goes_on_from_its_last_byte_after_an_outage(bucket, retrying, later, beginnings):
    starts = []

    def script(headers):
        starts.append(at := int(headers.get("Range", "0").removeprefix("bytes=").partition("-")[0]))
        if len(starts) == 1:
            return 200, b"0123", {"Content-Length": 10, "ETag": '"0123456789"'}
        if len(starts) < 5:
            return 400, b"<Code>RequestTimeout</Code>", {}
        return 206 if at else 200, later[at:], {"ETag": f'"{later.decode()}"', "Content-Range": f"bytes {at}-9/10"}

    assert retrying(bucket(script)).get("a") == later
    assert starts.count(0) == beginnings


@pytest.mark.parametrize(
    ("needed_s", "limits_s"),
    [([inf, 1, 1], [60, 120, 60]), ([150] * 4, [60, 120, 240, 480]), ([inf] * 5, [60, 120, 240, 480, 960])],
    ids=["a lost reply", "a slow link", "no reply at all"],
)
def test_an_upload_gets_a_minute_and_more_only_if_it_needs_that(bucket, monkeypatch, needed_s, limits_s):
    store, given_s, spent_s = bucket(None), [], []

    def upload(name, content, patience):
        given_s.append(patience * s3.SILENCE_S_MAX)
        spent_s.append(min(given_s[-1], needed_s[len(spent_s)]))
        if spent_s[-1] == given_s[-1]:
            raise ArchiveUnavailable("TimedOut")

    monkeypatch.setattr(store, "_upload", upload)
    monkeypatch.setattr(s3, "time", SimpleNamespace(monotonic=lambda: sum(spent_s)))
    with capture_logs() as lines, suppress(ArchiveUnavailable):
        for name in "ab":
            store.put(name, bytes(4 << 20))
    assert given_s == limits_s
    assert lines[0]["event"] == "archive_waits"


def refusing(code, times):
    def refuse(verb, name):
        if store.requests["get"] <= times:
            raise ArchiveRefused(code)

    store = MemoryBucket()
    store.put("a", b"1")
    store.before = refuse
    return store


@pytest.mark.parametrize(("code", "times"), [("AccessDenied", 1), ("RequestTimeTooSkewed", 9)])
def test_passing_refusal_is_no_damage(retrying, code, times):
    assert fetch_object(retrying(refusing(code, times)), "a") == b"1"


def test_wrong_clock_is_named_and_blames_no_object(retrying):
    with pytest.raises(ArchiveUnavailable, match=r"^RequestTimeTooSkewed"):
        fetch_object(retrying(refusing("RequestTimeTooSkewed", 9), patience_s=0), "a")


@pytest.mark.trio
@pytest.mark.parametrize(("upload_s", "failures"), [(0, 30), (150, 0)], ids=["failing", "slow"])
async def test_base_outlasts_its_uploads(new_log, monkeypatch, autojump_clock, upload_s, failures):
    log, attempts, parts = new_log(OLD), Counter(), [bytes([n]) for n in range(50)]

    async def call(function, *arguments):
        if function is write_object:
            attempts[arguments[1]] += 1
            await trio.sleep(upload_s)
            if attempts[arguments[1]] <= failures:
                raise ArchiveUnavailable("RequestTimeout")
        return function(*arguments)

    async def copy(node, take):
        for part in parts:
            began = trio.current_time()
            await take(BackupPart("data.mdb", part))
            if trio.current_time() - began >= IDLE_S_MAX:
                raise Unavailable("the client read nothing")

    monkeypatch.setattr(log_archiver, "in_thread", call)
    monkeypatch.setattr(log_archiver, "OBJECT_BYTES", 16)
    monkeypatch.setattr(log, "copy", copy)
    archiver = log.archiver(log_archiver.ArchiveContext(log.archive, Schedule(5, 1e9, None)))
    archiver._era = OLD
    base = await archiver._take_base()
    stored = [read_object(log.archive, archiver.folder + base.part_name(n))[0] for n in range(len(base.parts))]
    assert b"".join(stored) == b"".join(parts) and set(attempts.values()) == {failures + 1}
