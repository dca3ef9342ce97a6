"""Devices that an operator brings from another system: their check, and the messages that import one.

An import is a registration without an app: the device has no secret, and it counts as no visit.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, NamedTuple

from lanyinglog.errors import BadRequest
from lanyinglog.format.notifications import user_key
from lanyinglog.format.tables import Change
from lanyinglog.push.notifications.commands import CommandType, command
from lanyinglog.push.notifications.languages import check_language
from lanyinglog.push.notifications.owners import owner_puts
from lanyinglog.push.notifications.quiet_hours import check_zone
from lanyinglog.push.notifications.registrations import parse_token
from lanyinglog.push.providers.tokens import usual_spellings
from lanyinglog.push.spreadsheets import NO_VALUE
from lanyinglog.push.transaction import PushMessage

IMPORT_FIELDS = ("user", "provider", "token", "zone", "language")
_AS_NUMBER = re.compile(r"\d([.,]\d+)?[Ee]\+\d+|\d+[.,]0+|\d{1,3}([,.]\d{3})+|\d{15}0{8}")
_NO_TOKEN = re.compile(r"[(<\[]?(null|nil|none|undefined|unknown|empty|blank)[)>\]]?|-", re.IGNORECASE)
_QUOTES = "'\"`"
_APNS_DIGITS_MIN = 64


class DeviceImport(NamedTuple):
    """How many devices were ``imported``, and how many were left as they are, because they were ``known``."""

    imported: int
    known: int


class ImportedDevice(NamedTuple):
    user: str
    provider: str
    token: str
    keys: Mapping[str, str]
    zone: str | None
    language: str | None

    @classmethod
    def of(cls, fields: object, kinds: Mapping[str, str]) -> ImportedDevice:
        """Builds a device from a mapping of `IMPORT_FIELDS`, which it checks. ``kinds`` are those of the cluster's
        providers. Raises `BadRequest`.
        """
        if not isinstance(fields, Mapping):
            raise BadRequest("a device is an object with user, provider and token, and optionally zone and language")
        if unknown := [name for name in fields if name not in IMPORT_FIELDS]:
            raise BadRequest(f"a device has no field {unknown[0]!r:.99}: it has {', '.join(IMPORT_FIELDS)}")
        user, provider, token, zone, language = map(fields.get, IMPORT_FIELDS)
        user_key(user)
        assert isinstance(user, str)
        if not isinstance(provider, str) or provider not in kinds:
            known = ", ".join(kinds) or "none"
            raise BadRequest(f"no pusher has the provider {provider!r:.40}; known providers: {known}")
        if isinstance(token, str):
            _check_undamaged(token, kinds[provider])
        return cls(
            user,
            provider,
            *parse_token(provider, token, kinds[provider]),
            None if zone is None else check_zone(zone),
            None if language is None else check_language(language),
        )

    def to_json(self) -> dict[str, Any]:
        """The device as a mapping of `IMPORT_FIELDS`, which `of` reads back."""
        token = {"endpoint": self.token, "keys": self.keys} if self.keys else self.token
        return dict(zip(IMPORT_FIELDS, (self.user, self.provider, token, self.zone, self.language), strict=True))

    @property
    def address(self) -> tuple[str, str]:
        """The provider and the usual spelling of the token, which all spellings of the device have in common."""
        return self.provider, usual_spellings(self.provider, self.token)[0]

    def messages(self, *, is_openid: bool = False) -> tuple[list[Change], PushMessage]:
        """Returns the puts that name the device's owner, and the command that imports it. They must be published
        atomically.
        """
        user, provider, token, keys, zone, language = self
        owners = owner_puts(provider, token, user, is_given=is_openid)
        fields = {"provider": provider, "token": token, "keys": keys or None, "zone": zone, "language": language}
        return owners, command(CommandType.IMPORT, user, **fields)


def _check_undamaged(token: str, kind: str) -> None:
    """Raises `BadRequest` if ``token`` looks damaged: made a number, missing, quoted or cut. An app's token comes
    straight from its platform. One in a list has been through exports and spreadsheets.
    """
    if _AS_NUMBER.fullmatch(token):
        raise BadRequest(made_a_number("token", token))
    if NO_VALUE.fullmatch(token) or _NO_TOKEN.fullmatch(token):
        raise BadRequest(f"its token is {token}, which stands for a missing value")
    if token != token.strip(_QUOTES):
        raise BadRequest("its token begins or ends with an apostrophe or a quotation mark: remove that")
    if kind == "apns" and re.fullmatch("[0-9A-Fa-f]+", token) and len(token) < _APNS_DIGITS_MIN:
        raise BadRequest(f"its token has been cut: it has {len(token)} digits, and those of APNs have 64 or more")


def made_a_number(what: str, cell: str) -> str:
    return (
        f"a spreadsheet has made the number {cell:.40} of the {what}: export the list again, with that column as text"
    )
