"""The blocking client: it gives the same results, takes Ctrl-C and threads, and never hangs at its end."""

from __future__ import annotations

import asyncio
import inspect
import os
import signal
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from functools import partial
from types import FrameType, SimpleNamespace
from typing import Any

import pytest
import trio
from client.loopback import PATIENT, Loopback
from support.ports import dead_address

import lanyinglog
import lanyinglog.sync
from lanyinglog.client import blocking
from lanyinglog.client import client as twin
from lanyinglog.client.consumer import subscription
from lanyinglog.client.producer import accumulator, pipeline, publisher
from lanyinglog.client.producer import sender as sender_module
from lanyinglog.client.threads import portal, runners
from lanyinglog.errors import (
    BadTopic,
    ConfigError,
    LanyingError,
    NotSent,
    Outcome,
    OutcomeUnknown,
    TooManyTopics,
    Unavailable,
)


@pytest.fixture
def client(cluster: Loopback, backend: str) -> Iterator[lanyinglog.sync.Client]:
    with lanyinglog.sync.connect(cluster.servers, timing=PATIENT, timeout=60, backend=backend) as connected:
        yield connected


def test_what_is_published_comes_back_in_order(client: lanyinglog.sync.Client) -> None:
    one = client.publish("orders.eu", b"one", key=b"42", headers={"k": "v"})
    many = client.publish_many("orders.us", [b"two", b"three"])
    pair = client.publish_batch([("a", b"four"), ("b", b"five")])
    with client.batch() as batch:
        batch.add("a", b"six")
        batch.add("b", b"seven", key=b"k", headers={"h": "1"})
    with client.publisher() as sender:
        pending = sender.send("orders.eu", b"eight")
        sender.send_many("orders.eu", [b"nine", b"ten"])
        sender.flush()
        assert pending.done
    acks = [one, *many, *pair, *batch.acks, pending.wait()]
    with client.subscribe(">", until="last") as messages:
        seen = list(messages)
        assert messages.until == 10 and messages.next_seq == 11
    assert [m.payload for m in seen] == b"one two three four five six seven eight nine ten".split()
    assert [(ack.seq, ack.timestamp) for ack in acks] == [(m.seq, m.timestamp) for m in seen[:8]]
    assert (seen[0].key, seen[0].headers, seen[6].key, seen[6].headers) == (b"42", {"k": "v"}, b"k", {"h": "1"})
    assert (sender.acknowledged, sender.first_seq, sender.last_seq) == (3, 8, 10)
    assert [one.topic for one in client.topics("*")] == ["a", "b"]
    assert client.status()[0]["role"] == "leader"


def test_bulk_crosses_the_threads_in_both_directions(client: lanyinglog.sync.Client) -> None:
    lines = [b"line %06d" % index for index in range(50_000)]
    with client.publisher(batch_bytes=20_000, buffer_bytes=60_000, compression="zstd") as sender:
        for at in range(0, len(lines), 500):
            sender.send_many("t", lines[at : at + 500])
    with client.subscribe("t", until="last") as messages:
        assert [message.payload for batch in messages.batches() for message in batch] == lines


def test_iterating_by_message_and_by_batch_may_be_mixed(client: lanyinglog.sync.Client) -> None:
    client.publish_many("t", [b"%d" % index for index in range(10)])
    with client.subscribe("t", until="last") as messages:
        first = next(messages)
        assert messages.next_seq == 2
        for message in messages:
            assert message.seq == 2
            break
        rest = messages.next_batch()
        assert [first.seq, *[message.seq for message in rest]] == [1, *range(3, 11)]
        assert messages.next_batch() == []


@pytest.mark.parametrize("closes_client", [False, True])
def test_the_position_behind_a_block_is_before_what_was_not_returned(
    client: lanyinglog.sync.Client, closes_client: bool
) -> None:
    client.publish_many("t", [b"1", b"2", b"3"])
    with client.subscribe("t") as messages:
        assert next(messages).payload == b"1"
        if closes_client:
            client.close()
    messages.close()
    assert messages.next_seq == 2 and messages.place.startswith("2")


