"""Lets a node that does not lead ask the leader for the newest seq, over one connection that it opens on demand."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

import trio

from lanyinglog.errors import LanyingError, NoLeader, NotLeader
from lanyinglog.log.interfaces import ServedLog
from lanyinglog.net.address import parse_address
from lanyinglog.net.tls.context import Tls
from lanyinglog.wire.replies import NewestReply
from lanyinglog.wire.requests import Newest

if TYPE_CHECKING:
    from lanyinglog.log.remote.node_link import NodeLink

SILENCE_S = 1.0


class LeaderSeq:
    """Gets the log's newest seq from its leader, over one connection on which the callers take turns."""

    def __init__(self, log: ServedLog, secret: bytes | None, tls: Tls | None, node: str) -> None:
        self._log, self._secret, self._tls, self._node = log, secret, tls, node
        self._link: NodeLink | None = None
        self._turn = trio.Lock()

    async def newest(self) -> int:
        """Returns the newest seq as the leader knows it (`LogProposer.newest_seq`). Raises a `LanyingError` if no
        leader answers.
        """
        with suppress(NotLeader):
            return await self._log.proposer.newest_seq()
        async with self._turn:
            return await self._ask_leader()

    async def _ask_leader(self) -> int:
        if self._link is not None:
            with suppress(LanyingError):  # it may lead to an earlier leader
                return await self._ask(self._link)
        from lanyinglog.log.remote.node_link import NodeLink, PeerCredentials  # few nodes need them

        leader = self._log.reader.leader_client
        if leader is None:
            raise NoLeader("no leader is known")
        credentials = PeerCredentials(self._secret, self._tls, self._node)
        self._link = await NodeLink.open(parse_address("leader_client", leader), credentials)
        return await self._ask(self._link)

    async def _ask(self, link: NodeLink) -> int:
        try:
            reply = await link.ask(Newest(self._log.reader.name), within_s=SILENCE_S)
            if not isinstance(reply, NewestReply):
                raise NoLeader(f"the leader answered with {reply.NAME}")
        except BaseException:
            await self.aclose()
            raise
        return reply.last_seq

    async def aclose(self) -> None:
        link, self._link = self._link, None
        if link is not None:
            with trio.CancelScope(shield=True):
                await link.aclose()
