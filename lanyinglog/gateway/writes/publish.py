"""Publishing over HTTP: a raw payload, or JSON as a single message, an atomic batch or an NDJSON stream.

Requests and responses use the JSON of ``publish --json`` and ``subscribe --format json`` (`format.json_lines`).
"""

from __future__ import annotations

import re
import time
from collections import Counter, deque
from collections.abc import Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext, suppress
from dataclasses import replace
from datetime import datetime
from functools import partial
from http import HTTPStatus
from itertools import groupby
from operator import attrgetter, itemgetter
from typing import Any

import trio

from lanyinglog.access.rejections import NoToken
from lanyinglog.access.writes import check_write
from lanyinglog.client.client import Client
from lanyinglog.client.conditions import RelayedCondition
from lanyinglog.client.delayed import When
from lanyinglog.client.producer.publisher import Publisher
from lanyinglog.errors import BadBatch, BadRequest, BadTopic, Conflict, Forbidden, LanyingError, NoLeader, Outcome
from lanyinglog.format.batch import MESSAGE_BYTES_MAX, RUNS_MAX, check_run_count, pack_headers
from lanyinglog.format.conditions import Condition, Requirement
from lanyinglog.format.deletions import deletion
from lanyinglog.format.json_lines import from_line, utc_time
from lanyinglog.format.notifications import NOTIFY_TOPIC, is_withdrawal, notification_id
from lanyinglog.format.per_log import MAIN
from lanyinglog.format.positions import LOG_PATTERN
from lanyinglog.format.results import Stored
from lanyinglog.format.tables import Change, RunChanges
from lanyinglog.format.topics import TABLE_PREFIX, check_published
from lanyinglog.gateway.http import idempotency_key
from lanyinglog.gateway.http.responses import LINES, Refused, Response, as_json, problem
from lanyinglog.gateway.routing.parameters import TOPIC_SCHEMA, Parameter, integer, number, read_time, switch
from lanyinglog.gateway.routing.request import Request, too_large
from lanyinglog.gateway.storing.write import Numbered, Once, Pooled, Write
from lanyinglog.gateway.writes import batch_json
from lanyinglog.gateway.writes.batch_json import JSON_BYTES_MAX
from lanyinglog.gateway.writes.idempotent import IdempotentPublisher, size_of
from lanyinglog.gateway.writes.trace_context import Item, context_of, traced
from lanyinglog.net.loop_budget import yield_if_spent
from lanyinglog.push.rows import MALFORMED, parse_object
from lanyinglog.text.text_files import LineRecoder, NotText
from lanyinglog.wire.groups import DELAY_S_MAX

LINES_PER_STEP = 100
"""Lines of a stream processed before yielding to other work."""
WAITING_BYTES_MAX = 1 << 20
"""Backpressure: a stream is not read further while this much is waiting to be published."""
UNCONFIRMED_LINES_MAX = 250_000
"""Nor while so many lines follow one that is not stored yet, as when one of several logs is down."""

TIMEOUT = number("timeout", "How long to retry, in seconds.", least=0.1, most=600, default=10)


IDEMPOTENCY_KEY = Parameter(
    idempotency_key.NAME,
    "A unique id for the request. A retry with the same key and body stores nothing, and another body is refused.",
    str,  # the router checks it, together with its other name
    {"type": "string", "minLength": 1, "maxLength": idempotency_key.CHARS_MAX},
    "header",
)
IDENTIFIED_BY = switch("identified_by", "key", "With key, the Idempotency-Key alone tells a retry, whatever the body.")
TOPIC = Parameter("topic", "The message's topic.", check_published, TOPIC_SCHEMA, "path")
KEY = Parameter("key", "The message's key.", str.encode, {"type": "string"})
SEQ = replace(integer("seq", "The message's seq.", least=1), location="path")
IF_LAST_SEQ = Parameter(
    "if_last_seq",
    "Publish only if the topic has no message after this seq, or after this after value of a read.",
    str,
    {"type": "string", "pattern": "^[0-9a-z@,:.-]+$"},
)