def test_a_wait_can_be_limited_and_loses_nothing(cluster: Loopback, client: lanyinglog.sync.Client) -> None:
    with client.subscribe("t", start="new") as messages:
        with pytest.raises(TimeoutError):
            messages.next_batch(timeout=0.05)
        client.publish("t", b"x")
        assert [message.payload for message in messages.next_batch(timeout=60)] == [b"x"]
    cluster.log.held = True
    with client.publisher() as sender:
        pending = sender.send("t", b"y")
        with pytest.raises(TimeoutError):
            pending.wait(timeout=0.05)
        cluster.do(cluster.log.release)
        assert pending.wait().seq == 2


def test_errors_come_through(cluster: Loopback, client: lanyinglog.sync.Client) -> None:
    with pytest.raises(BadTopic):
        client.publish("a b", b"")
    with pytest.raises(BadTopic):
        client.subscribe("a b")
    cluster.log.refusal = TooManyTopics("no room")
    with pytest.raises(TooManyTopics), client.publisher() as sender:
        sender.send("t", b"x")
    with pytest.raises(ConfigError):
        lanyinglog.sync.connect("no port:x")


def test_without_an_answer_the_outcome_is_unknown(
    blocking_in_virtual_time: None, cluster: Loopback, client: lanyinglog.sync.Client
) -> None:
    cluster.log.held = True
    with pytest.raises(OutcomeUnknown):
        client.publish("t", b"x", timeout=1.0)


def test_threads_may_share_a_client(client: lanyinglog.sync.Client) -> None:
    seqs: list[int] = []

    def work(index: int) -> None:
        for turn in range(20):
            seqs.append(client.publish("t", b"%d %d" % (index, turn)).seq)

    threads = [threading.Thread(target=work, args=(index,)) for index in range(8)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert sorted(seqs) == list(range(1, 161))


def test_threads_may_share_a_publisher(client: lanyinglog.sync.Client) -> None:
    with client.publisher(buffer_bytes=5_000, batch_bytes=1_000) as sender:

        def work(index: int) -> None:
            for turn in range(200):
                sender.send("t", b"%d %d" % (index, turn))

        threads = [threading.Thread(target=work, args=(index,)) for index in range(4)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
    with client.subscribe("t", until="last") as messages:
        seen = [message.payload.split() for message in messages]
    for index in range(4):
        assert [int(turn) for who, turn in seen if int(who) == index] == list(range(200))


# -------------------------------------------------------------------------------------------------------- Ctrl-C
WAITS: dict[str, Callable[[lanyinglog.sync.Client], object]] = {
    "publish": lambda client: client.publish("t", b"x"),
    "publisher": lambda client: _publisher(client),
    "pending": lambda client: client.publisher().__enter__().send("t", b"x").wait(),
    "subscribe": lambda client: next(client.subscribe("t", start="new").__enter__()),
}


def _publisher(client: lanyinglog.sync.Client) -> None:
    with client.publisher(buffer_bytes=1_000) as sender:
        while True:
            sender.send("t", bytes(100))


def press_ctrl_c() -> None:
    """Send a real signal, as a terminal does, because only that interrupts a wait in the system."""
    main = threading.main_thread().ident
    assert main is not None
    signal.pthread_kill(main, signal.SIGINT)


@pytest.mark.parametrize("wait", WAITS.values(), ids=WAITS)
def test_ctrl_c_ends_a_wait_at_once(
    cluster: Loopback, client: lanyinglog.sync.Client, wait: Callable[[lanyinglog.sync.Client], object]
) -> None:
    cluster.log.held = True
    timer = threading.Timer(0.2, press_ctrl_c)
    timer.start()
    with pytest.raises(KeyboardInterrupt):
        wait(client)
    timer.join()
    cluster.do(cluster.log.release)
    assert client.publish("u", b"the client goes on").seq >= 1


def test_ctrl_c_that_does_not_wake_the_main_thread_is_noticed_too(
    cluster: Loopback, client: lanyinglog.sync.Client
) -> None:
    """As when it comes just before the thread begins to wait. Here another thread gets the signal."""
    cluster.log.held = True
    timers = (
        threading.Timer(0.2, os.kill, (os.getpid(), signal.SIGINT)),
        threading.Timer(8.0, cluster.do, (cluster.log.release,)),
    )
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGINT})
    try:
        for timer in timers:
            timer.start()
        with pytest.raises(KeyboardInterrupt):
            client.publish("t", b"x")
        assert cluster.log.held, "it was noticed when the answer came"
    finally:
        signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGINT})
        for timer in timers:
            timer.cancel()
    cluster.do(cluster.log.release)


