"""Imports devices, no faster than the planner stores them, so that notifications do not wait behind them there."""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress

import anyio

from lanyinglog.client.push.log_access import LogAccess
from lanyinglog.client.push.providers import read_kinds
from lanyinglog.client.tables.paging import paged_get
from lanyinglog.errors import BadRequest, Conflict, Unavailable
from lanyinglog.format.conditions import Condition
from lanyinglog.push.names import TOKENS_TABLE, USERS_TABLE, profile_key
from lanyinglog.push.notifications.imports import DeviceImport, ImportedDevice
from lanyinglog.push.notifications.owners import OPENID_KIND, owner_keys
from lanyinglog.push.notifications.profiles import profile_of

BATCH_DEVICES = 200
"""The devices in a batch, which is one round of the planner. Each has a condition, of which a batch may have 256."""
BATCH_TOKEN_BYTES = 200 << 10
BATCHES_AHEAD = 3
"""The most batches that are published and not yet applied. A notification waits for these at most."""
APPLY_S = 60.0
WARN_S = 5.0
_POLL_S_MIN, _POLL_S_MAX = 0.01, 0.25


async def checked_devices(given: Iterable[object], kinds: Mapping[str, str]) -> list[ImportedDevice]:
    """Validates the devices of ``given``, and returns each once. Raises `BadRequest`, which counts them from 1."""
    if isinstance(given, str | bytes | Mapping) or not isinstance(given, Iterable):
        raise BadRequest("devices must be a list of objects with user, provider and token")
    found: dict[tuple[str, str], ImportedDevice] = {}
    for number, fields in enumerate(given, 1):
        try:
            device = ImportedDevice.of(fields, kinds)
            if (first := found.setdefault(device.address, device)) is not device:
                found[device.address] = _merged(first, device)
        except BadRequest as error:
            raise BadRequest(f"device {number}: {error.message}") from None
        if number % BATCH_DEVICES == 0:
            await anyio.lowlevel.checkpoint()
    return list(found.values())


def _merged(first: ImportedDevice, again: ImportedDevice) -> ImportedDevice:
    """One device from two that have the same address. Raises `BadRequest` if they contradict each other."""
    if first.user != again.user:
        raise BadRequest(f"its device token is also listed for {first.user!r:.99}, and a device has one user")
    for name in ("keys", "zone", "language"):
        if (
            (first_value := getattr(first, name))
            and (second_value := getattr(again, name))
            and first_value != second_value
        ):
            raise BadRequest(f"its device token is also listed with a different value of {name}: remove one of the two")
    return first._replace(zone=first.zone or again.zone, language=first.language or again.language)


async def import_devices(client: LogAccess, devices: Sequence[ImportedDevice], *, overwrite: bool) -> DeviceImport:
    """Publishes ``devices``, and returns their counts when a pusher has stored the last. Raises `Unavailable` if it
    stores none for `APPLY_S`.
    """
    imported, kinds = 0, await read_kinds(client)
    unapplied: deque[tuple[str, int]] = deque()  # the user and timestamp of each batch's last command
    for batch in _batches(devices):
        if len(unapplied) == BATCHES_AHEAD:
            await _wait_until_applied(client, *unapplied.popleft())
        published, timestamp = await _publish(client, batch, kinds, overwrite=overwrite)
        if published:
            imported += len(published)
            unapplied.append((published[-1].user, timestamp))
    for user, timestamp in unapplied:
        await _wait_until_applied(client, user, timestamp)
    return DeviceImport(imported, len(devices) - imported)


def _batches(devices: Sequence[ImportedDevice]) -> Iterator[Sequence[ImportedDevice]]:
    start = size = 0
    for at, device in enumerate(devices):
        if at - start == BATCH_DEVICES or size >= BATCH_TOKEN_BYTES:
            yield devices[start:at]
            start, size = at, 0
        size += len(device.token) + sum(len(name) + len(key) for name, key in device.keys.items())
    if devices:
        yield devices[start:]


async def _publish(
    client: LogAccess, devices: Sequence[ImportedDevice], kinds: Mapping[str, str], *, overwrite: bool
) -> tuple[Sequence[ImportedDevice], int]:
    """Publishes the registrations of ``devices``. Returns those that it has published, and the timestamp of the last.

    A list is older than what apps have registered. So it leaves out each device that has, or has had, an owner.
    """
    while new := devices if overwrite else await _without_owner(client, devices):
        messages = [
            device.messages(is_openid=kinds.get(device.provider, device.provider) == OPENID_KIND) for device in new
        ]
        owners = [put for puts, _ in messages for put in puts]
        absent = [] if overwrite else [Condition.row(TOKENS_TABLE, puts[0].key.decode(), 0) for puts, _ in messages]
        with suppress(Conflict):  # an app has registered one of them just now
            acks = await client.publish_batch([*owners, *(command for _, command in messages)], conditions=absent)
            return new, acks[-1].timestamp
    return [], 0


async def _without_owner(client: LogAccess, devices: Sequence[ImportedDevice]) -> list[ImportedDevice]:
    keys = [owner_keys(device.provider, device.token) for device in devices]
    owned = (await paged_get(client.table(TOKENS_TABLE), set().union(*keys), linearizable=True)).keys()
    return [device for device, its_keys in zip(devices, keys, strict=True) if owned.isdisjoint(its_keys)]


async def _wait_until_applied(client: LogAccess, user: str, timestamp: int) -> None:
    pause_s, warn_at = _POLL_S_MIN, anyio.current_time() + WARN_S
    with anyio.move_on_after(APPLY_S):
        while (
            profile_of(await client.table(USERS_TABLE).get(profile_key(user), linearizable=False)).applied < timestamp
        ):
            if anyio.current_time() >= warn_at:
                warn_at += APPLY_S
                logging.getLogger("lanyinglog").warning("the import waits for a pusher, for up to %g s", APPLY_S)
            await anyio.sleep(pause_s)
            pause_s = min(1.25 * pause_s, _POLL_S_MAX)
        return
    error = Unavailable(f"no pusher has stored the imported devices for {APPLY_S:g} s")
    error.advice = "check with lanyinglog doctor that a pusher of this release runs, and repeat the import"
    raise error
