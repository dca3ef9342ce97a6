"""Stores the messages of all MQTT connections of a process in the logs other than ``main``.

Each log has a queue and one batch in flight, which the process's own client retries through elections. Messages that
arrive meanwhile share the next batch. They are stored even if their connection has ended, as QoS 0 needs.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass, field

import structlog
import trio

from lanyinglog.errors import BadRequest, Busy, LanyingError, NotSent, StorageFull
from lanyinglog.log.interfaces import ReadableLog
from lanyinglog.log.mqtt.log import SessionLog
from lanyinglog.mqtt.protocol.host import RoutedOwner, RoutedPublish
from lanyinglog.session.internal_client import InternalClient

BATCH_MESSAGES_MAX, BATCH_BYTES_MAX = 1_024, 256 << 10
"""A batch takes no more than this, or one message."""
QUEUED_BYTES_MAX = 64 << 20
"""Of one log. Beyond it messages are refused, which takes many clients, because each stops reading at 1 MiB."""
STORE_S_MAX = 10.0
"""How long a batch is retried. Then the clients whose messages wait for that log are disconnected."""
_OBJECT_BYTES = 400

log = structlog.get_logger()


@dataclass(slots=True)
class _LogQueue:
    publishes: deque[RoutedPublish] = field(default_factory=deque)
    bytes: int = 0
    emptied: trio.Event = field(default_factory=trio.Event)

    def take(self) -> list[RoutedPublish]:
        """Removes and returns the publishes of the next batch."""
        batch: list[RoutedPublish] = []
        size = 0
        while self.publishes and len(batch) < BATCH_MESSAGES_MAX:
            if batch and size + self.publishes[0].message.size > BATCH_BYTES_MAX:
                break
            batch.append(self.publishes.popleft())
            size += batch[-1].message.size
        self.bytes -= size + _OBJECT_BYTES * len(batch)
        return batch


class RoutedWriter:
    """Stores a process's MQTT messages in the logs other than ``main``, in batches. Its tasks run in ``nursery``, one
    for each log that has messages waiting.

    It stores nothing while the process is cut off from ``main``, because the clients may have gone on elsewhere.
    """

    def __init__(self, nursery: trio.Nursery, client: InternalClient, sessions: SessionLog, main: ReadableLog) -> None:
        self._nursery, self._client, self._sessions, self._main = nursery, client, sessions, main
        self._queues: dict[str, _LogQueue] = {}

    def submit(self, name: str, publish: RoutedPublish) -> None:
        """Queues ``publish`` for the log ``name``. Raises `Busy`."""
        queue = self._queues.get(name)
        if queue is None:
            queue = self._queues[name] = _LogQueue()
            self._nursery.start_soon(self._write, name, queue)
        elif queue.bytes >= QUEUED_BYTES_MAX:
            raise Busy(f"{queue.bytes} bytes of MQTT messages are waiting for the log {name}")
        queue.publishes.append(publish)
        queue.bytes += publish.message.size + _OBJECT_BYTES

    async def wait_idle(self) -> None:
        while self._queues:
            await next(iter(self._queues.values())).emptied.wait()

    async def _write(self, name: str, queue: _LogQueue) -> None:
        while batch := queue.take():
            wanted = [publish for publish in batch if not publish.owner.has_failed]
            if len(wanted) < len(batch):
                _settle(
                    [publish for publish in batch if publish.owner.has_failed], NotSent("an earlier message has failed")
                )
            error = await self._store(name, wanted) if wanted else None
            _settle(wanted, error)
            if error is not None and not isinstance(error, Busy | StorageFull | BadRequest):
                while waiting := queue.take():  # or each batch would wait for the log as long again
                    _settle(waiting, NotSent(f"the log {name} takes no messages: {error.message}"))
        del self._queues[name]
        queue.emptied.set()

    async def _store(self, name: str, batch: Sequence[RoutedPublish]) -> LanyingError | None:
        if any(publish.follows_outbox for publish in batch) and (route := self._main.routes.get(name)) is not None:
            with trio.move_on_after(STORE_S_MAX) as limit:
                await self._sessions.wait_forwarded(route.id)
            if limit.cancelled_caught:
                return NotSent(f"earlier messages still wait for the log {name}")
        if self._sessions.cut_off:
            return NotSent("this server has lost contact with the leader")
        try:
            client = await self._client.get()
            await client.publish_batch([publish.message[:4] for publish in batch], timeout=STORE_S_MAX)
        except LanyingError as error:
            return error
        except Exception as error:  # a bug here must not stop the node
            log.error("mqtt_failed", why=repr(error), exc_info=error)
            return LanyingError("internal error; see the server's log")
        return None


def _settle(batch: Sequence[RoutedPublish], error: LanyingError | None) -> None:
    by_owner: dict[RoutedOwner, list[RoutedPublish]] = {}
    for publish in batch:
        by_owner.setdefault(publish.owner, []).append(publish)
    for owner, publishes in by_owner.items():
        try:
            for publish in publishes:
                owner.settle(publish, error)
            owner.proceed()
        except Exception as bug:  # it must not stop the node, or keep other clients from their results
            log.error("mqtt_failed", why=repr(bug), exc_info=bug)
