"""The leader's tasks that finish deletions and purges: they settle open jobs, and delete the messages' copies.

A deletion or a purge hides its messages at once, but the state machine can't find their copies. The sweeper does, from
the positions that `machine.deletions` records. Every step may be repeated, so a new leader simply begins there again.

Deletions and purges have a task each, because a purge has to read all copies in the log, and a deletion only a few.
The deletions of copies are swept in turn, which drops pending dead letters and settles redriven ones.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress

import structlog
import trio

from lanyinglog.errors import BadRequest, LanyingError, NotLeader, UnknownGroup
from lanyinglog.format.batch import topic_in
from lanyinglog.format.deletions import MessageRef, targets_of_run
from lanyinglog.format.groups import DEAD
from lanyinglog.format.mqtt_sessions import OUTBOX_PREFIX
from lanyinglog.format.routes import MAIN
from lanyinglog.format.topics import DELETED_PREFIX, REPLY_PREFIX, is_reserved
from lanyinglog.groups.coordinator import CoordinatorTerm, GroupCoordinator
from lanyinglog.groups.copies.letters import ALL_LETTERS, LetterSearch, letters_in
from lanyinglog.groups.copies.mqtt_copies import COPY_FILTERS, RETAINED_TOPIC, MqttCopies, copies_in, originals_among
from lanyinglog.groups.copies.pages import Pages
from lanyinglog.groups.copies.writer import DeletionWriter
from lanyinglog.groups.letter_admin import LetterAdmin
from lanyinglog.log.service import LogService
from lanyinglog.log_throttle import LogLimiter
from lanyinglog.machine.commands import KIND_SWEEP
from lanyinglog.machine.deletions import DELETED_MAX, Deletions, UnsweptPurge, encode_purges_swept, encode_swept
from lanyinglog.machine.purge import Purged
from lanyinglog.wire.operations import OperationHandler

WAIT_S_MAX = 0.5
"""How long the caller of a deletion or a purge waits for its sweep. A longer sweep goes on without the caller."""
CHECK_S = 2.0
"""How often the tasks look for work that nobody has announced, and record how far the deletions are swept."""
RETRY_S = 0.2
PURGED_COPIES_MAX = DELETED_MAX // 2
"""Purges delete no more copies once so many messages are deleted, so that clients can still delete theirs."""
_DELETIONS = tuple(
    DELETED_PREFIX + pattern for pattern in (">", REPLY_PREFIX + ">", *ALL_LETTERS, RETAINED_TOPIC, OUTBOX_PREFIX + ">")
)

_log = structlog.get_logger()


class Sweeper:
    """Sweeps the log of ``service`` whenever this node leads it. ``delete_in_main`` runs the operation
    ``mqtt_copies_delete`` in ``main``.
    """

    def __init__(
        self, service: LogService, coordinator: GroupCoordinator, letters: LetterAdmin, delete_in_main: OperationHandler
    ) -> None:
        self._reader, self._proposer = service.reader, service.proposer
        self._coordinator = coordinator
        self._letters = letters
        self._delete_in_main = delete_in_main
        self._writer = DeletionWriter(service.proposer)
        self.mqtt_copies = MqttCopies(service, self._writer)
        self._search = LetterSearch(service.reader)
        self._swept_seq = 0  # it may be ahead of the state's
        self._recorded_at = -math.inf
        self._has_deletions = trio.lowlevel.ParkingLot()
        self._has_purges = trio.lowlevel.ParkingLot()
        self._has_swept = trio.lowlevel.ParkingLot()
        self._log_limiter = LogLimiter()

    @property
    def _state(self) -> Deletions:
        return self._reader.machine.deletions

    async def run(self) -> None:
        """Sweeps until cancelled."""
        async with trio.open_nursery() as nursery:
            with self._proposer.holding_acks(nursery, self._wait_for_deletions):
                nursery.start_soon(self._repeat, self._sweep_purges, self._has_purges)
                await self._repeat(self._sweep_deletions, self._has_deletions)

    async def _repeat(self, sweep: Callable[[], Awaitable[bool]], has_work: trio.lowlevel.ParkingLot) -> None:
        """Calls ``sweep`` while this node leads. It returns False, without having waited, if it has nothing to do."""
        while True:
            if not self._proposer.leads:
                self._has_swept.unpark_all()
                await self._proposer.wait_leader()
                continue
            try:
                if await sweep():
                    self._has_swept.unpark_all()
                    continue
            except LanyingError as error:
                if not isinstance(error, NotLeader) and self._log_limiter.due(trio.current_time()):
                    _log.warning("sweep_waits", why=error.message)
                await trio.sleep(RETRY_S)
                continue
            with trio.move_on_after(CHECK_S):
                await has_work.park()

    # ------------------------------------------------------------------------------------------------------- callers
    async def _wait_for_deletions(self) -> None:
        with trio.move_on_after(WAIT_S_MAX):
            await self._until_deletions_swept()

    async def _until_deletions_swept(self) -> None:
        """Waits for the sweep of the deletions so far, and then for that of the deletions of their copies."""
        for _ in range(2):
            last_seq = self._state.last_seq
            while max(self._swept_seq, self._state.swept_seq) < last_seq and self._proposer.leads:
                self._has_deletions.unpark_all()
                await self._has_swept.park()

    async def _until_purges_swept(self, number: int) -> None:
        while next(iter(self._state.unswept_purges), number + 1) <= number and self._proposer.leads:
            self._has_purges.unpark_all()
            await self._has_swept.park()
        await self._until_deletions_swept()

    async def sweep_purge(self, purge: UnsweptPurge) -> None:
        """Commits that the copies of ``purge`` are to be deleted, and waits a moment for that."""
        number = (await self._proposer.commit(KIND_SWEEP, purge.encode())).timestamp
        with trio.move_on_after(WAIT_S_MAX):
            await self._until_purges_swept(number)

    async def finish(self) -> None:
        """Returns when all that was deleted or purged before the call is swept, and due to be erased. A full log can't
        store the deletions of copies, so it does not wait for them. Raises `NotLeader`.
        """
        await self._proposer.newest_seq()
        if not self._proposer.is_full:
            await self._until_purges_swept(self._state.last_purge)
        if self._state.swept_seq < self._state.last_seq:
            await self._record()

    # ----------------------------------------------------------------------------------------------------- deletions
    async def _sweep_deletions(self) -> bool:
        state = self._state
        after, last_seq = max(self._swept_seq, state.swept_seq), state.last_seq
        if state.swept_seq < after and trio.current_time() >= self._recorded_at + CHECK_S:
            await self._record()
            return True
        if after >= last_seq:
            return False
        term = await self._coordinator.term()
        async for page in Pages(self._reader, _DELETIONS, after=after, last_seq=last_seq):
            targets: list[MessageRef] = []
            for item in page.items:
                run = bytes(item.run)
                targets += targets_of_run(topic_in(run), run, 0, len(run), item.count)
            await self._sweep(term, targets)
            self._swept_seq = page.through
            self._has_swept.unpark_all()
        self._swept_seq = max(self._swept_seq, last_seq)
        return True

    async def _record(self) -> None:
        await self._proposer.commit(KIND_SWEEP, encode_swept(self._swept_seq))
        self._recorded_at = trio.current_time()

    async def _sweep(self, term: CoordinatorTerm, targets: Sequence[MessageRef]) -> None:
        await term.hidden_jobs.settle_deleted(targets)
        await self._drop_pending(targets)
        originals = {target for target in targets if not is_reserved(target.topic)}
        if not originals:
            return
        # A redriven letter may fail again before it is deleted, so the search is repeated until it finds nothing.
        while copies := await self._search.copies_of(originals):
            await self._writer.delete(copies)
        for original in await originals_among(self._reader, list(originals)):
            if self._reader.name == MAIN:
                await self.mqtt_copies.delete_copies_of(original)
            else:
                topic, digest, timestamp, is_retained, seq = original
                await self._delete_in_main(
                    topic=topic, digest=digest, timestamp=timestamp, retained=is_retained, seq=seq
                )

    async def _drop_pending(self, targets: Sequence[MessageRef]) -> None:
        """Takes the dead letters among the deleted ``targets`` off their groups' lists."""
        by_group = defaultdict(list)
        for topic, seq in targets:
            if topic.startswith(DEAD):
                by_group[topic.removeprefix(DEAD)].append(seq)
        for group, seqs in by_group.items():
            try:
                with suppress(UnknownGroup):  # a group's dead letters outlive it
                    await self._letters.letters_drop_seqs(group, seqs)
            except BadRequest as error:  # the list can't be split further, and nobody can read these letters anyway
                _log.warning("letters_not_dropped", group=group, why=error.message)

    # -------------------------------------------------------------------------------------------------------- purges
    async def _sweep_purges(self) -> bool:
        if not self._state.unswept_purges:
            return False
        await self._coordinator.term()
        number = self._state.last_purge
        by_log = _purges_by_log(list(self._state.unswept_purges.values()))
        try:
            if self._reader.name in by_log:
                await self._delete_purged_letters(by_log[self._reader.name])
            if self._reader.name == MAIN:
                await self._delete_purged_mqtt_copies(by_log)
        except _TooManyCopies:
            _log.warning("copies_not_deleted", deleted=len(self._state.seqs), most=PURGED_COPIES_MAX)
        await self._proposer.commit(KIND_SWEEP, encode_purges_swept(number))
        return True

    async def _delete_purged_letters(self, purged: Purged) -> None:
        reader = self._reader
        has_found = True
        after = 0
        while has_found:  # as in `_sweep`, a letter that is found may have a newer copy
            has_found, last_seq = False, reader.last_seq
            async for page in Pages(reader, ALL_LETTERS, after=after, last_seq=last_seq):
                copies = [
                    own
                    for own, origin in await letters_in(page)
                    # `log create --purge` moves a topic to another log, and keeps its dead letters.
                    if purged.hides(*origin) and reader.routes.log_of(origin.topic) == reader.name
                ]
                await self._delete_purged(copies)
                has_found |= bool(copies)
            after = last_seq

    async def _delete_purged_mqtt_copies(self, by_log: dict[str, Purged]) -> None:
        reader = self._reader
        async for page in Pages(reader, COPY_FILTERS, after=0, last_seq=reader.last_seq):
            copies = []
            for item in page.items:
                for copy in await copies_in(item):
                    purged = by_log.get(reader.routes.log_of(copy.topic))
                    if purged and purged.hides(copy.topic, copy.own.seq) and self.mqtt_copies.may_delete(copy):
                        copies.append(copy.own)
            await self._delete_purged(copies)

    async def _delete_purged(self, copies: Sequence[MessageRef]) -> None:
        if not copies:
            return
        if len(self._state.seqs) + len(copies) > PURGED_COPIES_MAX:
            raise _TooManyCopies
        await self._writer.delete(copies)
        self._has_deletions.unpark_all()


class _TooManyCopies(Exception):
    """The remaining copies of some purges stay until the rules of their topics remove them."""


def _purges_by_log(purges: Sequence[UnsweptPurge]) -> dict[str, Purged]:
    filters: dict[str, dict[str, int]] = defaultdict(dict)
    for pattern, log, through in purges:
        filters[log][pattern] = max(through, filters[log].get(pattern, 0))
    return {log: Purged(of_log) for log, of_log in filters.items()}
