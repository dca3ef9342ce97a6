"""Finds and deletes the copies that MQTT keeps in ``main``, of the messages of any log.

A retained message has two: its row, and the change in ``$table.mqtt.retained`` that has put the row. A message for
another log may also have passed through the outbox (`machine.mqtt.outbox`). It then has a header that names its copy
there. The change is in the same batch as the message or that copy, and is known by its topic and its payload.
"""

from __future__ import annotations

import re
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
from lanyinglog.format.lineage import SEQ_MAX
from lanyinglog.format.mqtt_sessions import HEADER_PREFIX, OUTBOX_HEADER, OUTBOX_PREFIX, RETAIN_HEADER, RETAINED_TABLE
from lanyinglog.format.results import Item
from lanyinglog.format.routes import MAIN
from lanyinglog.format.tables import DELETES_WHEN_FULL_MAX, KeySet, Row, table_topic
from lanyinglog.format.topics import key_prefixes, matcher
from lanyinglog.groups.copies.pages import decode
from lanyinglog.groups.copies.writer import DeletionWriter
from lanyinglog.log.page import BoundedPage
from lanyinglog.log.reader import LogReader
from lanyinglog.log.service import LogService
from lanyinglog.machine.commands import KIND_SWEEP
from lanyinglog.machine.deletions import encode_swept
from lanyinglog.machine.purge import NOTHING_HIDDEN

RETAINED_TOPIC = table_topic(RETAINED_TABLE)
COPY_FILTERS = (RETAINED_TOPIC, OUTBOX_PREFIX + ">")
CLOCK_SKEW_NS = 5 * 10**9
"""How much later than its message in another log a row may seem to be, because each leader has its own clock."""
_PLACE = re.compile(r"([0-9]{1,18}) ([0-9]{1,19})")
RETRY_S = 0.05


class Original(NamedTuple):
    """A deleted message that has copies in ``main``. ``digest`` is the SHA-256 of its payload, in hex.

    ``seq`` and ``timestamp`` are those of the message if it is in ``main``, and otherwise those of its copy in the
    outbox. A message that was forwarded below level 18 does not name that copy, so it has only its own timestamp.
    """

    topic: str
    digest: str
    timestamp: int
    is_retained: bool
    seq: int | None


class MqttCopy(NamedTuple):
    """A message in ``main`` that is the copy of one with ``topic`` and ``payload``, or that message itself."""

    own: MessageRef
    timestamp: int
    topic: str
    payload: bytes | memoryview
    is_retained: bool = True


async def originals_among(reader: LogReader, targets: Sequence[MessageRef]) -> list[Original]:
    """Those of the deleted ``targets`` that MQTT has copies of, as far as they are not erased yet."""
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
                originals += await _originals_in(item, wanted, is_in_main=reader.name == MAIN)
        seqs = [seq for seq in seqs if seq > page.through]
    return originals


async def _originals_in(item: Item, wanted: set[MessageRef], *, is_in_main: bool) -> list[Original]:
    topic = topic_in(item.run)
    indexes = [index for index in range(item.count) if (topic, item.first_seq + index) in wanted]
    run = await decode(item) if indexes else None
    if run is None:
        return []
    originals = []
    for index in indexes:
        headers = run.headers(index)
        seq: int | None = item.first_seq + index
        timestamp, is_retained = item.timestamp + index, RETAIN_HEADER in headers
        in_outbox = None if is_in_main else _PLACE.fullmatch(headers.get(OUTBOX_HEADER, ""))
        if in_outbox:
            seq, timestamp = int(in_outbox[1]), min(int(in_outbox[2]), SEQ_MAX)
        elif not is_retained:
            continue
        elif not is_in_main:
            seq = None
        originals.append(Original(topic, _digest(run.payload_view(index)), timestamp, is_retained, seq))
    return originals


def _digest(payload: bytes | memoryview) -> str:
    return sha256(payload).hexdigest()


