"""Tables: names, keys, rows, their limits, and the rights to them.

A table keeps the newest message for each key. A message on the topic ``$table.NAME`` sets the row of its key, and one
with an empty payload deletes it. So a change is published, deduplicated and delivered like any other message. Its run
is never sent compressed, because every node and edge reads it. The log may store it so (`format.stored_runs`).

A *right* is ``TABLE`` or ``TABLE:KEY``. ``TABLE`` may have the wildcards of a filter. ``KEY`` stands for that key, and
for the keys that continue it after a dot: ``anna`` covers ``anna.theme``, but not ``annabel``.
"""

from __future__ import annotations

import re
from bisect import bisect_right
from collections.abc import Iterable, Iterator, Mapping, Sequence
from io import BytesIO
from itertools import islice
from typing import Any, NamedTuple, overload

from lanyinglog.errors import BadBatch, BadRequest
from lanyinglog.format.batch import (
    CODEC_AT,
    COLUMN_HEADERS,
    COLUMN_KEYS,
    NO_KEY,
    RUN_HEADER_BYTES,
    BatchView,
    Message,
    check_run,
    column_lengths,
    decode_headers,
    encode_single_run,
    pack_headers,
)
from lanyinglog.format.compression import CODEC_NONE
from lanyinglog.format.content import Parsed, Payload, as_json, as_text, encode_payload, with_source
from lanyinglog.format.results import Item, Page
from lanyinglog.format.topics import TABLE_PREFIX, covers

NAME_BYTES_MAX = 64
KEY_BYTES_MAX = 400
"""With the table's name, a key must fit into the 511 bytes of a key of LMDB."""
ROW_BYTES_MAX = 256 << 10
"""The value and the packed headers of a row together."""
TABLES_MAX = 1_000
"""Tables that have rows."""
DELETES_WHEN_FULL_MAX = 256
"""Rows that a full disk can delete in one checkpoint. Each may copy two pages into the reserve (`store.reserve`)."""
GET_KEYS_MAX = 1_000
PAGE_ROWS_MAX = 1_000
PAGE_BYTES = 256 << 10
"""A page ends with the row that reaches this size."""
SELECTED_ROWS_MAX = 4_096
"""Changes that a watch encodes in one step. One run may have sixteen times as many."""
RESERVED_TABLES = ("push", "mqtt")
"""The first tokens of the product's own tables. A right covers them only if it begins with that token."""
SECRETS_TABLE = "push.secrets"
"""Only clients with full rights can read or write it: no key, and not ``web_open``."""
_SPLIT_FROM = {"push.steps": "push.users", "push.withdrawn": "push.users"}
"""A right to the second table covers the first, for which an earlier release needed no other right."""
AGES_TABLE = "lanyinglog.ages"
"""By table, the maximum age of its rows in seconds. Only the operation ``table_set`` writes it."""
EXPIRED = {"expired": "true"}
"""The headers of a delete because of a row's age."""

NAME_PATTERN = r"[A-Za-z0-9_-]+(\.[A-Za-z0-9_-]+)*"
_NAME = re.compile(NAME_PATTERN)
_NAME_FILTER = re.compile(r"(([A-Za-z0-9_-]+|\*)\.)*([A-Za-z0-9_-]+|\*|>)")
_CONTROL = re.compile(r"[\x00-\x1f\x7f-\x9f]")


class Row(NamedTuple):
    """A row of a table, or in a watch, a change of one."""

    key: str
    """The row's key."""
    value: bytes
    """The row's value, as bytes. In a watch, it is empty for a delete."""
    seq: int
    """The seq of the message that set the row. ``if_seq`` and `Condition.row` take it."""
    timestamp: int
    """The timestamp of that message, in nanoseconds since the epoch."""
    headers: Mapping[str, str]
    """The headers of that message, by name."""

    @property
    def deleted(self) -> bool:
        """Whether this is a change that deleted the row."""
        return not self.value

    @property
    def text(self) -> str:
        """The value as text. Raises `ValueError` unless it is UTF-8."""
        return as_text(self.value, self.seq)

    @overload
    def json(self) -> Any: ...

    @overload
    def json(self, kind: type[Parsed]) -> Parsed: ...

    def json(self, kind: Any = None) -> Any:
        """The value, parsed as JSON, and as a ``kind`` such as a dataclass. Raises `ValueError` if it is none."""
        return as_json(self.value, self.seq, kind)

    def __repr__(self) -> str:
        state = "deleted=True" if self.deleted else f"value={self.value!r}"
        return f"Row(key={self.key!r}, {state}, seq={self.seq}, timestamp={self.timestamp}, headers={self.headers!r})"

    @classmethod
    def of(cls, message: Message) -> Row:
        """The change that ``message``, of a table's topic, made."""
        key = (message.key or b"").decode(errors="replace")
        return cls(key, message.payload, message.seq, message.timestamp, message.headers)


