"""Tokens that stay valid while faults move the nodes' clocks by weeks."""

from __future__ import annotations

import time

import jwt

CLOCK_STEP_S_MAX = 100 * 86_400
TOKEN_LIFE_S = 2 * CLOCK_STEP_S_MAX
"""Their key must allow this life, because they are valid in both directions."""


def lasting_token(private: str, *, key: str, user: str) -> str:
    """A token for ``user``, signed with ``private``, the PEM of ``key``."""
    now = int(time.time())
    times = {"iat": now - CLOCK_STEP_S_MAX, "exp": now + CLOCK_STEP_S_MAX}
    return jwt.encode({"iss": key, "aud": "suite", "sub": user, **times}, private, "ES256")
