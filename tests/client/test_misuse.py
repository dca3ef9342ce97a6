"""A newcomer's mistakes: each ends at once, with a sentence that says what to write instead."""

from __future__ import annotations

import asyncio
import subprocess
import sys
import textwrap
import threading
from typing import Any

import anyio
import pytest
from client.loopback import PATIENT, Loopback

import lanyinglog
import lanyinglog.sync

BOTH = {
    "publish(b'a.b', b'x')": "a topic must be text like 'orders.eu', not b'a.b'",
    "publish(None, b'x')": "a topic must be text like 'orders.eu', not None",
    "publish(['a'], b'x')": "a topic must be text like 'orders.eu', not ['a']",
    "publish('a.*', b'x')": "topic 'a.*' has the wildcard '*', which only filters may have",
    "publish('t', None)": "payload must be bytes, text, a dict, a list or a model, not NoneType",
    "publish('t', {'a': {1}})": "payload can't be encoded as JSON: Object of type set is not JSON serializable",
    "publish('t', b'x', key=42)": "key must be bytes or text, not int: write for example str(key)",
    "publish('t', b'x', headers={'a': 1})": "headers must map text to text, and 'a' has 1: write str(...)",
    "publish('t', b'x', headers='a=b')": "headers must be a dict of text, like {'unit': 'C'}, not 'a=b'",
    "publish('t', b'x', timeout='5')": "timeout must be a positive number of seconds, not '5'",
    "publish_many('t', b'abc')": "payloads must be a list of payloads, not b'abc'",
    "publish_many('t', None)": "payloads must be a list of payloads, not None",
    "publish_many('t', [5])": "payload must be bytes, text, a dict, a list or a model, not int",
    "publish_batch([b'a'])": "a message of a batch must be (topic, payload[, key[, headers]]), not b'a'",
    "publish_batch(('t', b'x'))": "a message of a batch must be (topic, payload[, key[, headers]]), not 't'",
    "publish_once('n', [5])": "a message of a batch must be (topic, payload[, key[, headers]]), not 5",
    "publish_once('', [('t', b'x')])": "name is empty: give each batch a unique one, like 'import-7'",
    "topics(b'x')": "a filter must be text like 'orders.*', not b'x'",
}
"""Calls, of an open client -> what they raise. They are the same for both clients."""
MADE = {
    "subscribe(b't')": "a filter must be text like 'orders.*', not b't'",
    "subscribe(None)": "a filter must be text like 'orders.*', not None",
    "subscribe('t', start='last')": "a position, -50 for the last 50 (10000 at most), or a seq from 1 on, not 'last'",
    "subscribe('t', until='now')": "until must be 'last', a datetime or a seq from 0 on, not 'now'",
    "publisher(compression='gzip')": "compression must be 'zstd', 'lz4' or None, not 'gzip'",
    "publisher(batch_messages=1e3)": "batch_messages must be 1 to 65536, not 1000.0",
    "publisher(on_ack=5)": "on_ack must be an ordinary function, not 5",
}
"""The same for calls that wait for nothing."""
ASYNC = {
    "list(client.subscribe('t', until='last'))": "write `async with client.subscribe(...) as messages:`",
    "await anext(client.subscribe('t', until='last'))": "write `async with client.subscribe(...) as messages:`",
    "await client.subscribe('t')": "write `async with client.subscribe(...) as messages:`",
    "with client.subscribe('t') as messages: pass": "write `async with client.subscribe(...) as messages:`",
    "client.subscribe('t').next_seq": "write `async with client.subscribe(...) as messages:`",
    "client.batch().add('t', b'x')": "write `async with client.batch() as batch: batch.add(...)`",
    "with client.batch() as batch: pass": "write `async with client.batch() as batch: batch.add(...)`",
    "await client.publisher().send('t', b'x')": "use it inside its `with`, or `async with`",
    "await lanyinglog.connect(server).publish('t', b'x')": "write `async with lanyinglog.connect(...) as client:`",
    "await lanyinglog.connect(server)": "write `async with lanyinglog.connect(...) as client:`",
    "with lanyinglog.connect(server) as client: pass": "write `async with lanyinglog.connect(...) as client:`",
    "lanyinglog.Client(server)": "write `async with lanyinglog.connect(...) as client:`",
    "async with client: pass": "a client can be entered only once: create another with lanyinglog.connect()",
    """
    async with client.publisher() as publisher:
        print((await publisher.send("t", b"x")).seq)
    """: "a pending publish has no 'seq' yet: write `ack = await pending`",
    """
    async with client.subscribe("t") as messages: pass
    await anext(messages)
    """: "the subscription is closed: to resume, start another at its place",
    """
    async with client.subscribe("t") as messages: pass
    async with messages: pass
    """: "a subscription can be entered only once: create another with client.subscribe()",
    """
    async def told(ack): pass
    client.publisher(on_ack=told)
    """: "on_ack must be an ordinary function",
}
SYNC = {
    "list(client.subscribe('t', until='last'))": "write `with client.subscribe(...) as messages:`",
    "client.subscribe('t').next_seq": "write `with client.subscribe(...) as messages:`",
    "client.batch().add('t', b'x')": "write `with client.batch() as batch: batch.add(...)`",
    "client.publisher().send('t', b'x')": "use it inside its `with`, or `async with`",
    """
    with client.publisher() as publisher:
        print(publisher.send("t", b"x").seq)
    """: "a pending publish has no 'seq' yet: write `ack = pending.wait()`",
    """
    client.close()
    client.publish("t", b"x")
    """: "the client is closed",
    """
    with client.publisher(on_ack=lambda ack: client.topics()) as publisher:
        publisher.send("t", b"x")
    """: "such as on_ack or a finalizer, may not wait for that client: use another thread",
}
SERVERS = {
    7420: "servers must be a string like '127.0.0.1:7420', or a list, not 7420",
    None: "servers must be a string like '127.0.0.1:7420', or a list, not None",
    b"h:1": "servers must be a string like '127.0.0.1:7420', or a list, not b'h:1'",
    "http://h:1": "servers must be host:port with a port of at most 65535, not 'http://h:1'",
}


