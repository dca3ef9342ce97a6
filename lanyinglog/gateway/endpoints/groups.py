"""Consumer groups over HTTP: one request fetches messages, and another acknowledges them.

Each message carries a *delivery* id, made of its seq, a random mark of the fetch request, and a checksum. Outside
``main`` it begins with the name of the log. The node keeps no state between the two requests, so they may go to
different nodes.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from secrets import randbelow
from typing import Any

import trio
from msgspec import structs

from lanyinglog.errors import BadRequest, Busy, LanyingError, UnknownGroup, WrongLog
from lanyinglog.format.batch import crc32c, decoded_size
from lanyinglog.format.groups import BOUNDS, DEAD, Mode, backoff_ms, check_group, parse_backoff
from lanyinglog.format.positions import LOG_PATTERN
from lanyinglog.format.routes import MAIN, Routes
from lanyinglog.gateway.http.responses import JSON, Response, as_json, problem
from lanyinglog.gateway.reads.cursor import parse_start
from lanyinglog.gateway.reads.history import INLINE_BYTES_MAX
from lanyinglog.gateway.reads.message_json import DECODERS, Json, json_of, messages_in, with_commas
from lanyinglog.gateway.reads.read import FILTER, POSITIONS, START, from_parameter, respond_with
from lanyinglog.gateway.reads.starts import LOG, check_current, check_exists, client_of, readers_of, resolve_start
from lanyinglog.gateway.routing.parameters import GROUP_SCHEMA, Parameter, number, read_json
from lanyinglog.gateway.routing.request import Request
from lanyinglog.gateway.routing.route import Route, Tag
from lanyinglog.gateway.routing.route_rules import Rule
from lanyinglog.gateway.storing.write import Once, Write
from lanyinglog.gateway.writes import batch_json
from lanyinglog.gateway.writes.batch_json import BATCH_FIELDS, JsonBatch
from lanyinglog.gateway.writes.publish import IDEMPOTENCY_KEY, log_field, notification_ids, writing
from lanyinglog.gateway.writes.trace_context import context_of, traced
from lanyinglog.log.interfaces import ReadableLog
from lanyinglog.net.sockets import has_closed
from lanyinglog.session import authorize
from lanyinglog.text.values import parse_duration
from lanyinglog.wire.fetch import (
    FETCHED_AT_ONCE_MAX,
    MARK_MAX,
    MARK_MIN,
    READABLE_MAX,
    WAIT_MS_MAX,
    Fetch,
    Finish,
    TransactFetched,
)
from lanyinglog.wire.fields import TEXT
from lanyinglog.wire.groups import DELAY_S_MAX, REASON_BYTES_MAX, AckKind, Deliver, DeliveredRun, Settled
from lanyinglog.wire.operations import Right
from lanyinglog.wire.requests import Origin, Start

BODY_BYTES_MAX = 128 << 10
LEADER_WAIT_S = 10.0
"""How long to look for a leader, in addition to the caller's ``wait``."""
POLL_PAUSES_S = (0.1, 0.5, 1.0, 2.0, 5.0)
"""The pauses between the attempts of a fetch that may not wait at the leader. The last pause repeats."""
ACK_KINDS = {kind.name.lower(): kind for kind in AckKind}
_DELIVERY = re.compile(rf"((?P<log>{LOG_PATTERN}):)?(?P<seq>[1-9][0-9]{{0,17}})-(?P<mark>[0-9]{{7,12}})-[0-9a-f]{{8}}")
AGAIN = "retry the request, which is idempotent; unacknowledged messages are redelivered"


def _mode(text: str) -> str:
    if text not in list(Mode):
        raise BadRequest(f"mode must be {', '.join(Mode)}, not {text!r:.99}")
    return text


def _hold(text: str) -> bool:
    if text not in ("true", "false"):
        raise BadRequest(f"hold must be true or false, not {text!r:.99}")
    return text == "true"


def _position(text: str) -> str:
    parse_start(text, "to")
    return text  # the leader resolves it


def _option(name: str, text: str) -> Parameter:
    least, most = BOUNDS[name]
    return number(name, text, least=least, most=most, default=None, whole=True, is_time=name.endswith("_s"))