async def copies_in(item: Item) -> list[MqttCopy]:
    """The messages of a run, as copies. The delete of a row is left out, because the table's watchers need it."""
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
        elif run.topic.startswith(OUTBOX_PREFIX):
            wrapped = DecodedRun(payload)
            is_retained = RETAIN_HEADER in wrapped.headers(0)
            copies.append(MqttCopy(own, timestamp, wrapped.topic, wrapped.payload_view(0), is_retained))
        else:
            copies.append(MqttCopy(own, timestamp, run.topic, payload, RETAIN_HEADER in run.headers(index)))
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
        copies = [] if original.seq is None else await self._copies_in_batch(original, original.seq)
        doomed = [copy.own for copy in copies]
        if original.is_retained:
            doomed += await self._delete_row_of(original, doomed)
        if not all(map(self.may_delete, copies)):
            raise Busy("the outbox has yet to record that it has forwarded a deleted message")
        deleted = self._reader.purged.deleted
        await self._writer.delete([copy for copy in set(doomed) if copy.seq not in deleted])

    async def _copies_in_batch(self, original: Original, seq: int) -> list[MqttCopy]:
        """The copy in the outbox that has ``seq``, and the change that was stored along with the message ``seq``."""
        equal = [copy for copy in await self._rest_of_batch(original, seq) if _is_of(copy, original)]
        in_outbox = [copy for copy in equal if copy.own.seq == seq and copy.own.topic.startswith(OUTBOX_PREFIX)]
        changes = [copy for copy in equal if copy.own.topic == RETAINED_TOPIC]
        # A batch may repeat a retained message. Its changes follow all of its messages, in the same order.
        later = sum(copy.is_retained and copy.own.seq > seq for copy in equal) - len(changes)
        if original.is_retained and later < len(changes):
            return [*in_outbox, changes[-1 - later]]
        return in_outbox

    async def _rest_of_batch(self, original: Original, seq: int) -> list[MqttCopy]:
        """The messages from ``seq`` to the changes of that batch, as far as they could be equal to ``original``."""
        last_seq = min(self._reader.last_seq, seq + MESSAGES_MAX)
        after = max(seq, self._reader.first_seq) - 1
        found: list[MqttCopy] = []
        while after < last_seq:
            # It reads deleted changes too, so that a repetition does not take another change for the copy.
            builder = BoundedPage(
                after=after,
                last=last_seq,
                filters=(original.topic, *COPY_FILTERS),
                purged=NOTHING_HIDDEN,
                messages_max=1,
                bytes_max=1,
            )
            page = await self._reader.read_into(builder)
            for item in page.items:
                if not _is_in_batch_of(item.first_seq, item.timestamp, original):
                    return found
                found += await copies_in(item)
                if not original.is_retained or topic_in(item.run) == RETAINED_TOPIC:
                    return found
            after = page.through
        return found

    async def _delete_row_of(self, original: Original, copies: Sequence[MessageRef]) -> list[MessageRef]:
        """Deletes the row that has ``original``, if there is one, and returns the change that has put it."""
        changes = [copy.seq for copy in copies if copy.topic == RETAINED_TOPIC]

        def is_its_row(row: Row) -> bool:
            if _digest(row.value) != original.digest:
                return False
            if changes:
                return row.seq in changes
            if original.seq is None:
                return row.timestamp <= original.timestamp + CLOCK_SKEW_NS
            # A row outlives its change, which expires by the rule of its topic.
            return _is_in_batch_of(row.seq, row.timestamp, original)

        seqs = await self._delete_rows(KeySet((original.topic.encode() + b"\0",)), is_its_row)
        return [MessageRef(RETAINED_TOPIC, seq) for seq in seqs]

    # ---------------------------------------------------------------------------------------------------------- rows
    async def delete_purged_rows(self, filter: str, of_log: str, through: int) -> None:
        """Deletes the retained messages up to the seq ``through`` of the topics of ``of_log`` that match ``filter``."""
        matches = matcher([filter], own=True)

        def is_purged(row: Row) -> bool:
            return row.seq <= through and matches(row.key) and self._reader.routes.log_of(row.key) == of_log

        await self._delete_rows(KeySet.of(prefix.encode() for prefix in key_prefixes([filter])), is_purged)

    async def _delete_rows(self, keys: KeySet, is_wanted: Callable[[Row], bool]) -> list[int]:
        """Deletes the wanted rows among ``keys``, and returns their seqs."""
        tables = self._reader.tables
        after: str | None = ""
        seqs: list[int] = []
        while after is not None and tables.may_have_rows(RETAINED_TABLE):
            page = await tables.scan(RETAINED_TABLE, keys, after=after.encode(), limit=DELETES_WHEN_FULL_MAX)
            rows = list(filter(is_wanted, page.rows))
            try:
                if rows:
                    await self._delete_unchanged(rows)
                    seqs += [row.seq for row in rows]
                after = page.after
            except (Busy, Conflict):  # a full disk takes one batch of deletes at a time
                await trio.sleep(RETRY_S)
        if seqs and self._reader.level >= DELETIONS_SINCE:
            # The base keeps a row until the entry that deletes it is compacted, which this brings about.
            await self._service.proposer.commit(KIND_SWEEP, encode_swept(0))
        return seqs

    async def _delete_unchanged(self, rows: Sequence[Row]) -> None:
        """Deletes ``rows``. Raises `Conflict` if a newer message has replaced one of them."""
        run = encode_in_parts(RETAINED_TOPIC, [b""] * len(rows), [row.key.encode() for row in rows])
        unchanged = encode_conditions([Condition(RETAINED_TABLE, row.key, row.seq) for row in rows])
        batch = parse_batch(encode_batch(secrets.token_bytes(16), 1, [run], conditions=unchanged))
        await self._service.proposer.submit(batch, received=trio.current_time()).wait()


def _is_of(copy: MqttCopy, original: Original) -> bool:
    return copy.topic == original.topic and _digest(copy.payload) == original.digest


def _is_in_batch_of(seq: int, timestamp: int, original: Original) -> bool:
    """Whether the message ``seq`` was stored along with ``original``. A batch has consecutive timestamps."""
    assert original.seq is not None
    return seq - original.seq == timestamp - original.timestamp
