"""The operation ``key_revoke``: revokes tokens, and under a key with ``push`` also removes the user's devices.

A device outlives the token that has registered it, and nobody can tell which of them is the stolen one. So all go, and
those whose app can still get a token register again. Only the planner writes a user's profile, so this publishes a
command for it, which takes effect before any later notification.
"""

from __future__ import annotations

import secrets
from typing import TYPE_CHECKING, Any

import trio

from lanyinglog.access.authenticator import Authenticator
from lanyinglog.errors import StorageFull
from lanyinglog.format.batch import encode_batch, encode_in_parts, parse_batch
from lanyinglog.log.service import LogService
from lanyinglog.push.names import TOKENS_TABLE, USERS_TABLE, profile_key

if TYPE_CHECKING:
    from lanyinglog.push.notifications.profiles import Device

GRACE_S = 0.5
"""Between the revocation and the removal, so that a revoked token can't register a device after that: one check of the
authenticator, and the time in which other nodes and edges learn of the revocation."""
APPLY_S = 2.0
"""How long the answer waits for a pusher."""
POLL_S = 0.02


class DeviceRevocation:
    def __init__(self, service: LogService, authenticator: Authenticator) -> None:
        self._reader, self._proposer = service.reader, service.proposer
        self._authenticator = authenticator

    async def key_revoke(
        self, key: str, user: str | None = None, keep_devices: bool | None = None, by: str | None = None
    ) -> dict[str, Any]:
        """Revokes tokens (`Authenticator.key_revoke`). If it also removes devices, the answer lists them as
        ``removed_devices``, and ``applied`` says whether a pusher has done so already.
        """
        answer = await self._authenticator.key_revoke(key, user, by)
        revoked = self._reader.access.keys.get(key)
        if user is None or keep_devices or revoked is None or not revoked.push:
            return answer
        await trio.sleep(GRACE_S)
        devices = await self._devices(user)
        timestamp = await self._publish_removal(user)
        is_applied = await self._wait_applied(user, timestamp)
        return answer | {"removed_devices": [device.to_json() for device in devices], "applied": is_applied}

    async def _devices(self, user: str) -> list[Device]:
        """The devices in the profile of ``user``, except those that another user has registered since."""
        from lanyinglog.push.notifications.owners import is_owner, owner_keys  # most nodes never need it
        from lanyinglog.push.notifications.profiles import profile_of

        page = await self._reader.tables.get(USERS_TABLE, [profile_key(user).encode()])
        devices = profile_of(next(iter(page.rows), None)).devices.values()
        keys = {key.encode() for device in devices for key in owner_keys(device.provider, device.token)}
        owners = {row.key: row for row in (await self._reader.tables.get(TOKENS_TABLE, sorted(keys))).rows}
        return [device for device in devices if is_owner(owners, device, user)]

    async def _publish_removal(self, user: str) -> int:
        """Publishes the command that removes all devices of ``user``, and returns its timestamp."""
        from lanyinglog.push.notifications.commands import CommandType, command

        message = command(CommandType.UNREGISTER_ALL, user)
        run = encode_in_parts(message.topic, [message.payload], [message.key])
        batch = parse_batch(encode_batch(secrets.token_bytes(16), 1, [run]))
        try:
            return (await self._proposer.submit(batch, received=trio.current_time()).wait()).timestamp
        except StorageFull as full:
            raise StorageFull(
                f"the tokens are revoked, but the user's devices are not removed: {full.message}"
            ) from full

    async def _wait_applied(self, user: str, timestamp: int) -> bool:
        """Returns whether ``user`` has no device from before ``timestamp`` left, within `APPLY_S`."""
        with trio.move_on_after(APPLY_S):
            while any(device.registered < timestamp for device in await self._devices(user)):  # noqa: ASYNC110
                await trio.sleep(POLL_S)
            return True
        return False