def test_an_interrupted_iteration_goes_on_without_a_gap(client: lanyinglog.sync.Client, monkeypatch: Any) -> None:
    seen: list[int] = []
    interrupts: list[int] = []
    inside = False
    call = client._loop.call

    def interruptible(*arguments: Any, **named: Any) -> Any:
        nonlocal inside
        inside = True
        try:
            return call(*arguments, **named)
        finally:
            inside = False

    def interrupt(number: int, frame: FrameType | None) -> None:
        # An interrupt elsewhere is the program's own business, and one in a finalizer would be swallowed.
        if inside and frame is not None and frame.f_code.co_filename in waiting:
            interrupts.append(number)
            raise KeyboardInterrupt

    # The files in which the client waits, and in which it wakes the loop.
    waiting = {portal.__file__, trio._core._entry_queue.__file__, asyncio.base_events.__file__}
    with client.subscribe("t", until=300) as messages:
        writer = threading.Thread(target=lambda: [client.publish("t", b"x") for _ in range(300)])
        monkeypatch.setattr(messages, "_loop", SimpleNamespace(call=interruptible))
        before = signal.signal(signal.SIGALRM, interrupt)
        writer.start()
        signal.setitimer(signal.ITIMER_REAL, 0.001, 0.003)
        try:
            while len(seen) < 300:
                try:
                    seen += [message.seq for message in messages.next_batch()]
                except KeyboardInterrupt:
                    continue
        finally:
            signal.setitimer(signal.ITIMER_REAL, 0)
            signal.signal(signal.SIGALRM, before)
            writer.join()
        monkeypatch.undo()
    assert seen == list(range(1, 301))
    assert interrupts


@pytest.mark.parametrize("payloads", [[b"x"], [b"x", b"y"]])
def test_a_publisher_that_was_interrupted_while_it_sent_goes_on(
    client: lanyinglog.sync.Client, payloads: list[bytes]
) -> None:
    """Python looks for signals where a function begins, and behind each call of one that is written in C."""
    files = {module.__file__ for module in (blocking, accumulator, pipeline, sender_module)}
    left = 0

    def interrupt(frame: FrameType, event: str, _: object) -> None:
        nonlocal left
        if event in ("call", "c_return") and frame.f_code.co_filename in files:
            left -= 1
            if left == 0:
                raise KeyboardInterrupt

    with client.publisher() as sender:
        for index in range(1, 1_000):
            left = index
            sys.setprofile(interrupt)
            try:
                sender.send_many("t", payloads)
            except KeyboardInterrupt:
                pass
            finally:
                sys.setprofile(None)
            assert sender.send("t", b"last").wait(timeout=60)
            if left > 0:
                break
    assert 20 < index < 999


# ----------------------------------------------------------------------------------------------------- the end
def test_closing_ends_waits_in_other_threads(cluster: Loopback, client: lanyinglog.sync.Client) -> None:
    ends: dict[str, type[Exception]] = {}
    cluster.log.held = True
    waiting = client.subscribe("t", start="new").__enter__()

    def wait(name: str, function: Callable[[], object]) -> None:
        try:
            function()
        except LanyingError as error:
            ends[name] = type(error)

    works: dict[str, Callable[[], object]] = {
        "publish": lambda: client.publish("t", b"x"),
        "subscribe": lambda: next(waiting),
    }
    threads = [threading.Thread(target=wait, args=work) for work in works.items()]
    for thread in threads:
        thread.start()
    assert cluster.submitted.acquire(timeout=60)
    client.close()
    for thread in threads:
        thread.join(timeout=60)
        assert not thread.is_alive()
    assert ends == {"publish": OutcomeUnknown, "subscribe": Unavailable}
    client.close()


