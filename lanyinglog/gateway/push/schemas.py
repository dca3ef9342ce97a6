"""The JSON schemas of the bodies of the routes in `users`, `inbox`, `notify`, `support` and `templates`."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from lanyinglog.format.notifications import ACTIONS_MAX, BADGE_MAX, COLLAPSE_BYTES_MAX, TTL_S_MAX, UNREAD
from lanyinglog.gateway.push.inbox import ID_SCHEMA
from lanyinglog.gateway.push.notify import CATEGORY_SCHEMA, IMPORT_DEVICES_MAX, USER_SCHEMA
from lanyinglog.gateway.push.templates import TEMPLATE_SCHEMA
from lanyinglog.gateway.push.users import DEVICE_SCHEMA, PROVIDER_SCHEMA
from lanyinglog.gateway.push.webhooks import NAME_SCHEMA as WEBHOOK_SCHEMA
from lanyinglog.gateway.routing.json_schema import (
    ANY_OBJECT,
    COUNT,
    FLAG,
    SECONDS,
    TEXT,
    array_of,
    body_of,
    object_of,
    or_null,
)
from lanyinglog.gateway.routing.parameters import FILTER_SCHEMA
from lanyinglog.push.addresses import URL_CHARACTERS_MAX
from lanyinglog.push.webhooks.settings import HEADERS_MAX, LIMIT_BOUNDS

_ACTION_ID = TEMPLATE_SCHEMA
_TEXTS = {"type": "object", "additionalProperties": TEXT}
_LANGUAGE = {"type": "string", "examples": ["zh-CN"]}
_TRANSLATIONS = {"type": "object", "additionalProperties": {"$ref": "#/components/schemas/Translation"}}
_TEMPLATE = object_of(
    {"name": TEXT, "default": _LANGUAGE, "languages": _TRANSLATIONS, "vendor_ids": _TEXTS, "arguments": array_of(TEXT)},
    warnings=array_of(TEXT),
)
SHOWN = {
    "body": TEXT,
    "url": TEXT,
    "data": ANY_OBJECT,
    "category": CATEGORY_SCHEMA,
    "collapse": {"type": "string", "minLength": 1, "maxLength": COLLAPSE_BYTES_MAX},
    "image": TEXT,
    "actions": {**array_of({"$ref": "#/components/schemas/Action"}), "maxItems": ACTIONS_MAX},
    "providers": {**array_of(PROVIDER_SCHEMA), "minItems": 1},
}
UNSHOWN = {
    "template": TEMPLATE_SCHEMA,
    "args": {**ANY_OBJECT, "description": "Text or a number for each placeholder of the template."},
    "badge": {"anyOf": [{**COUNT, "maximum": BADGE_MAX}, {"type": "string", "enum": [UNREAD]}]},
    "sound": TEXT,
    "silent": FLAG,
    "overrides": {**ANY_OBJECT, "description": "By provider, an object that is merged into its request."},
}
"""The other fields that notifications and broadcasts share. No inbox shows them."""
_QUIET = {**array_of({"type": "string", "examples": ["22:00"]}), "minItems": 2, "maxItems": 2}
_GIVEN_QUIET = {"anyOf": [_QUIET, {"type": "string", "examples": ["22:00-08:00"]}]}
_ZONE = {"type": "string", "examples": ["Asia/Shanghai"]}
_CAP = {"type": "string", "examples": ["2/day"]}
_VENDOR = {
    "type": "object",
    "additionalProperties": {"type": "object", "additionalProperties": TEXT},
    "examples": [{"xiaomi": {"channel_id": "1042"}, "vivo": {"category": "ORDER"}}],
}
_CATEGORY = object_of(
    {"name": TEXT, "cap": or_null(_CAP), "quiet": or_null(_QUIET), "zone": _ZONE, "opt_in": FLAG},
    vendor=_VENDOR,
    ignore_quiet=FLAG,
    warnings=array_of(TEXT),
)
_GIVEN_VENDOR = _VENDOR | {"additionalProperties": or_null({"type": "object", "additionalProperties": or_null(TEXT)})}
_CATEGORY_RULES = object_of(
    {},
    cap=or_null(_CAP),
    quiet=or_null(_GIVEN_QUIET),
    zone=or_null(_ZONE),
    opt_in=FLAG,  # without null, or a client that sends null for each unset field would end the opt-in
    vendor=or_null(_GIVEN_VENDOR),
    ignore_quiet=FLAG,
) | {"additionalProperties": False}
_SUBSCRIPTION = object_of({"endpoint": TEXT, "keys": object_of({"p256dh": TEXT, "auth": TEXT})})
_ADDRESS = {"provider": TEXT, "token": {"anyOf": [TEXT, _SUBSCRIPTION]}}
_IMPORTED = body_of({"user": USER_SCHEMA, **_ADDRESS}, zone=_ZONE, language=_LANGUAGE)
_DEVICE = {"id": DEVICE_SCHEMA, "provider": TEXT, "registered": SECONDS, "seen": SECONDS}
_ENTRY = {"id": ID_SCHEMA, "created": SECONDS, "read": FLAG, "broadcast": FLAG}
_DEVICES = array_of(object_of({**_DEVICE, "suspended": or_null(TEXT)}, language=_LANGUAGE))
_ENTRIES = array_of(object_of({**_ENTRY, "title": TEXT}, **SHOWN))
CODED = {"$ref": "#/components/schemas/CodedText"}
_STEP = object_of({"at": SECONDS, "status": TEXT}, reason=or_null(TEXT), provider=or_null(TEXT), coded=CODED)
_DELIVERY = object_of(
    {"name": TEXT, "counts": {"type": "object", "additionalProperties": COUNT}},
    provider_kind=TEXT,
    **{name: or_null(SECONDS) for name in ("success_rate", "delay_p50_s", "delay_p99_s")},
    quotas=array_of(object_of({"scope": TEXT, "category": or_null(TEXT), "until": SECONDS, "reason": TEXT})),
)

_URL = {"type": "string", "maxLength": URL_CHARACTERS_MAX, "examples": ["https://billing.example/hook"]}
_WEBHOOK = object_of(
    {
        **dict.fromkeys(("name", "url", "why", "words"), TEXT),
        **dict.fromkeys(("pushers", "behind", "retrying", "letters", "missed", "delivered"), COUNT),
        **dict.fromkeys(("success_rate", "delay_p50_s", "delay_p99_s"), or_null(SECONDS)),
        "filters": array_of(TEXT),
        "created": SECONDS,
        "counts": {"type": "object", "additionalProperties": COUNT},
        "answers": array_of(object_of({"time": SECONDS, "answer": TEXT})),
    },
    concurrency=or_null(COUNT),
    rate=or_null(SECONDS),
    request_timeout_s=SECONDS,
    headers=COUNT,
)
_WEBHOOK_SETTINGS: Mapping[str, Any] = {
    **{
        name: {**(COUNT if name == "concurrency" else SECONDS), "maximum": most}
        for name, (_, most) in LIMIT_BOUNDS.items()
    },
    "headers": {"type": "object", "additionalProperties": TEXT, "maxProperties": HEADERS_MAX, "writeOnly": True},
}
_ATTEMPT = object_of(
    {"seq": COUNT, "time": SECONDS, "seconds": SECONDS, **dict.fromkeys(("log", "outcome", "answer", "pusher"), TEXT)}
)

SCHEMAS: Mapping[str, Any] = {
    "Notification": body_of(
        {"user": USER_SCHEMA},
        title={"type": "string", "minLength": 1, "description": "Required, unless it has a template or is silent."},
        **SHOWN,
        **UNSHOWN,
        ttl={**SECONDS, "minimum": 1, "maximum": TTL_S_MAX},
        wake_after=SECONDS,
    ),
    "Notified": {"allOf": [{"$ref": "#/components/schemas/Stored"}, object_of({"id": ID_SCHEMA})]},
    "Withdrawal": body_of({"user": USER_SCHEMA, "id": ID_SCHEMA}),
    "Findings": object_of({"findings": array_of(ANY_OBJECT)}),
    "Providers": object_of({"providers": _TEXTS}),
    "NotificationId": object_of({"id": ID_SCHEMA}, warnings=array_of(TEXT), coded_warnings=array_of(CODED)),
    "CodedText": object_of({"text": TEXT, "code": TEXT, "values": ANY_OBJECT}),
    "UserRecord": object_of(
        {
            "devices": _DEVICES,
            "preferences": {"$ref": "#/components/schemas/Preferences"},
            "notifications": array_of(object_of(_ENTRY, title=TEXT, **SHOWN)),
            "not_in_inbox": array_of({"$ref": "#/components/schemas/Explanation"}),
        }
    ),
    "Inbox": object_of({"notifications": _ENTRIES}),
    "UnreadCount": object_of({"unread": COUNT}, ids=array_of(ID_SCHEMA), tag=TEXT),
    "Action": object_of({"id": _ACTION_ID, "title": TEXT}, url=TEXT) | {"additionalProperties": False},
    "Translation": body_of({"title": TEXT}, body=TEXT, actions=_TEXTS),
    "TemplateRequest": body_of({"languages": _TRANSLATIONS}, default=_LANGUAGE, vendor_ids=_TEXTS),
    "Template": _TEMPLATE,
    "Templates": object_of({"templates": array_of(_TEMPLATE)}),
    "PreviewRequest": body_of({}, args=UNSHOWN["args"], language=_LANGUAGE),
    "Preview": object_of({"language": _LANGUAGE, "title": TEXT, "body": or_null(TEXT)}),
    "VapidKey": object_of({"public_key": TEXT}),
    "NewDevice": body_of(_ADDRESS, zone=_ZONE, language=_LANGUAGE, previous_auth=TEXT),
    "DeviceList": body_of({"devices": {**array_of(_IMPORTED), "maxItems": IMPORT_DEVICES_MAX}}, overwrite=FLAG),
    "Imported": object_of({"imported": COUNT, "known": COUNT}),
    "Registration": object_of({"device": DEVICE_SCHEMA, "secret": TEXT, "applied": FLAG}, warnings=array_of(TEXT)),
    "Devices": object_of({"devices": _DEVICES}),
    "Applied": object_of({"applied": FLAG}, warnings=array_of(TEXT)),
    "Choices": body_of(
        {},
        off=array_of(CATEGORY_SCHEMA),
        consent={"type": "object", "additionalProperties": or_null(FLAG)},
        quiet=_GIVEN_QUIET,
        zone=_ZONE,
        personalise=FLAG,
        language=_LANGUAGE,
    ),
    "Preferences": object_of(
        {
            "off": array_of(CATEGORY_SCHEMA),
            "consent": {"type": "object", "additionalProperties": FLAG},
            "quiet": or_null(_QUIET),
            "zone": or_null(_ZONE),
            "personalise": FLAG,
        },
        language=_LANGUAGE,
    ),
    "Report": body_of({"id": ID_SCHEMA, "status": {"enum": ["delivered", "confirmed", "opened"]}}, action=_ACTION_ID),
    "Recorded": ANY_OBJECT,
    "Explanation": object_of(
        {"user": TEXT, "id": ID_SCHEMA, "summary": TEXT, "zone": _ZONE, "in_inbox": FLAG, "steps": array_of(_STEP)},
        waits_for=array_of(TEXT),
        coded_waits_for=array_of(CODED),
        broadcast=FLAG,
    ),
    "CategoryRules": _CATEGORY_RULES,
    "Category": _CATEGORY,
    "Categories": object_of({"categories": array_of(_CATEGORY)}),
    "NewWebhook": body_of(
        {"name": WEBHOOK_SCHEMA, "url": _URL, "filter": {"anyOf": [FILTER_SCHEMA, array_of(FILTER_SCHEMA)]}},
        start={"anyOf": [{"enum": ["new", "first"]}, COUNT]},
        hold=FLAG,
        backoff=array_of(SECONDS),
        **_WEBHOOK_SETTINGS,
    ),
    "WebhookUrl": body_of({}, url=_URL, hold=FLAG, **_WEBHOOK_SETTINGS),
    "WebhookRetried": object_of({"name": TEXT, "retried": COUNT}),
    "WebhookAttempts": object_of({"attempts": array_of(_ATTEMPT)}),
    "WebhookName": object_of({"name": TEXT}),
    "WebhookSecret": object_of({"name": TEXT, "secret": TEXT}),
    "WebhookTest": object_of({"ok": FLAG, "answer": TEXT, "seconds": SECONDS, "pusher": TEXT}),
    "Webhook": _WEBHOOK,
    "Webhooks": object_of({"webhooks": array_of(_WEBHOOK)}),
    "Found": object_of({"found": FLAG}),
    "PushStatus": object_of({"providers": array_of(_DELIVERY), "webhooks": array_of(_DELIVERY)}),
}
