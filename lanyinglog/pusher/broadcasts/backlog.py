"""Backpressure for broadcasts and timers: how much waits in the groups of the planner, the limiter and bulk senders."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import trio

from lanyinglog.client.client import Client
from lanyinglog.errors import UnknownGroup
from lanyinglog.format.routes import MAIN
from lanyinglog.push.broadcasts.broadcast import TALLY_GROUP
from lanyinglog.push.names import LIMITER_GROUP, PLANNER_GROUP, SHARDS, ProviderQueue, send_topic
from lanyinglog.pusher.meters import Meters

COMMANDS_MAX = 400
"""Two rounds of the planner."""
WAKES_MAX = 2 * SHARDS
"""The messages of about two steps, so 2,000 users. A notification with a cap waits behind no more than these."""
SEND_JOBS_MAX = 70
"""Of one provider, so up to 7,000 devices."""
STALLED_S = 20.0
"""A provider that has finished no job for this long no longer holds up broadcasts, until it has caught up. Its jobs
wait in the log. One that takes sends, or waits for its rate, is not stalled, however long a job takes."""
STARVING_S = 2.0
"""The same, while another provider has run out of jobs."""


class SendBacklog:
    def __init__(self, client: Client, meters: Meters) -> None:
        self._client, self._meters = client, meters
        self._moved: dict[str, tuple[object, float]] = {}  # each group's count of acknowledgements, and since when
        self._worked_at: dict[str, float] = {}  # when that count last grew
        self._left_behind: dict[str, float] = {}  # since when

    async def has_capacity(self) -> bool:
        """Whether the limiter and the bulk senders have little enough waiting that a broadcast may release more
        users.
        """
        if _waiting(await _describe(self._client, LIMITER_GROUP)) > WAKES_MAX:
            return False
        infos = {group: await _describe(self._client, group) for group in await self._send_groups()}
        still_s = {group: self._still_s(group, info) for group, info in infos.items()}
        working = [group for group, at in self._worked_at.items() if trio.current_time() - at < STALLED_S]
        patience_s = STALLED_S if all(_waiting(infos.get(group)) for group in working) else STARVING_S
        full = {group for group, info in infos.items() if _waiting(info) > SEND_JOBS_MAX}
        now, earlier = trio.current_time(), self._left_behind
        left = {group: earlier.get(group, now) for group in full if group in earlier or still_s[group] >= patience_s}
        # The first answer of a slow provider may come after it was left behind.
        if recent := {group for group, since in left.items() if now - since < STALLED_S}:
            providers = await self._meters.working_providers(self._client)
            for group in recent.intersection(map(ProviderQueue.BULK.group, providers)):
                del left[group]
                self._moved[group] = self._moved[group][0], now
        self._left_behind = left
        return full == left.keys()

    async def is_drained(self) -> bool:
        """Whether all that was released has been sent and counted. It asks in the order in which work moves."""
        if not await self._is_empty(LIMITER_GROUP):
            return False
        for group in await self._send_groups():
            if not await self._is_empty(group):
                return False
        tally, now = await _describe(self._client, TALLY_GROUP), trio.current_time()
        if not _waiting(tally):
            return True
        # Receipts of other notifications may keep it busy for ever, so wait until it has passed those that it has now.
        await trio.sleep(1)
        oldest_s = ((await _describe(self._client, TALLY_GROUP)) or {}).get("oldest_s")
        return oldest_s is None or oldest_s + 1 <= trio.current_time() - now

    async def _is_empty(self, group: str) -> bool:
        info = await _describe(self._client, group)
        # A group is missing until a pusher has seen its first job, or for good if no pusher has that provider.
        return self._still_s(group, info) >= STALLED_S if info is None else not _waiting(info)

    def _still_s(self, group: str, info: Mapping[str, Any] | None) -> float:
        """For how long ``group`` has had jobs, and has finished none."""
        acked, now = info and info["acked"], trio.current_time()
        if group in self._moved and self._moved[group][0] != acked:
            self._worked_at[group] = now
        if group not in self._moved or self._moved[group][0] != acked or (info and not _waiting(info)):
            self._moved[group] = acked, now
        return now - self._moved[group][1]

    async def _send_groups(self) -> list[str]:
        return [info.topic.removeprefix("$") for info in await self._client.topics(send_topic("*", bulk=True))]


async def is_planning_behind(client: Client) -> bool:
    """Whether timers should wait, because a new notification would else wait behind their messages."""
    return (
        _waiting(await _describe(client, PLANNER_GROUP)) > COMMANDS_MAX
        or _waiting(await _describe(client, LIMITER_GROUP)) > WAKES_MAX
    )


async def _describe(client: Client, group: str) -> Mapping[str, Any] | None:
    try:
        return await client.log(MAIN).ask("group_info", group=group)
    except UnknownGroup:
        return None


def _waiting(info: Mapping[str, Any] | None) -> int:
    """The number of jobs that wait in the group that ``info`` describes, or 0 if it has none or does not exist.
    ``behind`` alone may count messages of other topics, which the group has not passed yet.
    """
    return 0 if info is None or info["oldest_s"] is None else int(info["behind"])
