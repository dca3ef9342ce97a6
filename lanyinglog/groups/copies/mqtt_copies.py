"""Finds and deletes the copies that MQTT keeps in ``main``, of the messages of any log.

A retained message has two: its row, and the change in ``$table.mqtt.retained`` that has put the row. A message for
another log may also have passed through the outbox (`machine.mqtt.outbox`). No copy names the seq of its message, so it
is known by its topic, its payload and its time.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable, Sequence
from hashlib import sha256
from typing import NamedTuple

import trio

from lanyinglog.errors import Busy, Conflict, Trimmed
from lanyinglog.format.batch import CODEC_AT, MESSAGES_MAX, encode_batch, encode_in_parts, parse_batch, topic_in
from lanyinglog.format.conditions import Condition, encode_conditions
from lanyinglog.format.decoded_run import DecodedRun
from lanyinglog.format.deletions import MessageRef
from lanyinglog.format.levels import DELETIONS_SINCE
from lanyinglog.format.mqtt_sessions import HEADER_PREFIX, OUTBOX_PREFIX, RETAIN_HEADER, RETAINED_TABLE
from lanyinglog.format.results import Item
from lanyinglog.format.tables import DELETES_WHEN_FULL_MAX, KeySet, Row, table_topic
from lanyinglog.format.topics import key_prefixes, matcher
from lanyinglog.groups.copies.pages import PAGE_BYTES_MAX, PAGE_MESSAGES_MAX, decode
from lanyinglog.groups.copies.writer import DeletionWriter
from lanyinglog.log.page import BackwardPage, BoundedPage
from lanyinglog.log.reader import LogReader
from lanyinglog.log.service import LogService
from lanyinglog.machine.commands import KIND_SWEEP
from lanyinglog.machine.deletions import encode_swept
from lanyinglog.machine.purge import NOTHING_HIDDEN

RETAINED_TOPIC = table_topic(RETAINED_TABLE)
COPY_FILTERS = (RETAINED_TOPIC, OUTBOX_PREFIX + ">")
CLOCK_SKEW_NS = 5 * 10**9
"""How much later than its message in another log a copy may seem to be, because the two leaders have their own clocks.
"""
FORWARDED_WITHIN_NS = 3_600 * 10**9
"""How much earlier it may be, because it has waited in the outbox. The search also ends after `MESSAGES_MAX` copies."""
RETRY_S = 0.05


class Original(NamedTuple):
    """A deleted message that MQTT has published. ``digest`` is the SHA-256 of its payload, in hex."""

    topic: str
    digest: str
    timestamp: int
    is_retained: bool
    seq: int | None
    """Its seq, if it is in ``main``."""


class MqttCopy(NamedTuple):
    """A message in ``main`` that is the copy of one with ``topic`` and ``payload``."""

    own: MessageRef
    timestamp: int
    topic: str
    payload: bytes | memoryview


async def originals_among(reader: LogReader, targets: Sequence[MessageRef]) -> list[Original]:
    """Those of the deleted ``targets`` that MQTT has published, as far as they are not erased yet."""
    wanted = set(targets)
    seqs = sorted(target.seq for target in wanted)
    originals = []
    while seqs := [seq for seq in seqs if seq >= reader.first_seq]:
        await trio.lowlevel.checkpoint()  # reads from memory do not yield
        try:
            page = await reader.read_into(BoundedPage.around(seqs))
        except Trimmed:
            continue
        for item in page.items:
            # MQTT compresses nothing, and this test spares decoding the runs of all other clients.
            if not item.run[CODEC_AT] and HEADER_PREFIX.encode() in item.run.tobytes():
                originals += await _originals_in(item, wanted)
        seqs = [seq for seq in seqs if seq > page.through]
    return originals


async def _originals_in(item: Item, wanted: set[MessageRef]) -> list[Original]:
    topic = topic_in(item.run)
    indexes = [index for index in range(item.count) if (topic, item.first_seq + index) in wanted]
    run = await decode(item) if indexes else None
    if run is None:
        return []
    originals = []
    for index in indexes:
        headers = run.headers(index)
        if any(name.startswith(HEADER_PREFIX) for name in headers):
            digest = _digest(run.payload_view(index))
            is_retained = RETAIN_HEADER in headers
            originals.append(Original(topic, digest, item.timestamp + index, is_retained, item.first_seq + index))
    return originals


def _digest(payload: bytes | memoryview) -> str:
    return sha256(payload).hexdigest()


async def copies_in(item: Item) -> list[MqttCopy]:
    """The copies in a run of `COPY_FILTERS`. The delete of a row is none, and the table's watchers need it."""
    run = await decode(item)
    if run is None:
        return []
    copies = []
    for index in range(run.count):
        own, timestamp = MessageRef(run.topic, item.first_seq + index), item.timestamp + index
        payload = run.payload_view(index)
        if not payload:
            continue
        if run.topic == RETAINED_TOPIC:
            copies.append(MqttCopy(own, timestamp, (run.key(index) or b"").decode(errors="replace"), payload))
        else:
            wrapped = DecodedRun(payload)
            copies.append(MqttCopy(own, timestamp, wrapped.topic, wrapped.payload_view(0)))
    return copies


