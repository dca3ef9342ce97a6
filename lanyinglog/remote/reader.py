"""The reading half of a remote log. It has the members of `log.reader.LogReader`, which documents them.

New messages and the replicated rows come from memory (`follower`), and all else from a node (`lookups`).
Unlike a node, it serves no messages or tables at all while it is cut off, because a token may have been revoked since.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any

import trio

from lanyinglog.errors import LanyingError, NoLeader, ProtocolError, Trimmed
from lanyinglog.format.history import PageEnd
from lanyinglog.format.levels import RULES_SINCE
from lanyinglog.format.lineage import Lineage
from lanyinglog.format.results import Item, Page
from lanyinglog.format.routes import MAIN, Routes
from lanyinglog.format.tables import KeySet, RowPage
from lanyinglog.log.cluster_clock import WallTime
from lanyinglog.log.page import BackwardCount, BackwardPage, PageBuilder
from lanyinglog.log.status import ClusterView, NodeStatus
from lanyinglog.machine.purge import Purged
from lanyinglog.machine.recent_changes import RecentChanges
from lanyinglog.machine.tokens.access import Access
from lanyinglog.net import slow_link
from lanyinglog.net.address import Address
from lanyinglog.raft.status import PeerStatus, ReplicaStatus
from lanyinglog.remote.feed_client import FeedClient, address_in
from lanyinglog.remote.follower import FeedFollower, RemoteGroup
from lanyinglog.remote.lookups import CUT_OFF, NodeLookups
from lanyinglog.remote.node_link import NodeLink, PeerCredentials
from lanyinglog.remote.ring import RING_BYTES_MAX
from lanyinglog.remote.standby_links import Dial
from lanyinglog.store.table_rows import TableSize
from lanyinglog.weak import weakly
from lanyinglog.wire.feed import PAGE_BYTES_MAX, PEER_STEPS_MAX, FeedRuns
from lanyinglog.wire.history import HistoryReply
from lanyinglog.wire.replies import Push
from lanyinglog.wire.tables import RowsReply


@dataclass(frozen=True, slots=True)
class FeedStatistics:
    """The state of one remote log's feed, for monitoring.

    ``node`` is the one that the feed comes from, or None without a feed. ``silent_s`` is the time since the state
    was known to be that of a node with a leader, or None if it never was.
    """

    log: str
    node: str | None
    last_seq: int
    cut_off: bool
    silent_s: float | None
    ring_bytes: int
    reconnects: int


class RemoteTables:
    """The tables of a remote log. Each read goes to a node, and is at least as new as the log's ``last_seq``."""

    def __init__(self, lookups: NodeLookups, *, is_slow: bool = False, min_seq: int = 0) -> None:
        self._lookups = lookups
        self._is_slow = is_slow
        self._min_seq = min_seq

    @property
    def stored_sizes(self) -> Mapping[str, TableSize]:
        """Always empty, because this process stores no table."""
        return {}

    def ahead_at(self, seq: int) -> RemoteTables | None:
        """On a slow link, lets the node wait for ``seq``. There the feed of a busy log always lags by seconds."""
        if not self._is_slow:
            return None
        return RemoteTables(self._lookups, is_slow=True, min_seq=seq)

    def get_now(self, table: str, keys: Sequence[bytes]) -> RowPage | None:
        return None

    async def get(self, table: str, keys: Sequence[bytes]) -> RowPage:
        arguments = {"table": table, "keys": list(keys)}
        return (await self._lookups.reply(RowsReply, "rows_get", arguments, self._min_seq)).page

    async def scan(self, table: str, keys: KeySet, *, after: bytes, limit: int) -> RowPage:
        arguments = {"table": table, "prefixes": list(keys.prefixes), "after": after, "limit": limit}
        if self._is_slow:
            arguments |= {"limit": min(limit, slow_link.PAGE_ROWS_MAX), "cut_bytes": slow_link.PAGE_BYTES}
        return (await self._lookups.reply(RowsReply, "rows_scan", arguments, self._min_seq)).page

    async def listing(self, after: str | None = None) -> dict[str, Any]:
        return await self._lookups.ask("tables", after=after)


