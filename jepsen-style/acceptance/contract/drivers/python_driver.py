"""The driver of the Python clients: ``python_driver.py async``, or ``blocking``."""

from __future__ import annotations

import asyncio
import json
import queue
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import datetime
from functools import partial
from typing import Any

import lanyinglog
import lanyinglog.sync
from lanyinglog.errors import Outcome

NO_USER = "the Python client is for backends, and acts for no user"
LINGER_S = 20
"""So only a flush sends a publisher's message."""
DELAY_S = 3_600
TEXT_OF = {
    "subscriber": lambda message: message.text.partition(" ")[0],
    "worker": lambda job: job.text.partition(" ")[0],
    "watch": lambda row: row.key,
    "presence": lambda change: change.user,
}
_printing = threading.Lock()


def say(**line: object) -> None:
    with _printing:
        print(json.dumps(line, default=repr), flush=True)


def seconds_for(job: str) -> int:
    return sum(seconds for word, seconds in {"slow": 1, "failing": 2, "hung": 3_600}.items() if job.startswith(word))


def result_of(job: str) -> str:
    if job.startswith("failing"):
        raise ConnectionError("the bank does not answer")
    return job


def described(stored: Any) -> dict[str, object]:
    return {"seq": stored.first_seq, "duplicate": stored.duplicate}


def with_start(start_seq: int | None = None, start_at: str | None = None, **options: object) -> dict[str, object]:
    """Turns the fields of a request into the options of `subscribe` or `work`."""
    if start_seq is not None:
        options["start"] = start_seq
    if start_at is not None:
        options["start"] = datetime.fromisoformat(start_at)
    return options


def seq_of(outcome: Any) -> int | None:
    """The answer to ``finish``, from what a transaction has stored or raised."""
    if isinstance(outcome, Exception):
        raise outcome
    return outcome and outcome.first_seq


@contextmanager
def reporting(**line: object) -> Iterator[dict[str, object]]:
    """Says ``line`` when the block ends, with its error."""
    try:
        yield line
    except Exception as error:
        is_definite = getattr(error, "outcome", None) is Outcome.DEFINITE
        line["error"] = {"code": getattr(error, "code", None), "message": repr(error), "definite": is_definite}
    finally:
        say(**line)


class Instance:
    """The calls that are the same in both clients."""

    client: Any

    def __init__(self, user: str) -> None:
        self.user = user

    def publish(self, topic: str, text: str, options: dict[str, object] | None = None) -> Any:
        return self.client.publish(topic, text, **(options or {}))

    def update(self, table: str) -> Any:
        return self.client.table(table).update("count", lambda row: str(int(row.text if row else 0) + 1))

    def update_to(self, table: str, text: str | None) -> Any:
        return self.client.table(table).update("count", lambda row: text)

    def add_members(self, room: str, users: list[str]) -> Any:
        return self.client.rooms.add(room, users)

    def set_cap(self, category: str, cap: str) -> Any:
        return self.client.push.set_category(category, cap=cap)

    def set_quiet(self, category: str, **rules: str) -> Any:
        return self.client.push.set_category(category, **rules)

    def publish_at(self, topic: str, text: str, at: str) -> Any:
        return self.client.publish_later(topic, text, at=datetime.fromisoformat(at))

    def broadcast_at(self, audience: str, text: str, at: str) -> Any:
        return self.client.broadcasts.send(audience, text, at=datetime.fromisoformat(at))

    def replace_audience(self, audience: str, users: list[str] | str) -> Any:
        return self.client.audiences.add(audience, users, replace=True)

    def publish_price(self, topic: str, price: str) -> Any:
        return self.client.publish(topic, {"lines": [{"price": float(price)}]})

    def delete_message(self, topic: str, seq: int) -> Any:
        return self.client.delete_message(topic, seq)

    def count(self, topic: str, **limit: int) -> Any:
        return self.client.count(topic, **limit)

    def open(self, role: str, name: str, ack_timeout_s: int) -> Any:
        if role == "worker":
            return self.client.work(name, name, ack_timeout=ack_timeout_s)
        if role == "watch":
            return self.client.table(name).watch(on_reset=lambda: None)
        return self.client.presence(name) if role == "presence" else self.client.subscribe(name)

    def show(self, role: str, item: object) -> str:
        say(client=self.user, event="item", text=(text := TEXT_OF[role](item)))
        return text


