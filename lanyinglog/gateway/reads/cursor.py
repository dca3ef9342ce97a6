"""The read cursor behind HTTP pages and streams.

A position is a seq and the era in which it was read: ``16@3f2a91c0``. A client that sends it back resumes after it on
any node, without gaps or duplicates. If part of the log is gone, the client is told which part.

A reader may have accepted that retention rules expire its messages up to some seq (`format.retention_rules`). Until it
has passed that seq, its position names it too: ``16@3f2a91c0~900``.

Large runs are decoded in a thread, so that they don't block the event loop.
"""

from __future__ import annotations

import json
import re
import time
from collections.abc import Iterator, Sequence
from functools import lru_cache, partial
from typing import NamedTuple

import trio

from lanyinglog.errors import BadBatch, BadRequest, Busy, LanyingError, Rewound, Trimmed
from lanyinglog.format.batch import CODEC_AT, MESSAGES_MAX
from lanyinglog.format.compression import CODEC_NONE
from lanyinglog.format.lineage import SEQ_MAX, Lineage, parse_position, shared_with
from lanyinglog.format.per_log import MAIN
from lanyinglog.format.results import Item, Page
from lanyinglog.format.retention_rules import ANY_EXPIRY
from lanyinglog.gateway.reads.message_json import DECODERS, Json, json_of, messages_in, size_of
from lanyinglog.log.cursor import LogCursor
from lanyinglog.log.interfaces import ReadableLog
from lanyinglog.log.notifier import Notifier
from lanyinglog.log.seek import oldest_seq
from lanyinglog.log.starts import check_start, may_be_beyond_end
from lanyinglog.text.values import parse_time
from lanyinglog.wire.requests import LAST_MAX, Origin, Start

PORTION_BYTES = 1 << 20
"""Bytes of messages encoded at a time; the last message may exceed it."""
READ_AT_ONCE = 1_000
"""Messages read at a time; a single run may exceed it."""
SMALL_BYTES = 4_096
"""Runs up to this size are decoded inline, which is faster than waking a thread."""

Position = tuple[int, Lineage | None]
"""The last seq that was read, and the eras that the reader knows."""


def parse_start(text: str, name: str = "from") -> str | int | Start:
    """Parses a start position: ``first``, ``new``, a seq, -50 for the last 50 messages, or a time, which becomes a
    `Start`. Raises `BadRequest`.
    """
    if (time_ns := parse_time(text, now_ns=time.time_ns(), is_local=False)) is not None:
        return Start(Origin.TIME, time_ns)
    if text in ("first", "new"):
        return text
    if re.fullmatch(r"-[1-9][0-9]{0,4}", text) and int(text) >= -LAST_MAX:
        return int(text)
    if not re.fullmatch(r"[0-9]{1,19}", text) or not 1 <= int(text) <= SEQ_MAX:
        choices = f"first, new, a seq from 1 on, or -50 for the last 50 messages ({LAST_MAX} at most)"
        raise BadRequest(f"{name} must be {choices}, or a time such as 2026-05-01T12:00Z or -5m, not {text!r:.99}")
    return int(text)


def parse_after(text: str) -> Position:
    """Parses a position from an earlier response. It has no era before the first message, or if the log has none.
    Raises `BadRequest`.
    """
    if re.fullmatch(r"[0-9]{1,18}", text):
        return int(text), ()
    return parse_position(text)


class ReadPosition(NamedTuple):
    """A `Position`, and the seq up to which its reader has accepted expiry."""

    seq: int
    eras: Lineage | None
    accepted: int = 0

    @classmethod
    def parse(cls, text: str) -> ReadPosition:
        """Parses a position in one log. Raises `BadRequest`."""
        position, accepted = split_accepted(text)
        return cls(*parse_after(position), accepted)

    def __str__(self) -> str:
        text = str(self.seq)
        if self.eras:
            text += f"@{self.eras[-1]}"
        if self.accepted > self.seq:
            text += f"~{self.accepted}"
        return text


def split_accepted(text: str) -> tuple[str, int]:
    """Splits a position in one log into the text before its accepted seq, and that seq or 0."""
    position, _, accepted = text.rpartition("~")
    if position and re.fullmatch(r"[0-9]{1,18}", accepted):
        return position, int(accepted)
    return text, 0


class ReaderEvent(NamedTuple):
    """A message or notice for a reader, as JSON. ``name`` is empty for a message, else that of the notice."""

    name: str
    position: str
    json: Json
    timestamp: int = 0