class MqttCopies:
    """Deletes copies in the log ``main`` of ``service``, which this node leads."""

    def __init__(self, service: LogService, writer: DeletionWriter) -> None:
        self._service = service
        self._reader = service.reader
        self._writer = writer

    def may_delete(self, copy: MqttCopy) -> bool:
        """False for a message that still waits in the outbox. Its log must get the same batch from every leader."""
        if copy.own.topic == RETAINED_TOPIC:
            return True
        log = copy.own.topic.removeprefix(OUTBOX_PREFIX)
        progress = self._service.mqtt.sessions.outbox.of(log)
        return not progress.is_waiting or copy.own.seq <= progress.forwarded

    # ------------------------------------------------------------------------------------------------ of one message
    async def delete_copies_of(self, original: Original) -> None:
        """Deletes the copies of ``original``. A newer retained message of its topic stays. Raises `Busy` if a copy
        can't be deleted yet.
        """
        if original.seq is None:
            copies = await self._nearest_copies(original)
        else:
            copies = await self._copies_in_batch(original, original.seq)
        if original.is_retained:
            await self._delete_row_of(original, copies)
        if not all(map(self.may_delete, copies)):
            raise Busy("the outbox has yet to record that it has forwarded a deleted message")
        await self._writer.delete([copy.own for copy in copies if copy.own.seq not in self._reader.purged.deleted])

    async def _copies_in_batch(self, original: Original, seq: int) -> list[MqttCopy]:
        """The changes that were stored along with the message ``seq``. They follow all messages of their batch."""
        last_seq = min(self._reader.last_seq, seq + MESSAGES_MAX)
        after = max(seq, self._reader.first_seq - 1)
        while original.is_retained and after < last_seq:
            # It reads deleted changes too, so that a repetition does not take another change for the copy.
            builder = BoundedPage(
                after=after,
                last=last_seq,
                filters=(RETAINED_TOPIC,),
                purged=NOTHING_HIDDEN,
                messages_max=1,
                bytes_max=1,
            )
            page = await self._reader.read_into(builder)
            if page.items:
                copies = await copies_in(page.items[0])
                return [copy for copy in copies if _is_of(copy, original) and _is_in_batch_of(copy, original)]
            after = page.through
        return []

    async def _nearest_copies(self, original: Original) -> list[MqttCopy]:
        """The change and the message in the outbox that have the content of ``original``, and are nearest in time."""
        filters = COPY_FILTERS if original.is_retained else COPY_FILTERS[1:]
        end = await self._reader.seq_at_time(original.timestamp + CLOCK_SKEW_NS) - 1
        reach_ns, left = FORWARDED_WITHIN_NS, MESSAGES_MAX
        nearest: dict[str, MqttCopy] = {}

        def distance_ns(copy: MqttCopy) -> int:
            return abs(copy.timestamp - original.timestamp)

        while left > 0:
            page = BackwardPage(
                end=min(end, self._reader.last_seq),
                left=PAGE_MESSAGES_MAX,
                bytes_max=PAGE_BYTES_MAX,
                filters=filters,
                purged=NOTHING_HIDDEN,
            )
            while not page.is_done:
                await self._reader.step_back(page)
            for item in page.items:
                for copy in await copies_in(item):
                    if _is_of(copy, original):
                        nearest[copy.own.topic] = min(nearest.get(copy.own.topic, copy), copy, key=distance_ns)
            if len(nearest) == len(filters):
                reach_ns = max(map(distance_ns, nearest.values()))
            if not page.has_more or page.items[-1].timestamp < original.timestamp - reach_ns:
                break
            end, left = page.items[-1].first_seq - 1, left - sum(item.count for item in page.items)
        return list(nearest.values())

    async def _delete_row_of(self, original: Original, copies: Sequence[MqttCopy]) -> None:
        changes = [copy.own.seq for copy in copies if copy.own.topic == RETAINED_TOPIC]

        def is_its_row(row: Row) -> bool:
            as_copy = MqttCopy(MessageRef(RETAINED_TOPIC, row.seq), row.timestamp, row.key, row.value)
            if not _is_of(as_copy, original):
                return False
            if changes:
                return row.seq in changes
            # A row outlives its change, which expires by the rule of its topic.
            if original.seq is None:
                return row.timestamp <= original.timestamp + CLOCK_SKEW_NS
            return _is_in_batch_of(as_copy, original)

        await self._delete_rows(KeySet((original.topic.encode() + b"\0",)), is_its_row)

    # ---------------------------------------------------------------------------------------------------------- rows
    async def delete_purged_rows(self, filter: str, of_log: str, through: int) -> None:
        """Deletes the retained messages up to the seq ``through`` of the topics of ``of_log`` that match ``filter``."""
        matches = matcher([filter], own=True)

        def is_purged(row: Row) -> bool:
            return row.seq <= through and matches(row.key) and self._reader.routes.log_of(row.key) == of_log

        await self._delete_rows(KeySet.of(prefix.encode() for prefix in key_prefixes([filter])), is_purged)

    async def _delete_rows(self, keys: KeySet, is_wanted: Callable[[Row], bool]) -> None:
        tables = self._reader.tables
        after: str | None = ""
        has_deleted = False
        while after is not None and tables.may_have_rows(RETAINED_TABLE):
            page = await tables.scan(RETAINED_TABLE, keys, after=after.encode(), limit=DELETES_WHEN_FULL_MAX)
            rows = list(filter(is_wanted, page.rows))
            try:
                if rows:
                    await self._delete_unchanged(rows)
                    has_deleted = True
                after = page.after
            except (Busy, Conflict):  # a full disk takes one batch of deletes at a time
                await trio.sleep(RETRY_S)
        if has_deleted and self._reader.level >= DELETIONS_SINCE:
            # The base keeps a row until the entry that deletes it is compacted, which this brings about.
            await self._service.proposer.commit(KIND_SWEEP, encode_swept(0))

    async def _delete_unchanged(self, rows: Sequence[Row]) -> None:
        """Deletes ``rows``. Raises `Conflict` if a newer message has replaced one of them."""
        run = encode_in_parts(RETAINED_TOPIC, [b""] * len(rows), [row.key.encode() for row in rows])
        unchanged = encode_conditions([Condition(RETAINED_TABLE, row.key, row.seq) for row in rows])
        batch = parse_batch(encode_batch(secrets.token_bytes(16), 1, [run], conditions=unchanged))
        await self._service.proposer.submit(batch, received=trio.current_time()).wait()


def _is_of(copy: MqttCopy, original: Original) -> bool:
    return copy.topic == original.topic and _digest(copy.payload) == original.digest


def _is_in_batch_of(copy: MqttCopy, original: Original) -> bool:
    """Whether ``copy`` was stored along with ``original``. The messages of a batch have consecutive timestamps."""
    assert original.seq is not None
    return 0 < copy.own.seq - original.seq == copy.timestamp - original.timestamp
