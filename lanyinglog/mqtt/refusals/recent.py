"""The recent refusals of a process's MQTT clients, for its log, `mqtt list` and `doctor`.

MQTT 3.1.1 can't tell a client why it is refused, and few devices would show it. So the administrator has to learn it.

Any client can cause refusals at will. Repetitions share a row. When the rows are used up, one goes from the owner who
has the most, and within that from the busiest network, address, user name and client id. All clients that are not
authenticated count as one owner. So a noisy client displaces only its own rows. Nothing here is replicated.

A fleet that shares a login is refused together when its password changes. So clients that are not authenticated also
share a row if they have the same user name and cause. It counts as a row of the latest of them.
"""

from __future__ import annotations

import itertools
import math
import re
import time
from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, NamedTuple

import structlog
import trio

from lanyinglog.access.rights import ANYONE
from lanyinglog.log_throttle import LOG_INTERVAL_S
from lanyinglog.machine.mqtt.table import owner_in_name
from lanyinglog.machine.tokens.key import Key
from lanyinglog.mqtt.protocol.names import mqtt_topic
from lanyinglog.mqtt.protocol.packets import PacketError, ReasonCode
from lanyinglog.mqtt.refusals.remedies import JOIN_THE_ROOM, remedy_for
from lanyinglog.net.by_address import network_of
from lanyinglog.wire.monitoring import Page, first_page

ROWS_MAX, CLIENT_ROWS_MAX = 256, 8
KEPT_S = 86_400.0
LINES_MAX, NETWORK_LINES_MAX, CLIENT_LINES_MAX = 120, 30, 4
"""Log lines in each `LOG_INTERVAL_S`: in all, for one network, and for one client."""
TAKEOVERS_MIN, TAKEOVER_GAP_S = 3, 300.0
"""A client that reconnects takes its own session over. This many takeovers, without a longer gap, are reported."""
TAKEN_OVER_MAX = 4_096
"""The sessions whose takeovers are being counted."""
NAME_CHARS_MAX, TOPIC_CHARS_MAX, WHY_CHARS_MAX = 128, 800, 400
"""Longer texts are cut. No valid client id or topic is that long, and a token sent as a name loses its signature."""
_PASSING = (ReasonCode.SERVER_UNAVAILABLE, ReasonCode.SERVER_SHUTTING_DOWN)
"""These are *routine*: `doctor` shows them, but does not fail."""
_STRANGERS = (None, ANYONE)
"""The owners of clients that have not proved who they are. Anybody can cause their refusals, so those are routine."""
_NUMBERS = re.compile(r"\d+")

log = structlog.get_logger()


class RefusedClient(NamedTuple):
    """What is known of a client. Before its CONNECT only ``address``, and ``owner`` only once it is authenticated.

    ``client_id`` and ``user_name`` are what it has sent. It has the rights of ``user`` in the key or rule ``key``.
    """

    address: str = ""
    version: str | None = None
    client_id: str = ""
    user_name: str = ""
    is_bridge: bool = False
    owner: str | None = None
    key: str = ""
    user: str = ""


_Path = tuple[str | None, str, str, str, str]
"""A client's owner, network, host, user name and client id."""
_Cause = tuple[str, int, str]
"""The action, the reason code, and the topic or text."""


@dataclass(slots=True)
class _Refusal:
    number: int
    fields: dict[str, Any]
    count: int = 0
    logged_count: int = 0
    noted_at: float = 0.0
    logged_at: float = -math.inf
    several_clients: bool = False