def _at(text: str) -> datetime:
    at = read_time(text)
    if at is None:
        raise BadRequest(f"at must be a time such as 2027-01-01T09:00Z, not {text!r:.99}")
    return at


DELAY = number("delay", "Publish after this many seconds.", most=DELAY_S_MAX, default=None)
AT = Parameter(
    "at",
    "Publish at this ISO 8601 time, which must have a zone.",
    _at,
    {"type": "string", "format": "date-time"},
)


_NUMBER = rf"{LOG_PATTERN}:[1-9][0-9]{{0,14}}"


def _numbers(text: str) -> dict[str, int]:
    if not all(re.fullmatch(_NUMBER, pair) for pair in text.split(",")):
        raise BadRequest(f"batch must be like main:17 or main:17,quotes:3, not {text!r:.99}")
    return {log: int(number) for log, number in (pair.split(":") for pair in text.split(","))}


BATCH = Parameter(
    "batch",
    "The batch's number in each log, as in main:17,quotes:3, and 1 in any other. The Idempotency-Key then names a"
    " producer, which keeps it for all its batches.",
    _numbers,
    {"type": "string", "pattern": f"^{_NUMBER}(,{_NUMBER})*$"},
)


def _is_delayed(request: Request) -> bool:
    return request.values.get(DELAY.name) is not None or request.values.get(AT.name) is not None


async def payload(request: Request) -> Response:
    """Publish one message. The body is its payload, byte for byte."""
    began = time.monotonic()
    values = request.values
    request.check_publish([values[TOPIC.name]])
    request.refuse_headers(f"a topic's condition is {IF_LAST_SEQ.name}", "If-Match")
    body = await request.read_body(MESSAGE_BYTES_MAX)
    message: Item = (values[TOPIC.name], body, values[KEY.name], {})
    position = values[IF_LAST_SEQ.name]
    if position is None:
        return as_json(await store_items(request, [message], began))
    try:
        condition = batch_json.nothing_after(values[TOPIC.name], position, request.context.reader.routes)
    except BadRequest as error:
        raise BadRequest(f"{IF_LAST_SEQ.name}: {error.message}") from error
    return as_json(await store_items(request, [message], began, [condition]))


async def delete_message(request: Request) -> Response:
    """Delete one message, with its dead letters and its retained MQTT message. It needs a key with --delete.
    It is no error if the message is already gone. The response has the seq of the deletion, which is a message too.
    """
    began = time.monotonic()
    request.refuse_headers("a message never changes, so its deletion needs no condition", "If-Match")
    item = deletion(request.values[TOPIC.name], request.values[SEQ.name])
    return as_json(await store_items(request, [item], began))


async def messages(request: Request) -> Response:
    """Publish messages as JSON. An object is one message, an array is an atomic batch, and NDJSON is a stream.
    A batch may also delete messages, put and delete rows, change the members of rooms, notify users, and withdraw
    notifications. As an object with messages, it may have conditions.
    """
    began = time.monotonic()
    request.refuse_headers("a batch has its conditions in the body", "If-Match")
    content_type = request.headers.get("content-type", "").partition(";")[0]
    # Any other type is treated as JSON, because curl's default type is wrong.
    is_stream = content_type.strip().lower() in LINES
    is_numbered = request.values[BATCH.name] is not None
    if is_numbered and (is_stream or _is_delayed(request) or request.idempotency_key is None):
        raise BadRequest("a numbered batch needs an Idempotency-Key, and can't be delayed or a stream")
    if (is_stream or is_numbered) and request.values[IDENTIFIED_BY.name]:
        raise BadRequest("a stream or a numbered batch can't have identified_by")
    if is_stream:
        if _is_delayed(request):
            raise BadRequest("a stream can't be delayed: send a JSON array, which is one batch")
        return await _publish_lines(request, began)
    body = await request.read_body(JSON_BYTES_MAX)
    routes = request.context.reader.routes
    decode = partial(batch_json.decode, if_lines=f"for a message on each line, send Content-Type: {LINES[0]}")
    items, conditions = await request.parsed(body, lambda text: batch_json.parse_body(decode(text), routes))
    try:
        stored = await store_items(request, items, began, conditions)
    except Conflict as conflict:
        if not is_numbered:
            raise
        # The refusal has used up the batch's number in that log.
        return problem(conflict, log=conflict.log)
    return as_json(stored | notification_ids(items, stored.get("timestamp")))


