"""What a feed is made from: a node's log, or a remote log that passes its own feed on."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Protocol

from lanyinglog.errors import NoLeader
from lanyinglog.format.groups import GroupSettings
from lanyinglog.format.lineage import SEQ_MAX, Lineage, shared_with
from lanyinglog.format.results import Page
from lanyinglog.log.interfaces import AppliedLogState
from lanyinglog.log.page import PageBuilder
from lanyinglog.log.status import ClusterView
from lanyinglog.machine.recent_changes import RecentChanges

ACCESS, PURGES, GROUPS = "access", "purges", "groups"
"""The tables of the replicated state that a feed carries."""
RULES = "rules"
"""The table of the retention rules. It is empty at the start of each feed, so a log without rules sends nothing."""


class GroupOptions(Protocol):
    """The part of a consumer group that a feed carries."""

    @property
    def settings(self) -> GroupSettings: ...

    @property
    def former(self) -> tuple[int, ...]: ...


class FeedSource(AppliedLogState, Protocol):
    """The interface of a log from which a feed is sent. `log.reader.LogReader` documents its members. Only the last two
    wait, and only `feed_sender` calls them.
    """

    @property
    def applied(self) -> int: ...

    @property
    def purge_changes(self) -> RecentChanges[str]: ...

    @property
    def group_table(self) -> Mapping[str, GroupOptions]: ...

    @property
    def group_changes(self) -> RecentChanges[str]: ...

    @property
    def view(self) -> ClusterView: ...

    @property
    def silent_s(self) -> float: ...

    @property
    def why_behind(self) -> str | None: ...

    async def read_into(self, page: PageBuilder) -> Page: ...

    async def wait_changed(self) -> None: ...


def continues_state(eras: Lineage, entry: int, *, known_eras: Lineage, known_entry: int) -> bool:
    """Whether the state at ``entry`` of ``eras`` continues the known one. False if it is of another history, as after
    a restore, or if none is known.

    Raises `NoLeader` if it is older, because a revoked token or a purged message would come back.
    """
    shared = shared_with(known_eras, eras) if known_eras else 0
    if shared is None or not eras:
        raise NoLeader("the node lacks the log's newest era: it is catching up, or the cluster was restored without it")
    if shared == SEQ_MAX and entry < known_entry:
        raise NoLeader(f"the node is behind: it is at entry {entry}, and its follower at {known_entry}")
    return shared == SEQ_MAX
