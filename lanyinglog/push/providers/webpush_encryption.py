"""Message encryption for Web Push (RFC 8291): one record of ``aes128gcm`` (RFC 8188) that only the browser can read."""

from __future__ import annotations

import hmac
import os

from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

RECORD_BYTES = 4_096
PLAINTEXT_BYTES_MAX = RECORD_BYTES - 86 - 1 - 16
"""Push services must take 4,096 bytes. The header has 86, the delimiter 1, and the authentication tag 16."""

CURVE = ec.SECP256R1()


def public_bytes(key: ec.EllipticCurvePrivateKey) -> bytes:
    return key.public_key().public_bytes(Encoding.X962, PublicFormat.UncompressedPoint)


def encrypt(plaintext: bytes, browser_key: bytes, auth_secret: bytes) -> bytes:
    """Encrypts ``plaintext`` as the body of a push message, with a new key and salt. Raises `ValueError` if
    ``browser_key`` is not on the curve.
    """
    return encrypt_with(plaintext, browser_key, auth_secret, key=ec.generate_private_key(CURVE), salt=os.urandom(16))


def encrypt_with(
    plaintext: bytes, browser_key: bytes, auth_secret: bytes, *, key: ec.EllipticCurvePrivateKey, salt: bytes
) -> bytes:
    """Encrypts ``plaintext`` as the body of a push message, with the given ``key`` and ``salt``.

    It follows RFC 8291, section 3.4, line by line. Each output of HKDF is at most one block, so it is one HMAC.
    """
    server_key = public_bytes(key)
    ecdh_secret = key.exchange(ec.ECDH(), ec.EllipticCurvePublicKey.from_encoded_point(CURVE, browser_key))
    prk_key = _hmac(auth_secret, ecdh_secret)
    ikm = _hmac(prk_key, b"WebPush: info\0" + browser_key + server_key + b"\1")
    prk = _hmac(salt, ikm)
    content_key = _hmac(prk, b"Content-Encoding: aes128gcm\0\1")[:16]
    nonce = _hmac(prk, b"Content-Encoding: nonce\0\1")[:12]
    header = salt + RECORD_BYTES.to_bytes(4) + len(server_key).to_bytes(1) + server_key
    return header + AESGCM(content_key).encrypt(nonce, plaintext + b"\2", None)  # 2 marks the last record


def _hmac(key: bytes, message: bytes) -> bytes:
    return hmac.digest(key, message, "sha256")