class RemoteReader:
    """Follows the log ``name`` while `run` runs. ``servers`` returns client addresses of some of its nodes.

    Without ``messages``, the feed has only rows. With ``relay``, the feed comes from that Unix socket (`relay`).
    ``dial`` replaces `NodeLink.open`.
    """

    def __init__(
        self,
        name: str,
        servers: Callable[[], Sequence[Address]],
        credentials: PeerCredentials,
        *,
        messages: bool = True,
        relay: Path | None = None,
        ring_bytes_max: int = RING_BYTES_MAX,
        dial: Dial | None = None,
    ) -> None:
        self.name = name
        self.credentials = credentials
        self.dial: Dial = dial or partial(NodeLink.open, credentials=credentials, log=name)
        self._log = FeedFollower(name, messages=messages, ring_bytes_max=ring_bytes_max, is_slow=credentials.is_slow)
        self._feed = feed = FeedClient(self._log, servers, self.dial, relay=relay, changed=weakly(self._notify))
        self.lookups = NodeLookups(self._log, lambda: feed.address, self.dial)
        self.tables = RemoteTables(self.lookups, is_slow=credentials.is_slow)
        self._changed = trio.lowlevel.ParkingLot()
        self._moved = trio.lowlevel.ParkingLot()
        self._in_step: dict[Callable[[], bool], trio.Event] = {}  # callback -> event for its end
        self._notified: tuple[int, Lineage] = (0, ())
        self.first_lineage: Lineage = ()
        """The oldest eras with which a client can have been welcomed."""

    # --------------------------------------------------------------------------------------------------------- the feed
    async def run(self) -> None:
        """Follows the log until cancelled. It outlasts any failure of nodes or networks: see `problem`."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.lookups.run)
            await self._feed.run()

    def _notify(self) -> None:
        self._changed.unpark_all()
        if (position := (self.last_seq, self.lineage)) != self._notified:
            self._notified = position
            self.first_lineage = self.first_lineage or self.lineage
            self._moved.unpark_all()
            for serve in list(self._in_step):
                if not serve():
                    self._in_step.pop(serve).set()

    async def wait_changed(self) -> None:
        """Returns after the next frame of the feed, or failure to open one."""
        await self._changed.park()

    async def wait_state(self) -> None:
        """Returns once the log can be served: it has a state, and is not cut off."""
        while self.cut_off:
            await self.wait_changed()

    async def refresh(self) -> None:
        """Returns when the rows are as new as the followed node's were at the call, or when the log is cut off."""
        asked_at = self._log.ping(trio.current_time()).sent_us / 1e6
        self._feed.ping_now()
        while self._log.answered_at < asked_at and not self.cut_off:
            with trio.move_on_after(self.view.election_timeout_s / 10):
                await self.wait_changed()

    @property
    def problem(self) -> LanyingError | None:
        """Why there is no feed, such as a wrong secret. None while there is one."""
        return self._feed.problem

    @property
    def cluster(self) -> str:
        """The cluster's name. It is empty until `has_state`, and never changes afterwards."""
        return self._feed.cluster

    @property
    def view(self) -> ClusterView:
        """The cluster as the followed node sees it. Its ``client`` is the address at which this process reaches it."""
        address = self._feed.address
        return self._log.view if address is None else replace(self._log.view, client=str(address))

    @property
    def nodes(self) -> list[Address]:
        """The known client addresses of the log's nodes."""
        return self._feed.nodes

    def servers_of(self, name: str) -> list[Address]:
        """The client addresses of the log ``name``, as the reader of ``main`` knows them. None are known of a log that
        has no route.
        """
        if (route := self.routes.get(name)) is None:
            return self.nodes if name == MAIN else []
        known = [address_in(self._log.view.clients.get(node)) for node in route.nodes]
        if self._log.view.node in route.nodes:
            known.insert(0, self._feed.address)
        return list(dict.fromkeys(address.shifted(route.port_offset) for address in known if address is not None))

    def statistics(self) -> FeedStatistics:
        is_fed = self._log.is_following and self.problem is None
        return FeedStatistics(
            log=self.name,
            node=self._log.view.node if is_fed else None,
            last_seq=self.last_seq,
            cut_off=self.cut_off,
            silent_s=self.silent_s if self.silent_s < float("inf") else None,
            ring_bytes=self._log.ring.bytes,
            reconnects=max(0, self._feed.feeds - 1),
        )

    # --------------------------------------------------------------------------------------------------------- messages
    @property
    def first_seq(self) -> int:
        return self._log.first_seq

    @property
    def last_seq(self) -> int:
        return self._log.ring.tail.last_seq

    async def wait_beyond(self, seq: int) -> None:
        while self.last_seq <= seq:
            await self._moved.park()

    async def serve_in_steps(self, serve: Callable[[], bool]) -> None:
        has_ended = self._in_step[serve] = trio.Event()
        try:
            await has_ended.wait()
        finally:
            self._in_step.pop(serve, None)

    def delivered(self, after: int) -> None:
        """Does nothing. Only a node knows when a message was committed, so there is no latency to record."""

    def _remembers(self, seq: int) -> bool:
        return seq >= self._log.first_seq and self._log.ring.tail.holds(seq) and not self.cut_off

    def read_now(
        self,
        *,
        after: int,
        filters: Sequence[str],
        messages_max: int,
        bytes_max: int,
        scans: bool = False,
        accepted: int = 0,
    ) -> Page | None:
        if not self._remembers(after + 1):
            return None
        try:
            self.purged.rules.check_read(filters, after=after, accepted=accepted)
        except Trimmed:
            return None
        page = PageBuilder(
            after=after,
            filters=filters,
            purged=self.purged,
            messages_max=messages_max,
            bytes_max=bytes_max,
            scans=scans,
        )
        self._log.ring.tail.read(page)
        return page.page()

    def runs_now(self, *, after: int) -> Mapping[str, Sequence[Item]] | None:
        return self._log.ring.runs_by_topic(after=after) if self._remembers(after + 1) else None

    async def read(
        self,
        *,
        after: int,
        filters: Sequence[str],
        messages_max: int,
        bytes_max: int,
        scans: bool = False,
        accepted: int = 0,
    ) -> Page:
        """Reads a page of messages after ``after``, from memory or else from a node. It never goes beyond `last_seq`,
        even if that node has more.
        """
        self._check_readable(after, filters, accepted)
        if after >= self.last_seq:
            return Page((), after, 0, 0)
        page = self.read_now(
            after=after, filters=filters, messages_max=messages_max, bytes_max=bytes_max, scans=scans, accepted=accepted
        )
        if page is not None:
            return page
        last, eras = self.last_seq, self.lineage
        bounds = {"messages_max": messages_max, "bytes_max": min(bytes_max, PAGE_BYTES_MAX)}
        if self.credentials.is_slow:
            bounds |= {"bytes_max": min(bytes_max, slow_link.PAGE_BYTES), "cut_bytes": slow_link.PAGE_BYTES}
        if self.level >= RULES_SINCE:  # below that level, the node may not know the argument
            bounds["accepted"] = accepted
        try:
            push = await self.lookups.reply(
                Push, "page", {"after": after, "last": last, "filters": list(filters), **bounds}
            )
        except Trimmed as error:
            if error.hint is None:  # the node has a watermark that the feed has not brought yet
                await self.refresh()
                self._check_readable(after, filters, accepted)
                raise NoLeader("this process lacks the newest state of the log's retention rules: retry") from error
            if eras is self.lineage and error.hint.isdecimal():  # the caller may go on at `first_seq`
                self._log.first_seq = max(self.first_seq, int(error.hint))
            raise
        if push.prev != after or push.through > last:
            raise ProtocolError(f"a page of {after + 1} to {last} covers {push.prev + 1} to {push.through}")
        self._check_readable(after, filters, accepted)
        return Page(push.items, push.through, push.messages, sum(len(item.run) for item in push.items), push.purged)

    def _check_readable(self, after: int, filters: Sequence[str], accepted: int) -> None:
        if self.cut_off:
            raise NoLeader(CUT_OFF)
        if after + 1 < (first_seq := self.first_seq):
            message = f"message {after + 1} is no longer retained: the log begins at {first_seq}"
            raise Trimmed(message, hint=str(first_seq))
        self.purged.rules.check_read(filters, after=after, accepted=accepted)

    def frame_after(self, seq: int) -> FeedRuns | None:
        """The frame that begins right after ``seq``, if the ring has one. It serves a feed that is passed on."""
        return self._log.ring.frame_after(seq)

    async def read_into(self, page: PageBuilder) -> Page:
        """Fills ``page`` from the ring in memory, and raises `Trimmed` for older messages. It serves a feed that is
        passed on.
        """
        if not self._log.ring.tail.holds(page.through + 1):
            raise Trimmed(f"message {page.through + 1} is no longer in memory")
        self._log.ring.tail.read(page)
        return page.page()

    async def seq_of_last(self, filters: Sequence[str], messages: int) -> int | None:
        count = BackwardCount(end=self.last_seq, left=messages, filters=filters, purged=self.purged)
        if self._remembers(count.end):
            self._log.ring.tail.count_back(count)
            if not count.left:
                return count.end + 1 if count.end + 1 >= self.first_seq else None
        seq: int | None = (await self.lookups.ask("seq_of_last", filters=list(filters), messages=messages))["seq"]
        return seq

    async def step_back(self, count: BackwardCount) -> None:
        if self.cut_off:
            raise NoLeader(CUT_OFF)
        count.after = max(count.after, self.first_seq - 1)
        if count.is_done:
            return
        if self._remembers(count.end):
            count.steps += 1
            self._log.ring.tail.count_back(count)
            await trio.lowlevel.checkpoint()
            return
        asked = {"filters": list(count.filters), "end": count.end, "left": count.left}
        if isinstance(count, BackwardPage):
            await self._ask_page_back(count, asked)
        else:
            found = await self.lookups.ask("count_back", after=count.after, **asked)
            count.end, count.left, count.after = found["end"], found["left"], found["after"]
        count.steps += 1 if count.is_done else PEER_STEPS_MAX

    async def _ask_page_back(self, page: BackwardPage, asked: Mapping[str, Any]) -> None:
        bytes_max = min(page.bytes_left, slow_link.PAGE_BYTES) if self.credentials.is_slow else page.bytes_left
        reply = await self.lookups.reply(HistoryReply, "page_back", {**asked, "bytes_max": bytes_max})
        for item in reversed(reply.push.items):
            if item.first_seq + item.count - 1 <= page.after:  # this process has learnt of a trim before the node
                break
            if not page.add_item(item):
                return
        page.end = min(page.end, reply.push.prev)
        if reply.end is PageEnd.TRIMMED:
            page.after = max(page.after, page.end, 1)
        page.has_more = reply.end is PageEnd.FULL and page.end == reply.push.prev

    async def topics(self, after: str | None = None, filters: Sequence[str] | None = None) -> dict[str, Any]:
        return await self.lookups.ask("topics", after=after, filters=None if filters is None else list(filters))

    # ------------------------------------------------------------------------------------------------------------- time
    def wall_time(self) -> WallTime:
        return self._log.wall_time(trio.current_time()) or WallTime(now_ns := time.time_ns(), now_ns, now_ns)

    def stored_at(self, seq: int, timestamp: int) -> int:
        return min(timestamp, self.wall_time().high_ns)

    async def seq_at_time(self, timestamp: int) -> int:
        return int((await self.lookups.ask("seq_at_time", timestamp=timestamp))["seq"])

    # ------------------------------------------------------------------------------------------------- replicated state
    @property
    def applied(self) -> int:
        """The index of the entry as of which the rows are."""
        return self._log.applied

    @property
    def level(self) -> int:
        return self._log.level

    @property
    def lineage(self) -> Lineage:
        return self._log.lineage

    @property
    def announced_eras(self) -> Lineage:
        """The log's eras, for a welcome frame. There are none while it is cut off, because the cluster may have been
        restored meanwhile.
        """
        return () if self.cut_off else self._log.lineage

    @property
    def purged(self) -> Purged:
        return self._log.tables.purged

    @property
    def purge_changes(self) -> RecentChanges[str]:
        return self._log.tables.purge_changes

    @property
    def last_deletion_seq(self) -> int:
        return self._log.ring.last_deletion_seq

    @property
    def group_table(self) -> Mapping[str, RemoteGroup]:
        return self._log.tables.groups

    @property
    def group_changes(self) -> RecentChanges[str]:
        return self._log.tables.group_changes

    @property
    def access(self) -> Access:
        return self._log.tables.access

    @property
    def routes(self) -> Routes:
        return self._log.routes

    async def wait_routes(self, known: Routes) -> Routes:
        while self.routes is known or self.routes == known:
            await self.wait_changed()
        return self.routes

    # ---------------------------------------------------------------------------------------------------- this process
    @property
    def cut_off(self) -> bool:
        """Whether the feed has lacked contact with a leader for too long to serve readers. It is true before the first
        state too.
        """
        return self._log.is_cut_off(trio.current_time())

    @property
    def silent_s(self) -> float:
        return trio.current_time() - self._log.contact_at

    @property
    def has_state(self) -> bool:
        return bool(self._log.lineage)

    @property
    def why_behind(self) -> str | None:
        if self.has_state:
            return None
        return "no feed has been opened yet" if self.problem is None else self.problem.message

    @property
    def leader_client(self) -> str | None:
        return None if self.cut_off else self._log.view.leader_client

    @property
    def hosts(self) -> frozenset[str]:
        return frozenset(self._log.view.hosts)

    def status(self) -> NodeStatus:
        """The followed node's view of the cluster, with this process's position. Its role is always follower."""
        view, cut_off = self.view, self.cut_off
        catch_up = "its feed is catching up" if self._log.is_catching_up else None
        if cut_off:
            catch_up = "it has no feed from a node with a leader" + (
                f": {self.problem.message}" if self.problem else ""
            )
        peers = {
            name: PeerStatus(None, None, None, connected=name in view.connected, client=view.clients.get(name))
            for name in view.members
            if name != view.node
        }
        replica = ReplicaStatus(
            node=view.node,
            role="follower",
            term=view.term,
            leader=None if cut_off else view.leader,
            commit=self.applied,
            applied=self.applied,
            durable=self.applied,
            damaged=(),
            catch_up=catch_up,
            peers=peers,
            members=view.members,
        )
        return NodeStatus(
            replica,
            log=self.name,
            pid=os.getpid(),
            client=view.client or str(next(iter(self.nodes), "")),
            peer="",
            leader_client=self.leader_client,
            first_seq=self.first_seq,
            last_seq=self.last_seq,
            storage_full=False,
            file_bytes=0,
            health={},
        )
