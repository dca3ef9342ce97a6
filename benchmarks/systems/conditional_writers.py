"""The clusters and clients of ``python benchmarks conditions``. All clients run under asyncio, and talk to the leader.

A `Connect` opens one connection, and yields a `Write`. That takes a key or topic and the seq that it must have, or None
for no condition. It returns the new seq, or raises `Refused`.
"""

from __future__ import annotations

import asyncio
import importlib.util
import json
import re
import secrets
import urllib.request
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, closing
from functools import partial
from itertools import count

import lanyinglog
from benchmarks.harness.machine_info import program_version
from benchmarks.processes import BenchmarkError, ProcessGroup, find_program
from benchmarks.raw_clients import PAYLOAD, TABLE
from benchmarks.systems import etcd, nats_raw
from benchmarks.systems.lanyinglog import LanyingCluster
from benchmarks.systems.lanyinglog_raw import FRAME_BYTES_MAX, HELLO
from benchmarks.systems.nats import NatsCluster
from benchmarks.systems.pipelined_client import READ_BYTES, SILENCE_S_MAX
from lanyinglog.format.batch import encode_batch, encode_in_parts
from lanyinglog.format.conditions import Condition, encode_conditions
from lanyinglog.format.tables import table_topic
from lanyinglog.wire.codec import to_frame
from lanyinglog.wire.frames import Frame, FrameDecoder
from lanyinglog.wire.replies import Error
from lanyinglog.wire.requests import Publish, encode_publish

Write = Callable[[str, int | None], Awaitable[int]]
Connect = Callable[[], AbstractAsyncContextManager[Write]]
PUT, PUBLISH, RAW_PUT = "put", "publish", "raw put"
"""The kinds of clients. A raw one sends the protocol's bytes, and the others use a client library."""
_EXPECTED = "Nats-Expected-Last-Subject-Sequence"
_WRONG_SEQUENCE = (10071, 10164)
_TXN = "/etcdserverpb.KV/Txn"
_MOD_REVISION = 2


class Refused(BenchmarkError):
    """A condition did not hold."""


# ------------------------------------------------------------------------------------------------------- lanyinglog
class LanyingStore(LanyingCluster):
    kinds = (PUT, PUBLISH, RAW_PUT)
    description = f"lanyinglog {lanyinglog.__version__}, its Python client; fdatasync on a majority of 3"

    @staticmethod
    def missing() -> list[str]:
        return []

    def connector(self, kind: str) -> Connect:
        port = self._leader_port()
        return partial(_lanying_raw, port) if kind == RAW_PUT else partial(_lanying_library, port, kind)


@asynccontextmanager
async def _lanying_library(port: int, kind: str) -> AsyncIterator[Write]:
    async with lanyinglog.connect(f"127.0.0.1:{port}") as client:
        table = client.table(TABLE)

        async def write(key: str, seq: int | None) -> int:
            try:
                if seq is None and kind == PUT:
                    return (await table.put(key, PAYLOAD)).seq
                if seq is None:
                    return (await client.publish(key, PAYLOAD)).seq
                if kind == PUT:
                    return (await table.put(key, PAYLOAD, if_seq=seq)).seq
                return (await client.publish(key, PAYLOAD, if_last_seq=seq)).seq
            except lanyinglog.Conflict as conflict:
                raise Refused(str(conflict)) from conflict

        yield write


@asynccontextmanager
async def _lanying_raw(port: int) -> AsyncIterator[Write]:
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    decoder, topic = FrameDecoder(frame_bytes_max=FRAME_BYTES_MAX), table_topic(TABLE)
    producer, numbers = secrets.token_bytes(16), count(1)

    async def ask(request: bytes) -> Frame:
        writer.write(request)
        while (frame := decoder.next_frame()) is None:
            if not (received := await reader.read(READ_BYTES)):
                raise BenchmarkError("the node closed the connection")
            decoder.feed(received)
        if frame.kind == Error.KIND:
            is_conflict = frame.header["code"] == lanyinglog.Conflict.code
            raise (Refused if is_conflict else BenchmarkError)(frame.header["message"])
        return frame

    async def write(key: str, seq: int | None) -> int:
        number, run = next(numbers), encode_in_parts(topic, [PAYLOAD], [key.encode()])
        conditions = b"" if seq is None else encode_conditions([Condition(TABLE, key, seq)])
        batch = encode_batch(producer, number, [run], conditions=conditions)
        return int((await ask(encode_publish(number, Publish(batch)))).header["first_seq"])

    with closing(writer):
        await ask(to_frame(HELLO, 0))
        yield write


