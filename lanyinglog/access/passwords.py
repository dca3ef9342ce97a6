"""Hashes the passwords of logins with scrypt. The functions that hash are slow, and release the GIL.

An imported hash is not stored as it is, because most of Mosquitto's are fast. It takes the place of the password in
scrypt, so a check computes both.
"""

from __future__ import annotations

import hashlib
import hmac
import secrets
from typing import NamedTuple

from lanyinglog.format import codec
from lanyinglog.format.logins import MosquittoHash

LOG_N = {"minimal": 4, "low": 9, "high": 14}
"""scrypt's log2(N) for each cost: 16 KiB, 512 KiB and 16 MiB. ``minimal`` is for generated passwords."""
_ALPHABET = "abcdefghijkmnpqrstuvwxyz23456789"
_GENERATED_CHARS = 24
"""120 bits, which need no stretching. Some devices take only 30 characters."""


def new_password() -> str:
    return "".join(secrets.choice(_ALPHABET) for _ in range(_GENERATED_CHARS))


class PasswordHash(NamedTuple):
    """The scrypt hash of a password, with its cost and salt. If it is imported, the last three fields describe the
    `MosquittoHash`, which has the same salt.
    """

    log_n: int
    salt: bytes
    digest: bytes = b""
    algorithm: str = ""
    costs: tuple[int, ...] = ()
    length: int = 0

    @classmethod
    def of(cls, password: bytes, cost: str) -> PasswordHash:
        return cls(LOG_N[cost], secrets.token_bytes(16))._with_digest(password)

    @classmethod
    def around(cls, inner: MosquittoHash, cost: str) -> PasswordHash:
        """Hashes an imported hash of Mosquitto's with scrypt. The same input gives the same hash, so importing a file
        again disconnects nobody.
        """
        unfinished = cls(LOG_N[cost], inner.salt, b"", inner.algorithm, inner.costs, len(inner.digest))
        return unfinished._with_digest(inner.digest)

    @classmethod
    def decode(cls, stored: bytes) -> PasswordHash:
        return cls(*codec.unpack(stored))

    def encode(self) -> bytes:
        return codec.pack(list(self))

    @property
    def cost(self) -> str:
        return next(name for name, log_n in LOG_N.items() if log_n == self.log_n)

    @property
    def is_generated(self) -> bool:
        return self.log_n == LOG_N["minimal"]

    @property
    def work_ms(self) -> float:
        """About how long `matches` takes."""
        rounds = self.costs[0] * (self.costs[1] if self.algorithm == "argon2id" else 1) if self.costs else 0
        return ((3 << self.log_n) + rounds) / 1_000

    def matches(self, password: bytes) -> bool:
        return hmac.compare_digest(self._with_digest(self._inner(password)).digest, self.digest)

    def _with_digest(self, secret: bytes) -> PasswordHash:
        return self._replace(digest=hashlib.scrypt(secret, salt=self.salt, n=1 << self.log_n, r=8, p=1, dklen=24))

    def _inner(self, password: bytes) -> bytes:
        if self.algorithm == "sha512":
            return hashlib.sha512(password + self.salt).digest()
        if self.algorithm == "pbkdf2":
            return hashlib.pbkdf2_hmac("sha512", password, self.salt, self.costs[0])
        if self.algorithm == "argon2id":
            from argon2.low_level import Type, hash_secret_raw  # that of cryptography holds the GIL before version 50

            kib, rounds, lanes = self.costs
            return hash_secret_raw(password, self.salt, rounds, kib, lanes, self.length, Type.ID)
        return password
