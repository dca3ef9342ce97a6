"""A user's profile: preferences and devices, in one row, so that one read serves a thousand users.

A *device* is one provider's token, and its id is a hash of both. Each *registration* of it has the timestamp of its
command, which is never used again. So a provider's verdict on an old registration can't remove a newer one.

A profile has one device for each address, with the spelling of its latest registration. The ids of other spellings are
its *aliases*, because an app may have kept one to sign out with.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field, replace
from functools import lru_cache
from hashlib import sha256
from typing import Annotated, Any, Self

from msgspec import Meta, Struct
from msgspec.structs import astuple

from lanyinglog.errors import BadRequest
from lanyinglog.format.names import ascii_alias, from_alias
from lanyinglog.format.notifications import check_category, compact_json
from lanyinglog.format.tables import Row
from lanyinglog.push.notifications.languages import check_language
from lanyinglog.push.notifications.quiet_hours import DAY_S, QuietHours, check_zone
from lanyinglog.push.providers.tokens import usual_spellings
from lanyinglog.push.rows import MALFORMED, Seconds, convert, decode, text, without_none

DEVICES_MAX = 20
DEVICE_BYTES_MAX = 4_096
"""The token and the keys of a device, as JSON."""
SILENT_S_MAX = 270 * 86_400
"""A suspended device is removed after this long without a sign of life. Who owns a device is checked as often."""
SECRETS_MAX = 3
"""Of one device. Two tabs may register it at once, and either may store its secret last."""
ALIASES_MAX = 3
REMOVALS_PER_DAY_MAX = 500
"""After this many, an app can add no device on that day. Each leaves rows for 271 days, in tables that all share."""
CHOICES_MAX = 100
"""The categories in ``off``, and those in ``consent``."""
CACHED_PROFILES_MAX = 12_000
"""More than the devices of a broadcast that wait between the limiter and a sender."""
CACHED_BYTES_MAX = 1_536
"""The row of a cached profile, which takes about three times as much memory. So the cache stays below 60 MB."""

_PROVIDER = re.compile(r"[a-z][a-z0-9_-]{0,31}")
_DEVICE_ID = re.compile(r"[0-9a-f]{32}")
ProviderName = Annotated[str, Meta(pattern=rf"\A{_PROVIDER.pattern}\Z")]
DeviceId = Annotated[str, Meta(pattern=rf"\A{_DEVICE_ID.pattern}\Z")]


@dataclass(frozen=True, slots=True)
class Preferences:
    """What a user has chosen.

    - ``off``: categories that go to the inbox, but wake no device
    - ``consent``: for each category, whether the user has given or withdrawn consent
    - ``quiet``: quiet hours, in addition to each category's own
    - ``zone``: the user's time zone
    - ``personalise``: whether visits are counted, to learn the best hour
    - ``language``: that of templates, in place of each device's own
    """

    off: tuple[str, ...] = ()
    consent: Mapping[str, bool] = field(default_factory=dict)
    quiet: QuietHours | None = None
    zone: str | None = None
    personalise: bool = True
    language: str | None = None

    def to_json(self) -> dict[str, Any]:
        return {
            "off": list(self.off),
            "consent": dict(self.consent),
            "quiet": self.quiet and self.quiet.to_json(),
            "zone": self.zone,
            "personalise": self.personalise,
            **without_none(language=self.language),
        }

    def updated(self, choices: Mapping[str, Any]) -> Self:
        """These preferences with ``choices``, which are as in `to_json`. ``consent`` is merged by category.

        None restores a default. Raises `BadRequest`.
        """
        changed = {name: read(choices[name]) for name, read in _READERS.items() if name in choices}
        if choices.get("consent") is not None:
            # The oldest answers go. Refusing the newest instead could ignore a withdrawal.
            kept = [item for item in self.consent.items() if item[0] not in changed["consent"]]
            answers = [*sorted(kept, key=lambda item: not item[1]), *changed["consent"].items()]
            changed["consent"] = dict([item for item in answers if item[1] is not None][-CHOICES_MAX:])
        return replace(self, **changed) if changed else self


def _renamed(preferences: Preferences, rename: Callable[[str], str]) -> Preferences:
    """``preferences`` with other names for its categories."""
    if not (preferences.off or preferences.consent):
        return preferences
    consent = {rename(name): answer for name, answer in preferences.consent.items()}
    return replace(preferences, off=tuple(sorted(map(rename, preferences.off))), consent=consent)


def check_choices(choices: Mapping[str, Any]) -> Mapping[str, Any]:
    """Returns ``choices``, checked for `Preferences.updated`. Raises `BadRequest` if one is invalid or unknown."""
    for name in choices:
        if name not in _READERS:
            raise BadRequest(f"there is no preference {name!r:.99}: there are {', '.join(_READERS)}")
    if choices.get("zone") is not None:
        choices = {**choices, "zone": check_zone(choices["zone"])}
    Preferences().updated(choices)
    return choices


def _read_off(value: object) -> tuple[str, ...]:
    if not isinstance(value, list | tuple | None) or len(value or ()) > CHOICES_MAX:
        raise BadRequest(f"off must be a list of up to {CHOICES_MAX} categories, like ['offers'], not {value!r:.99}")
    return tuple(sorted(set(map(check_category, value or ()))))


def _read_consent(value: object) -> dict[str, bool | None]:
    answers = {} if value is None else value
    if not isinstance(answers, Mapping) or not all(isinstance(answer, bool | None) for answer in answers.values()):
        raise BadRequest(f"consent must map categories to true or false, like {{'offers': true}}, not {value!r:.99}")
    if len(answers) > CHOICES_MAX:
        raise BadRequest(f"consent has {len(answers)} categories; at most {CHOICES_MAX} are allowed")
    return {check_category(name): answer for name, answer in answers.items()}


def _read_personalise(value: object) -> bool:
    if not isinstance(value, bool | None):
        raise BadRequest(f"personalise must be true or false, not {value!r:.99}")
    return value is not False


_READERS: Mapping[str, Any] = {
    "off": _read_off,
    "consent": _read_consent,
    "quiet": lambda value: None if value is None else QuietHours.parse(value),
    "zone": lambda value: None if value is None else text(value)[:64],
    "personalise": _read_personalise,
    "language": lambda value: None if value is None else check_language(value),
}
NO_PREFERENCES = Preferences()


@dataclass(frozen=True, slots=True)
class Device:
    """A registered device.

    ``registered`` is the timestamp of its newest registration, in ns. ``seen`` is when it last registered or sent a
    receipt, in seconds. ``secrets`` are hashes. ``aliases`` are the ids that it had with other spellings of its token.

    ``suspended`` says why nothing is sent to it, until it registers again or its provider's settings change.
    ``suspended_with`` is the fingerprint of those settings. ``language`` is the last that a registration has named.
    """

    id: str
    provider: str
    token: str
    keys: Mapping[str, str]
    registered: int
    seen: float
    secrets: tuple[str, ...] = field(default=(), repr=False)
    suspended: str | None = None
    aliases: tuple[str, ...] = field(default=(), repr=False)
    suspended_with: str | None = field(default=None, repr=False)
    language: str | None = None

    def to_row(self) -> dict[str, Any]:
        return without_none(
            id=self.id,
            provider=self.provider,
            token=self.token,
            keys=self.keys or None,
            registered=self.registered,
            seen=self.seen,
            secrets=self.secrets,
            suspended=self.suspended,
            aliases=self.aliases or None,
            suspended_with=self.suspended_with,
            language=self.language,
        )

    def to_json(self) -> dict[str, Any]:
        """The fields of the device that a user or an operator is shown. The token and the keys are left out, because
        they would let them send to it.
        """
        registered = self.registered // 1_000_000 / 1_000
        return {
            "id": self.id,
            "provider": self.provider,
            "registered": registered,
            "seen": self.seen,
            "suspended": self.suspended,
            **without_none(language=self.language),
        }


class _DeviceRow(Struct, kw_only=True):
    """The fields of `Device`, in its order, as `Device.to_row` stores them."""

    id: DeviceId
    provider: ProviderName
    token: str
    keys: dict[str, str] = {}
    registered: int
    seen: Seconds
    secrets: tuple[str, ...] = ()
    suspended: str | None = None
    aliases: tuple[DeviceId, ...] = ()
    suspended_with: str | None = None
    language: str | None = None


def device_of(fields: Mapping[str, Any]) -> Device:
    """Builds a device of ``fields``, which are as in its row. Raises one of `MALFORMED`."""
    return Device(*astuple(convert(fields, _DeviceRow)))


def address_of(device: Device) -> tuple[str, str]:
    """The provider and the usual spelling of the token, which all spellings of a device have in common."""
    return device.provider, usual_spellings(device.provider, device.token)[0]


def succeeding(earlier: Device, later: Device) -> Device:
    """Returns ``later``, a new registration of the same address, with the latest secrets and ids of ``earlier``
    added.
    """
    aliases = [id for id in dict.fromkeys((*earlier.aliases, earlier.id, *later.aliases)) if id != later.id]
    secrets, language = (*earlier.secrets, *later.secrets), later.language or earlier.language
    return replace(later, secrets=secrets[-SECRETS_MAX:], aliases=tuple(aliases[-ALIASES_MAX:]), language=language)


def _one_for_each_address(devices: Iterable[Device]) -> dict[str, Device]:
    """Merges the ``devices`` that have the same address, and returns the result by id.

    ``devices`` are in the order of their registrations. Earlier releases stored one for each spelling.
    """
    found: dict[tuple[str, str], Device] = {}
    for device in devices:
        earlier = found.pop(address := address_of(device), None)
        found[address] = device if earlier is None else succeeding(earlier, device)
    return {device.id: device for device in found.values()}


@dataclass(slots=True)
class Profile:
    """A user's preferences and devices, which are one row of the users table.

    ``applied`` is the timestamp of the last command that a client may wait for. ``expiry`` is its timer's time.
    ``chose_zone`` says that the zone is the user's choice, which no device's zone replaces. ``removals`` has the number
    of a day, and how many devices were removed on it.
    """

    preferences: Preferences = NO_PREFERENCES
    devices: dict[str, Device] = field(default_factory=dict)
    applied: int = 0
    expiry: float = 0.0
    chose_zone: bool = False
    removals: tuple[int, int] | None = None

    def copy(self) -> Profile:
        return Profile(self.preferences, dict(self.devices), self.applied, self.expiry, self.chose_zone, self.removals)

    def removals_on(self, now: float) -> int:
        """How many devices were removed on the day of ``now``, in UTC."""
        return self.removals[1] if self.removals is not None and self.removals[0] == now // DAY_S else 0

    def languages(self, device: Device | None = None) -> tuple[str, ...]:
        """The languages to try, in order: the user's choice, and then that of ``device``. For the inbox, the second is
        that of the newest device with one.
        """
        device = device or next(
            (candidate for candidate in reversed(self.devices.values()) if candidate.language), None
        )
        return tuple(filter(None, (self.preferences.language, device.language if device else None)))

    def device(self, id: str | None) -> Device | None:
        """The device that has ``id``, even as an alias."""
        return self.devices.get(id or "") or next(
            (device for device in self.devices.values() if id in device.aliases), None
        )

    def to_json(self) -> dict[str, Any]:
        defaults, stored = NO_PREFERENCES.to_json(), _renamed(self.preferences, ascii_alias)
        chosen = {name: value for name, value in stored.to_json().items() if value != defaults.get(name)}
        return {
            "preferences": chosen,
            "devices": [device.to_row() for device in self.devices.values()],
            "applied": self.applied,
            "expiry": self.expiry,
            **without_none(chose_zone=self.chose_zone or None, removals=self.removals),
        }


class _ProfileRow(Struct):
    """The fields of `Profile`, in its order, as `Profile.to_json` stores them."""

    preferences: dict[str, Any] = {}
    devices: tuple[_DeviceRow, ...] = ()
    applied: int = 0
    expiry: Seconds = 0.0
    chose_zone: bool = False
    removals: tuple[int, int] | None = None


def profile_of(row: Row | None) -> Profile:
    return Profile() if row is None else _parse_profile(row.value)


def shared_profile_of(row: Row | None) -> Profile:
    """Returns the profile in ``row``, from a cache that the pusher's stages share. Nobody may change it.

    The stages read a row in turn, and so it is parsed once. The cache is keyed by the bytes that have just been read,
    and so is never stale.
    """
    return profile_of(row) if row is None or len(row.value) > CACHED_BYTES_MAX else _cached_profile(row.value)


def _parse_profile(value: bytes) -> Profile:
    try:
        row = decode(value, _ProfileRow)
        devices = [Device(*astuple(device)) for device in row.devices]
        by_id = _one_for_each_address(devices) if len(devices) > 1 else {device.id: device for device in devices}
        return Profile(_stored_preferences(row.preferences), by_id, *astuple(row)[2:])
    except MALFORMED:
        return Profile()


_cached_profile = lru_cache(maxsize=CACHED_PROFILES_MAX)(_parse_profile)


@lru_cache(maxsize=256)
def _only_zone(zone: str) -> Preferences:
    return NO_PREFERENCES.updated({"zone": zone})


def _stored_preferences(value: Mapping[str, Any]) -> Preferences:
    if len(value) == 1 and isinstance(zone := value.get("zone"), str):  # most users have chosen nothing
        return _only_zone(zone[:64])
    return _renamed(NO_PREFERENCES.updated(value), from_alias)


def device_id(provider: str, token: str) -> str:
    return _digest(provider, token)


def check_provider(name: object) -> str:
    if not isinstance(name, str) or not _PROVIDER.fullmatch(name):
        raise BadRequest(f"a provider is a name like webpush, apns, fcm or huawei, not {name!r:.99}")
    return name


def check_device_id(id: object) -> str:
    if not isinstance(id, str) or not _DEVICE_ID.fullmatch(id):
        raise BadRequest(f"a device's id has 32 hexadecimal digits, unlike {id!r:.99}")
    return id


def check_device_size(token: str, keys: Mapping[str, str]) -> None:
    if (size := len(compact_json([token, keys]))) > DEVICE_BYTES_MAX:
        raise BadRequest(f"the device's token and keys have {size} bytes; at most {DEVICE_BYTES_MAX} are allowed")


def secret_hash(secret: str) -> str:
    return _digest("secret", secret)


def owner_row(device: str, user: str) -> dict[str, str]:
    """The row of the tokens table that gives ``device`` to ``user``. It outlives `forget`, so it has no name."""
    return {"owner": _digest(device, user)}


def _digest(*parts: str) -> str:
    return sha256("\0".join(parts).encode(errors="replace")).hexdigest()[:32]