class HttpCursor(LogCursor):
    """A reader's position in the log. It starts after ``last`` if that is given, and otherwise at ``start``.

    It reads no message beyond ``until``. It is not told of messages up to the seq ``accepted`` that a rule has expired.
    """

    def __init__(
        self,
        reader: ReadableLog,
        filters: Sequence[str],
        start: str | int,
        last: Position | None,
        until: int | None = None,
        accepted: int = 0,
    ) -> None:
        if last is not None:
            after, known = last
        elif isinstance(start, int):
            after, known = start - 1, None
        elif start == "first":
            after, known = oldest_seq(reader, filters) - 1, None
        else:
            after, known = reader.last_seq, None
        super().__init__(reader, filters, after, reader.announced_eras)
        self.accepted = accepted
        self._until = until
        self._shared = shared_with(known, self.eras)
        self._rewound: Rewound | None = None  # until the reader is told
        if self._shared is not None and after:  # a position before the first message has no era
            self._limit_accepted(self._shared)
            if after > self._shared:
                self._rewound = Rewound.of(after, self._shared)

    def _limit_accepted(self, shared: int) -> None:
        """Withdraws the acceptance of seqs after ``shared``, which a restore has given to other messages."""
        if self.accepted != ANY_EXPIRY:
            self.accepted = min(self.accepted, shared)

    @property
    def needs_start_check(self) -> bool:
        """Whether it starts beyond this node's end of the log, and the eras don't explain that."""
        return self._shared is not None and self._rewound is None and may_be_beyond_end(self.reader, self.after + 1)

    def check_start(self, leaders_seq: int) -> None:
        """Makes the first event ``rewound`` if the start is beyond the leader's newest seq."""
        try:
            check_start(self.reader, self.after + 1, leaders_seq)
        except Rewound as error:
            self._rewound = error

    @property
    def position(self) -> str:
        """The current position, as a client sends it back to resume."""
        eras = self.eras if self.after else ()
        return str(ReadPosition(self.after, eras, self._accepted_in_positions()))

    def _accepted_in_positions(self) -> int:
        """The accepted seq that the reader must send back, or 0 if it can't matter or the request says it."""
        if self.accepted <= self.after or self.accepted == ANY_EXPIRY:
            return 0
        rules = self.reader.purged.rules
        if not rules:
            return 0
        for topics in rules.concerning(self.filters):
            rule = None if topics is None else rules.get(topics)
            if rule is not None and (rule.watermark > self.after or rules.age_of(rule) is not None):
                return self.accepted
        return 0

    @property
    def _era(self) -> str:
        return f"@{self.eras[-1]}" if self.eras else ""

    @property
    def is_done(self) -> bool:
        return self._until is not None and self.after >= self._until

    async def wait(self, notifier: Notifier, within_s: float) -> None:
        """Waits up to ``within_s`` for a new message (`Notifier.wait`). With an end it wakes for every topic, because
        the last message may not match.
        """
        await notifier.wait(
            self if self._until is None else LogCursor(self.reader, (">",), self.after, self.eras), within_s
        )

    async def take(self, messages_max: int = MESSAGES_MAX, bytes_max: int = PORTION_BYTES) -> list[ReaderEvent]:
        """Returns the next messages, possibly none, without waiting for new ones.

        Raises `Busy` or `CorruptEntry` if this node can't serve them yet; another node may.
        """
        before, events = self.after, await self._take(messages_max, bytes_max)
        if self._until is None or self.after <= self._until or (events and events[-1].name):
            return events
        self.after = max(before, self._until)
        return [event for event in events if ReadPosition.parse(event.position).seq <= self._until]

    async def _take(self, messages_max: int, bytes_max: int) -> list[ReaderEvent]:
        if self._shared is None or not self.follow_eras():
            raise Busy("this node does not know the era of your position yet: retry soon, or try another node")
        if self._rewound is not None:
            rewound, self._rewound = self._rewound, None
            self.after = rewound.shared
            self._limit_accepted(rewound.shared)
            return [self._notice("rewound", message=rewound.message, shared=rewound.shared)]
        await trio.lowlevel.checkpoint()  # reads from memory never yield to other tasks
        try:
            return await self._read_events(messages_max, bytes_max)
        except Trimmed as error:
            if error.hint is None:
                return await self._take_remaining(messages_max, bytes_max)
            lost = self.after + 1
            self.after = max(int(error.hint), oldest_seq(self.reader, self.filters)) - 1
            return [self._notice("lost", first_seq=lost, last_seq=self.after)]

    async def _take_remaining(self, messages_max: int, bytes_max: int) -> list[ReaderEvent]:
        """Reports that some of the reader's topics have expired, and goes on with the messages that remain.

        The notice's range is empty, so that no reader jumps. Messages follow it at once, or one that resumes at a bare
        seq would get nothing but this notice.
        """
        after = self.after
        self.accepted = self.reader.purged.rules.expiry(self.filters).ceiling
        notice = self._notice("lost", first_seq=after + 1, last_seq=after, expired_seq=self.accepted)
        try:
            events = await self._read_events(messages_max, bytes_max)
        except LanyingError:
            return [notice]  # the next call meets the error again
        if events and events[0].name:  # a page has one notice at most
            self.after = after
            return [notice]
        return [notice, *events]

    async def _read_events(self, messages_max: int, bytes_max: int) -> list[ReaderEvent]:
        """Reads and encodes the next messages, and moves past them. Raises `Trimmed`."""
        page = await self.read(min(messages_max, READ_AT_ONCE), bytes_max)
        if not page.items:
            self.after = page.through
            return []
        accepted = self._accepted_in_positions()
        encode = partial(_encode, page, self.after, self.reader.name, self._era, messages_max, bytes_max)
        is_small = all(map(_is_small, page.items)) and page.bytes <= SMALL_BYTES
        events, self.after = encode() if is_small else await trio.to_thread.run_sync(encode, limiter=DECODERS)
        if accepted:
            return [_with_accepted(event, accepted) for event in events]
        return events

    def _notice(self, name: str, **row: object) -> ReaderEvent:
        return ReaderEvent(name, self.position, _notice_json(row, self.reader.name))


