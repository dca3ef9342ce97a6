"""Removes tokens from text that leaves a node as an error or a log line.

Errors quote the input that they refuse, and a misplaced token is such input: ``?filter=a?token=...``.
"""

from __future__ import annotations

import re

_JWT = re.compile(r"eyJ[A-Za-z0-9_-]{10,}(?:\.[A-Za-z0-9_-]*){0,2}")
"""``eyJ`` is ``{"`` in base64. The later parts are optional, because errors truncate what they quote."""
_PART_CHARS_MIN = 16
_PART = re.compile(rf"[A-Za-z0-9_-]{{{_PART_CHARS_MIN},}}")


def without_tokens(text: str) -> str:
    """``text`` with ``[token]`` in place of each JSON Web Token."""
    parts = {part for token in _JWT.findall(text) for part in token.split(".") if len(part) >= _PART_CHARS_MIN}
    text = _JWT.sub("[token]", text)
    # An error about a topic quotes a piece between two dots again.
    return _PART.sub(lambda found: "[token]" if found[0] in parts else found[0], text) if parts else text


_PRIVATE_KEY = re.compile(r"-----BEGIN [A-Z ]*PRIVATE KEY-----[\s\\].*?(?:-----END [A-Z ]*-----|\Z)", re.DOTALL)
_DATABASE_PASSWORD = re.compile(r"\b((?:postgres|mysql|mariadb)[\w+]*:/+[^\s:/]*:)(?!PASSWORD@)\S+@")


def without_credentials(text: str) -> str:
    """``text`` without tokens, private keys and the passwords of databases.

    Errors quote arguments, and people give a key in place of its file, or a URL without its option.
    """
    text = _DATABASE_PASSWORD.sub(r"\1***@", text)
    return without_tokens(_PRIVATE_KEY.sub("[private key]", text))
