"""`KEY_FIELDS`: the kind, bounds and feature level of each field of a signing key.

A key's validation, its stored form, the checks of feature levels and the arguments of the operation ``key_set`` are
loops over this table. `machine.tokens.key.Key` has each field's type, default and meaning.

Every node validates a key when it applies the command that sets it. So a field's kind and bounds may change only
together with the feature level.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum, auto

from lanyinglog.format import levels

FILTERS_MAX = 64
"""The most filters of each kind that a key has."""
PUBLIC_BYTES_MAX = 1_024
CLAIM_BYTES_MAX = 512
"""The longest issuer, audience and JWKS URL."""
BACKDATED_S_MAX = 900
LIFE_S_MAX = 10 * 366 * 86_400
QUOTA_MAX = 1 << 40
_DAYS_MAX = LIFE_S_MAX // 86_400
_FIRST_GATED_LEVEL = 10


class FieldKind(Enum):
    """What a field holds, and what its bounds count."""

    FLAG = auto()
    NUMBER = auto()
    TEXT = auto()
    """Its bounds count bytes."""
    PEM = auto()
    """Its bounds count characters."""
    FILTERS = auto()
    """Its bounds count the filters."""
    TABLE_RIGHTS = auto()
    """Its bounds count the rights."""
    SIGNERS = auto()
    """The public keys of an identity provider. `machine.tokens.signers` has their bounds."""


@dataclass(frozen=True, slots=True)
class KeyField:
    name: str
    kind: FieldKind
    refusal: str = ""
    """The error for a value of another kind, or out of bounds. It may quote the ``{value}``."""
    low: int = 0
    high: int = 0
    may_be_none: bool = False
    since: int = 0
    """The feature level that it needs, or 0 if keys have always had it. Otherwise its default is not stored."""
    feature: str = ""
    """What an error calls the field, if the log lacks that level."""
    is_argument: bool = True
    """Whether the operation ``key_set`` takes it. The leader derives the other fields."""

    @property
    def is_gated(self) -> bool:
        """Whether the state machine refuses the field below its level, and an older edge is sent keys without it.

        Old entries may have the fields of earlier levels below those.
        """
        return self.since >= _FIRST_GATED_LEVEL


_FILTERS = f"a key has at most {FILTERS_MAX} filters of each kind"
_RIGHTS = f"a key has at most {FILTERS_MAX} rights to read tables, and as many to write them"
_FLAGS = "watch and admin must be true or false"
_LIFE = f"token lifetime must be 1 s to {_DAYS_MAX} days, not {{value!r:.99}} s"
_QUOTA = f"a quota must be 0 (none) to {QUOTA_MAX} a second"
_CLAIM = f"an issuer, audience or JWKS URL is text of at most {CLAIM_BYTES_MAX} bytes"
_OVERLAP = f"the overlap must be 0 s to {_DAYS_MAX} days"
_BACKDATED = f"a provider may backdate its tokens by 0 s to {BACKDATED_S_MAX // 60} minutes"
_PROVIDERS = "identity providers"

KEY_FIELDS = (
    KeyField("public", FieldKind.PEM, "a signing key needs a public key", low=1, high=PUBLIC_BYTES_MAX),
    KeyField("publish", FieldKind.FILTERS, _FILTERS, high=FILTERS_MAX),
    KeyField("subscribe", FieldKind.FILTERS, _FILTERS, high=FILTERS_MAX),
    KeyField("groups", FieldKind.FILTERS, _FILTERS, high=FILTERS_MAX),
    KeyField("delete", FieldKind.FILTERS, _FILTERS, high=FILTERS_MAX, since=levels.DELETIONS_SINCE, feature="--delete"),
    KeyField("watch", FieldKind.FLAG, _FLAGS),
    KeyField("admin", FieldKind.FLAG, _FLAGS),
    KeyField("life_s", FieldKind.NUMBER, _LIFE, low=1, high=LIFE_S_MAX),
    KeyField("messages_s", FieldKind.NUMBER, _QUOTA, high=QUOTA_MAX, since=levels.AUDIT_SINCE, feature="quotas"),
    KeyField("bytes_s", FieldKind.NUMBER, _QUOTA, high=QUOTA_MAX, since=levels.AUDIT_SINCE, feature="quotas"),
    KeyField(
        "table_read", FieldKind.TABLE_RIGHTS, _RIGHTS, high=FILTERS_MAX, since=levels.TABLES_SINCE, feature="tables"
    ),
    KeyField(
        "table_write", FieldKind.TABLE_RIGHTS, _RIGHTS, high=FILTERS_MAX, since=levels.TABLES_SINCE, feature="tables"
    ),
    KeyField(
        "presence",
        FieldKind.FILTERS,
        _FILTERS,
        high=FILTERS_MAX,
        may_be_none=True,
        since=levels.PRESENCE_RIGHT_SINCE,
        feature="--presence",
    ),
    KeyField("push", FieldKind.FLAG, "push must be true or false", since=levels.TABLES_SINCE, feature="push"),
    KeyField(
        "backend",
        FieldKind.FLAG,
        "backend must be true or false",
        may_be_none=True,
        since=levels.OWNERS_SINCE,
        feature="--backend",
    ),
    KeyField(
        "campaigns",
        FieldKind.FLAG,
        "campaigns must be true or false",
        since=levels.CAMPAIGNS_SINCE,
        feature="--campaigns",
    ),
    KeyField("full", FieldKind.FLAG, "full must be true or false", since=levels.FULL_RULE_SINCE, feature="--full"),
    KeyField("issuer", FieldKind.TEXT, _CLAIM, high=CLAIM_BYTES_MAX, since=levels.PROVIDERS_SINCE, feature=_PROVIDERS),
    KeyField(
        "audience", FieldKind.TEXT, _CLAIM, high=CLAIM_BYTES_MAX, since=levels.PROVIDERS_SINCE, feature=_PROVIDERS
    ),
    KeyField(
        "jwks_url", FieldKind.TEXT, _CLAIM, high=CLAIM_BYTES_MAX, since=levels.PROVIDERS_SINCE, feature=_PROVIDERS
    ),
    KeyField(
        "overlap_s", FieldKind.NUMBER, _OVERLAP, high=LIFE_S_MAX, since=levels.PROVIDERS_SINCE, feature=_PROVIDERS
    ),
    KeyField(
        "backdated_s",
        FieldKind.NUMBER,
        _BACKDATED,
        high=BACKDATED_S_MAX,
        since=levels.BACKDATED_SINCE,
        feature="backdated tokens",
    ),
    KeyField("signers", FieldKind.SIGNERS, since=levels.PROVIDERS_SINCE, feature=_PROVIDERS, is_argument=False),
    KeyField(
        "rooms",
        FieldKind.FLAG,
        "rooms must be true or false",
        since=levels.ROOMS_SINCE,
        feature="{room}",
        is_argument=False,
    ),
)

QUOTAS = ("messages_s", "bytes_s")
TABLE_RIGHTS = tuple(field.name for field in KEY_FIELDS if field.kind is FieldKind.TABLE_RIGHTS)
PROVIDER_FIELDS = tuple(field.name for field in KEY_FIELDS if field.feature == _PROVIDERS)
ROOM_KINDS = ("publish", "subscribe", "delete", *TABLE_RIGHTS, "presence")
"""The rights that may have a placeholder for rooms."""
