"""The operations (`wire.operations`) that tell what became of messages. Only the leader answers.

`delivery.job_status` decides, and `fate_reader` reads the log. The answers have everything: `session.authorize` then
removes what the caller may not see. Each row is of one moment, but different rows may be of different ones.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Any

import trio

from lanyinglog.errors import BadRequest, UnknownGroup
from lanyinglog.format import codec
from lanyinglog.format.fate import FATE_KEY_BYTES_MAX, JobState, JobStatus
from lanyinglog.format.groups import DEAD, DEAD_TRACE
from lanyinglog.format.topics import check_filter, matcher
from lanyinglog.groups.coordinator import CoordinatorTerm, GroupCoordinator
from lanyinglog.groups.delivery.job_status import GroupView, StoredMessage
from lanyinglog.groups.fate_reader import FateReader, MessageHead, header_number
from lanyinglog.groups.work_budget import WorkBudget
from lanyinglog.log.reader import LogReader
from lanyinglog.machine.groups import Group, names_after
from lanyinglog.wire.monitoring import first_page

PAGE_BYTES = 512 << 10
JOBS_PAGE = 250
INDEXING_S_MAX = 0.3
"""How long one request reads dead letters that are older than this process."""
_NAMES_AT_ONCE = 500


@dataclass(frozen=True, slots=True)
class _FateQuestion:
    """The message whose fate is wanted. ``head`` is None if the log no longer has it."""

    message: StoredMessage
    head: MessageHead | None
    original: StoredMessage
    """If it is a dead letter, the message of which it is a copy. Otherwise the message itself."""
    indexing_deadline: float


class FateAdmin:
    def __init__(self, reader: LogReader, coordinator: GroupCoordinator) -> None:
        self._reader = reader
        self._coordinator = coordinator
        self._budget = WorkBudget()  # not that of deliveries, so that neither queues behind the other
        self._messages = FateReader(reader, self._budget)

    async def run(self) -> None:
        await self._messages.run()

    async def message_search(self, filter: str, limit: int, key_hex: str | None = None) -> dict[str, Any]:
        """Finds the newest messages of a filter, or of one key in it."""
        await self._coordinator.term()
        key = None
        if key_hex is not None:
            try:
                key = bytes.fromhex(key_hex)
            except ValueError:
                raise BadRequest(f"key_hex must be hexadecimal, not {key_hex!r:.99}") from None
        search = await self._messages.search(check_filter(filter), key, limit)
        return search._asdict() | {"matches": [match._asdict() for match in search.matches]}

    async def message_fate(self, seq: int, after: str | None = None) -> dict[str, Any]:
        """Describes a message, and lists a page of the groups that it concerns."""
        term = await self._coordinator.term()
        if seq > self._reader.last_seq:
            raise BadRequest(f"the log has no seq {seq}: its newest is {self._reader.last_seq}")
        question = await self._question(seq)
        rows = []
        page_bytes = 0
        for name in self._group_names(after):
            status = await self._fate_in(term, name, question)
            if status is None:
                continue
            rows.append(status.as_dict())
            page_bytes += len(codec.pack(rows[-1]))
            if page_bytes >= PAGE_BYTES:
                break
        return {"rows": rows, "more": page_bytes >= PAGE_BYTES, **_description(question.head)}

    async def group_jobs(self, group: str, after: int | None = None) -> dict[str, Any]:
        """Lists a page of a group's running and retrying jobs."""
        term = await self._coordinator.term()
        rows: list[dict[str, Any]] = []
        for seq in self._view(term, group).job_seqs(after or 0):
            if len(rows) == JOBS_PAGE:
                return dict(first_page(rows, more=True, bytes_max=PAGE_BYTES))
            await self._budget.spend(_work_of_status(term, group))
            view = self._view(term, group)
            if view.group.is_open(seq):
                status = await self._without_removed_reason(view.open_job(seq))
                rows.append(status.as_dict())
        return dict(first_page(rows, bytes_max=PAGE_BYTES))

    async def _without_removed_reason(self, status: JobStatus) -> JobStatus:
        """Returns ``status`` without its failure's details if the message is gone after a purge. A reason may quote a
        payload that has been purged.
        """
        if status.reason and self._reader.purged and await self._messages.head(status.seq) is None:
            return replace(status, reason=None, trace=None, failed_at=None)
        return status

    async def _question(self, seq: int) -> _FateQuestion:
        deadline = trio.current_time() + INDEXING_S_MAX
        head = await self._messages.head(seq)
        if head is None:
            return _FateQuestion(StoredMessage(seq), None, StoredMessage(seq), deadline)
        message = original = await self._stored(seq, head.key)
        if head.topic.startswith(DEAD):
            original = await self._stored(header_number(head.headers, "dead-seq") or seq, head.key)
        return _FateQuestion(message, head, original, deadline)

    async def _stored(self, seq: int, key: bytes | None) -> StoredMessage:
        return StoredMessage(seq, await self._reader.index_of_seq(seq) or 0, key)

    def _group_names(self, after: str | None) -> Iterator[str]:
        """Yields the names of the groups that follow ``after``, in order. The table may change between two names."""
        while names := names_after(self._reader.group_table, after, _NAMES_AT_ONCE):
            yield from names
            after = names[-1]

    async def _fate_in(self, term: CoordinatorTerm, name: str, question: _FateQuestion) -> JobStatus | None:
        """Returns the status of the question's message in the group ``name``, or None if the message does not concern
        the group.
        """
        group = self._reader.group_table.get(name)
        if group is None:
            return None
        head, message = question.head, question.message
        matches = head is not None and matcher(group.settings.filters)(head.topic)
        is_own_letter = head is not None and head.topic == DEAD + name and message.index > group.number
        if is_own_letter:
            message = question.original
        if matches or is_own_letter or head is None:
            await self._messages.index_letters(name, group, message.seq, question.indexing_deadline)
        index = self._messages.letter_index
        await self._budget.spend(_work_of_status(term, name) + index.count_of((name, group.number)) // 128)

        # Nothing is awaited from here to the status, so that the letters and the group's state fit together.
        group = self._reader.group_table.get(name)
        if group is None:
            return None
        letters = index.letters_of((name, group.number), [message.seq])
        why_unknown = self._why_letters_unknown(name, group, message.seq)
        if matches and question.original.seq != message.seq:
            # The copy of another group's dead letter names only the original, which several of those may share.
            if index.letters_of((name, group.number), [question.original.seq]):
                why_unknown = "ambiguous_letter"
        if not letters and is_own_letter:
            return JobStatus(name, message.seq, JobState.UNKNOWN, why_unknown or "removed")
        if not (letters or matches or message.seq in group.failed):
            return None
        if not letters and not self._is_still_retained(question):
            return JobStatus(name, message.seq, JobState.UNKNOWN, "removed")
        return await self._with_letter(self._view(term, name).fate_of(message, letters, why_unknown))

    def _is_still_retained(self, question: _FateQuestion) -> bool:
        """Whether the log still has the question's message. A group skips a message that is removed, which may have
        happened since it was read.
        """
        seq = question.message.seq
        if question.head is None or seq < self._reader.first_seq:
            return False
        return not self._reader.purged.hides_message(question.head.topic, seq)

    def _why_letters_unknown(self, name: str, group: Group, seq: int) -> str | None:
        if self._messages.knows_letters(name, group, seq):
            return None
        if self._messages.letter_index.is_full:
            return "too_many_letters"
        return "searching"

    async def _with_letter(self, status: JobStatus) -> JobStatus:
        """Adds the failure that the dead letter records, unless there has been a newer one."""
        if status.letter is None or status.failures:
            return status
        letter = await self._messages.letter_head(status.group, status.letter)
        if letter is None:
            if status.why == "acknowledged":  # a group skips a redriven letter that the log no longer has
                return replace(status, why="acknowledged_or_skipped")
            if status.why == "dead_letter":
                return replace(status, why="dropped")
            return status
        if status.state is JobState.DEAD:
            status = replace(status, failures=header_number(letter.headers, "dead-deliveries"))
        reason = letter.headers.get("dead-reason")
        return replace(status, failed_at=letter.timestamp, reason=reason, trace=letter.headers.get(DEAD_TRACE))

    def _view(self, term: CoordinatorTerm, name: str) -> GroupView:
        group = self._reader.group_table.get(name)
        if group is None:
            raise UnknownGroup(f"the log has no group {name!r}")
        active = term.active(name)
        addresses = {}
        if active is not None:
            addresses = {member: connection.address for member, connection in active.connections.items()}
        return GroupView(
            name=name,
            group=group,
            dispatcher=term.dispatcher(name),
            addresses=addresses,
            last_failures=term.last_failures,
            claimable_through=term.claimable_through(name, group),
            now=trio.current_time(),
            wall_ns=time.time_ns(),
        )


def _work_of_status(term: CoordinatorTerm, name: str) -> int:
    dispatcher = term.dispatcher(name)
    if dispatcher is None:
        return 8
    return 8 + dispatcher.size // 16


def _description(head: MessageHead | None) -> dict[str, Any]:
    if head is None:
        return {"retained": False, "timestamp": None, "topic": None, "key": None}
    key = None
    if head.key is not None:
        key = head.key[:FATE_KEY_BYTES_MAX].decode(errors="backslashreplace")
    return {"retained": True, "timestamp": head.timestamp, "topic": head.topic, "key": key}