def test_after_the_end_every_call_says_so(client: lanyinglog.sync.Client) -> None:
    sender = client.publisher().__enter__()
    messages = client.subscribe("t", start="new").__enter__()
    client.close()
    calls: list[Callable[[], object]] = [
        lambda: client.publish("t", b"x"),
        lambda: client.topics(),
        lambda: sender.send("t", b"x"),
        lambda: sender.send_many("t", [b"x"]),
        lambda: sender.flush(),
        lambda: next(messages),
    ]
    for call in calls:
        with pytest.raises(NotSent, match="closed"):
            call()


def test_closing_tells_a_publisher_that_what_it_sent_may_be_stored(
    cluster: Loopback, client: lanyinglog.sync.Client
) -> None:
    cluster.log.held = True
    sender = client.publisher().__enter__()
    pending = sender.send("t", b"x")
    ends: list[Exception] = []

    def leave() -> None:
        try:
            sender.__exit__(None, None, None)
        except LanyingError as error:
            ends.append(error)

    thread = threading.Thread(target=leave)
    thread.start()
    assert cluster.submitted.acquire(timeout=60)
    client.close()
    thread.join(timeout=60)
    assert [end.outcome for end in ends] == [Outcome.UNKNOWN]
    calls: list[Callable[[], object]] = [sender.flush, lambda: sender.__exit__(None, None, None), pending.wait]
    for call in calls:
        with pytest.raises(OutcomeUnknown):
            call()
    with pytest.raises(NotSent, match="closed"):
        sender.send("t", b"y")


