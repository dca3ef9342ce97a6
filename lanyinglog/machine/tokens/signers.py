"""The public keys of an identity provider, as a signing key stores them, and how they rotate."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from lanyinglog.errors import BadRequest
from lanyinglog.format.key_fields import PUBLIC_BYTES_MAX

SIGNERS_MAX = 16
"""The most public keys of one provider, including those that it has retired."""
KID_BYTES_MAX = 256


class Signer(NamedTuple):
    """A public key as PEM, with its ``kid`` or "". ``ends_at`` is 0 while the provider lists it. After that it is the
    end of the overlap, in seconds since the epoch."""

    kid: str
    public: str
    ends_at: int = 0

    def is_valid(self, now: float) -> bool:
        return not self.ends_at or now < self.ends_at


def checked_signers(rows: Iterable[Sequence[object]]) -> tuple[Signer, ...]:
    """``rows`` as signers. Raises `BadRequest`, or `TypeError` if a row has another length."""
    signers = tuple(Signer(*row) for row in rows)  # type: ignore[arg-type]
    if len(signers) > SIGNERS_MAX:
        raise BadRequest(f"a JWKS has at most {SIGNERS_MAX} signing keys, not {len(signers)}")
    for signer in signers:
        if list(map(type, signer)) != [str, str, int] or len(signer.kid.encode()) > KID_BYTES_MAX:
            raise BadRequest(f"a kid is text of at most {KID_BYTES_MAX} bytes")
        if not 1 <= len(signer.public) <= PUBLIC_BYTES_MAX:
            raise BadRequest(f"a public key has at most {PUBLIC_BYTES_MAX} bytes of PEM, which is RSA with 4,096 bits")
    return signers


def rotated(before: Sequence[Signer], listed: Sequence[Signer], *, now: float, overlap_s: int) -> tuple[Signer, ...]:
    """The signers once the provider lists ``listed``. The others of ``before`` stay for at most ``overlap_s``."""
    publics, ends_at = {signer.public for signer in listed}, int(now) + overlap_s
    retired = [
        signer._replace(ends_at=min(signer.ends_at or ends_at, ends_at))
        for signer in before
        if signer.public not in publics
    ]
    retired = sorted((signer for signer in retired if signer.is_valid(now)), key=lambda signer: -signer.ends_at)
    return (*sorted(listed), *retired)[:SIGNERS_MAX]
