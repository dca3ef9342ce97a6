"""Webhooks as they are stored: their names, rows and secrets.

| where | key | holds |
|---|---|---|
| table ``push.webhooks`` | ``NAME`` | `Endpoint` |
| | ``NAME.paused`` | why it is paused, while it is |
| | ``NAME.rotated`` | when its secret last changed, so that a watch of this table sees rotations |
| | ``NAME.SETTING`` | each of its limits that is set, and the number of its ``headers`` |
| | ``NAME.retried`` | when the pushers were last told to forget its failures |
| table ``push.secrets`` | ``webhook.NAME`` | `WebhookSecrets` |
| | ``webhook.NAME.headers`` | `WebhookHeaders` |
| group ``webhook.NAME`` | | its filters, retry schedule, progress and dead letters |

Tables have no compare-and-set, so each operation writes a row of its own and can't undo another's. The group also has
the filter ``$push.webhook.NAME``, which marks it as the pusher's (`access.rights`).

That filter is in main, so main always has the group. Each other log that the filters span has a copy, with its own
progress and dead letters. In a log that is created later, the pusher makes the copy.
"""

from __future__ import annotations

import base64
import json
import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Self

from lanyinglog.errors import BadRequest
from lanyinglog.format.groups import DEAD, FILTERS_MAX
from lanyinglog.format.notifications import compact_json
from lanyinglog.format.tables import Row, table_of
from lanyinglog.format.topics import PUSH_PREFIX, check_filter, covers
from lanyinglog.push.addresses import parse_url
from lanyinglog.push.http import json_object
from lanyinglog.push.names import EVENTS_TOPIC, WEBHOOK_GROUP_PREFIX
from lanyinglog.push.webhooks.settings import LIMIT_BOUNDS, WebhookLimits

WEBHOOKS_TABLE = "push.webhooks"
GROUP_PREFIX = WEBHOOK_GROUP_PREFIX
TEST_TOPIC = f"{PUSH_PREFIX}webhook-test"
TEST_GROUP = "push.webhook-test"

WEBHOOKS_MAX = 200
"""Each takes one connection to the leader from every pusher."""
NAME_PATTERN = "[A-Za-z0-9_][A-Za-z0-9_-]{0,63}"
BACKOFF_S = (5, 300, 1_800, *(hours * 3_600 for hours in (2, 5, 10, 14, 20, 24)))
"""The delays between attempts, as Standard Webhooks recommends."""
SECRET_BYTES = 32
OVERLAP_S = 24 * 3_600
OVERLAP_S_MAX = 30 * 24 * 3_600
OLD_SECRETS_MAX = 4
"""More than one, because a rotation whose reply was lost is repeated, and must not retire the secret in use."""
_SETTINGS = (*LIMIT_BOUNDS, "headers", "retried")


class UnknownWebhook(BadRequest):
    """There is no webhook with this name."""

    code = "unknown_webhook"
    advice = "check the name, or add the webhook first"


def check_name(name: str) -> str:
    """Returns ``name`` if it is valid for a webhook. Raises `BadRequest` otherwise."""
    if not isinstance(name, str) or not re.fullmatch(NAME_PATTERN, name):
        if isinstance(name, str) and "://" in name:
            shown = "a URL: the name comes first"
        else:
            shown = f"{name!r:.99}"
        raise BadRequest(f"a webhook's name has 1 to 64 ASCII letters, digits, - and _, like billing, not {shown}")
    return name


def check_url(url: str) -> str:
    """Returns ``url`` if it is well formed. Only a pusher can tell whether it may connect there."""
    try:
        if not isinstance(url, str):
            raise ValueError("it must be text like 'https://billing.example/hook'")
        parse_url(url)
    except ValueError as error:
        raise BadRequest(f"the webhook's URL is invalid: {error}") from None
    return url


def group_of(name: str) -> str:
    return GROUP_PREFIX + name


def own_topic(name: str) -> str:
    """The topic that only this webhook receives."""
    return PUSH_PREFIX + group_of(name)


def group_filters(name: str, filters: str | Sequence[str]) -> list[str]:
    """Returns the filters of a webhook's group: the checked ``filters``, and the webhook's own topic. Raises
    `BadRequest` or `BadTopic`.
    """
    wanted = [filters] if isinstance(filters, str) else filters
    if not isinstance(wanted, list | tuple) or not all(isinstance(pattern, str) for pattern in wanted):
        raise BadRequest(f"a webhook's filters must be text like 'orders.>', or a list of such, not {filters!r:.99}")
    if not 1 <= len(wanted) < FILTERS_MAX:
        raise BadRequest(f"a webhook has 1 to {FILTERS_MAX - 1} filters, not {len(wanted)}")
    for pattern in map(check_filter, wanted):
        table = table_of(pattern)
        if table is not None and table.partition(".")[0] in ("push", "*", ">"):
            raise BadRequest(
                f"the filter {pattern} matches the pusher's own tables, which hold secrets: name the tables"
            )
        if covers(pattern, DEAD + group_of(name)):
            raise BadRequest(f"the filter {pattern} matches this webhook's own dead letters: name the groups")
    return [*wanted, own_topic(name)]


