"""Forwards the messages in the outbox of ``main`` (`machine.mqtt.outbox`) to their logs. It runs on the leader.

Each log has a task and one batch in flight, so a log that is down holds up no other. The producer and number of a batch
follow from the replicated state. A leader that repeats the batch of its predecessor may have more messages to put into
it, and learns from the acknowledgement how many the log has stored.
"""

from __future__ import annotations

import hashlib
from collections.abc import Awaitable, Callable
from contextlib import suppress

import structlog
import trio

from lanyinglog.errors import BatchOutOfOrder, LanyingError, Lost, ProducerUnknown
from lanyinglog.format.batch import Message, decode_run, encode_in_parts
from lanyinglog.format.levels import DELETIONS_SINCE
from lanyinglog.format.mqtt_sessions import OUTBOX_HEADER, outbox_topic
from lanyinglog.format.routes import LogRoute
from lanyinglog.log.service import LogService
from lanyinglog.log_throttle import LogLimiter
from lanyinglog.machine.commands import KIND_MQTT_DUTY
from lanyinglog.machine.mqtt.commands import encode_duty
from lanyinglog.machine.mqtt.outbox import OutboxProgress
from lanyinglog.session.internal_client import InternalClient

BATCH_MESSAGES_MAX, BATCH_BYTES_MAX = 1_024, 256 << 10
"""A batch takes no more than this, or one message. A later release must not lower them: a repeated batch has to cover
the original.
"""
STORE_S_MAX = 5.0
RETRY_S = 0.5

_log = structlog.get_logger()


class Forwarder:
    """Forwards the outbox's messages to their logs during one term of leadership. ``wait_duty`` returns when the outbox
    may have new messages.
    """

    def __init__(self, service: LogService, client: InternalClient, wait_duty: Callable[[], Awaitable[None]]) -> None:
        self._mqtt, self._reader, self._proposer = service.mqtt, service.reader, service.proposer
        self._client, self._wait_duty = client, wait_duty
        self._log_limiter = LogLimiter()

    async def run(self, route: LogRoute) -> None:
        """Forwards the messages of one log until cancelled."""
        is_current = False
        while True:
            if not self._mqtt.sessions.outbox.of(route.id).is_waiting:
                await self._wait_duty()
                continue
            try:
                if not is_current:  # or it could lack messages that its predecessor has put into the same batch
                    await self._proposer.newest_seq()
                    is_current = True
                await self._forward(route, self._mqtt.sessions.outbox.of(route.id))
            except LanyingError as error:
                if count := self._log_limiter.due(trio.current_time()):
                    _log.warning("mqtt_outbox_waits", to=route.name, why=error.message, count=count)
                await trio.sleep(RETRY_S)

    async def _forward(self, route: LogRoute, progress: OutboxProgress) -> None:
        messages = await self._next_batch(route, progress)
        through, is_new_producer = progress.last_seq, True  # if they were purged
        if messages:
            # A restore of ``main`` takes the numbers back, so it must change the producer.
            name = f"mqtt outbox {route.id} {[era.id for era in self._reader.lineage[-1:]]} {progress.since}"
            producer, runs = hashlib.sha256(name.encode()).digest()[:16], list(map(self._run_of, messages))
            try:
                stored = await self._client.store_numbered(
                    route.name, producer, progress.number + 1, runs, timeout=STORE_S_MAX
                )
            except (ProducerUnknown, BatchOutOfOrder):  # it has expired, or one of the logs was restored
                through = progress.forwarded
            else:
                through = messages[: stored.count][-1].seq if stored.count else progress.forwarded
                is_new_producer = not stored.count
        duty = encode_duty("forwarded", route.id, progress.since, progress.number, through, is_new_producer)
        with suppress(Lost):
            await self._proposer.commit(KIND_MQTT_DUTY, duty)

    def _run_of(self, copy: Message) -> bytes:
        """The run that is wrapped in ``copy``, with the header by which a deletion finds that copy again."""
        if self._reader.level < DELETIONS_SINCE:
            return copy.payload
        (message,) = decode_run(copy.payload, first_seq=0, timestamp=0)
        headers = {**message.headers, OUTBOX_HEADER: f"{copy.seq} {copy.timestamp}"}
        return b"".join(encode_in_parts(message.topic, [message.payload], [message.key], [headers]))

    async def _next_batch(self, route: LogRoute, progress: OutboxProgress) -> list[Message]:
        """The waiting messages that fit into a batch. Where the pages end has no effect on that."""
        batch: list[Message] = []
        after, size, filters = max(progress.forwarded, self._reader.first_seq - 1), 0, [outbox_topic(route.id)]
        while after < progress.last_seq:
            page = await self._reader.read(
                after=after, filters=filters, messages_max=BATCH_MESSAGES_MAX, bytes_max=BATCH_BYTES_MAX
            )
            for item in page.items:
                for message in decode_run(item.run, first_seq=item.first_seq, timestamp=item.timestamp):
                    if message.seq > after:
                        size += len(message.payload)
                        if batch and (size > BATCH_BYTES_MAX or len(batch) == BATCH_MESSAGES_MAX):
                            return batch
                        batch.append(message)
            after = page.through
        return batch