def notification_ids(items: Sequence[Item], timestamp: int | None) -> dict[str, list[str]]:
    """The field of a response that has the ids of the notifications among ``items``, if the batch is stored."""
    positions = [position for position, item in enumerate(items) if _is_notification(item)]
    if not timestamp or not positions:
        return {}
    return {"notifications": [notification_id(timestamp + position) for position in positions]}


def _is_notification(item: Item) -> bool:
    if item[0] != NOTIFY_TOPIC:
        return False
    if b'"withdraw"' in item[1]:  # so that a batch of notifications is not parsed again
        with suppress(*MALFORMED):
            return not is_withdrawal(parse_object(item[1]))
    return True


async def store_items(
    request: Request, items: Sequence[Item], began: float, conditions: Sequence[Requirement] = ()
) -> dict[str, Any]:
    """Stores one batch, if the user may, and returns the fields of the response. ``began`` is by `time.monotonic`."""
    with writing(request, items, conditions):
        await yield_if_spent()  # checking and encoding a large batch must not add up in one pass of the loop
        write = Write(
            items=traced(items, context_of(request.headers)),
            timeout=request.values[TIMEOUT.name],
            conditions=[_relayed(condition) for condition in conditions],
            owner=request.owner,
            producer=_producer_of(request, items),
        )
        if _is_delayed(request):
            return await _schedule(request, write, began)
        stored = await request.context.batches.store(write)
    if isinstance(write.producer, Numbered) and stored.count != len(items):
        raise Refused(HTTPStatus.CONFLICT, "another batch is stored under this number: give each its own")
    # For a retry, the log gives the size of the batch that it stored first, or 0 if it has forgotten that.
    count = stored.count or len(items)
    fields = {"timestamp": stored.timestamp, "duplicate": stored.duplicate, **log_field(stored.log)}
    return _ending(count, stored.first_seq, stored.first_seq + count - 1, began, **fields)


def writing(request: Request, items: Sequence[Item], conditions: Sequence[Requirement]) -> AbstractContextManager[None]:
    """Checks the user's rights to a batch, and charges it to the user's limits. Store the batch within the block.

    Nothing checks the rights later, because the internal client has all of them.
    """
    if len(items) > RUNS_MAX:  # first, because the rights and the encoding cost time for each topic
        check_run_count(sum(1 for _ in groupby(items, itemgetter(0))))
    topics = [item[0] for item in items if not isinstance(item, Change)]
    changes = [item for item in items if isinstance(item, Change)]
    check_write(request.live_rights, topics, _in_runs(changes), conditions)
    message_bytes = sum(len(item[0]) + size_of(item) for item in items)
    condition_bytes = sum(len(condition.subject) + len(condition.key or "") for condition in conditions)
    request.spend(len(items), message_bytes + condition_bytes)
    if not conditions:
        return nullcontext()
    return request.context.conditional_write(request.owner)


def _in_runs(changes: Sequence[Change]) -> Iterator[RunChanges]:
    """``changes`` as the columns that an encoded batch has."""
    for topic, of_table in groupby(changes, attrgetter("topic")):
        _, values, keys, headers = zip(*of_table, strict=True)
        yield RunChanges(topic.removeprefix(TABLE_PREFIX), keys, values, list(map(_packed, headers)))


def _packed(headers: Mapping[str, str] | None) -> bytes:
    if not headers:
        return b""
    return pack_headers(headers)


def _relayed(condition: Requirement) -> Requirement:
    if isinstance(condition, Condition):
        return RelayedCondition(*condition)
    return condition