class RowPage(NamedTuple):
    """A page of a table's rows. Created by `Table.page`."""

    rows: Sequence[Row]
    """The rows, in the order of their keys' bytes. A page may have none, even if it is not the last."""
    seq: int
    """The rows are exactly as they were after the message with this seq."""
    after: str | None = None
    """The row key after which the next page begins, or None on the last page."""


class MaxAge(NamedTuple):
    """How long the rows of a table last after their last write, and the seq of the message that has set that."""

    seconds: int
    seq: int


class Change(NamedTuple):
    """A put or delete, as a message for `Client.publish_batch` or `Client.publish_once`."""

    topic: str
    payload: bytes
    key: bytes
    headers: Mapping[str, str] | None

    @staticmethod
    def put(table: str, key: str, value: Payload, *, headers: Mapping[str, str] | None = None) -> Change:
        """Sets the row of ``key``. Raises `BadRequest`, `BadBatch` or `TypeError`."""
        return put(table, key, value, headers)

    @staticmethod
    def delete(table: str, key: str) -> Change:
        """Deletes the row of ``key``, if there is one. Raises `BadRequest` or `TypeError`."""
        return delete(table, key)


# ------------------------------------------------------------------------------------------------------ names and keys
def check_table(name: str) -> str:
    """Returns ``name`` if it is valid for a table. Raises `BadRequest` otherwise."""
    if not isinstance(name, str):
        raise TypeError(f"a table's name must be text like 'prices', not {name!r:.99}")
    if len(name) > NAME_BYTES_MAX or not _NAME.fullmatch(name):
        raise BadRequest(
            f"a table's name has 1 to {NAME_BYTES_MAX} ASCII letters, digits, - and _, in tokens that dots separate,"
            f" unlike {name!r:.99}"
        )
    return name


def is_own_table(name: str) -> bool:
    """Whether the product keeps its own state in the table ``name``."""
    return name.partition(".")[0] in (*RESERVED_TABLES, "lanyinglog")


def check_may_expire(name: str) -> None:
    """Raises `BadRequest` unless the table ``name`` can have a maximum age."""
    if is_own_table(check_table(name)):
        raise BadRequest(
            f"the rows of {name} can't expire: tables whose first token is {name.partition('.')[0]} hold lanyinglog's"
            " own state, which breaks if rows vanish"
        )


def table_topic(name: str) -> str:
    """The topic of the changes to table ``name``. Raises `BadRequest` for an invalid name."""
    return TABLE_PREFIX + check_table(name)


def table_of(topic: str) -> str | None:
    """What follows ``$table.`` in a topic or filter, or None."""
    if topic.startswith(TABLE_PREFIX):
        return topic[len(TABLE_PREFIX) :]
    return None


def encode_key(key: str) -> bytes:
    """The UTF-8 of a valid ``key``. Raises `BadRequest` otherwise."""
    encoded = encode_prefix(key)
    if not encoded:
        raise BadRequest("a row's key is empty")
    return encoded


def encode_prefix(prefix: str) -> bytes:
    """Returns the start of a row's key, which may be empty, as UTF-8. Raises `BadRequest` if no key can begin so."""
    if not isinstance(prefix, str):
        raise TypeError(f"a row's key must be text like 'EUR', not {prefix!r:.99}")
    try:
        encoded = prefix.encode()
    except UnicodeEncodeError:
        raise BadRequest("a row's key is not valid Unicode") from None
    if len(encoded) > KEY_BYTES_MAX:
        raise BadRequest(f"a row's key has {len(encoded)} bytes; at most {KEY_BYTES_MAX} are allowed")
    if _CONTROL.search(prefix):
        raise BadRequest(f"the key {prefix!r:.99} has control characters")
    return encoded


# ------------------------------------------------------------------------------------------------------------- changes
def put(table: str, key: str, value: Payload, headers: Mapping[str, str] | None = None) -> Change:
    """The message that sets a row. Raises `BadRequest`, `BadBatch` or `TypeError`."""
    encoded, headers = encode_payload(value, headers, "a row's value")
    if not encoded:
        raise BadRequest("a row's value can't be empty, because an empty message deletes the row: delete it instead")
    if headers and not isinstance(headers, Mapping):
        raise TypeError(f"headers must be a dict of text, like {{'unit': 'C'}}, not {headers!r:.99}")
    size = len(encoded)
    if headers:
        size += len(pack_headers(headers))
    _check_size(size)
    return Change(table_topic(table), with_source(encoded, value), encode_key(key), headers)