def paused_key(name: str) -> str:
    return f"{name}.paused"


def rotated_key(name: str) -> str:
    return f"{name}.rotated"


def setting_key(name: str, setting: str) -> str:
    return f"{name}.{setting}"


def keys_of(name: str) -> list[str]:
    """The keys of all rows that a webhook may have in `WEBHOOKS_TABLE`."""
    return [name, paused_key(name), rotated_key(name), *(setting_key(name, setting) for setting in _SETTINGS)]


def headers_key(name: str) -> str:
    return f"{secrets_key(name)}.headers"


def secrets_key(name: str) -> str:
    return group_of(name)


def name_in(key: str) -> str:
    """The webhook that a row of `WEBHOOKS_TABLE` belongs to."""
    return key.partition(".")[0]


@dataclass(frozen=True, slots=True)
class Endpoint:
    """A stored webhook: its URL and settings. ``created`` (seconds since the epoch) tells it from an earlier one of the
    same name.
    """

    name: str
    url: str = field(repr=False)  # its path may be a secret
    created: float
    paused: str | None = None
    limits: WebhookLimits = field(default_factory=WebhookLimits)
    headers: int = 0
    """How many it has."""
    retried: str = ""

    def encode(self) -> bytes:
        return compact_json({"url": self.url, "created": self.created})

    def encode_setting(self, value: float) -> bytes:
        """Encodes the row of one setting, with the time at which the webhook was created.

        Earlier releases left such rows behind when they removed a webhook, so the rows say whose they are.
        """
        return compact_json({"value": value, "created": self.created})


def endpoints_in(rows: Iterable[Row]) -> dict[str, Endpoint]:
    """The webhooks in ``rows``, by name. A malformed one has an empty URL, so that it can be seen and removed."""
    values = {row.key: json_object(row.value) for row in rows}
    found = {}
    for name, value in values.items():
        if re.fullmatch(NAME_PATTERN, name):
            url, created, paused = value.get("url"), value.get("created"), values.get(paused_key(name))
            stored = {setting: values.get(setting_key(name, setting), {}) for setting in _SETTINGS}
            settings = {setting: row.get("value") for setting, row in stored.items() if row.get("created") == created}
            headers = settings.get("headers")
            if not isinstance(url, str):
                url = ""
            if not isinstance(created, int | float):
                created = 0
            if not isinstance(headers, int):
                headers = 0
            why_paused = None if paused is None else str(paused.get("reason"))
            found[name] = Endpoint(
                name, url, created, why_paused, WebhookLimits.of(settings), headers, str(settings.get("retried"))
            )
    return found


@dataclass(frozen=True, slots=True)
class WebhookSecrets:
    """The key that signs a webhook's requests, and earlier keys with the time until which each signs too."""

    current: bytes = field(repr=False)
    old: Sequence[tuple[bytes, float]] = field(default=(), repr=False)

    @property
    def text(self) -> str:
        """The current key as receivers' libraries take it."""
        return "whsec_" + _base64(self.current)

    def keys(self, now: float) -> list[bytes]:
        return [self.current, *(key for key, until in self.old if now < until)]

    def rotated(self, key: bytes, now: float, overlap_s: float) -> WebhookSecrets:
        """The secrets once ``key`` is the current one. No other signs for longer than ``overlap_s``."""
        old = [(secret, min(until, now + overlap_s)) for secret, until in ((self.current, now + overlap_s), *self.old)]
        return WebhookSecrets(key, [pair for pair in old if pair[1] > now][:OLD_SECRETS_MAX])

    def encode(self) -> bytes:
        old = [{"key": _base64(key), "until": until} for key, until in self.old]
        return compact_json({"key": _base64(self.current), "old": old})

    @classmethod
    def decode(cls, row: Row | None) -> Self | None:
        """Reads the secrets from their row. Returns None if the row is missing or malformed."""
        try:
            encoded = row.value if row else b""
            value: Mapping[str, Any] = json.loads(encoded)
            old = [(base64.b64decode(entry["key"]), float(entry["until"])) for entry in value["old"]]
            return cls(base64.b64decode(value["key"]), old)
        except (ValueError, TypeError, KeyError, OverflowError, RecursionError):
            return None


def _base64(key: bytes) -> str:
    return base64.b64encode(key).decode()


def webhook_event(kind: str, name: str, **more: object) -> tuple[str, bytes, bytes]:
    """The message on `EVENTS_TOPIC` that says what has happened to a webhook."""
    return EVENTS_TOPIC, compact_json({"type": f"webhook.{kind}", "webhook": name, **more}), name.encode()
