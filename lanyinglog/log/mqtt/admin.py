"""The operations (`wire.operations`) on MQTT sessions. Only the leader answers."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import islice, takewhile
from typing import Any

import trio

from lanyinglog.errors import BadRequest
from lanyinglog.format.mqtt_sessions import StoredSession
from lanyinglog.log.service import LogService
from lanyinglog.machine.commands import KIND_MQTT_DUTY
from lanyinglog.machine.mqtt.commands import encode_duty
from lanyinglog.machine.mqtt.table import session_name

SESSIONS_PAGE = 1_000
PAGE_BYTES = 256 << 10
"""A page ends with the session that brings its names and filters to this size."""
FILTERS_LISTED_MAX = 256
"""Of one session, so that its row fits into a reply."""
OWNERS_NAMED_MAX = 5
FLUSH_S_MAX = 1.0


class MqttAdmin:
    """``patterns_of`` translates an MQTT filter into the log's filters."""

    def __init__(self, service: LogService, patterns_of: Callable[[str], Sequence[str]]) -> None:
        self._service = service
        self._patterns_of = patterns_of

    async def mqtt_sessions(self, after: str | None = None) -> dict[str, Any]:
        """Lists a page of the sessions, sorted by client id."""
        await self._service.proposer.newest_seq()
        sessions = self._service.mqtt.sessions
        nodes = sessions.servers()
        rows: list[dict[str, Any]] = []
        size = 0
        for session in sessions.table.after(after or ""):
            if len(rows) >= SESSIONS_PAGE or size >= PAGE_BYTES:
                return {"rows": rows, "more": True}
            rows.append(row := self._describe(session, nodes.get(session.incarnation)))
            size += sum(len(text.encode()) for text in (row["name"], row["name"], *row["filters"]))
        return {"rows": rows, "more": False}

    def _describe(self, session: StoredSession, node: str | None) -> dict[str, Any]:
        sessions = self._service.mqtt.sessions
        subscriptions = sessions.table.subscriptions_of(session)
        has_position = bool(session.expiry_s and subscriptions.plain)
        offline_ms = 0 if session.offline_ms is None else sessions.clock_ms - session.offline_ms
        return {
            "name": session_name(session.owner, session.client_id),
            "client_id": session.client_id,
            "owner": session.owner,
            "node": node,
            "expiry_s": session.expiry_s,
            "offline_s": offline_ms // 1000 if node is None else None,
            "filters": list(islice(subscriptions.active, FILTERS_LISTED_MAX)),
            "subscriptions": len(subscriptions.active),
            "position": session.position if has_position else None,
            "behind_retention": has_position and node is None and self._is_overtaken(session),
            "gaps": session.gaps,
            "unfinished": len(session.inbound) + len(session.outbound),
            "will": session.epoch in sessions.wills.terms,
        }

    def _is_overtaken(self, session: StoredSession) -> bool:
        """Whether the log's start, or the watermark of a rule for one of its filters, has passed ``session``."""
        reader = self._service.reader
        rules = reader.purged.rules
        if session.position + 1 < reader.first_seq:
            return True
        if session.position >= rules.highest:
            return False
        subscriptions = self._service.mqtt.sessions.table.subscriptions_of(session)
        if len(subscriptions) > FILTERS_LISTED_MAX:  # it would take too long to translate them all
            return session.position < rules.expiry([">"]).ceiling
        names = [stored.filter for stored in subscriptions if not stored.group]
        patterns = [pattern for name in names for pattern in self._patterns_of(name)]
        return session.position < rules.expiry(patterns).ceiling

    async def mqtt_remove(self, client_id: str, owner: str | None = None) -> dict[str, Any]:
        """Ends a session, as if it had expired. It needs ``owner`` only if several use the client id."""
        while True:
            await self._service.proposer.newest_seq()
            session = self._find(client_id, owner)
            await self._service.proposer.commit(KIND_MQTT_DUTY, encode_duty("remove", [session.epoch]))
            left = self._service.mqtt.session(session.owner, client_id)
            if left is None or left.number != session.number:  # otherwise its client has reconnected in between
                return {"client_id": client_id, "owner": session.owner}

    async def mqtt_flush(self, id: str) -> dict[str, Any]:
        """Waits a moment until the log ``id`` has what is in the outbox for it. Edges need it to keep order."""
        await self._service.proposer.newest_seq()
        with trio.move_on_after(FLUSH_S_MAX) as limit:
            await self._service.mqtt.wait_forwarded(id)
        return {"flushed": not limit.cancelled_caught}

    def _find(self, client_id: str, owner: str | None) -> StoredSession:
        sessions = self._service.mqtt.sessions
        if owner is not None:
            found = [session for session in [sessions.named(owner, client_id)] if session is not None]
        else:
            alike = takewhile(lambda session: session.client_id == client_id, sessions.table.after(client_id))
            found = list(islice(alike, OWNERS_NAMED_MAX))
        if not found:
            of_owner = "" if owner is None else f" of the owner {owner!r}"
            raise BadRequest(f"the log has no MQTT session with the client id {client_id!r}{of_owner}")
        if len(found) > 1:
            owners = ", ".join(repr(session.owner) for session in found)
            raise BadRequest(f"several owners use the client id {client_id!r}: name one, such as {owners}")
        return found[0]
