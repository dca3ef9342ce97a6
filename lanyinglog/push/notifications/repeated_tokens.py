"""Finds the rows of a device list that contradict an earlier row for the same token.

Nothing says which of them is newer. It keeps only hashes, so that a list may have millions of rows.
"""

from __future__ import annotations

from collections.abc import Mapping

from lanyinglog.errors import BadRequest
from lanyinglog.push.notifications.imports import ImportedDevice
from lanyinglog.push.providers.catalog import BUILT_IN

_REMEDY = "remove one, or put the newest first and give --keep-first"
_SPAN = 1 << 32


class RepeatedTokens:
    """Remembers the rows of a device list, to find those that repeat or contradict an earlier one. With ``keep_first``,
    the first of a user's rows for a device decides. ``kinds`` are those of the providers.
    """

    def __init__(self, kinds: Mapping[str, str], *, keep_first: bool) -> None:
        self._keep_first = keep_first
        # No two vendors issue the same token. Plug-ins may share one, such as a phone number.
        vendors = {name: kind for name, kind in kinds.items() if kind in BUILT_IN and kind != "console"}
        self._other_vendors = {
            name: [provider for provider in vendors if vendors[provider] != vendors[name]] for name in vendors
        }
        self._active: dict[int, int] = {}  # by address: 32 bits each for its user, its other fields, and its line
        self._inactive: dict[int, int] = {}  # the line, by address and user
        self.contested: set[int] = set()
        """The hashes of the addresses that `add_active` has accepted, and a later row has contradicted."""

    def __len__(self) -> int:
        return len(self._active) + len(self._inactive)

    @property
    def has_active(self) -> bool:
        return bool(self._active)

    def add_active(self, line: int, device: ImportedDevice) -> bool:
        """Notes an active row, and returns whether its ``device`` is new. Raises `BadRequest` if it contradicts an
        earlier row.
        """
        address, user = device.address, hash(device.user) % _SPAN
        key, fields = hash(address), hash((device.zone, device.language, *sorted(device.keys.items()))) % _SPAN
        if key in self._active:
            first_user, first_fields = divmod(self._active[key] // _SPAN, _SPAN)
            if first_user != user:
                raise self._contest(key, "for another user, and a device has one")
            if first_fields != fields and not self._keep_first:
                raise self._contest(key, f"with another zone, language or keys: {_REMEDY}")
            return False
        for provider in self._other_vendors.get(device.provider, ()):
            for token in {address[1], device.token, device.token.lower()}:
                if (other := hash((provider, token))) in self._active:
                    raise self._contest(other, f"for {provider}, and only one vendor has issued it: remove one")
        if (inactive := self._inactive.get(hash((address, device.user)))) is not None:
            if self._keep_first:
                return False
            raise BadRequest(f"line {inactive} has the same token and user as inactive: {_REMEDY}")
        self._active[key] = (user * _SPAN + fields) * _SPAN + line
        return True

    def add_inactive(self, line: int, device: ImportedDevice) -> None:
        """Notes an inactive row. Raises `BadRequest` if the device was active for this user. Another user may well have
        the device now.
        """
        address = device.address
        first = self._active.get(hash(address))
        if first is not None and first // _SPAN**2 == hash(device.user) % _SPAN and not self._keep_first:
            raise self._contest(hash(address), f"and user as active: {_REMEDY}")
        self._inactive.setdefault(hash((address, device.user)), line)

    def _contest(self, key: int, how: str) -> BadRequest:
        self.contested.add(key)
        return BadRequest(f"line {self._active[key] % _SPAN} has the same token {how}")