class RecentRefusals:
    """Keeps, logs and lists the recent refusals of MQTT clients in the process ``node``. ``keys`` returns the log's
    keys, from which the remedies are made.
    """

    def __init__(self, node: str, keys: Callable[[], Mapping[str, Key]]) -> None:
        self._node, self._keys = node, keys
        self._clients: dict[_Path, dict[_Cause, _Refusal]] = {}  # both with the latest last
        self._rows = 0
        self._numbers = itertools.count(1)
        self._takeovers: dict[tuple[str | None, str], tuple[int, float]] = {}  # how many, and when the last was
        self._lines: Counter[object] = Counter()
        self._lines_until = -math.inf
        self._unlogged = 0

    def __len__(self) -> int:
        return self._rows

    def note(self, client: RefusedClient, refusal: PacketError) -> None:
        now = trio.current_time()
        client_id, user_name = client.client_id[:NAME_CHARS_MAX], client.user_name[:NAME_CHARS_MAX]
        topic, why = refusal.topic[:TOPIC_CHARS_MAX], refusal.message[:WHY_CHARS_MAX]
        path = client.owner, network_of(client.address), client.address.rpartition(":")[0], user_name, client_id
        # Each missing right has its own remedy. Other causes are alike, whatever their topics and sizes.
        detail = topic if topic and refusal.reason is ReasonCode.NOT_AUTHORIZED else _NUMBERS.sub("", why)
        cause = refusal.action, refusal.reason, detail
        earlier = self._holder(path, cause)
        row = _Refusal(next(self._numbers), {}) if earlier is None else self._take(earlier, cause)
        row.several_clients |= earlier not in (None, path)
        own = self._clients[path] = self._clients.pop(path, {})
        own[cause] = row
        self._rows += 1
        row.count, row.noted_at = row.count + 1, now
        row.fields = client._replace(client_id=client_id, user_name=user_name)._asdict() | {
            "action": refusal.action or "connect",
            "topic": topic or None,
            "reason": refusal.reason.name.lower(),
            "why": why,
            "remedy": refusal.remedy,
            "routine": refusal.is_routine or refusal.reason in _PASSING or client.version is None,
            "several_clients": row.several_clients,
            "at": int(time.time()),
        }
        self._log(path, row, now)
        if len(own) > CLIENT_ROWS_MAX:
            self._drop_oldest(path)
        elif self._rows > ROWS_MAX:
            self._drop_oldest(self._noisiest())

    def _holder(self, path: _Path, cause: _Cause) -> _Path | None:
        """The client that has the row for this refusal of the client ``path``, if there is one."""
        owner, _, _, user_name, _ = path
        is_shared = owner is None and bool(user_name)
        paths = (
            (client for client in self._clients if client[3] == user_name and client[0] is None)
            if is_shared
            else [path]
        )
        return next((client for client in paths if cause in self._clients.get(client, ())), None)

    def note_takeover(self, client: RefusedClient) -> None:
        """Notes that ``client`` has lost its session to another connection."""
        now, name = trio.current_time(), (client.owner, client.client_id)
        count, last_at = self._takeovers.pop(name, (0, now))
        count = count + 1 if now - last_at <= TAKEOVER_GAP_S else 1
        self._takeovers[name] = count, now
        if len(self._takeovers) > TAKEN_OVER_MAX:
            del self._takeovers[next(iter(self._takeovers))]
        if count >= TAKEOVERS_MIN:
            why = f"other connections keep taking this client id over: {count} times in a row"
            self.note(client, PacketError(ReasonCode.SESSION_TAKEN_OVER, why, action="takeover"))

    def note_dropped_will(self, session: str, topic: str, why: str) -> None:
        """Notes a will that the leader could not publish. ``session`` is a name, and ``topic`` is the log's."""
        owner = owner_in_name(session)
        client = RefusedClient(client_id=session[: -len(owner) - 1], owner=owner)
        remedy = "if its subscribers rely on the will, publish that message yourself"
        refusal = PacketError(ReasonCode.IMPLEMENTATION_SPECIFIC_ERROR, f"the will was dropped: {why}", remedy=remedy)
        self.note(client, refusal.of("will", mqtt_topic(topic) or topic))

    def _noisiest(self) -> _Path:
        """The client that has the most rows, chosen by owner, network, host, user name and client id in turn. Among
        equals it is the one that was refused the longest ago.
        """
        paths = list(self._clients)
        for level in range(len(paths[0])):
            rows: dict[str | None, int] = {}
            for path in paths:
                rows[path[level]] = rows.get(path[level], 0) + len(self._clients[path])
            most = max(rows, key=rows.__getitem__)
            paths = [path for path in paths if path[level] == most]
        return paths[0]

    def _drop_oldest(self, path: _Path) -> None:
        self._take(path, next(iter(self._clients[path])))

    def _take(self, path: _Path, cause: _Cause) -> _Refusal:
        row = self._clients[path].pop(cause)
        self._rows -= 1
        if not self._clients[path]:
            del self._clients[path]
        return row

    def _log(self, path: _Path, row: _Refusal, now: float) -> None:
        if now < row.logged_at + LOG_INTERVAL_S:
            return
        if now >= self._lines_until:
            self._lines, self._lines_until = Counter(), now + LOG_INTERVAL_S
        budgets = {None: LINES_MAX, path[:2]: NETWORK_LINES_MAX, path: CLIENT_LINES_MAX}
        if any(self._lines[whose] >= most for whose, most in budgets.items()):
            self._unlogged += 1
            return
        self._lines.update(budgets.keys())
        fields = self._with_remedy(row.fields)
        log.warning(
            "mqtt_refused",
            action=fields["action"],
            client_id=fields["client_id"],
            user_name=fields["user_name"],
            owner=fields["owner"],
            address=fields["address"],
            topic=fields["topic"],
            why=fields["why"],
            remedy=fields["remedy"],
            count=row.count - row.logged_count,
            unlogged=self._unlogged,
        )
        row.logged_at, row.logged_count, self._unlogged = now, row.count, 0

    def _with_remedy(self, fields: Mapping[str, Any]) -> dict[str, Any]:
        remedy = remedy_for(fields, self._keys())
        is_routine = fields["routine"] or fields["owner"] in _STRANGERS or remedy == JOIN_THE_ROOM
        return {**fields, "remedy": remedy, "routine": is_routine}

    async def mqtt_refusals(self, after: int | None = None) -> Page:
        """Operation: lists a page of the refusals. A remedy is for the keys as they are now."""
        now = trio.current_time()
        rows = (row for own in self._clients.values() for row in own.values() if now - row.noted_at < KEPT_S)
        return first_page(
            {"number": row.number, "node": self._node, "count": row.count, "ago_s": int(now - row.noted_at)}
            | self._with_remedy(row.fields)
            for row in sorted(rows, key=lambda row: row.number)
            if row.number > (after or 0)
        )