class Async(Instance):
    async def connect(self, servers: list[str], token_file: str, timeout_s: int) -> None:
        opened, self._closing = asyncio.Event(), asyncio.Event()

        async def hold() -> None:
            async with lanyinglog.connect(servers, timeout=timeout_s) as self.client:
                opened.set()
                await self._closing.wait()

        self._holding = asyncio.create_task(hold())
        await opened.wait()

    async def follow(self, role: str, name: str, ack_timeout_s: int) -> None:
        async def read() -> None:
            with reporting(client=self.user, event="ended"):
                async with stream:
                    async for item in stream:
                        text = self.show(role, item)
                        if role == "worker":
                            async with stream.transaction(item) as result:
                                await asyncio.sleep(seconds_for(text))
                                result.publish(f"{name}.done", result_of(text))

        stream = self.open(role, name, ack_timeout_s)
        self._reading = asyncio.create_task(read())
        self._stop = stream.stop if role == "worker" else self._reading.cancel

    async def subscribe(self, name: str, **start: Any) -> None:
        async def read() -> None:
            with reporting(client=self.user, event="ended"):
                async with self.client.subscribe(name, **with_start(**start)) as messages:
                    async for message in messages:
                        self.show("subscriber", message)

        self._reading = asyncio.create_task(read())

    async def work(self, name: str, **options: Any) -> None:
        async def handle(jobs: Any, job: Any) -> None:
            try:
                async with jobs.transaction(job) as result:
                    text = self.show("worker", job)
                    fails, outcome = await self._endings.get()
                    if fails:
                        raise ConnectionError("the bank does not answer")
                    result.publish(f"{name}.done", text)
            except Exception as error:
                outcome.put_nowait(error)
                raise
            outcome.put_nowait(result.stored)

        async def run() -> None:
            with reporting(client=self.user, event="ended"):
                async with self.client.work(name, name, **with_start(**options)) as jobs:
                    await jobs.run(partial(handle, jobs))

        self._endings = asyncio.Queue()
        self._reading = asyncio.create_task(run())

    async def _end_job(self, *, fails: bool) -> Any:
        outcome = asyncio.Queue()
        self._endings.put_nowait((fails, outcome))
        return await outcome.get()

    async def finish(self) -> int | None:
        return seq_of(await self._end_job(fails=False))

    async def fail(self) -> None:
        await self._end_job(fails=True)

    async def publish_once(self, key: str, topic: str, text: str) -> dict[str, object]:
        return described(await self.client.publish_once(key, [(topic, text)]))

    async def notify_once(self, key: str, user: str, text: str) -> dict[str, object]:
        return described(await self.client.publish_once(key, [lanyinglog.notification(user, text)]))

    async def schedule_once(self, key: str, topic: str, text: str) -> Any:
        return (await self.client.publish_batch_later([(topic, text)], delay=DELAY_S, name=key)).text_id

    async def put_if_unchanged(self, table: str, text: str) -> None:
        row = await self.client.table(table).get("count", linearizable=True)
        await self.client.table(table).put("count", text, if_seq=row and row.seq)

    async def run_job(self, name: str) -> None:
        async def handle(job: Any) -> None:
            jobs.stop()
            text = self.show("worker", job)
            async with jobs.transaction(job) as result:
                result.publish(f"{name}.done", result_of(text))
            await self.client.publish(f"{name}.after", text)

        async with self.client.work(name, name) as jobs:
            await jobs.run(handle)

    async def fail_in_block(self, topic: str, text: str, message: str) -> None:
        async with self.client.publisher(linger=LINGER_S) as publisher:
            await publisher.send(topic, text)
            raise RuntimeError(message)

    async def subscribe_and_publish(self, topic: str, text: str) -> str:
        messages = self.client.subscribe(topic, start="new")
        await self.client.publish(topic, text)
        async with messages:
            return (await anext(messages)).text

    async def stop(self) -> None:
        self._stop()

    async def close(self) -> None:
        self._closing.set()
        await self._holding