_GROUP = Parameter("group", "The group's name.", check_group, GROUP_SCHEMA, "path")
_OPTIONS = (
    replace(FILTER, text="Topic filter of a new group. May be repeated.", default=None),
    Parameter("mode", "The ordering mode of a new group.", _mode, {"enum": list(Mode)}),
    _option("ack_timeout_s", "Seconds after which an unacknowledged delivery counts as failed."),
    _option(
        "max_deliver", "Failures before a dead letter; 0 means no limit. 10 in a new `shared` group, and otherwise 0."
    ),
    Parameter(
        "backoff",
        "The delays before retries, such as 1s,30s,10m, of which the last repeats; or default.",
        lambda text: backoff_ms(parse_backoff(text)),
        {"type": "string", "pattern": "^(default|[0-9]{1,4}(ms|s|m|h)?(,[0-9]{1,4}(ms|s|m|h)?){0,31})$"},
    ),
    Parameter(
        "hold",
        "Whether retention keeps unfinished jobs and dead letters. A backend's new group has it by default.",
        _hold,
        {"type": "boolean"},
    ),
)
_WIRE_NAMES = {"filter": "filters", "backoff": "backoff_ms"}
_SET = (_GROUP, replace(_OPTIONS[0], text="Replaces all topic filters. May be repeated."), *_OPTIONS[2:], LOG)
_SEEK = (_GROUP, Parameter("to", f"The next message to deliver: {POSITIONS}", _position, START), LOG)
_ATTEMPT = replace(IDEMPOTENCY_KEY, text="With it, a retry of a refused transaction gets the same refusal.")
_FETCH = (
    _GROUP,
    number("max", "Maximum number of messages to return.", least=1, most=FETCHED_AT_ONCE_MAX, default=1, whole=True),
    number("wait", "How many seconds to wait for a message.", most=WAIT_MS_MAX // 1_000, default=0),
    *_OPTIONS,
    from_parameter("first"),
    LOG,
)


async def _fetch(request: Request) -> Response | None:
    """Fetch messages from a consumer group. No other worker receives them until you settle them or their ack timeout
    expires. If the group does not exist, it is created with the given filter.
    """
    await _refuse_body(request, "fetch", "max=10")
    values = request.values
    name = values[_GROUP.name]
    options = _options(request)
    request.rights.creator.check_options(options)  # the leader sees only this process's own permissions
    log = await _log_of(request, name, options.get("filters", ()))
    with ExitStack() as stack:
        (reader,) = await readers_of(request, [log], stack)
        filters = await _check_rights(request, reader, name, options)
        begin = await resolve_start(reader, values["from"], values["filter"] or [">"])
    if isinstance(begin, int):
        start = Start(Origin.SEQ, begin)
    else:
        start = Start(Origin(begin))
    mark = MARK_MIN + randbelow(MARK_MAX - MARK_MIN + 1)
    wait_ms = int(values["wait"] * 1_000)
    asked = Fetch(name, options | filters, start, values["max"], wait_ms, mark, log, create="filters" in options)
    if request.rights.owner:
        asked = structs.replace(asked, owner=request.rights.owner, may_hold=request.rights.may_hold)
    if not request.rights.everywhere:  # the group may get other filters while the request waits
        readable = [*asked.options["filters"], *filter(TEXT.fits, request.rights.readable)]
        asked = structs.replace(asked, readable=tuple(readable[:READABLE_MAX]))
    try:
        reply = await _fetch_from_leader(request, asked)
    except LanyingError as error:
        if isinstance(error, WrongLog) and error.hint not in request.context.reader.routes.names:
            raise Busy(f"this node does not know the log {error.hint} yet: retry soon") from error
        return problem(error, if_unknown=AGAIN)
    if reply is None:
        return None  # the caller has gone
    if reply.runs:
        request.context.own_writes.gave_jobs(log, reply.last_seq)
    known = reader.group_table.get(name)  # this node may not have a new group yet
    timeout = {}
    if known is not None:
        timeout["ack_timeout_s"] = known.settings.ack_timeout_s
    encode = partial(_encode, reply.runs, log, name, mark, timeout)
    if sum(decoded_size(delivered.run) for delivered in reply.runs) <= INLINE_BYTES_MAX:
        texts = encode()
    else:
        texts = await trio.to_thread.run_sync(encode, limiter=DECODERS)
    return await respond_with(request, texts, must_send=True)


async def _log_of(request: Request, name: str, filters: Sequence[str]) -> str:
    """The log of the group ``name``. Raises `BadRequest` with the logs' names if a new group would span several."""
    server = request.context.server
    routes = request.context.reader.routes
    only = request.values[LOG.name]
    if only:
        await check_exists(request, only)
        return str(only)
    if not routes:
        return MAIN
    if not request.rights.everywhere:  # the rights are checked before the search can reveal anything about the group
        request.rights.check_group(name, filters)
    if filters:  # a group that is older than the other logs may span them
        is_older = name in server.reader.group_table and MAIN in routes.logs_of(filters)
        if is_older:
            return MAIN
        return routes.log_of_group(name, filters)
    known = [context.reader.name for context in (server, *server.logs.contexts) if name in context.reader.group_table]
    if len(known) == 1:
        return known[0]
    client = await request.context.client.get()
    group_info = await client.ask("group_info", group=name)
    return str(group_info.get("log", MAIN))


async def _refuse_body(request: Request, action: str, example: str) -> None:
    if (await request.read_body(BODY_BYTES_MAX)).strip() not in (b"", b"{}"):
        raise BadRequest(f"{action} takes query parameters, as in {action}?{example}, and no body")


def _options(request: Request) -> dict[str, Any]:
    """The group's options that the request gives, by their names on the wire."""
    given = {_WIRE_NAMES.get(option.name, option.name): request.values.get(option.name) for option in _OPTIONS}
    return {name: value for name, value in given.items() if value is not None}


async def _fetch_from_leader(request: Request, asked: Fetch) -> Deliver | None:
    """Forwards the fetch to the leader. Returns None if the caller leaves first.

    A long poll is resent after each leader change, and the group may have been removed by then, so only an initial
    request that does not wait may create the group.
    """
    client = await request.context.client.get()
    ends_at = trio.current_time() + asked.wait_ms / 1_000
    wait_ms = 0 if asked.create else asked.wait_ms
    pauses = iter(POLL_PAUSES_S)
    async with request.watch_disconnect(can_resume=asked.wait_ms > 0):
        while True:
            timeout = max(0, ends_at - trio.current_time()) + LEADER_WAIT_S
            reply = await client.ask_leader(structs.replace(asked, wait_ms=wait_ms), Deliver, timeout=timeout)
            if reply.runs or ends_at - trio.current_time() < POLL_PAUSES_S[0]:
                return reply
            if wait_ms:  # the leader had no room to let it wait (`session.groups.waiting_fetches`)
                await trio.sleep_until(min(ends_at, trio.current_time() + next(pauses, POLL_PAUSES_S[-1])))
            asked = structs.replace(asked, create=False)
            wait_ms = max(0, int((ends_at - trio.current_time()) * 1_000))
    # The block above was cancelled, because the caller has gone or because this process stops.
    is_ended_by_stop = asked.wait_ms and request.context.server.drain.is_closing
    if not is_ended_by_stop or has_closed(request.stream.socket):
        return None
    # The leader may just have given messages to the cancelled fetch. It repeats them for the same mark.
    return await client.ask_leader(structs.replace(asked, wait_ms=0), Deliver, timeout=LEADER_WAIT_S)


async def _check_rights(request: Request, reader: ReadableLog, name: str, options: Mapping[str, Any]) -> dict[str, Any]:
    """Raises `Forbidden` unless the caller may join the group.

    The group may have been recreated without this node knowing yet. For a caller with restricted rights, this returns
    the filters that were checked, so that the leader can verify them.
    """
    rights = request.rights
    known = reader.group_table.get(name)
    if rights.everywhere:
        return {}
    if known is None and "filters" not in options:
        check_current(reader)
        filters = await _filters_at_leader(request, reader.name, name)  # a stale 404 would make a worker drop its ack
        rights.check_group(name, filters)
        return {"filters": filters}
    authorize.check_group(rights, name, options, reader)
    if known is None:
        return {}
    known.check_options(name, options)
    return {"filters": list(known.settings.filters)}


async def _filters_at_leader(request: Request, log: str, name: str) -> list[str]:
    """The filters of a group that may be too new for this process. Raises `UnknownGroup`."""
    client = await request.context.client.get()
    try:
        return list((await client.log(log).ask("group_info", group=name))["filters"])
    except UnknownGroup:
        raise UnknownGroup(f"there is no group {name!r}: give a filter to create it") from None


def _encode(runs: tuple[DeliveredRun, ...], log: str, group: str, mark: int, more: Mapping[str, int]) -> list[Json]:
    """The body of a fetch's response, in parts. Each message gets its delivery id, and the fields of ``more``."""
    lines = []
    for delivered in runs:
        seqs = (seq for start, stop in delivered.ranges for seq in range(start, stop))
        messages = messages_in(bytes(delivered.run), first_seq=0, timestamp=0, log=log)
        for seq, (message, oversized) in zip(seqs, messages, strict=True):
            topic = message.topic
            if topic.startswith(DEAD):  # a redriven dead letter
                topic = message.headers.get("dead-topic", topic)
            timestamp = delivered.timestamp + seq - delivered.first_seq
            numbered = message._replace(seq=seq, timestamp=timestamp, topic=topic)
            about = {"delivery": _name(log, group, seq, mark), "deliveries": delivered.deliveries, **more}
            lines.append(json_of(numbered, oversized, json.dumps(about).encode()[:-1] + b", "))
    return [b'{"messages": [', *with_commas(lines), b"]}\n"]


def _name(log: str, group: str, seq: int, mark: int) -> str:
    """Builds the id of a delivery from its log, seq and mark. Its checksum detects ids of other groups, and truncated
    or invented ones.
    """
    prefix = "" if log == MAIN else f"{log}:"
    return f"{prefix}{seq}-{mark}-{crc32c(f'{prefix}{group} {seq} {mark}'.encode()):08x}"


def _parse(name: object, group: str) -> tuple[str, int, int]:
    """The log, seq and mark of the delivery id ``name``. Raises `BadRequest` unless it is one of ``group``."""
    found = _DELIVERY.fullmatch(name) if isinstance(name, str) else None
    if found is not None:
        log = found["log"] or MAIN
        seq = int(found["seq"])
        mark = int(found["mark"])
        if _name(log, group, seq, mark) == name:
            return log, seq, mark
    raise BadRequest(f"{name!r:.99} is not a delivery of group {group!r}: use the value from the fetch")


async def _settle(request: Request) -> Response | None:
    """Settle fetched messages. Each can be acknowledged, released, failed, rejected as a dead letter, or given more
    time. If any of the deliveries is no longer yours, none is settled. With messages it is a transaction, which
    stores them and acknowledges the deliveries in one commit, if its conditions hold.
    """
    name = request.values[_GROUP.name]
    rights = request.rights
    request.refuse_headers("a transaction has its conditions in the body", "If-Match")
    bytes_max = batch_json.JSON_BYTES_MAX if rights.may_write else BODY_BYTES_MAX
    body = await request.read_body(bytes_max)
    asked, batch = await request.parsed(body, partial(_parse_settle, name, request.context.reader.routes))
    if not request.rights.everywhere:
        await check_exists(request, asked.log)
        with ExitStack() as stack:
            (reader,) = await readers_of(request, [asked.log], stack)
            await _check_rights(request, reader, name, {})
    try:
        if batch is not None:
            return as_json(await _transact(request, asked, batch))
        client = await request.context.client.get()
        reply = await client.ask_leader(asked, Settled, timeout=LEADER_WAIT_S)
    except LanyingError as error:
        return problem(error, if_unknown=AGAIN)
    return as_json({"confirmed": len(asked.finished) - reply.number, "before": reply.number})


def _parse_settle(group: str, routes: Routes, body: bytes) -> tuple[Finish, JsonBatch | None]:
    """The acknowledgements in the body of a settle request, and its batch if it is a transaction."""
    row = read_json(body)
    batch = None
    if isinstance(row, dict):
        # All fields of a batch are removed, even empty ones, because `_parse_acks` would refuse them.
        has_batch = False
        for field in BATCH_FIELDS:
            if row.pop(field, None) not in (None, []):
                has_batch = True
        if has_batch:
            batch = batch_json.parse_batch(batch_json.decode(body), routes)
    return _parse_acks(row, group), batch


async def _transact(request: Request, acks: Finish, batch: JsonBatch) -> dict[str, Any]:
    """Stores ``batch`` and acknowledges the deliveries of ``acks`` in one commit. Returns the response's fields."""
    finished = acks.finished
    if any(delivery.kind is not AckKind.ACK for delivery in finished):
        raise BadRequest("a transaction can only acknowledge: settle the other deliveries in a request of their own")
    seqs_and_marks = tuple(part for delivery in finished for part in (delivery.seq, delivery.mark))
    asked = TransactFetched(acks.group, seqs_and_marks, b"", acks.log)
    items = traced(batch.items, context_of(request.headers))
    write = Write(items, LEADER_WAIT_S, batch.conditions, request.owner)
    if request.idempotency_key is not None:
        write = write._replace(producer=Once(request.idempotency_key))
    with writing(request, *batch):
        try:
            ack = await request.context.batches.transact(asked, write)
        except WrongLog as error:  # its advice names a parameter that settle does not have
            raise BadRequest(f"a transaction can write only to the log of its group: {error.message}") from error
    if not ack.count:
        return {"confirmed": 0, "before": len(finished)}
    last_seq = ack.first_seq + ack.count - 1
    await request.context.own_writes.wrote(acks.log, last_seq)
    stored = {"first_seq": ack.first_seq, "last_seq": last_seq, "timestamp": ack.timestamp, **log_field(acks.log)}
    counts = {"confirmed": len(finished), "before": 0}
    if ack.duplicate:
        counts = {"confirmed": 0, "before": len(finished)}
    return {**counts, **stored, **notification_ids(items, ack.timestamp)}


def _parse_acks(row: object, group: str) -> Finish:
    if not isinstance(row, dict) or not row.keys() <= {*ACK_KINDS, "delay", "reason"}:
        raise BadRequest(
            f"the body is an object with {', '.join(ACK_KINDS)}, delay, reason, messages and conditions,"
            ' like {"ack": ["..."]}'
        )
    delay = row.pop("delay", None)
    reason = row.pop("reason", "")
    if isinstance(delay, str):
        seconds = parse_duration(delay)
        if seconds is not None:
            delay = seconds
    if delay is not None and not (type(delay) in (int, float) and 0 <= delay <= DELAY_S_MAX):
        raise BadRequest(f"delay must be 0 to {DELAY_S_MAX} seconds, not {delay!r:.99}")
    if not isinstance(reason, str) or len(reason.encode(errors="replace")) > REASON_BYTES_MAX:
        raise BadRequest(f"reason must be a string of at most {REASON_BYTES_MAX} bytes")
    if not all(isinstance(names, list) for names in row.values()):
        raise BadRequest(f"{', '.join(ACK_KINDS)} must be lists of deliveries")
    if not 1 <= sum(map(len, row.values())) <= FETCHED_AT_ONCE_MAX:
        raise BadRequest(f"a request must list 1 to {FETCHED_AT_ONCE_MAX} deliveries")
    parsed = [(ACK_KINDS[kind], *_parse(name, group)) for kind, names in row.items() for name in names]
    log, *others = dict.fromkeys(log for _, log, _, _ in parsed)
    if others:
        raise BadRequest(f"the deliveries are of the logs {log} and {others[0]}: settle them separately")
    acks = tuple(int(part) for kind, _, seq, mark in parsed for part in (kind, seq, mark))
    delay_ms = None if delay is None else int(delay * 1_000)
    return Finish(group, acks, delay_ms, reason, log)


async def _set(request: Request) -> Response:
    """Change a consumer group's options. It keeps its progress and its workers."""
    await _refuse_body(request, "set", "max_deliver=5")
    request.rights.check(Right.ADMIN)  # the right may have been revoked while the body was read
    client = await client_of(request)
    return as_json(await client.ask("group_set", group=request.values[_GROUP.name], **_options(request)))


async def _seek(request: Request) -> Response:
    """Move a consumer group. A seek forward discards the jobs before the position, which count as `missed`."""
    await _refuse_body(request, "seek", "to=first")
    request.rights.check(Right.ADMIN)
    if request.values["to"] is None:
        raise BadRequest("seek needs a position, as in seek?to=first")
    client = await client_of(request)
    return as_json(await client.seek_group(request.values[_GROUP.name], request.values["to"]))


ROUTES = (
    Route(
        "POST",
        "/v1/groups/{group}/set",
        Rule.ADMIN,
        _set,
        _SET,
        gives={JSON: "Group"},
        tag=Tag.GROUPS,
        operation_id="changeGroup",
    ),
    Route(
        "POST",
        "/v1/groups/{group}/seek",
        Rule.ADMIN,
        _seek,
        _SEEK,
        gives={JSON: "Group"},
        tag=Tag.GROUPS,
        operation_id="seekGroup",
    ),
    Route(
        "POST",
        "/v1/groups/{group}/fetch",
        Rule.BY_NAME,
        _fetch,
        _FETCH,
        gives={JSON: "Deliveries"},
        is_cancellable=True,
        tag=Tag.GROUPS,
        operation_id="fetchMessages",
    ),
    Route(
        "POST",
        "/v1/groups/{group}/settle",
        Rule.BY_NAME,
        _settle,
        (_GROUP, _ATTEMPT),
        {JSON: "Words"},
        {JSON: "Confirmed"},
        tag=Tag.GROUPS,
        operation_id="settleMessages",
    ),
)