def run_async(code: str, server: str) -> None:
    names: dict[str, Any] = {"lanyinglog": lanyinglog, "server": server}
    exec(f"async def newcomer(client):\n{textwrap.indent(textwrap.dedent(code), '    ')}", names)

    async def main() -> None:
        with anyio.fail_after(60):
            async with lanyinglog.connect(server, timing=PATIENT) as client:
                await names["newcomer"](client)

    anyio.run(main)


def run_sync(code: str, server: str) -> None:
    with lanyinglog.sync.connect(server, timing=PATIENT) as client:
        exec(textwrap.dedent(code), {"client": client})


def raised(run: Any, code: str, cluster: Loopback) -> str:
    with pytest.raises((lanyinglog.LanyingError, TypeError, AttributeError)) as caught:
        run(code, cluster.servers[0])
    return str(caught.value)


@pytest.mark.parametrize("code", [*BOTH, *MADE, *ASYNC])
def test_the_async_client_says_what_to_write(cluster: Loopback, code: str) -> None:
    sentence = (BOTH | MADE | ASYNC)[code]
    whole = f"await client.{code}" if code in BOTH else f"client.{code}" if code in MADE else code
    assert sentence in raised(run_async, whole, cluster)


@pytest.mark.parametrize("code", [*BOTH, *MADE, *SYNC])
def test_the_blocking_client_says_what_to_write(cluster: Loopback, code: str) -> None:
    sentence = (BOTH | MADE | SYNC)[code]
    assert sentence in raised(run_sync, code if code in SYNC else f"client.{code}", cluster)


@pytest.mark.parametrize("servers", SERVERS)
@pytest.mark.parametrize("connect", [lanyinglog.connect, lanyinglog.sync.connect], ids=["async", "blocking"])
def test_an_address_that_is_none_is_told_how_it_looks(connect: Any, servers: Any) -> None:
    with pytest.raises(lanyinglog.LanyingError) as caught:
        connect(servers)
    assert str(caught.value) == SERVERS[servers]


def test_an_except_clause_finds_each_error_in_the_package() -> None:
    """Python looks at the clause only when something has failed already."""
    from lanyinglog import NotSent

    assert NotSent is lanyinglog.errors.NotSent and lanyinglog.Trimmed is lanyinglog.errors.Trimmed


def test_what_else_a_client_can_not_use_is_named() -> None:
    for connect in (lanyinglog.connect, lanyinglog.sync.connect):
        with pytest.raises(lanyinglog.LanyingError, match=r"connect\('log1:7420'\), not connect\('h', 7420\)"):
            connect("h", 7420)  # type: ignore[arg-type]
    with pytest.raises(lanyinglog.LanyingError, match=r"servers must be a string like .*, not {'h': 7420}"):
        lanyinglog.connect({"h": 7420})  # type: ignore[arg-type]

    async def callback(rewound: lanyinglog.errors.Rewound) -> None:
        pass

    with pytest.raises(lanyinglog.LanyingError, match="on_rewind must be an ordinary function"):
        lanyinglog.connect(on_rewind=callback)  # type: ignore[arg-type]
    with pytest.raises(lanyinglog.LanyingError, match=r"tls must be an ssl[.]SSLContext, not 'ca.pem'"):
        lanyinglog.connect(tls="ca.pem")  # type: ignore[arg-type]
    with pytest.raises(lanyinglog.LanyingError, match="log must be the name of a log, like 'main', not None"):
        lanyinglog.connect(log=None)  # type: ignore[arg-type]


