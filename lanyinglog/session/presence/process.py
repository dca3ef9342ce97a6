"""Tracks which users are online at this process, and serves its presence watches, whatever the protocols and logs."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass

import trio

from lanyinglog.access.rights import Rights
from lanyinglog.log.interfaces import ReadableLog
from lanyinglog.net.tls.context import Tls
from lanyinglog.session.presence.lists import PresenceLists, ServedWatch
from lanyinglog.session.presence.local_users import LocalUsers, UserClient
from lanyinglog.wire.presence import LINK_SUFFIX


@dataclass(frozen=True, slots=True, eq=False)
class _StreamReader:
    user: str
    filters: Collection[str]

    def present_in(self) -> Collection[str]:
        return self.filters


class ProcessPresence:
    """Tracks which users are online at this process, and serves its presence watches. The caller runs `run`."""

    def __init__(self) -> None:
        self._users, self._lists = LocalUsers(), PresenceLists()
        self._is_used = trio.Event()

    async def run(self, main: ReadableLog, secret: bytes | None, tls: Tls | None, name: str, is_slow: bool) -> None:
        """Links this process to the relay once it has had a user or a watcher. Runs until cancelled."""
        await self._is_used.wait()
        # A node without tokens never imports these.
        from lanyinglog.remote.node_link import PeerCredentials
        from lanyinglog.session.presence.link import PresenceLink

        credentials = PeerCredentials(secret, tls, name + LINK_SUFFIX, is_slow)
        await PresenceLink(main, credentials, self._users, self._lists).run()

    def note(self, client: UserClient) -> None:
        """Notes that the topics in which ``client`` is present may have changed, so that it is indexed again."""
        self._is_used.set()
        self._users.note(client)

    def discard(self, client: UserClient) -> None:
        self._users.discard(client)

    @contextmanager
    def reading(self, rights: Rights, filters: Collection[str]) -> Iterator[None]:
        """Makes the user of an HTTP stream present, if it has one."""
        reader = _StreamReader(rights.user, filters)
        if rights.signer and filters:
            self.note(reader)
        try:
            yield
        finally:
            self.discard(reader)

    def watch(self, topic: str, rights: Rights, owner: str) -> AbstractContextManager[ServedWatch]:
        """Returns a context manager that watches who is present in ``topic``.

        The caller has checked the right to that.
        """
        self._is_used.set()
        return self._lists.watch(topic, rights, owner)
