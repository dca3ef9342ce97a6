"""A follower compares its log with that of each new leader (`format.comparison`), and reports a difference.

It neither stops nor deletes anything, because either node may have the only copy of acknowledged messages.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial

import structlog
import trio

from lanyinglog.errors import Busy
from lanyinglog.format.comparison import DIVERGED_ADVICE, AskChecksum, RangeChecksum, first_difference
from lanyinglog.limits import MEMBERS_MAX
from lanyinglog.log.driver import Driver
from lanyinglog.node.peers import PeerNetwork
from lanyinglog.raft.messages import ChecksumReply, ChecksumRequest

CHECK_S = 3.0
"""A leader is asked once it has led this long, so that the comparison does not slow a failover."""
REPEAT_S = 600.0
REPLY_S_MAX = 30.0

log = structlog.get_logger()


class DivergenceCheck:
    """Both sides of the comparison. ``own`` gives the checksums of this node."""

    def __init__(self, driver: Driver, network: PeerNetwork, own: AskChecksum) -> None:
        self._driver, self._network, self._own = driver, network, own
        self.diverged_seq: int | None = None
        """The first seq in which this node differed from its leader, at the last comparison."""
        requests, self._requests = trio.open_memory_channel[tuple[str, ChecksumRequest]](MEMBERS_MAX)
        replies, self._replies = trio.open_memory_channel[tuple[str, ChecksumReply]](2)

        def receive(sender: str, message: ChecksumRequest | ChecksumReply) -> None:
            with suppress(trio.WouldBlock):  # the follower asks again
                if isinstance(message, ChecksumRequest):
                    requests.send_nowait((sender, message))
                else:
                    replies.send_nowait((sender, message))

        network.handlers[ChecksumRequest] = network.handlers[ChecksumReply] = receive

    async def answer(self) -> None:
        async for sender, asked in self._requests:
            found = await self._own(asked.first, asked.last)
            self._network.send(sender, ChecksumReply(asked.term, asked.first, asked.last, *found))

    async def run(self) -> None:
        followed, due_at = None, 0.0
        while True:
            await trio.sleep(CHECK_S)
            engine = self._driver.core.replica.engine
            if followed != (engine.term, engine.leader):
                followed, due_at = (engine.term, engine.leader), 0.0
            elif engine.leads:
                self.diverged_seq = None  # its followers report it now
            elif engine.leader is not None and trio.current_time() >= due_at:
                with suppress(Busy, trio.TooSlowError):  # a leader up to 0.6.0 gets no request
                    await self._compare(engine.leader)
                    due_at = trio.current_time() + REPEAT_S

    async def _compare(self, leader: str) -> None:
        self.diverged_seq = await first_difference(self._own, partial(self._ask, leader))
        if self.diverged_seq is not None:
            log.error("log_diverged", peer=leader, seq=self.diverged_seq, advice=DIVERGED_ADVICE)

    async def _ask(self, leader: str, first: int, last: int) -> RangeChecksum:
        self._network.send(leader, ChecksumRequest(self._driver.core.replica.engine.term, first, last))
        with trio.fail_after(REPLY_S_MAX):
            while True:
                sender, reply = await self._replies.receive()
                if (sender, reply.first, reply.last) == (leader, first, last):
                    return RangeChecksum(reply.first_index, reply.commit, reply.checksum, reply.seq)
