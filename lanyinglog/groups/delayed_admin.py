"""The operations (`wire.operations`) on delayed batches: list, cancel, and remove a user's notifications. Only the
leader answers.
"""

from __future__ import annotations

import zlib
from collections.abc import Awaitable, Callable, Iterable, Sequence
from itertools import takewhile
from typing import Any

import trio
from sortedcontainers import SortedList

from lanyinglog.errors import Busy, Forbidden
from lanyinglog.format.batch import SkimmedRun, encode_batch, parse_batch, skim_batch
from lanyinglog.format.decoded_run import DecodedRun
from lanyinglog.format.delayed import CancelOutcome, split_delayed_id
from lanyinglog.format.message_limits import expanded_bytes
from lanyinglog.format.notifications import NOTIFY_TOPIC, user_key
from lanyinglog.format.topics import check_filter, covers, matcher
from lanyinglog.groups.coordinator import GroupCoordinator
from lanyinglog.log.service import LogService
from lanyinglog.machine.commands import KIND_CANCEL, KIND_SHORTEN_DELAYED
from lanyinglog.machine.delayed import KEY, encode_shorten
from lanyinglog.push.names import COMMANDS_TOPIC

PAGE_ROWS = 500
"""The most rows in a page. A row has a topic of up to 255 bytes, and a page must fit into one frame."""
STEP_BYTES = 256 << 10
ROW_BYTES = 1 << 10
"""A listing yields to other tasks after it has read `STEP_BYTES`. Each batch counts for at least this much."""
WRITE_WAIT_S = 5.0
POLL_S = 0.01
INLINE_BYTES_MAX = 4 << 10
"""A batch that has more bytes, or decompresses to more, is searched in a thread."""

Row = dict[str, Any]


class DelayedAdmin:
    def __init__(self, service: LogService, coordinator: GroupCoordinator) -> None:
        self._reader, self._proposer = service.reader, service.proposer
        self._coordinator = coordinator

    async def delayed(self, after: str | None = None, filter: str | None = None) -> dict[str, Any]:
        """Lists a page of the pending batches that have a topic which matches ``filter``, earliest first."""
        matches = None if filter is None else matcher((check_filter(filter),))

        async def row_of(key: bytes, batch: bytes) -> Row | None:
            runs = _runs_in(batch)
            topic = next((run[0] for run in runs if matches is None or matches(run[0])), None)
            if topic is None:
                return None
            return {
                "due": KEY.unpack(key)[0],
                "topic": topic,
                "messages": sum(run[1] for run in runs),
                "bytes": len(batch),
            }

        return await self._page(after, lambda key: next(self._reader.delayed.keys_after(key), None), row_of)

    async def delayed_notifications(self, user: str, after: str | None = None) -> dict[str, Any]:
        """Lists a page of the pending batches that notify ``user``, each with the number of its other messages.

        The first call that reads a batch notes the checksums of its users, so that calls for other users skip it.
        """
        wanted = user_key(user).encode()
        checksum = _user_checksum(wanted)
        await self._proposer.newest_seq()  # this node now knows every batch that was acknowledged
        notifying = self._reader.delayed.notifying
        candidates = {key: checksums for key, checksums in notifying.items() if not checksums or checksum in checksums}
        keys = SortedList(candidates)

        async def row_of(key: bytes, batch: bytes) -> Row | None:
            if max(len(batch), expanded_bytes(batch)) <= INLINE_BYTES_MAX:
                own, checksums = _search_notifications(batch, wanted)
            else:
                own, checksums = await trio.to_thread.run_sync(_search_notifications, batch, wanted)
            if len(checksums) <= len(batch):  # so the limit on delayed bytes bounds the cache too
                candidates[key][:] = checksums
            if not own:
                return None
            return {"others": sum(run[1] for run in _runs_in(batch)) - own}

        return await self._page(after, lambda key: next(keys.irange(key, inclusive=(False, True)), None), row_of)

    async def delayed_forget(self, user: str, within: Sequence[str] | None = None) -> dict[str, Any]:
        """Removes the notifications of ``user`` from all pending batches. Their other messages keep their id and time.

        ``within`` must have the topic on which the caller then asks the pusher to forget the user.
        """
        if within is not None and not _are_covered([COMMANDS_TOPIC], within):
            raise Forbidden(f"only a client that may publish to {COMMANDS_TOPIC} may forget a user")
        after = None
        while True:
            page = await self.delayed_notifications(user, after)
            for row in page["rows"]:
                await self._remove_notifications(bytes.fromhex(row["id"]), user_key(user).encode())
            if not page["more"]:
                return {}
            after = page["rows"][-1]["id"]

    async def _remove_notifications(self, key: bytes, user: bytes) -> None:
        """Shortens or cancels the batch ``key``. It reads the batch again if another call has shortened it first."""
        while batch := await self._batch(key):
            rest = await trio.to_thread.run_sync(_without_notifications, batch, user)
            if rest == batch:
                return
            if rest is None:
                await self._proposer.commit(KIND_CANCEL, key)
                return
            await self._proposer.commit(KIND_SHORTEN_DELAYED, encode_shorten(key, before=batch, after=rest))

    async def _page(
        self,
        after: str | None,
        next_key: Callable[[bytes], bytes | None],
        row_of: Callable[[bytes, bytes], Awaitable[Row | None]],
    ) -> dict[str, Any]:
        key = b""
        if after is not None:
            key = bytes.fromhex(split_delayed_id(after)[0])
        await self._coordinator.term()
        rows, spent = list[Row](), 0
        while (following := next_key(key)) is not None:
            key = following
            batch = await self._batch(key)
            row = await row_of(key, batch)
            if row is not None:
                if len(rows) >= PAGE_ROWS:
                    return {"rows": rows, "more": True}
                rows.append({"id": key.hex(), **row})
            spent += max(len(batch), ROW_BYTES)
            if spent >= STEP_BYTES:
                spent = 0
                await trio.lowlevel.checkpoint()
        return {"rows": rows, "more": False}

    async def delayed_cancel(self, id: str, within: Sequence[str] | None = None) -> dict[str, Any]:
        """Cancels a batch, and says what has become of it. A retry gets the same answer."""
        key = bytes.fromhex(split_delayed_id(id)[0])
        seq: int | None = 0
        if not await self._cancel(key, within):
            seq = self._reader.delayed.outcomes.get(key)
        if seq is None:
            outcome = CancelOutcome.UNKNOWN
        elif seq:
            outcome = CancelOutcome.PUBLISHED
        else:
            outcome = CancelOutcome.CANCELLED
        return {"id": id, "outcome": outcome.value, "seq": seq or None}

    async def _cancel(self, key: bytes, within: Sequence[str] | None) -> bool:
        """Cancels the batch ``key``, and returns whether it was pending. Raises `Forbidden` if it has a topic that is
        not ``within``.
        """
        await self._proposer.newest_seq()  # this node now knows every batch that was acknowledged
        runs: Sequence[SkimmedRun] = ()
        if within is not None:
            runs = _runs_in(await self._batch(key))
        if key not in self._reader.delayed.sizes:
            return False
        if not _are_covered({run[0] for run in runs}, within or ()):
            raise Forbidden("only a client that may publish to its topic may cancel a delayed message")
        return (await self._proposer.commit(KIND_CANCEL, key)).timestamp == 1

    async def _batch(self, key: bytes) -> bytes:
        """Returns the delayed batch ``key``, waiting until it is on disk, or no bytes if it is not pending."""
        gives_up_at = trio.current_time() + WRITE_WAIT_S
        while key in self._reader.delayed.sizes:
            batch = self._reader.delayed_batch(key)
            if batch is not None:
                return batch
            if trio.current_time() >= gives_up_at:
                raise Busy("the leader is still writing its delayed messages to disk")
            await trio.sleep(POLL_S)
        return b""


