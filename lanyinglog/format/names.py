"""The names of audiences and categories, which may be in any script.

Of ASCII they have only letters, digits, - and _. So they are safe as they are in a row's key, and as part of a path.
"""

from __future__ import annotations

import re
from base64 import urlsafe_b64decode, urlsafe_b64encode

from lanyinglog.errors import BadRequest

NAME_BYTES_MAX = 64
ALIASED_BYTES_MAX = 45
"""For a name that needs an `ascii_alias`, whose prefix and base64 then take 4 + 60 bytes."""
NAME_PATTERN = r"[^\x00-\x2c./:-@\x5b-\x5e`\x7b-\xa0]{1,64}"
"""In a syntax that JSON Schema has too. It can count no bytes, and knows no classes of Unicode."""
_NAME = re.compile(NAME_PATTERN)
_ALIAS_PREFIX = "u8--"


def checked_name(whose: str, name: object, *, is_aliased: bool = False) -> str:
    """Returns ``name`` if it is valid. Raises `BadRequest` otherwise, which begins with ``whose``."""
    if not isinstance(name, str) or not _NAME.fullmatch(name) or not name.isprintable():
        raise BadRequest(f"{whose} name has 1 to 64 letters of any script, digits, - and _, unlike {name!r:.99}")
    bytes_max = ALIASED_BYTES_MAX if is_aliased else NAME_BYTES_MAX
    if not name.isascii() and (size := len(name.encode())) > bytes_max:
        raise BadRequest(
            f"{whose} name that is not ASCII has at most {bytes_max} bytes of UTF-8, which are {bytes_max // 3} Chinese"
            f" characters, and {name!r:.99} has {size}"
        )
    return name


def ascii_alias(category: str) -> str:
    """Returns the ASCII name under which a user's preferences store ``category``: itself, or its base64 after a prefix.

    Releases that know only ASCII names take a profile with any other for malformed, and replace it with an empty one.
    """
    if category.isascii():
        return category
    return _ALIAS_PREFIX + urlsafe_b64encode(category.encode()).decode().rstrip("=")


def from_alias(stored: str) -> str:
    """Returns the category that `ascii_alias` has made the name ``stored`` of. Any other name stays as it is."""
    if not stored.startswith(_ALIAS_PREFIX):
        return stored
    try:
        name = urlsafe_b64decode(stored.removeprefix(_ALIAS_PREFIX) + "==").decode()
        return name if ascii_alias(checked_name("a", name, is_aliased=True)) == stored else stored
    except (ValueError, BadRequest):
        return stored