# -------------------------------------------------------------------------------------------------------- JetStream
class NatsStore(NatsCluster):
    """A key-value bucket, and a stream with a subject for each topic."""

    kinds = (PUT, PUBLISH, RAW_PUT)

    def __init__(self, group: ProcessGroup) -> None:
        super().__init__(group, "always")
        version = program_version("nats-server", "--version")
        self.description = f"{version}, nats-py; 3 replicas in files, with sync_interval: always"

    @staticmethod
    def missing() -> list[str]:
        missing = [] if importlib.util.find_spec("nats") else ["nats-py (pip install nats-py)"]
        version = program_version("nats-server", "--version") if find_program("nats-server") else ""
        if [int(number) for number in re.findall(r"\d+", version)[:2]] < [2, 10]:
            missing.append("nats-server 2.10 or newer, which can sync each write (https://nats.io/download)")
        return missing

    def _has_stream(self) -> bool:
        return asyncio.run(self._create_streams())

    async def _create_streams(self) -> bool:
        import nats

        async def ignore(_: Exception) -> None:
            """The library would print each attempt to connect to a server that is still starting."""

        try:
            async with await nats.connect(self.urls, error_cb=ignore) as client:
                for config in (nats_raw.STREAM_CONFIG, nats_raw.BUCKET_CONFIG):
                    api = f"$JS.API.STREAM.CREATE.{config['name']}"
                    if b'"error"' in (await client.request(api, json.dumps(config).encode(), timeout=2)).data:
                        return False
        except nats.errors.Error:
            return False
        return True

    def connector(self, kind: str) -> Connect:
        self._stream = nats_raw.STREAM if kind == PUBLISH else nats_raw.BUCKET_STREAM
        port = self.clients[self.leader()]
        return partial(_nats_raw, port) if kind == RAW_PUT else partial(_nats_library, port, kind)


@asynccontextmanager
async def _nats_library(port: int, kind: str) -> AsyncIterator[Write]:
    import nats
    from nats.js.errors import APIError, KeyWrongLastSequenceError

    async with await nats.connect(f"nats://127.0.0.1:{port}") as client:
        stream = client.jetstream(timeout=SILENCE_S_MAX)
        bucket = await stream.key_value(TABLE)

        async def write(key: str, seq: int | None) -> int:
            try:
                if kind == PUT:
                    return await (bucket.put(key, PAYLOAD) if seq is None else bucket.update(key, PAYLOAD, last=seq))
                return (await stream.publish(key, PAYLOAD, headers=None if seq is None else {_EXPECTED: str(seq)})).seq
            except APIError as error:
                is_conflict = isinstance(error, KeyWrongLastSequenceError) or error.err_code in _WRONG_SEQUENCE
                raise (Refused if is_conflict else BenchmarkError)(str(error)) from error

        yield write


@asynccontextmanager
async def _nats_raw(port: int) -> AsyncIterator[Write]:
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    inbox = f"_INBOX.{secrets.token_hex(4)}"

    async def write(key: str, seq: int | None) -> int:
        start = f"$KV.{TABLE}.{key} {inbox}"
        if seq is None:
            head = f"PUB {start} {len(PAYLOAD)}\r\n"
        else:
            headers = f"NATS/1.0\r\n{_EXPECTED}: {seq}\r\n\r\n"
            head = f"HPUB {start} {len(headers)} {len(headers) + len(PAYLOAD)}\r\n{headers}"
        writer.write(head.encode() + PAYLOAD + b"\r\n")
        received = await reader.readuntil(b"}\r\n")
        if b"PING\r\n" in received:
            writer.write(b"PONG\r\n")
        reply = json.loads(received.splitlines()[-1])
        if error := reply.get("error"):
            raise (Refused if error.get("err_code") in _WRONG_SEQUENCE else BenchmarkError)(error["description"])
        return int(reply["seq"])

    with closing(writer):
        writer.write(nats_raw.greeting(f"SUB {inbox} 1".encode(), b"PING"))
        await reader.readuntil(b"PONG\r\n")
        yield write


# ------------------------------------------------------------------------------------------------------------- etcd
class EtcdStore(etcd.EtcdCluster):
    """A conditional put is a transaction that compares the key's ``mod_revision``."""

    kinds = (PUT,)

    def __init__(self, group: ProcessGroup) -> None:
        super().__init__(group)
        self.description = f"{etcd.Etcd().version()}, grpcio; fdatasync on a majority of 3"

    @staticmethod
    def missing() -> list[str]:
        return etcd.Etcd().missing()

    def connector(self, kind: str) -> Connect:
        self.group.wait(lambda: any(map(_leads, self._clients)), what="a leader of etcd")
        return partial(_etcd_grpc, max(self._clients, key=_leads))


def _leads(port: int) -> bool:
    with urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics", timeout=SILENCE_S_MAX) as answer:
        return b"\netcd_server_is_leader 1\n" in answer.read()


@asynccontextmanager
async def _etcd_grpc(port: int) -> AsyncIterator[Write]:
    import grpc

    own_connection = [("grpc.use_local_subchannel_pool", 1)]
    async with grpc.aio.insecure_channel(f"127.0.0.1:{port}", own_connection) as channel:
        put, transact = channel.unary_unary(etcd.PUT), channel.unary_unary(_TXN)

        async def write(key: str, seq: int | None) -> int:
            request = etcd.encode((1, key.encode()), (2, PAYLOAD))
            if seq is None:
                reply = dict(etcd.decode(await put(request)))
            else:
                compare = etcd.encode((2, _MOD_REVISION), (3, key.encode()), (6, seq))
                on_success = etcd.encode((2, request))
                reply = dict(etcd.decode(await transact(etcd.encode((1, compare), (2, on_success)))))
                if not reply.get(2):  # succeeded
                    raise Refused(f"{key} does not have revision {seq}")
            return int(dict(etcd.decode(bytes(reply[1])))[3])  # the header's revision

        yield write


Store = LanyingStore | NatsStore | EtcdStore