def _producer_of(request: Request, items: Sequence[Item]) -> Pooled | Once | Numbered:
    """Chooses the producer of a write, by which the log recognises a retry. ``items`` lack the trace context, because a
    retry may belong to another trace.
    """
    name = request.idempotency_key
    if name is None:
        if items and request.values.get(IDENTIFIED_BY.name):
            raise BadRequest("identified_by=key needs the header Idempotency-Key")
        return Pooled()
    numbers = request.values.get(BATCH.name)
    if numbers is not None:
        return Numbered(name, numbers)
    if request.values.get(IDENTIFIED_BY.name):
        return Once(name, identity=())
    return Once(name, identity=items)


async def _schedule(request: Request, write: Write, began: float) -> dict[str, Any]:
    """Stores ``write`` as a delayed batch, and returns the fields of the response."""
    if any(isinstance(item, Change) for item in write.items):
        raise BadRequest("puts and deletes can't be delayed")
    if write.conditions:
        raise BadRequest("a delayed batch can't have conditions")
    name = identity = None
    if isinstance(write.producer, Once):
        name, identity = write.producer
    when = When.of(request.values[DELAY.name], request.values[AT.name])
    client = await request.context.client.get()
    later = await client.schedule_for(
        write.owner, name, write.items, when, identified_by=identity, timeout=write.timeout
    )
    due = {"id": later.text_id, "due": later.due, "time": utc_time(later.due)}
    return _ending(len(write.items), None, None, began, **due, **log_field(later.log))


async def _publish_lines(request: Request, began: float) -> Response:
    """Publishes each line as it arrives. After a failure, the response gives the last line that is stored."""
    if request.rights.rooms is not None:  # a stream can't be handled again, if the user has just been added
        with suppress(NoLeader):
            await request.rights.rooms.memberships.refresh()
    client = await request.context.client.get()
    timeout = request.values[TIMEOUT.name]
    trace = context_of(request.headers)
    name = request.idempotency_key
    publisher: Publisher | IdempotentPublisher
    if name is None:
        lines = _Lines(request, client, trace)
        publisher = client.publisher(buffer_bytes=WAITING_BYTES_MAX, timeout=timeout, on_ack=lines.stored)
    else:
        lines = _Lines(request, client, trace={})  # the publisher adds it, because it must not identify a batch
        publisher = IdempotentPublisher(client, name, timeout, trace, check=request.check_publish, on_ack=lines.stored)
    try:
        async with publisher:
            try:
                await lines.send_all(publisher)
            except LanyingError:
                await publisher.flush()  # the lines before the error are valid
                raise
    except LanyingError as error:
        if publisher.unknown or lines.has_gap:
            error.outcome = Outcome.UNKNOWN  # for the whole request, whatever the failed line's outcome
        ending = lines.ending(began)
        is_partial = publisher.acknowledged + publisher.unknown > 0
        ending["last_line"] = lines.last_stored
        return problem(error, can_repeat=request.idempotency_key is not None, is_partial=is_partial, **ending)
    for log, row in lines.by_log.items():
        await request.context.own_writes.wrote(log, row["last_seq"])
    return as_json(lines.ending(began))