def delete(table: str, key: str) -> Change:
    """The message that deletes a row, if there is one. Raises `BadRequest` or `TypeError`."""
    return Change(table_topic(table), b"", encode_key(key), None)


def _check_size(size: int) -> None:
    if size > ROW_BYTES_MAX:
        raise BadRequest(f"a row has {size} bytes of value and headers; at most {ROW_BYTES_MAX} are allowed")


class RunChanges(NamedTuple):
    """The messages of one run of a table, as columns. The headers are packed, and empty for none."""

    table: str
    keys: Sequence[bytes]
    values: Sequence[bytes]
    headers: Sequence[bytes]


def split_run(table: str, encoded: bytes, start: int, stop: int, count: int) -> RunChanges:
    """The ``count`` changes in the run from ``start`` to ``stop``, whose CRC32C the caller has checked.

    Raises `BadBatch` unless they can be stored. `apply` calls this, so new rules need a feature level.
    """
    if len(table) > NAME_BYTES_MAX or not _NAME.fullmatch(table):
        raise BadBatch(f"{table!r:.99} is not the name of a table")
    if encoded[start + CODEC_AT] != CODEC_NONE:
        raise BadBatch(f"changes to table {table} must not be compressed")
    body = encoded[start + RUN_HEADER_BYTES + len(TABLE_PREFIX) + len(table) : stop]
    lengths = column_lengths(body, count)
    key_lengths = lengths[count : 2 * count]
    if not count or not body[0] & COLUMN_KEYS or NO_KEY in key_lengths or 0 in key_lengths:
        raise BadBatch(f"a message to table {table} needs a key")
    if max(key_lengths) > KEY_BYTES_MAX:
        raise BadBatch(f"a row's key has {max(key_lengths)} bytes; at most {KEY_BYTES_MAX} are allowed")
    values_at = 1 + 4 * len(lengths)
    end = values_at + sum(lengths)
    if end != len(body):
        raise BadBatch(f"a run's columns add up to {end} bytes, its body has {len(body)}")
    parts = list(map(BytesIO(body[values_at:]).read, lengths))  # much faster than a slice for each
    if body[0] & COLUMN_HEADERS:
        headers = parts[2 * count :]
    else:
        headers = [b""] * count
    return RunChanges(table, parts[count : 2 * count], parts[:count], headers)


def changes_in(batch: BatchView) -> Iterator[RunChanges]:
    """The changes to tables in ``batch``. Raises `BadBatch`."""
    for run in batch.runs:
        table = table_of(run.topic)
        if table is not None:
            yield split_run(table, batch.encoded, run.start, run.stop, run.count)


def check_changes(changes: RunChanges) -> None:
    """Raises `BadBatch` for a key that is not text, invalid headers, a row that is too large, or `AGES_TABLE`."""
    if changes.table == AGES_TABLE:
        raise BadBatch(f"the table {AGES_TABLE} can be changed only with: lanyinglog table set TABLE --max-age AGE")
    try:
        if _CONTROL.search(b" ".join(changes.keys).decode()):
            raise BadBatch(f"a key for table {changes.table} has control characters")
        _check_size(max(map(len, changes.values)))
        if any(changes.headers):
            for value, packed in zip(changes.values, changes.headers, strict=True):
                _check_size(len(value) + len(packed))
            for packed in set(changes.headers) - {b""}:
                decode_headers(packed)
    except UnicodeDecodeError:
        raise BadBatch(f"a key for table {changes.table} is not UTF-8") from None
    except BadRequest as error:
        raise BadBatch(error.message) from None


