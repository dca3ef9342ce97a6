"""The costliest requests that an end user's token may send: each field at its limit and past it, and limits that
multiply. Routes and operations come from the product's tables, so a new one is measured too."""

from __future__ import annotations

import json
import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from itertools import islice, product
from typing import Any
from urllib.parse import quote, urlencode

from benchmarks.shapes.token_client import TokenClient
from lanyinglog.format import codec
from lanyinglog.format.batch import (
    MESSAGE_BYTES_MAX,
    MESSAGES_MAX,
    RUNS_MAX,
    RunParts,
    crc32c,
    encode_batch,
    encode_in_parts,
)
from lanyinglog.format.compression import CODEC_NONE, CODEC_ZSTD
from lanyinglog.format.conditions import CONDITIONS_MAX, Condition, encode_conditions
from lanyinglog.format.mqtt_sessions import SUBSCRIPTIONS_MAX
from lanyinglog.format.ranges import RangeSet
from lanyinglog.format.rooms import ROOMS_TOPIC, membership_keys
from lanyinglog.format.topics import TOPIC_BYTES_MAX
from lanyinglog.gateway.routing.json_body import BODY_BYTES_MAX
from lanyinglog.gateway.routing.route_rules import Rule
from lanyinglog.gateway.server import ROUTES
from lanyinglog.gateway.writes.batch_json import BATCH_MESSAGES_MAX, JSON_BYTES_MAX
from lanyinglog.mqtt.protocol.headers import USER
from lanyinglog.mqtt.protocol.packets import FilterRequest, Property, PublishPacket, SubscribePacket, UnsubscribePacket
from lanyinglog.wire.base import WireMessage
from lanyinglog.wire.fetch import MARK_MIN, Fetch, Finish, TransactFetched
from lanyinglog.wire.fields import SEQ_MAX
from lanyinglog.wire.frames import HEADER_BYTES_MAX, encode_frame
from lanyinglog.wire.groups import HELD_MAX, AckKind, AckRange, Begin, Settle, Transact, Want, Work
from lanyinglog.wire.history import CountRequest, HistoryRequest
from lanyinglog.wire.operations import OPERATIONS, Right
from lanyinglog.wire.parts import PublishPart
from lanyinglog.wire.presence import WatchPresence
from lanyinglog.wire.requests import (
    Credit,
    Delay,
    Newest,
    OperationRequest,
    Origin,
    Ping,
    Publish,
    Start,
    Status,
    Subscribe,
    Unsubscribe,
)
from lanyinglog.wire.tables import RowsGet, RowsScan

RIGHTS: Mapping[str, Any] = {
    "publish": ["{sub}.>", "room.{room}.>", "$push.notify"],
    "subscribe": ["{sub}.>", "room.{room}.>"],
    "table_read": ["t:{sub}", "rooms:{room}"],
    "table_write": ["t:{sub}", "rooms:{room}", "push.rooms:{room}"],
    "groups": ["{sub}", "{sub}.>"],
    "push": True,
}
"""Each user is also in the room of its name."""
FILTERS_MAX = SUBSCRIPTIONS_OF_CONNECTION = 64
_FIRST, _NEW, _CREDIT = Start(Origin.FIRST), Start(Origin.NEW), (MESSAGES_MAX, 1 << 20)
Requests = Callable[[TokenClient], None]


