"""Who may read a topic below ``_reply``: a client whose permission names it, or one that has its secret.

Every responder learns the topic's name from the request, so the name proves nothing. A requester therefore makes up a
secret, and uses its hash as the topic. It reads with both as filters::

    _reply.secret=00112233445566778899aabbccddeeff        _reply.hash=HASH

Nothing is published to the first. Both have two tokens, so ``_reply.*`` covers them for publishers and routes. No
escaped name has a ``=``, so ``_reply.{sub}`` covers neither. ``web/sdk/replies.ts`` makes the same names.
"""

from __future__ import annotations

import hashlib
import secrets
from collections.abc import Sequence

from lanyinglog.format.topics import REPLY_PREFIX, has_wildcard, is_reply

_SECRET_PREFIX = f"{REPLY_PREFIX}secret="
_SECRET_BYTES = 16
_HASH_BYTES = 16


def new_reply_filters() -> tuple[str, str]:
    """Returns a new reply topic, and its secret."""
    secret = _SECRET_PREFIX + secrets.token_hex(_SECRET_BYTES)
    return topic_of_secret(secret), secret


def topic_of_secret(secret: str) -> str:
    digest = hashlib.sha256(secret.encode(errors="replace")).digest()
    return f"{REPLY_PREFIX}hash={digest[:_HASH_BYTES].hex()}"


def proven_filters(filters: Sequence[str]) -> set[str]:
    """Returns each reply topic among ``filters`` whose secret is among them too, and that secret."""
    proven: set[str] = set()
    for pattern in filters:
        if pattern.startswith(_SECRET_PREFIX) and not has_wildcard(pattern):
            topic = topic_of_secret(pattern)
            if topic in filters:
                proven.update((topic, pattern))
    return proven


def names_replies(permission: str) -> bool:
    """Whether ``permission`` names reply topics: it is below ``_reply``, and has more there than wildcards."""
    tokens = permission.split(".")[1:]
    return is_reply(permission) and any(token not in ("*", ">") for token in tokens)
