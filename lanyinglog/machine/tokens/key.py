"""`Key`: a signing key and the rights of its tokens, as a value. `format.key_fields` has the bounds of its fields."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, NamedTuple, assert_never

from lanyinglog.errors import BadRequest
from lanyinglog.format.key_fields import KEY_FIELDS, ROOM_KINDS, FieldKind, KeyField
from lanyinglog.format.rooms import RoomRight
from lanyinglog.format.tables import check_right
from lanyinglog.format.topics import check_filter
from lanyinglog.machine.tokens.signers import Signer, checked_signers

OVERLAP_S = 3_600
USER = "{sub}"
"""In a filter, the placeholder for the user's name."""


class Key(NamedTuple):
    """A public key, and the maximum rights of the tokens that it signs: filters for publishing, subscribing and
    consumer groups. ``watch`` allows reading the state of the cluster, and ``admin`` changing it. ``life_s`` is the
    maximum lifetime of a token. ``delete`` has the topics whose messages its users may delete.

    Each user may publish ``messages_s`` messages and ``bytes_s`` bytes a second; 0 is no limit. ``table_read`` and
    ``table_write`` are rights to tables (`format.tables`). With ``push``, each user may manage their own devices, inbox
    and preferences.

    The key of an identity provider has an ``issuer`` and ``audience`` in place of its own name and the cluster's. Its
    ``signers`` come from ``jwks_url`` or a file, and stay for ``overlap_s`` after the provider has dropped them. Its
    tokens are issued ``backdated_s`` after their ``iat``.

    ``backend`` says whether its tokens are for trusted programs or for end users: see `access.rights.Rights.of`.
    With ``rooms``, ``{room}`` in its rights is a placeholder (`format.rooms`). Otherwise it is plain text.
    ``presence`` has the topics whose subscribers its users see by name. None means those of their rooms, and for
    backends all that they may subscribe to.
    With ``campaigns``, its users may do what the console does.
    With ``full``, a rule for certificates gives full rights, whatever its other fields say.
    """

    public: str
    publish: tuple[str, ...] = ()
    subscribe: tuple[str, ...] = ()
    groups: tuple[str, ...] = ()
    watch: bool = False
    admin: bool = False
    life_s: int = 86_400
    messages_s: int = 0
    bytes_s: int = 0
    table_read: tuple[str, ...] = ()
    table_write: tuple[str, ...] = ()
    push: bool = False
    issuer: str = ""
    audience: str = ""
    jwks_url: str = ""
    signers: tuple[Signer, ...] = ()
    overlap_s: int = OVERLAP_S
    backdated_s: int = 0
    backend: bool | None = None
    rooms: bool = False
    presence: tuple[str, ...] | None = None
    campaigns: bool = False
    full: bool = False
    delete: tuple[str, ...] = ()

    @classmethod
    def of(cls, values: Mapping[str, Any]) -> Key:
        """The key with these ``values``. `BadRequest` says what is wrong with them."""
        given: dict[str, Any] = {}
        for name, value in values.items():
            given[name] = tuple(value) if isinstance(value, list) else value
        given["signers"] = checked_signers(given.get("signers", ()))
        key = cls(**given)
        for field in KEY_FIELDS:
            _check_field(field, getattr(key, field.name))
        key.room_rights()
        return key

    def room_rights(self) -> list[RoomRight]:
        """Its rights that have a placeholder for rooms. Raises `BadRequest` for a misplaced one."""
        if not self.rooms:
            return []
        room_rights = []
        for kind in ROOM_KINDS:
            for right in getattr(self, kind) or ():
                room_right = RoomRight.parse(kind, right)
                if room_right is not None:
                    room_rights.append(room_right)
        return room_rights

    def as_dict(self, level: int | None = None) -> dict[str, Any]:
        """The key's fields by name, as `of` takes them. Those that need a feature level are omitted unless they are
        set.

        With ``level`` it is for an edge that knows no later feature level, and would fail on the fields of one.
        """
        values = self._asdict()
        values["signers"] = tuple(map(tuple, self.signers))
        for field in KEY_FIELDS:
            is_unset = field.since and values[field.name] == self._field_defaults[field.name]
            is_too_new = level and field.is_gated and field.since > level
            if is_unset or is_too_new:
                del values[field.name]
        return values


def _check_field(field: KeyField, value: Any) -> None:
    if value is None and field.may_be_none:
        return
    if not _fits(field, value):
        raise BadRequest(field.refusal.format(value=value))
    if field.kind is FieldKind.FILTERS:
        for pattern in value:
            check_filter(pattern.replace(USER, "user"))
    elif field.kind is FieldKind.TABLE_RIGHTS:
        for right in value:
            check_right(right)


def _fits(field: KeyField, value: object) -> bool:
    """Whether ``value`` is of the field's kind, and within its bounds."""
    match field.kind:
        case FieldKind.FLAG:
            return type(value) is bool
        case FieldKind.NUMBER:
            return type(value) is int and field.low <= value <= field.high
        case FieldKind.TEXT:
            return type(value) is str and len(value.encode()) <= field.high
        case FieldKind.PEM:
            return type(value) is str and field.low <= len(value) <= field.high
        case FieldKind.FILTERS | FieldKind.TABLE_RIGHTS:
            return type(value) is tuple and len(value) <= field.high
        case FieldKind.SIGNERS:
            return True  # `checked_signers` has made them
        case _:
            assert_never(field.kind)
