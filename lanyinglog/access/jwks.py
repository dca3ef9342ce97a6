"""Reads the public keys that an identity provider publishes: a JSON Web Key Set (RFC 7517)."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any

import jwt

from lanyinglog.access.tokens import algorithm_of, check_public, public_pem
from lanyinglog.errors import BadRequest
from lanyinglog.machine.tokens.signers import Signer, checked_signers


def read_jwks(content: bytes) -> tuple[Signer, ...]:
    """The signing keys in a JWKS, a single JWK, or Firebase's object of certificates by ``kid``.

    Keys for encryption and of other algorithms are left out. Raises `BadRequest` if none is left.
    """
    try:
        document = json.loads(content)
    except (ValueError, RecursionError) as error:
        raise BadRequest(f"the JWKS is not JSON: {error}") from None
    if not isinstance(document, dict):
        raise BadRequest("a JWKS is a JSON object with a list named keys")
    if isinstance(document.get("jwks_uri"), str):
        raise BadRequest(f"this is the provider's configuration. Its JWKS is at {document['jwks_uri']!r:.200}")
    if document and all(isinstance(jwk, str) and "-----BEGIN " in jwk for jwk in document.values()):
        return checked_signers(Signer(kid, check_public(pem)) for kid, pem in document.items())
    listed = [document] if "kty" in document else document.get("keys")
    if not isinstance(listed, list) or not all(isinstance(jwk, dict) for jwk in listed):
        raise BadRequest("a JWKS is a JSON object with a list named keys")
    if any("d" in jwk or "k" in jwk for jwk in listed):
        raise BadRequest("the JWKS holds a private or shared key: only public keys may be given")
    signers = checked_signers(filter(None, map(_signer, listed)))
    if not signers:
        raise BadRequest(f"none of the {len(listed)} keys of the JWKS signs with ES256, EdDSA or RS256")
    return signers


def _signer(jwk: Mapping[str, Any]) -> Signer | None:
    if jwk.get("use", "sig") != "sig":
        return None
    try:
        read = jwt.PyJWK(dict(jwk))
        if read.algorithm_name != algorithm_of(read.key):
            return None
    except Exception:  # the library raises many types, and RFC 7517 says to ignore keys that are not understood
        return None
    return Signer(jwk.get("kid", ""), public_pem(read.key))
