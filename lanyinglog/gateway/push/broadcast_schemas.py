"""The JSON schemas of the bodies of the routes in `broadcasts`."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from lanyinglog.format.notifications import TTL_S_MAX
from lanyinglog.gateway.push.broadcasts import AUDIENCE_SCHEMA
from lanyinglog.gateway.push.inbox import ID_SCHEMA
from lanyinglog.gateway.push.notify import USER_SCHEMA
from lanyinglog.gateway.push.schemas import CODED, SHOWN, UNSHOWN
from lanyinglog.gateway.routing.json_schema import COUNT, FLAG, SECONDS, TEXT, array_of, body_of, object_of, or_null
from lanyinglog.push.broadcasts.broadcast import VARIANT_FIELDS, VARIANTS_MAX
from lanyinglog.push.broadcasts.learning.lift import LiftVerdict

STATES = ("queued", "scheduled", "sending", "trial", "waiting", "paused", "done", "cancelled")
"""Those of `BroadcastState`, which a node does not import until it is needed."""

_NUMBER = {"type": "number", "format": "double"}
_TITLE = {"type": "string", "minLength": 1}
_SCORES = {"type": "object", "additionalProperties": or_null(_NUMBER)}
_GIVEN_SCORES = {"type": "object", "patternProperties": {"": or_null(_NUMBER)}}
"""The same, spelt otherwise: within anyOf, openapi-generator turns `_SCORES` into Go that does not compile."""
_AUDIENCE = object_of({"audience": TEXT, "members": COUNT, "more": FLAG})
_FIELDS = {"title": _TITLE, **SHOWN, **UNSHOWN}
_VARIANT = {"anyOf": [_TITLE, body_of({}, **{name: _FIELDS[name] for name in VARIANT_FIELDS})]}
_LIFT = object_of(
    {
        "verdict": {"enum": [verdict.value for verdict in LiftVerdict]},
        **dict.fromkeys(("estimate", "low", "high"), or_null(_NUMBER)),
        **dict.fromkeys(("users", "opened", "held_out_users", "held_out_opened"), COUNT),
    }
)
_TITLES = {"type": "object", "additionalProperties": TEXT}
_VARIANT_COUNTS = dict.fromkeys(("users", "opened", "trial_users", "trial_opened"), COUNT)
_BROADCAST = object_of(
    {
        "id": ID_SCHEMA,
        "audience": TEXT,
        "category": or_null(TEXT),
        "best_time": FLAG,
        "top": or_null(_NUMBER),
        "state": {"enum": list(STATES)},
        "created": SECONDS,
        **dict.fromkeys(("waits_until", "finished", "at"), or_null(SECONDS)),
        **dict.fromkeys(("members", "best"), or_null(COUNT)),
        **dict.fromkeys(("selected", "released", "sent", "failed", "skipped", "expired", "delivered", "opened"), COUNT),
        "variants": array_of(object_of({"title": TEXT, **_VARIANT_COUNTS}, template=or_null(TEXT), titles=_TITLES)),
        "lift": or_null(_LIFT),
    },
    waiting=COUNT,
    skipped_by={"type": "object", "additionalProperties": COUNT},
    content=array_of(object_of({}, **_FIELDS, ttl=SECONDS)),
    texts=array_of({"type": "object", "additionalProperties": object_of({}, **_FIELDS)}),
)

SCHEMAS: Mapping[str, Any] = {
    "Users": body_of({"users": {"anyOf": [array_of(USER_SCHEMA), _GIVEN_SCORES]}}),
    "UserCount": object_of({"users": COUNT}, warnings={"type": "array", "items": TEXT}),
    "Members": object_of({"users": _SCORES, "after": or_null(TEXT)}),
    "Audience": _AUDIENCE,
    "Audiences": object_of({"audiences": array_of(_AUDIENCE)}),
    "NewBroadcast": body_of(
        {},
        audience=AUDIENCE_SCHEMA,
        all={**FLAG, "description": "Send to all users. Give either this or audience."},
        at={"anyOf": [SECONDS, TEXT], "description": "Seconds since the epoch, or ISO 8601 with a zone."},
        title=_TITLE,
        variants={**array_of(_VARIANT | {"title": "VariantRequest"}), "minItems": 1, "maxItems": VARIANTS_MAX},
        **SHOWN,
        **UNSHOWN,
        ttl={**SECONDS, "minimum": 1, "maximum": TTL_S_MAX},
        best_time=FLAG,
        top={**_NUMBER, "exclusiveMinimum": 0, "maximum": 1},
        trial=SECONDS,
    ),
    "BroadcastId": object_of({"id": ID_SCHEMA}, warnings=array_of(TEXT), coded_warnings=array_of(CODED)),
    "Broadcast": _BROADCAST,
    "Broadcasts": object_of({"broadcasts": array_of(_BROADCAST)}),
    "Lift": _LIFT,
}