def _runs_in(batch: bytes) -> Sequence[SkimmedRun]:
    skimmed = skim_batch(batch, 0, len(batch))
    if skimmed is None:
        return ()
    return skimmed[2]


def _search_notifications(batch: bytes, key: bytes) -> tuple[int, bytes]:
    """How many notifications have ``key``, and the checksums of all their keys. A pusher takes a notification only if
    it has the key of its user."""
    own, checksums = 0, set[bytes]()
    for topic, _, start, stop in _runs_in(batch):
        if topic == NOTIFY_TOPIC:
            run = DecodedRun(batch[start:stop])
            keys = [run.key(index) or b"" for index in range(run.count)]
            own += keys.count(key)
            checksums.update(map(_user_checksum, keys))
    return own, b"".join(checksums)


def _without_notifications(batch: bytes, key: bytes) -> bytes | None:
    """``batch`` without the notifications that have ``key``, or None if it has no other message."""
    parsed, runs = parse_batch(batch), list[bytes]()
    for view in parsed.runs:
        encoded = batch[view.start : view.stop]
        if view.topic != NOTIFY_TOPIC:
            runs.append(encoded)
            continue
        run = DecodedRun(encoded)
        if others := [index for index in range(run.count) if run.key(index) != key]:
            runs.append(run.picked(others))
    if not runs:
        return None
    return encode_batch(parsed.producer, parsed.number, runs, owner=parsed.sender)


def _user_checksum(key: bytes) -> bytes:
    return zlib.crc32(key).to_bytes(4)


def _are_covered(topics: Iterable[str], filters: Sequence[str]) -> bool:
    """Whether each of ``topics`` matches one of ``filters``.

    Both may be thousands, for a user in many rooms. So a topic is compared only with filters that begin like it.
    """
    by_start: dict[tuple[str, ...], list[str]] = {}
    for filter in filters:
        start = tuple(takewhile(lambda token: token not in ("*", ">"), filter.split(".")))
        by_start.setdefault(start, []).append(filter)

    def is_covered(topic: str) -> bool:
        tokens = tuple(topic.split("."))
        return any(covers(filter, topic) for end in range(len(tokens) + 1) for filter in by_start.get(tokens[:end], ()))

    return all(map(is_covered, topics))
