"""Signs and verifies the JSON Web Tokens (JWT) with which an application's users authenticate.

Signing needs a private key, and verifying its public key. A token names its key (``iss``), its user (``sub``) and the
cluster (``aud``), when it was issued (``iat``) and when it expires (``exp``). It may have its own ``publish``,
``subscribe``, ``groups``, ``delete``, ``table_read`` and ``table_write`` claims, and then allows only what both it and
the key allow. The key determines the algorithm. If the token did, anybody could forge one that needs no signature.
"""

from __future__ import annotations

import hashlib
import re
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any

import jwt
from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa

from lanyinglog.access.rights import SIGNED, Token, Verifier
from lanyinglog.errors import BadRequest, BadToken
from lanyinglog.format.key_fields import TABLE_RIGHTS
from lanyinglog.format.rooms import check_user
from lanyinglog.format.tables import check_right
from lanyinglog.format.topics import check_filter
from lanyinglog.limits import TOKEN_LEEWAY_S
from lanyinglog.machine.tokens.revocation import FINGERPRINT_BYTES
from lanyinglog.machine.tokens.signers import KID_BYTES_MAX
from lanyinglog.wire.requests import TOKEN_BYTES_MAX

OWN_CLAIM = "lanyinglog"
"""An object of claims that narrow a token's rights, where no other meaning of their names can interfere."""
_CLAIMS_OF_PROVIDERS = ("groups", "push")
"""An identity provider means something else by these: Keycloak's ``groups`` are groups of users."""
VerifierOf = Callable[[object, Sequence[object], str], Verifier]
"""Finds the key for a token's issuer, audiences and kid."""
_NO_PART_OF_A_TOKEN = re.compile(r"[^A-Za-z0-9_.=-]")
_CHARACTERS = {"\r": "a carriage return", "\n": "a newline", " ": "a space", '"': "a quote", "'": "a quote"}


def new_key() -> tuple[str, str]:
    """Generates a P-256 key pair, and returns the private and the public key as PEM."""
    private = ec.generate_private_key(ec.SECP256R1())
    pem = private.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    return pem.decode(), public_pem(private.public_key())


def public_pem(public: Any) -> str:
    value: bytes = public.public_bytes(serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo)
    return value.decode()


def check_public(pem: str) -> str:
    """Returns a public key, or a certificate's, as normalized PEM. Raises `BadRequest` if it can't verify tokens."""
    try:
        if "-----BEGIN CERTIFICATE-----" in pem:
            public = x509.load_pem_x509_certificate(pem.encode()).public_key()
        else:
            public = serialization.load_pem_public_key(pem.encode())  # type: ignore[assignment]
    except Exception as error:  # the library raises many types for unreadable input
        raise BadRequest("a public key must be PEM that begins with -----BEGIN PUBLIC KEY-----") from error
    algorithm_of(public)
    return public_pem(public)


def algorithm_of(key: object) -> str:
    if isinstance(key, ec.EllipticCurvePublicKey | ec.EllipticCurvePrivateKey) and key.curve.name == "secp256r1":
        return "ES256"
    if isinstance(key, ed25519.Ed25519PublicKey | ed25519.Ed25519PrivateKey):
        return "EdDSA"
    if isinstance(key, rsa.RSAPublicKey | rsa.RSAPrivateKey) and key.key_size >= 2048:
        return "RS256"
    raise BadRequest("tokens are signed by ES256 (P-256), EdDSA (Ed25519) or RS256 (RSA with 2,048 bits or more)")


def sign(
    private: str,
    *,
    key: str,
    cluster: str,
    user: str,
    life_s: int,
    push: bool = True,
    issuer: str = "",
    **narrower: Sequence[str] | None,
) -> str:
    """Signs a token for ``user`` with ``private``, the PEM of ``key``. Raises `BadRequest` if that is unusable."""
    try:
        secret = serialization.load_pem_private_key(private.encode(), None)
    except Exception as error:
        raise BadRequest("a private key must be PEM that begins with -----BEGIN PRIVATE KEY-----") from error
    now = int(time.time())
    claims: dict[str, Any] = {name: list(filters) for name, filters in narrower.items() if filters is not None}
    claims |= {} if push else {"push": False}
    claims = {OWN_CLAIM: claims} if issuer else claims
    claims |= {"iss": issuer or key, "sub": user, "aud": cluster, "iat": now, "exp": now + life_s}
    return jwt.encode(claims, secret, algorithm_of(secret))  # type: ignore[arg-type]


def read(token: str, *, verifier_of: VerifierOf, leeway_s: float = TOKEN_LEEWAY_S) -> Token:
    """Verifies ``token``, and returns its claims. Raises `BadToken` with the reason, and what ``verifier_of`` raises.

    ``iat`` and ``nbf`` may be ``leeway_s`` in the future. Checking expiry is left to the caller.
    """
    if len(token) > TOKEN_BYTES_MAX:
        raise BadToken(f"a token has {TOKEN_BYTES_MAX} bytes at most, not {len(token)}: sign it with fewer claims")
    try:
        unverified = jwt.decode_complete(token, options={"verify_signature": False})
        audiences, kid = _audiences(unverified["payload"]), unverified["header"].get("kid", "")
        verifier = verifier_of(unverified["payload"].get("iss"), audiences, kid[: KID_BYTES_MAX + 1])
        decoded, public = _verified(token, verifier)
        _check_audience(decoded["payload"], verifier)
        _check_start(decoded["payload"], time.time(), leeway_s)
        return _token(decoded["payload"], verifier, public, _fingerprint(token, decoded["signature"]))
    except BadToken as error:
        if stray := _stray_characters(token):  # PyJWT 2.10 skips them while it decodes
            raise BadToken(f"the token is invalid: {stray}") from error
        raise
    except (jwt.PyJWTError, BadRequest, ArithmeticError, ValueError, TypeError, RecursionError) as error:
        raise BadToken(f"the token is invalid: {_stray_characters(token) or error}") from error


