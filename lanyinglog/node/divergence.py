"""A node compares its log with that of each other voter (`format.comparison`), and reports a difference.

Two copies can't tell which of them is the odd one. So all voters are asked for the entry that differs, and a node has
*diverged* if a majority of them have the same other one. It then avoids leading (`Replica.diverged`). It neither stops
nor deletes anything, because it may have the only copy of acknowledged messages.

Retention removes that entry, but not its effects. So the finding is kept in a marker file, until a majority has this
node's version of the entry, or a snapshot replaces this node's state.
"""

from __future__ import annotations

import re
from contextlib import suppress
from functools import partial
from pathlib import Path

import structlog
import trio

from lanyinglog.errors import Busy
from lanyinglog.format.comparison import DIVERGED_ADVICE, AskChecksum, Difference, RangeChecksum, first_difference
from lanyinglog.limits import MEMBERS_MAX
from lanyinglog.log.driver import Driver
from lanyinglog.node.markers import DIVERGED_PREFIX, remove_marker, write_marker
from lanyinglog.node.peers import PeerNetwork
from lanyinglog.raft.messages import ChecksumReply, ChecksumRequest

CHECK_S = 3.0
"""The leader and the links must have lasted this long, so that the comparison does not slow a failover."""
REPEAT_S = 600.0
RETRY_S = 30.0
"""In place of `REPEAT_S`, if a voter could not be compared, or no majority had the same entry."""
REPLY_S_MAX = 30.0

log = structlog.get_logger()


class DivergenceCheck:
    """Compares this node's log with those of the other voters, and answers their requests for checksums.

    ``own`` gives the checksums of this node, whose log is in ``directory``.
    """

    def __init__(self, driver: Driver, network: PeerNetwork, own: AskChecksum, directory: Path) -> None:
        self._driver, self._network, self._own, self._directory = driver, network, own, directory
        self._replica = driver.replica
        self._from_majority = _marked_difference(directory)
        self._from_leader: Difference | None = None  # only while no majority decides between the two
        self._note_diverged(self._replica.node, self._from_majority is not None)
        requests, self._requests = trio.open_memory_channel[tuple[str, ChecksumRequest]](MEMBERS_MAX)
        replies, self._replies = trio.open_memory_channel[tuple[str, ChecksumReply]](MEMBERS_MAX)

        def receive(sender: str, message: ChecksumRequest | ChecksumReply) -> None:
            with suppress(trio.WouldBlock):  # the comparison is tried again
                if isinstance(message, ChecksumRequest):
                    requests.send_nowait((sender, message))
                else:
                    replies.send_nowait((sender, message))

        network.handlers[ChecksumRequest] = network.handlers[ChecksumReply] = receive

    @property
    def diverged_seq(self) -> int | None:
        """The first seq in which this node differs from the majority or, for want of one, from its leader."""
        difference = self._from_majority or self._from_leader
        if difference is None:
            return None
        return difference.seq

    async def answer(self) -> None:
        async for sender, asked in self._requests:
            found = await self._own(asked.first, asked.last)
            has_diverged = self._from_majority is not None
            self._network.send(sender, ChecksumReply(asked.term, asked.first, asked.last, *found, has_diverged))

    async def run(self) -> None:
        seen, due_at = None, 0.0
        while True:
            await trio.sleep(CHECK_S)
            if self._replica is not self._driver.replica:  # a snapshot was installed
                self._replica, seen = self._driver.replica, None
                await self._record(None)
            engine = self._replica.engine
            peers = sorted(filter(self._network.is_connected, self._replica.guard.voters - {self._replica.node}))
            if seen != (engine.term, engine.leader, peers):
                seen, due_at = (engine.term, engine.leader, peers), 0.0
                # A diverged node does not wait: two of them hand over to each other until they have compared.
                if self._from_majority is None:
                    continue
            if trio.current_time() >= due_at:
                pause_s = await self._compare(peers)
                due_at = trio.current_time() + pause_s

    async def _compare(self, peers: list[str]) -> float:
        """Compares this node's log with that of each of ``peers``, and records who has diverged. Returns the time until
        the next comparison.
        """
        node, leader = self._replica.node, self._replica.engine.leader
        pause_s = REPEAT_S
        copies = {node: self._own}
        differences = {}
        for peer in peers:
            try:
                differences[peer] = await first_difference(self._own, partial(self._ask, peer))
                copies[peer] = partial(self._ask, peer)
            except Busy:
                pause_s = RETRY_S
        if self._from_majority is not None and node in await self._majority_at(self._from_majority.entry, copies):
            await self._record(None)
        from_leader = None
        for peer, difference in differences.items():
            if difference is None:
                continue
            majority = await self._majority_at(difference.entry, copies)
            if node in majority:
                self._note_diverged(peer, True)
                log.warning("peer_diverged", peer=peer, seq=difference.seq, advice=DIVERGED_ADVICE)
                continue
            if peer in majority:
                await self._record(self._from_majority or difference)
            else:
                pause_s = RETRY_S
                if peer != leader:
                    continue
                from_leader = difference
            log.error("log_diverged", peer=peer, seq=difference.seq, advice=DIVERGED_ADVICE)
        self._from_leader = from_leader
        return pause_s

    async def _majority_at(self, entry: int, copies: dict[str, AskChecksum]) -> set[str]:
        """The nodes that have the same ``entry`` as a majority of the voters. A node that lacks it does not count."""
        holders: dict[tuple[int, int], set[str]] = {}
        for node, ask in copies.items():
            with suppress(Busy):
                found = await ask(entry, entry)
                if found.checksum:
                    holders.setdefault((found.checksum, found.seq), set()).add(node)
        voters = self._replica.guard.voters
        for nodes in holders.values():
            if 2 * len(nodes & voters) > len(voters):
                return nodes
        return set()

    async def _record(self, difference: Difference | None) -> None:
        if difference is None and self._from_majority is None:
            return
        self._from_majority = difference
        self._note_diverged(self._replica.node, difference is not None)
        try:
            await trio.to_thread.run_sync(_mark, self._directory, difference)
        except OSError as error:
            log.warning("divergence_not_stored", why=str(error))

    def _note_diverged(self, node: str, has_diverged: bool) -> None:
        if has_diverged:
            self._replica.diverged |= {node}
        else:
            self._replica.diverged -= {node}

    async def _ask(self, peer: str, first: int, last: int) -> RangeChecksum:
        self._network.send(peer, ChecksumRequest(self._replica.engine.term, first, last))
        with trio.move_on_after(REPLY_S_MAX):
            async for sender, reply in self._replies:
                if (sender, reply.first, reply.last) != (peer, first, last):
                    continue
                if first == 0:  # a comparison begins, and its own finding about the peer comes later
                    self._note_diverged(peer, reply.diverged)
                return RangeChecksum(reply.first_index, reply.commit, reply.checksum, reply.seq)
        raise Busy(f"{peer} does not answer")


def _marked_difference(directory: Path) -> Difference | None:
    for file in directory.iterdir():
        numbers = re.fullmatch(rf"{DIVERGED_PREFIX}(\d+)-(\d+)", file.name)
        if numbers:
            return Difference(int(numbers[1]), int(numbers[2]))
    return None


def _mark(directory: Path, difference: Difference | None) -> None:
    if difference is None:
        for file in directory.glob(f"{DIVERGED_PREFIX}*"):
            remove_marker(file)
    else:
        write_marker(directory / f"{DIVERGED_PREFIX}{difference.entry}-{difference.seq}")