def test_while_the_client_is_being_closed_what_was_sent_is_unknown(
    cluster: Loopback, client: lanyinglog.sync.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster.log.held = True
    sender = client.publisher().__enter__()
    pending = sender.send("t", b"x")
    with monkeypatch.context() as closing:
        closing.setattr(client._loop, "_open", False)
        for call in (sender.flush, pending.wait):
            with pytest.raises(OutcomeUnknown, match="the client is closed"):
                call()
    cluster.do(cluster.log.release)
    assert pending.wait().seq == 1


def test_a_client_closed_when_all_is_acknowledged_leaves_a_publisher_in_peace(client: lanyinglog.sync.Client) -> None:
    with client.publisher() as sender:
        sender.send("t", b"x").wait()
        client.close()
        sender.flush()


def test_a_client_closed_in_the_block_of_a_publisher_does_not_hide_what_ends_it(client: lanyinglog.sync.Client) -> None:
    with pytest.raises(ValueError, match="mine"), client.publisher():
        client.close()
        raise ValueError("mine")


def test_a_call_that_comes_over_when_the_loop_begins_none_any_more_is_told_so(backend: str) -> None:
    """The thread that made the call was paused after it saw that the client was open, and before it handed the call
    over."""
    loop = portal.LoopThread(backend)
    loop.close()
    late = portal._Call(trio.sleep, (0,))
    loop._runners.submit(partial(loop._begin, late))
    error, _ = late.outcome.get_nowait()
    assert isinstance(error, NotSent)


def test_a_batch_crosses_to_the_loop_once_and_starts_no_task(
    client: lanyinglog.sync.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    crossings, tasks = [], []
    schedule, run = portal.LoopThread._schedule, runners.Runners._run
    monkeypatch.setattr(portal.LoopThread, "_schedule", lambda *call: crossings.append(1) or schedule(*call))
    monkeypatch.setattr(runners.Runners, "_run", lambda self: tasks.append(1) or run(self))
    for _ in range(20):
        with client.batch() as batch:
            batch.add("orders", "tea")
    with pytest.raises(KeyError), client.batch() as abandoned:
        abandoned.add("orders", "coffee")
        raise KeyError
    assert (batch.acks[0].seq, len(crossings)) == (20, 20)
    assert len(tasks) == 2, "one runs the calls, and one stays free"


def test_no_call_waits_for_another_to_wake_a_loop_that_has_ended(backend: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Both threads saw that the client was open, and were then paused while it closed."""
    loop = portal.LoopThread(backend)
    loop.close()
    monkeypatch.setattr(portal, "wait_for", lambda outcome, _: outcome.get_nowait())
    for _ in range(2):
        with pytest.raises(NotSent, match="closed"):
            loop._wait(portal._TasklessCall(lambda deliver: pytest.fail("nothing may begin")))


def test_a_call_that_the_loop_took_and_never_ran_ends_with_it(backend: str, monkeypatch: pytest.MonkeyPatch) -> None:
    loop = portal.LoopThread(backend)
    taken = threading.Event()
    ends: list[object] = []

    def late() -> None:
        with pytest.raises(NotSent, match="closed") as caught:
            loop.call(trio.sleep, 0)
        ends.append(caught.value)

    with monkeypatch.context() as patched:
        patched.setattr(loop, "_soon", lambda *_: taken.set())
        thread = threading.Thread(target=late, daemon=True)
        thread.start()
        assert taken.wait(60)
    loop.close()
    thread.join(60)
    assert ends, "it waits for ever"


def test_an_exception_in_the_block_comes_out_as_it_is(client: lanyinglog.sync.Client) -> None:
    with pytest.raises(ValueError, match="mine"), client, client.publisher() as sender, client.subscribe("t"):
        sender.send("t", b"x")
        raise ValueError("mine")
    assert sender.acknowledged == 1


def test_a_program_may_end_without_closing(cluster: Loopback) -> None:
    code = (
        f"import lanyinglog; client = lanyinglog.sync.connect({cluster.servers[0]!r});"
        "print(client.publish('t', b'x').seq); client.subscribe('t').__enter__()"
    )
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, timeout=60, check=True)
    assert (done.stdout, done.stderr) == ("1\n", "")


def test_a_daemon_thread_that_reads_ends_with_python_without_a_traceback(cluster: Loopback) -> None:
    code = f"""
import threading, time, lanyinglog
client = lanyinglog.sync.connect({cluster.servers[0]!r})
threading.Thread(target=list, args=(client.subscribe().__enter__(),), daemon=True).start()
while not client._loop._calls:
    time.sleep(0.01)
"""
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, timeout=60, check=True)
    assert done.stderr == ""


def test_a_client_that_is_made_while_python_ends_tells_its_errors() -> None:
    code = f"""
import atexit
def tell_end():
    with lanyinglog.sync.connect({dead_address()!r}, timeout=0.1) as client:
        client.publish("ended", b"")
atexit.register(tell_end)  # the last one to run
import lanyinglog.sync
"""
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, timeout=60, check=False)
    assert "NotSent" in done.stderr


# ------------------------------------------------------------------------------------------------------ the twins
TWINS: dict[str, tuple[Any, Any, set[str]]] = {
    "connect": (twin.connect, lanyinglog.sync.connect, {"backend"}),
    **{
        f"Client.{name}": (getattr(twin.Client, name), getattr(lanyinglog.sync.Client, name), set())
        for name in ("publish", "publish_many", "publish_batch", "batch", "publisher", "subscribe", "topics", "status")
    },
    **{
        f"Publisher.{name}": (getattr(publisher.Publisher, name), getattr(lanyinglog.sync.Publisher, name), set())
        for name in ("send", "send_many", "flush")
    },
    "Subscription.next_batch": (
        subscription.Subscription.next_batch, lanyinglog.sync.Subscription.next_batch, {"timeout"}),
}  # fmt: skip


@pytest.mark.parametrize(("there", "here", "more"), TWINS.values(), ids=TWINS)
def test_both_twins_take_the_same_arguments(there: Any, here: Any, more: set[str]) -> None:
    expected = inspect.signature(there).parameters
    found = {name: one for name, one in inspect.signature(here).parameters.items() if name not in more}
    assert [(name, one.kind, one.default) for name, one in found.items()] == [
        (name, one.kind, one.default) for name, one in expected.items()
    ]


def test_importing_the_package_is_light_and_its_names_are_there() -> None:
    code = (
        "import sys, lanyinglog; heavy = {'anyio', 'trio', 'asyncio', 'zstandard', 'msgpack'} & set(sys.modules);"
        "assert not heavy, heavy; assert lanyinglog.sync.connect;"
        "assert all(hasattr(lanyinglog, name) for name in lanyinglog.__all__);"
        "assert set(lanyinglog.__all__) <= set(dir(lanyinglog)); assert not hasattr(lanyinglog, 'nothing')"
    )
    subprocess.run([sys.executable, "-c", code], timeout=60, check=True)