def _verified(token: str, verifier: Verifier) -> tuple[dict[str, Any], str]:
    """The decoded token, and the public key that its signature matches."""
    for pem in verifier.publics[:-1]:
        with suppress(jwt.InvalidSignatureError, jwt.InvalidAlgorithmError):
            return _decoded(token, pem), pem
    return _decoded(token, verifier.publics[-1]), verifier.publics[-1]


def _decoded(token: str, pem: str) -> dict[str, Any]:
    public = serialization.load_pem_public_key(pem.encode())
    return jwt.decode_complete(
        token,
        public,  # type: ignore[arg-type]
        algorithms=[algorithm_of(public)],
        options={
            "require": ["iss", "sub", "iat", "exp"],
            "verify_aud": False,
            "verify_iat": False,
            "verify_nbf": False,
            "verify_exp": False,
        },
    )


def _audiences(claims: Mapping[str, Any]) -> list[object]:
    """Whom a token is for. An access token of Amazon Cognito has no ``aud``, and names its app in ``client_id``.

    Elsewhere ``client_id`` and ``azp`` only say who has asked for a token, which may be meant for any service.
    """
    if "aud" not in claims and claims.get("token_use") == "access":
        return [claims.get("client_id")]
    audience = claims.get("aud")
    return audience if isinstance(audience, list) else [audience]


def _check_audience(claims: Mapping[str, Any], verifier: Verifier) -> None:
    if "aud" not in claims and not (verifier.is_provider and claims.get("token_use") == "access"):
        raise BadToken(f'the token is missing the "aud" claim, which must be {verifier.audience!r}')
    if verifier.audience not in _audiences(claims):
        other = "application" if verifier.is_provider else "cluster"
        claim = "aud" if "aud" in claims else "client_id"
        raise BadToken(f"the token is for another {other}: its {claim} must be {verifier.audience!r}")


def _stray_characters(token: str) -> str | None:
    """Names what a file or a shell has left in ``token``, without quoting any of the token itself."""
    found = _NO_PART_OF_A_TOKEN.search(token)
    if found is None:
        return None
    if token.lower().startswith("bearer "):
        return "it begins with Bearer, which is not part of the token"
    what = _CHARACTERS.get(found[0], f"the character U+{ord(found[0]):04X}")
    return f"it has {what} at position {found.start() + 1}: remove that"


def _check_start(claims: Mapping[str, Any], now: float, leeway_s: float) -> None:
    for name in ("iat", "nbf"):
        if name in claims and (ahead_s := int(claims[name]) - now) > leeway_s:
            raise BadToken(
                f"the token is not valid yet: its {name} is {ahead_s:.0f} s ahead of this node's clock, and"
                f" {leeway_s:g} s are allowed (token_leeway_s)"
            )


def _fingerprint(token: str, signature: bytes) -> bytes:
    """An id of the token that only the key's owner can change.

    Anybody can re-encode a signature's base64, or negate the second half of an ES256 signature. So only the decoded
    first half is hashed.
    """
    signed = token.rpartition(".")[0].encode()
    return hashlib.sha256(signed + signature[: len(signature) // 2]).digest()[:FINGERPRINT_BYTES]


def _narrowing_claims(claims: Mapping[str, Any], *, is_provider: bool) -> dict[str, Any]:
    """The claims that may narrow a token. One in the object `OWN_CLAIM` replaces one of that name beside it."""
    own = claims.get(OWN_CLAIM, {})
    if not isinstance(own, dict):
        raise BadToken(f"the claim {OWN_CLAIM} must be an object")
    beside = dict(claims)
    if is_provider:
        beside = {name: value for name, value in claims.items() if name not in _CLAIMS_OF_PROVIDERS}
    narrowing = beside | own
    if narrowing.get("push") is None:  # a null there must not undo a false beside it
        narrowing["push"] = beside.get("push")
    return narrowing


def _listed(name: str, claim: object) -> list[str]:
    """Returns the narrowing claim ``name`` if it is a list of text. Raises `BadToken` otherwise.

    Null is refused too. Go and SQL give it for an empty list, so it must not mean all that the key allows.
    """
    if not isinstance(claim, list) or not all(isinstance(item, str) for item in claim):
        raise BadToken(
            f"{name} in a token must be a list of filters, and not null or a single filter: give [] for nothing, or"
            " omit the claim for all that the signing key allows"
        )
    return claim


def _token(claims: Mapping[str, Any], verifier: Verifier, public: str, fingerprint: bytes) -> Token:
    """The `Token` with these verified ``claims``. Raises `BadRequest`, `BadToken` or `BadTopic` for claims that could
    not be revoked or checked.
    """
    check_user(claims["sub"])
    narrower = _narrowing_claims(claims, is_provider=verifier.is_provider)
    filters: dict[str, Any] = {}
    for name in SIGNED + TABLE_RIGHTS:
        if name in narrower:
            check = check_filter if name in SIGNED else check_right
            filters[name] = tuple(map(check, _listed(name, narrower[name])))
    issued_at, ends_at = int(claims["iat"]), int(claims["exp"])
    # Only false has a meaning: an application may already use a claim of this name for something else.
    push = narrower.get("push") is not False
    token = Token(verifier.name, claims["sub"], issued_at, ends_at, **filters, fingerprint=fingerprint, push=push)
    return replace(token, verified_as=(verifier.issuer or claims["iss"], verifier.audience, public))