class Blocking(Instance):
    def connect(self, servers: list[str], token_file: str, timeout_s: int) -> None:
        self.client = lanyinglog.sync.connect(servers, timeout=timeout_s)

    def follow(self, role: str, name: str, ack_timeout_s: int) -> None:
        stream, stopped = self.open(role, name, ack_timeout_s), threading.Event()

        def read() -> None:
            with reporting(client=self.user, event="ended"), stream:
                for item in stream if role in ("subscriber", "worker") else poll():
                    text = self.show(role, item)
                    if role == "worker":
                        with stream.transaction(item) as result:
                            time.sleep(seconds_for(text))
                            result.publish(f"{name}.done", result_of(text))

        def poll() -> Iterator[object]:
            while not stopped.is_set():
                with suppress(TimeoutError):
                    yield (stream.next_row if role == "watch" else stream.next_change)(timeout=0.5)

        self.stop = stream.stop if role == "worker" else stream.close if role == "subscriber" else stopped.set
        threading.Thread(target=read, daemon=True).start()

    def subscribe(self, name: str, **start: Any) -> None:
        def read() -> None:
            with (
                reporting(client=self.user, event="ended"),
                self.client.subscribe(name, **with_start(**start)) as messages,
            ):
                for message in messages:
                    self.show("subscriber", message)

        threading.Thread(target=read, daemon=True).start()

    def work(self, name: str, **options: Any) -> None:
        def handle(jobs: Any, job: Any) -> None:
            try:
                with jobs.transaction(job) as result:
                    text = self.show("worker", job)
                    fails, outcome = self._endings.get()
                    if fails:
                        raise ConnectionError("the bank does not answer")
                    result.publish(f"{name}.done", text)
            except Exception as error:
                outcome.put(error)
                raise
            outcome.put(result.stored)

        def run() -> None:
            with (
                reporting(client=self.user, event="ended"),
                self.client.work(name, name, **with_start(**options)) as jobs,
            ):
                for job in jobs:
                    with job:
                        handle(jobs, job)

        self._endings = queue.Queue()
        threading.Thread(target=run, daemon=True).start()

    def _end_job(self, *, fails: bool) -> Any:
        outcome = queue.Queue()
        self._endings.put((fails, outcome))
        return outcome.get()

    def finish(self) -> int | None:
        return seq_of(self._end_job(fails=False))

    def fail(self) -> None:
        self._end_job(fails=True)

    def publish_once(self, key: str, topic: str, text: str) -> dict[str, object]:
        return described(self.client.publish_once(key, [(topic, text)]))

    def notify_once(self, key: str, user: str, text: str) -> dict[str, object]:
        return described(self.client.publish_once(key, [lanyinglog.notification(user, text)]))

    def schedule_once(self, key: str, topic: str, text: str) -> Any:
        return self.client.publish_batch_later([(topic, text)], delay=DELAY_S, name=key).text_id

    def put_if_unchanged(self, table: str, text: str) -> None:
        row = self.client.table(table).get("count", linearizable=True)
        self.client.table(table).put("count", text, if_seq=row and row.seq)

    def run_job(self, name: str) -> None:
        with self.client.work(name, name) as jobs, next(jobs) as job:
            text = self.show("worker", job)
            with jobs.transaction(job) as result:
                result.publish(f"{name}.done", result_of(text))
            self.client.publish(f"{name}.after", text)

    def fail_in_block(self, topic: str, text: str, message: str) -> None:
        with self.client.publisher(linger=LINGER_S) as publisher:
            publisher.send(topic, text)
            raise RuntimeError(message)

    def subscribe_and_publish(self, topic: str, text: str) -> str:
        messages = self.client.subscribe(topic, start="new")
        self.client.publish(topic, text)
        with messages:
            return next(messages).text

    def close(self) -> None:
        self.client.close()


async def main(kind: type[Instance]) -> None:
    instances: dict[str, Instance] = {}
    tasks: set[asyncio.Task[None]] = set()

    def call(number: int, instance: Instance, op: str, arguments: dict[str, object]) -> None:
        with reporting(id=number) as answer:
            answer["result"] = getattr(instance, op)(**arguments)

    async def call_async(number: int, instance: Instance, op: str, arguments: dict[str, object]) -> None:
        with reporting(id=number) as answer:
            answer["result"] = await getattr(instance, op)(**arguments)

    lacks = {"inbox": NO_USER, "device": NO_USER}
    say(version=6, transport="tcp", tokens=False, starts_at_times=["subscriber", "worker"], lacks=lacks)
    while text := await asyncio.to_thread(sys.stdin.readline):
        line = json.loads(text)
        user = line.pop("client")
        request = line.pop("id"), instances.setdefault(user, kind(user)), line.pop("op"), line
        if kind is Async:
            tasks.add(asyncio.create_task(call_async(*request)))
        else:
            threading.Thread(target=call, args=request, daemon=True).start()


if __name__ == "__main__":
    asyncio.run(main({"async": Async, "blocking": Blocking}[sys.argv[1]]))