# --------------------------------------------------------------------------------------------------------- each field
def _varied(value: Any, size: int) -> Iterator[Any]:
    """Copies of ``value``, in each of which one field has the limit of a name, or about ``size`` bytes."""
    if isinstance(value, str):
        yield (value + ".a" * 128)[: TOPIC_BYTES_MAX - 1] + "a"
        yield from (value + part * (size // len(part.encode())) for part in (".a", "%41", ".李"))
        yield " ".join(f"eyJ{number:013}" for number in range(size // 17))
    elif isinstance(value, int):
        yield SEQ_MAX
    elif isinstance(value, list) and value:
        yield from (value[:1] * count for count in (FILTERS_MAX, 1_000, size // (len(repr(value[0])) + 1)))
        yield from ([one, *value[1:]] for one in _varied(value[0], size))
    elif isinstance(value, dict):
        yield from (value | dict.fromkeys(map(str, range(count)), "") for count in (codec.MAP_KEYS_MAX - 9, size // 12))
        yield value | {"a" * size: ""}
        yield from (value | {name: one} for name in value for one in _varied(value[name], size))


def _usual(user: str) -> dict[str, str]:
    names = dict.fromkeys(("topic", "filter", "group", "key"), f"{user}.a")
    return names | {"table": "t", "room": user, "verb": "rights", "wait": "0", "timeout": "0.1", "id": "1" * 16}


def _parameters(client: TokenClient) -> None:
    usual = _usual(client.user)
    for route in (route for route in ROUTES if route.rule is not Rule.PUBLIC):
        given = {
            one.name: [usual.get(one.name, "a")]
            for one in route.parameters
            if one.name in usual or one.location == "path"
        }
        where = {one.name: one.location for one in route.parameters}
        for one in route.parameters:
            deep = list(_deep_filters(client.user, one.many_max, 80))
            for texts in (
                deep,
                ["9" * 15_000],
                [usual.get(one.name, "a") + ".李" * 1_500],
                [f"{client.user}{'.李' * 60}"],
            ):
                values = given | {one.name: texts}
                path = route.path.format_map({name: quote(value[0]) for name, value in values.items()})
                query = urlencode({name: values[name] for name in values if where[name] == "query"}, True, safe="*")
                headers = {one.name: quote(texts[0])} if one.location == "header" else {}
                client.http(route.method, f"{path}?{query}", headers=headers)


def json_bodies(user: str) -> dict[str, list[Any]]:
    """Valid bodies by the name of their schema."""
    name = f"{user}.a"
    delivery = f"1-{MARK_MIN}-{crc32c(f'{name} 1 {MARK_MIN}'.encode()):08x}"
    message = {"topic": name, "key": "k", "payload": [1.5], "headers": {"a": "b"}}
    conditions = {"filter": name, "after": "0"}, {"table": "t", "key": name, "etag": "0"}
    others = (
        {"table": "t", "key": name, "value": "1"},
        {"room": user, "user": user, "role": "a"},
        {"notify": {"user": user, "title": "a"}},
    )
    return {
        "Messages": [[message], *([one] for one in others)],
        "Conditions": [{"conditions": [one], "messages": (message,)} for one in conditions],
        "Lines": [message],
        "Words": [{"ack": [delivery], "messages": (message,)}, {"fail": [delivery], "reason": "a"}],
        "RoomAddition": [{"users": [user], "role": "a"}],
        "RoomRemoval": [{"users": [user]}],
        "Notification": [{"user": user, "title": "a", "data": {"a": "b"}}],
        "NewDevice": [{"provider": "fcm", "token": "a", "zone": "UTC", "language": "en"}],
        "Choices": [{"off": ["a"], "consent": {"a": True}, "quiet": ["22:00", "07:00"], "zone": "UTC"}],
        "Report": [{"id": "1" * 16, "status": "opened", "action": "a"}],
    }


def _bodies(client: TokenClient, schema: str) -> None:
    for route in ROUTES:
        for kind, taken in route.takes.items():
            if taken == schema.replace("Conditions", "Messages") and "json" in kind:
                size = (BODY_BYTES_MAX if "/push/" in route.path else JSON_BYTES_MAX) - 500
                bodies = (one for body in json_bodies(client.user)[schema] for one in _varied(body, size))
                for body in bodies:
                    client.http(route.method, route.path.format_map(_usual(client.user)), body, {"content-type": kind})


def _payloads(client: TokenClient) -> None:
    for route in ROUTES:
        if "application/octet-stream" in route.takes:
            for size in (256 << 10, MESSAGE_BYTES_MAX - 99, 2 * JSON_BYTES_MAX):
                client.http(route.method, route.path.format_map(_usual(client.user)) + "?timeout=1", bytes(size))


def _operations(client: TokenClient) -> None:
    for verb, operation in OPERATIONS.items():
        if operation.right not in (Right.WATCH, Right.ADMIN):
            usual = {name: {str: "a", list: ["a"]}.get(kind.type, 1) for name, kind in operation.takes.items()}
            for arguments in _varied(usual, 60_000):
                client.http("POST", f"/v1/do/{verb}", arguments)


def frames_of(user: str) -> list[WireMessage]:
    name, scattered = f"{user}.a", RangeSet([(seq, seq + 1) for seq in range(1, HELD_MAX, 2)])
    batch, options = _batch([encode_in_parts(name, [b""])]), {"filters": [name]}
    return [
        *(Ping(), Status(), Newest(), Credit(1, 1), Unsubscribe(), OperationRequest("topics", {"after": name})),
        *(Publish(batch), PublishPart("a", 0, len(batch), batch), Delay(1, batch, delay=1), WatchPresence(name)),
        *(Subscribe((name,), _FIRST, *_CREDIT), Subscribe(("$table.t",), _FIRST, *_CREDIT, key_prefix=name)),
        *(RowsGet("t", (name,)), RowsScan("t", name, name), HistoryRequest((name,), 1_000, "1")),
        CountRequest((((name,), 0),), 1_000),
        *(Work(name, "a", options, _FIRST, *_CREDIT, None, scattered), Begin(scattered, RangeSet())),
        Want(HELD_MAX, HELD_MAX),
        Settle(1, tuple(AckRange(AckKind.ACK, seq, seq + 1, None, "") for seq in range(1, HELD_MAX, 2))),
        *(Transact(1, (1,), batch), Fetch(name, options, _FIRST, 1_000, 0, MARK_MIN)),
        *(Finish(name, (AckKind.ACK, 1, MARK_MIN)), TransactFetched(name, (1, MARK_MIN), batch)),
    ]


def _frames(client: TokenClient) -> None:
    for frame in frames_of(client.user):
        usual, body = codec.unpack(frame.packed_header()), frame.body()
        for header in (usual, *_varied(usual, HEADER_BYTES_MAX - 500)):
            if len(codec.pack(header)) <= HEADER_BYTES_MAX:
                client.frames([encode_frame(frame.KIND, 1, header, body)])
                client.close()


def _packets(client: TokenClient) -> None:
    topic = f"{client.user}/a"
    client.packets([SubscribePacket(1, (FilterRequest(f"{client.user}/#"),))])
    for text in (one.replace(".", "/") for one in _varied(topic, 65_000)):
        client.packets([PublishPacket(text, b"", 1, 1)])
        client.packets([PublishPacket(topic, b"", 1, 1, properties={Property.RESPONSE_TOPIC: text})])
        client.packets([SubscribePacket(1, (FilterRequest(text),) * 15), UnsubscribePacket(2, (text,) * 15)])
        client.packets([], will=PublishPacket(text, bytes(65_000)))
    for count in (700, 1_025):
        pairs = {Property.USER_PROPERTY: [("a", "\t" * 500)] * count}
        client.packets([PublishPacket(topic, bytes(300_000), 1, 1, retain=True, properties=pairs)])


# ----------------------------------------------------------------------------------------------- limits that multiply
def _batch(runs: Sequence[RunParts], conditions: Sequence[Condition] = ()) -> bytes:
    return encode_batch(os.urandom(16), 1, runs, conditions=encode_conditions(conditions, None) if conditions else b"")


def _deep_filters(user: str, count: int, depth: int = 118, last: str = "*") -> Iterator[str]:
    """They differ, and with the default ``last`` each matches all `_deep_topics`."""
    return (".".join([user, *tokens[::-1], last]) for tokens in islice(product("*a", repeat=depth), count))


def _deep_topics(user: str, depth: int = 118) -> list[RunParts]:
    return [encode_in_parts(f"{user}{'.a' * depth}.{number}", [b""]) for number in range(RUNS_MAX)]


def _full_batch(client: TokenClient, messages: int, size: int, headers: int, compression: int = CODEC_ZSTD) -> None:
    """It is published, also with a delay, and read in each way."""
    name, many = f"{client.user}.a", dict.fromkeys(map(str, range(1, headers)), "")
    columns = [many | {"0": str(number)} for number in range(messages)] if headers else None
    runs = [encode_in_parts(name, [bytes(size)] * messages, None, columns, compression=compression)]
    client.packets([SubscribePacket(1, (FilterRequest(f"{client.user}/#"),))])
    client.frames([Subscribe((name,), _NEW, *_CREDIT)])
    client.frames([Publish(_batch(runs)), Delay(1, _batch(runs), delay=0), HistoryRequest((name,), 1_000)])
    for target in ("messages?from=first&count=1000", "messages?before=new&count=1000", "latest?", "stream?from=first"):
        client.http("GET", f"/v1/{target}&filter={name}".replace("?&", "?"))
    client.http("POST", f"/v1/groups/{name}/fetch?filter={name}&max=1000&from=first")


def _listed_properties(client: TokenClient) -> None:
    """MQTT 5.0 subscribers get this header's JSON as user properties."""
    headers = [{USER: json.dumps([["\0", ""]] * 60_000)}] * 60
    run = encode_in_parts(f"{client.user}.a", [b""] * len(headers), None, headers, compression=CODEC_ZSTD)
    client.frames([Publish(_batch([run]))])


def _json_batches(client: TokenClient) -> None:
    for start, topics in product((client.user, f"room.{client.user}"), (1, RUNS_MAX, BATCH_MESSAGES_MAX)):
        numbers = sorted(number % topics for number in range(BATCH_MESSAGES_MAX))
        rows = [{"topic": f"{start}{'.a' * 60}.{one}", "payload": "", "headers": {"a": ""}} for one in numbers]
        client.http("POST", "/v1/messages", rows)
        client.http("POST", "/v1/messages", rows, {"idempotency-key": os.urandom(8).hex()})


def _watched_rows(client: TokenClient, table: str, rows: int, shared: int) -> None:
    start, topic = f"{client.user}.", f"$table.{table}"
    prefixes = [start + "a" * min(shared, length) for length in range(SUBSCRIPTIONS_OF_CONNECTION)]
    client.frames(Subscribe((topic,), _NEW, 100, 1 << 16, key_prefix=prefix) for prefix in prefixes)
    keys = [f"{start}{'a' * shared}{number:x}" for number in range(rows)]
    runs = [encode_in_parts(topic, [b"1"] * rows, [key.encode() for key in keys])]
    client.frames([Publish(_batch(runs)), Delay(1, _batch(runs), delay=0), RowsScan(table, start)])
    client.http(
        "POST", "/v1/messages", [{"table": table, "key": key, "value": "1"} for key in keys[:BATCH_MESSAGES_MAX]]
    )


def _members(client: TokenClient) -> None:
    users = [f"{number:x}" for number in range(21_500)]
    keys = [key.encode() for user in users for key in membership_keys(client.user, user)]
    client.frames([Publish(_batch([encode_in_parts(ROOMS_TOPIC, [b"1"] * len(keys), keys)]))])
    client.http("POST", "/v1/messages", [{"room": client.user, "user": user} for user in users[:BATCH_MESSAGES_MAX]])


def _overlapping_filters(client: TokenClient) -> None:
    filters = _deep_filters(client.user, FILTERS_MAX * SUBSCRIPTIONS_OF_CONNECTION)
    client.frames(
        Subscribe(tuple(islice(filters, FILTERS_MAX)), _NEW, *_CREDIT) for _ in range(SUBSCRIPTIONS_OF_CONNECTION)
    )
    client.frames([Publish(_batch(_deep_topics(client.user)))])


def _searches(client: TokenClient) -> None:
    client.frames(Publish(_batch(_deep_topics(client.user))) for _ in range(10))
    filters = tuple(_deep_filters(client.user, CONDITIONS_MAX, last="none"))
    some, conditions = filters[:FILTERS_MAX], [Condition.last_seq(one, 0) for one in filters]
    client.frames([HistoryRequest(some, 1_000), CountRequest(((some, 0),), 1_000), Subscribe(some, _FIRST, *_CREDIT)])
    client.frames([Fetch(f"{client.user}.a", {"filters": list(some)}, _FIRST, 1_000, 0, MARK_MIN)])
    client.frames([Publish(_batch(_deep_topics(client.user), conditions))])


def _mqtt_filters(client: TokenClient, count: int, depth: int, is_retained: bool = False) -> None:
    filters = [one.replace(".", "/").replace("*", "+") for one in _deep_filters(client.user, count, depth)]
    subscribe = SubscribePacket(1, tuple(map(FilterRequest, filters)), {Property.SUBSCRIPTION_IDENTIFIER: [1]})
    retained = (f"{client.user}{'/a' * depth}/{number}" for number in range(256 * is_retained))
    client.packets(PublishPacket(topic, b"1", 1, 1, retain=True) for topic in retained)
    client.packets([subscribe, UnsubscribePacket(2, tuple(filters)), subscribe])
    client.frames([Publish(_batch(_deep_topics(client.user, depth)[:64]))])


REQUESTS: Mapping[str, Requests] = {
    "HTTP parameters": _parameters,
    **{f"HTTP body {schema}": partial(_bodies, schema=schema) for schema in json_bodies("")},
    "HTTP payloads": _payloads,
    "operations": _operations,
    "frames": _frames,
    "MQTT packets": _packets,
    "most messages": partial(_full_batch, messages=MESSAGES_MAX, size=8, headers=0, compression=CODEC_NONE),
    "most headers": partial(_full_batch, messages=40, size=0, headers=codec.MAP_KEYS_MAX, compression=CODEC_NONE),
    "most messages, compressed": partial(_full_batch, messages=MESSAGES_MAX, size=1_000, headers=1),
    "most bytes, compressed": partial(_full_batch, messages=63, size=MESSAGE_BYTES_MAX - 99, headers=0),
    "most headers, compressed": partial(_full_batch, messages=2_500, size=0, headers=codec.MAP_KEYS_MAX),
    "many headers, compressed": partial(_full_batch, messages=500, size=0, headers=codec.MAP_KEYS_MAX),
    "MQTT lists, compressed": _listed_properties,
    "JSON messages x topics": _json_batches,
    "rows x prefixes": partial(_watched_rows, table="t", rows=12_000, shared=64),
    "most rows x watches": partial(_watched_rows, table="t", rows=58_000, shared=0),
    "most rows of a room": partial(_watched_rows, table="rooms", rows=58_000, shared=0),
    "most members": _members,
    "searches x wildcards": _searches,
    "filters x topics": _overlapping_filters,
    "most MQTT filters": partial(_mqtt_filters, count=SUBSCRIPTIONS_MAX, depth=40),
    "MQTT filters x retained": partial(_mqtt_filters, count=256, depth=118, is_retained=True),
    "deepest MQTT filters": partial(_mqtt_filters, count=4_000, depth=118),
}