def wake_http_readers(notifier: Notifier) -> None:
    """Makes the waiting readers look at the routes again."""
    for cursor in notifier.cursors():
        if isinstance(cursor, HttpCursor):
            notifier.wake(cursor)


def _with_accepted(event: ReaderEvent, accepted: int) -> ReaderEvent:
    if int(event.position.partition("@")[0]) >= accepted:
        return event
    return event._replace(position=f"{event.position}~{accepted}")


def _notice_json(row: dict[str, object], log: str) -> bytes:
    return json.dumps(row if log == MAIN else {**row, "log": log}).encode()


def _encode(
    page: Page, after: int, log: str, era: str, messages_max: int, bytes_max: int
) -> tuple[list[ReaderEvent], int]:
    """Encodes the messages of ``page`` after ``after``, and returns them with the seq reached. A run that can't be
    decoded is reported as lost, or no reader could get past it.
    """
    events: list[ReaderEvent] = []
    size = 0
    for item in page.items:
        run = bytes(item.run), item.first_seq, item.timestamp, log, era
        try:
            for seq, event in _read_again(*run) if _is_small(item) else _read(*run, after):
                if seq <= after:
                    continue  # the run starts before the requested position
                if size >= bytes_max or len(events) >= messages_max:
                    return events, after
                events.append(event)
                size += size_of(event.json)
                after = seq
        except BadBatch as error:
            if events:
                return events, after
            last = item.first_seq + item.count - 1
            row: dict[str, object] = {
                "first_seq": max(after + 1, item.first_seq),
                "last_seq": last,
                "message": error.message,
            }
            return [ReaderEvent("lost", f"{last}{era}", _notice_json(row, log))], last
    return events, page.through


def _is_small(item: Item) -> bool:
    """Whether ``item`` is cheap to decode. A compressed run never is, because it may expand greatly."""
    return len(item.run) <= SMALL_BYTES and item.run[CODEC_AT] == CODEC_NONE


def _read(
    run: bytes, first_seq: int, timestamp: int, log: str, era: str, after: int = 0
) -> Iterator[tuple[int, ReaderEvent]]:
    """Yields the messages after ``after``, encoding lazily: a run may hold far more than one response."""
    for message, oversized in messages_in(
        run, first_seq=first_seq, timestamp=timestamp, skip=max(0, after + 1 - first_seq), log=log
    ):
        yield message.seq, ReaderEvent("", f"{message.seq}{era}", json_of(message, oversized), message.timestamp)


@lru_cache(maxsize=64)
def _read_again(run: bytes, first_seq: int, timestamp: int, log: str, era: str) -> list[tuple[int, ReaderEvent]]:
    """All messages of a small run, cached because thousands of browsers may read the same ones at once."""
    return list(_read(run, first_seq, timestamp, log, era))