def test_a_forgotten_await_is_pythons_to_tell(cluster: Loopback) -> None:
    with pytest.warns(RuntimeWarning, match=r"'Client.publish' was never awaited"):
        run_async("client.publish('t', b'x')", cluster.servers[0])


def test_a_closed_client_answers_nothing(cluster: Loopback) -> None:
    async def main() -> None:
        async with lanyinglog.connect(cluster.servers) as client:
            pass
        calls: list[Any] = [client.topics, client.status, lambda: client.publish("t", b"x"), client.log_info]
        for call in calls:
            with pytest.raises(lanyinglog.LanyingError, match="the client is closed: use it inside its block"):
                await call()
        for make in (client.publisher, client.subscribe):
            with pytest.raises(lanyinglog.LanyingError, match="the client is closed: use it inside its block"):
                make()

    anyio.run(main)


def test_a_client_belongs_to_the_event_loop_of_its_block(cluster: Loopback) -> None:
    client = lanyinglog.connect(cluster.servers)

    async def publish() -> None:
        with pytest.raises(lanyinglog.NotSent, match="belongs to the event loop in which it was opened"):
            await client.publish("t", b"x")

    async def main() -> None:
        await client.__aenter__()
        await anyio.to_thread.run_sync(asyncio.run, publish())  # while the first loop runs

    asyncio.run(main())
    asyncio.run(publish())  # after its end


def test_a_blocking_client_reopens_after_a_fork_but_its_publisher_does_not(cluster: Loopback) -> None:
    code = f"""
import os, lanyinglog.sync
connect = lambda: lanyinglog.sync.connect({cluster.servers[0]!r})
with connect() as client:
    subscription = client.subscribe("t").__enter__()
    publisher = client.publisher().__enter__()
    if os.fork():
        _, status = os.wait()
        print(status, client.publish("t", b"parent").seq)
    else:
        try:
            publisher.send("t", b"child")
        except lanyinglog.NotSent as error:
            print(error)
        print(client.publish("t", b"child").seq, flush=True)
"""
    python = [sys.executable, "-Wignore:This process:DeprecationWarning"]  # 3.12 warns of any fork beside a thread
    done = subprocess.run([*python, "-c", code], capture_output=True, text=True, timeout=60, check=True)
    wording = "this belongs to the process that created it: get another from the client after the fork"
    assert (done.stdout.splitlines(), done.stderr) == ([wording, "1", "0 2"], "")


def test_the_blocking_client_needs_no_async(cluster: Loopback) -> None:
    async def main(client: Any) -> None:
        async with client:
            pass

    wording = "this is the blocking client: omit `async` and `await`"
    with lanyinglog.sync.connect(cluster.servers) as client, pytest.raises(TypeError, match=wording):
        anyio.run(main, client)


def test_the_blocking_client_warns_whoever_calls_it_in_an_event_loop(cluster: Loopback, backend: str) -> None:
    with lanyinglog.sync.connect(cluster.servers) as client:

        async def main() -> None:
            client.publish("t", b"x")

        with pytest.warns(RuntimeWarning, match=r"block this event loop.*use lanyinglog.connect\(\) here") as warned:
            anyio.run(main, backend=backend)
        assert warned[0].filename == __file__


def test_a_blocking_subscription_belongs_to_one_thread(cluster: Loopback) -> None:
    ends: list[str] = []
    begun = threading.Barrier(3)

    def read(messages: lanyinglog.sync.Subscription) -> None:
        begun.wait()
        try:
            next(messages)
        except lanyinglog.LanyingError as error:
            ends.append(str(error))
            client.publish("t", b"for the other one")

    with lanyinglog.sync.connect(cluster.servers) as client, client.subscribe("t") as messages:
        threads = [threading.Thread(target=read, args=(messages,)) for _ in range(2)]
        for thread in threads:
            thread.start()
        begun.wait()
        for thread in threads:
            thread.join(60)
    assert ends == ["a subscription belongs to one thread at a time: give each its own client.subscribe()"]
