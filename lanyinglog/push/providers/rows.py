"""The rows of ``push.setup`` in which pushers announce their providers. They hold no secret.

``provider.NAME`` has what `Provider.describe` returns, the ``fingerprint`` of the settings, and ``source``, a hash of
the pusher's name and directory. When the provider is removed, it has ``removed`` instead. The row stays, because the
provider's groups still need a worker.
An operator may add ``retired``: pushers then remove each device that has a job, and after the last job the groups.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterable, Mapping
from typing import Any

from lanyinglog.format.tables import Row
from lanyinglog.push.http import json_object

PROVIDER_PREFIX = "provider."
FINGERPRINT = "fingerprint"
BACKEND_ONLY = "backend_only"
"""In a provider's row, "no" lets an app register an OpenID that is not its user's yet."""
DEFAULT_CONTACT = "mailto:nobody@example.com"
"""Web Push works with it, so it is none of `Provider.warnings`, for which `doctor` fails."""
NO_CONTACT = "has the default contact, so a push service can't reach you before it blocks your sends: give --contact"
WANTED_KEY = "providers-wanted"
"""A pusher writes nothing until the cluster uses push. A client that needs its providers first puts this row."""


def provider_key(name: str) -> str:
    return PROVIDER_PREFIX + name


def fingerprint_of(settings: Mapping[str, Any]) -> str:
    """A short hash of ``settings``, which tells whether they have changed."""
    return hashlib.sha256(json.dumps(settings, sort_keys=True).encode()).hexdigest()[:12]


def reservation_key(name: str) -> str:
    """The key of the row in which ``provider add`` notes a ``public_key``, for other machines, until a pusher announces
    one.
    """
    return f"reserved-key.{name}"


RETIRED = {"removed": True, "retired": True}


def announcements(rows: Iterable[Row]) -> dict[str, dict[str, Any]]:
    """Parses the providers' announcements in ``rows``, and returns them by name. Malformed ones are left out."""
    return {row.key.removeprefix(PROVIDER_PREFIX): value for row in rows if (value := json_object(row.value))}