# -------------------------------------------------------------------------------------------------------- sets of keys
class KeySet(NamedTuple):
    """Some keys of a table: those that begin with one of ``prefixes`` once a NUL is appended to them.

    So a prefix that ends with NUL is one whole key. The prefixes are sorted, and none begins with another.
    """

    prefixes: tuple[bytes, ...]

    @classmethod
    def of(cls, prefixes: Iterable[bytes]) -> KeySet:
        """The union of ``prefixes``."""
        kept: list[bytes] = []
        for prefix in sorted(prefixes):
            if not kept or not prefix.startswith(kept[-1]):
                kept.append(prefix)
        return cls(tuple(kept))

    def has(self, key: bytes) -> bool:
        """Whether ``key`` is in the set."""
        key, prefixes = key + b"\0", self.prefixes
        at = bisect_right(prefixes, key)  # a user in many rooms has thousands
        return at > 0 and key.startswith(prefixes[at - 1])

    def within(self, prefix: bytes) -> KeySet:
        """The keys of this set that begin with ``prefix``."""
        if prefix.startswith(self.prefixes):
            return KeySet((prefix,))
        return KeySet(tuple(own for own in self.prefixes if own.startswith(prefix)))


ALL_KEYS = KeySet((b"",))


def select_rows(page: Page, keys: KeySet, *, after: int) -> Page:
    """The part of ``page`` that changes one of ``keys``, after the seq ``after``. It ends early if those are many."""
    messages = (message for item in page.items for message in keyed_messages(item, max(0, after + 1 - item.first_seq)))
    items = list(islice((message.item() for message in messages if keys.has(message.key)), SELECTED_ROWS_MAX))
    if len(items) == SELECTED_ROWS_MAX:
        page = page._replace(through=items[-1].first_seq)
    return page._replace(items=items, messages=len(items), bytes=sum(len(item.run) for item in items))


class KeyedMessage(NamedTuple):
    """One change to a table, with its ``key``: message number ``at`` of the run in ``source``."""

    key: bytes
    source: Item
    changes: RunChanges
    at: int

    def item(self) -> Item:
        """This message in a run of its own, with its seq and timestamp."""
        if self.source.count == 1:
            return self.source
        table, _, values, headers = self.changes
        run = encode_single_run(TABLE_PREFIX + table, values[self.at], self.key, headers[self.at])
        return Item(self.source.first_seq + self.at, self.source.timestamp + self.at, 1, memoryview(b"".join(run)))


def keyed_messages(item: Item, skip: int = 0) -> Iterable[KeyedMessage]:
    """The changes in a run on a table's topic, after the first ``skip``. One from before tables may have none."""
    run = bytes(item.run)
    table = check_run(run).topic.removeprefix(TABLE_PREFIX)
    try:
        changes = split_run(table, run, 0, len(run), item.count)
    except BadBatch:
        return []
    return (KeyedMessage(key, item, changes, at) for at, key in enumerate(changes.keys[skip:], skip))


# -------------------------------------------------------------------------------------------------------------- rights
def check_right(right: str) -> str:
    """Returns ``right`` if it is ``TABLE`` or ``TABLE:KEY``. Raises `BadRequest` otherwise."""
    table, has_key, key = right.partition(":")
    if "{sub}" in table:
        raise BadRequest(
            f"{right!r:.99}: {{sub}} belongs only after the colon, in the key, and not in the table's name. For"
            " example, cart:{sub} covers the keys anna and anna.items in the table cart"
        )
    if len(table) > NAME_BYTES_MAX or not _NAME_FILTER.fullmatch(table) or (has_key and not key):
        raise BadRequest(f"a right to a table is like prices, shop.* or settings:{{sub}}, not {right!r:.99}")
    encode_prefix(key)
    if key in ("*", ">") or key.endswith((".*", ".>")):
        raise BadRequest(f"{right!r:.99}: a key has no wildcards, and covers the keys that continue it after a dot")
    return right


def covers_table(allowed: str, asked: str) -> bool:
    """Whether the filter of tables ``allowed`` matches every table that ``asked`` matches."""
    return covers(allowed, asked) and not (allowed[0] in "*>" and asked.partition(".")[0] in RESERVED_TABLES)


def covers_right(allowed: str, asked: str) -> bool:
    """Whether the right ``allowed`` includes the right ``asked``."""
    (outer_table, _, outer), (inner_table, _, inner) = allowed.partition(":"), asked.partition(":")
    return covers_table(outer_table, inner_table) and KeySet.of(_prefixes(outer)).has(inner.encode())


def allowed_keys(rights: Iterable[str], table: str) -> KeySet:
    """The keys of ``table`` that ``rights`` cover."""
    former, parts = _SPLIT_FROM.get(table), (right.partition(":") for right in rights)
    keys = (key for name, _, key in parts if name == former or covers_table(name, table))
    return KeySet.of(prefix for key in keys for prefix in _prefixes(key))


def _prefixes(key: str) -> tuple[bytes, ...]:
    encoded = key.encode()
    if not key or key.endswith("."):
        return (encoded,)
    return encoded + b"\0", encoded + b"."