class _Lines:
    """Reads an NDJSON body, one message per line. Blank lines are skipped. Messages get the context ``trace``."""

    def __init__(self, request: Request, client: Client, trace: Mapping[str, str]) -> None:
        self._client = client
        self._trace = trace
        self._request = request
        self._number = 0
        self._inflight: deque[tuple[int, str]] = deque()  # number and topic of the lines after `last_stored`
        self._stored_among = Counter[str]()  # how many of those each log has stored
        self.by_log: dict[str, dict[str, int]] = {}
        self.last_stored = 0
        """The last line that is stored along with all earlier ones; 0 for none."""

    def stored(self, batch: Stored) -> None:
        """Records that ``batch`` is stored, and advances ``last_stored``.

        Each log acknowledges its own lines in order.
        """
        row = self.by_log.setdefault(batch.log, {"acknowledged": 0, "first_seq": batch.first_seq})
        row |= {"acknowledged": row["acknowledged"] + batch.count, "last_seq": batch.first_seq + batch.count - 1}
        self._stored_among[batch.log] += batch.count
        log_of = self._client.routes.log_of
        while self._inflight:
            line_number, topic = self._inflight[0]
            log = log_of(topic)
            if not self._stored_among[log]:
                break
            self._stored_among[log] -= 1
            self._inflight.popleft()
            self.last_stored = line_number

    @property
    def has_gap(self) -> bool:
        """Whether a line after ``last_stored`` is stored, in another log than the first one that is not."""
        return self._stored_among.total() > 0

    def ending(self, began: float) -> dict[str, Any]:
        if len(self.by_log) > 1:
            count = sum(row["acknowledged"] for row in self.by_log.values())
            return _ending(count, None, None, began, logs=self.by_log)
        for log, row in self.by_log.items():
            return _ending(row["acknowledged"], row["first_seq"], row["last_seq"], began, **log_field(log))
        return _ending(0, None, None, began)

    async def send_all(self, publisher: Publisher | IdempotentPublisher) -> None:
        rest, recoder, has_ended = bytearray(), LineRecoder(), False
        while not has_ended:
            part = await self._request.read_part()
            has_ended = not part
            try:
                begin, *others = recoder.recode(part).split(b"\n")
            except NotText as error:
                raise BadBatch(str(error)) from None
            rest += begin
            if others:
                others.insert(0, bytes(rest))
                rest = bytearray(others.pop())
                self._check_length(others[0])  # the only one that began in an earlier part
            for line in others:
                if line.strip():
                    await self._send(publisher, line)
                else:
                    self._number += 1  # fast path: a small gzip body may have millions of blank lines
            self._check_length(rest)
            self._request.hold(len(rest))
        await self._send(publisher, bytes(rest))

    def _check_length(self, line: bytes | bytearray) -> None:
        if len(line) > JSON_BYTES_MAX:
            raise too_large(f"line {self._number + 1} has more than {JSON_BYTES_MAX} bytes")

    async def _send(self, publisher: Publisher | IdempotentPublisher, line: bytes) -> None:
        self._number += 1
        if self._number % LINES_PER_STEP == 0:
            await trio.lowlevel.checkpoint()
        if not line.strip():
            return
        parsed = await self._request.parsed(line, partial(from_line, number=self._number))
        topic = parsed.topic
        if topic is None:
            raise BadBatch(f"line {self._number} has no topic")
        try:
            self._request.check_publish([topic])
        except (Forbidden, NoToken):  # unlike other requests, a stream can't be handled again
            await self._request.renew_rights()
            self._request.check_publish([topic])
        if len(self._inflight) >= UNCONFIRMED_LINES_MAX:
            await publisher.flush()
        await self._request.wait_and_spend(len(line))
        self._request.check_publish([topic])  # its user may have lost that right meanwhile
        self._inflight.append((self._number, topic))
        ((*_, headers),) = traced([(topic, parsed.payload, parsed.key, parsed.headers)], self._trace)
        try:
            await publisher.send(topic, parsed.payload, key=parsed.key, headers=headers or {})
        except (BadTopic, BadBatch) as error:
            self._inflight.pop()
            raise BadBatch(f"line {self._number}: {error.message}") from error


def log_field(log: str) -> dict[str, str]:
    """The field of a response that names its log. Responses about ``main`` have none."""
    if log == MAIN:
        return {}
    return {"log": log}


def _ending(count: int, first_seq: int | None, last_seq: int | None, began: float, **more: object) -> dict[str, Any]:
    """The fields of a publish's response, with ``more``. They are those that ``publish`` prints on the command line."""
    row = {"acknowledged": count, "first_seq": first_seq, "last_seq": last_seq, **more}
    return row | {"seconds": round(time.monotonic() - began, 6)}
