"""Reads the keys, service accounts and URLs in providers' settings. Errors name the cause and never quote a key."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any

from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.serialization import load_pem_private_key

from lanyinglog.errors import ConfigError
from lanyinglog.push.addresses import parse_url
from lanyinglog.push.providers.base import ProviderOption
from lanyinglog.text.text_files import check_pem

URL_OPTION = ProviderOption(
    "url",
    "Send requests and sign-ins to this URL, such as a mock's. FCM still signs in at the token_uri of its key file.",
)
RSA_BITS_MIN = 2_048

_OTHER_FILES = (
    ("project_info", "it is google-services.json, which belongs in the Android app"),
    ("configuration_version", "it is agconnect-services.json, which belongs in the app"),
    ("apiKey", "it is the configuration of a Firebase web app"),
    ("installed", "it is the secret of an OAuth client"),
    ("web", "it is the secret of an OAuth client"),
    ("refresh_token", "it holds a person's credentials from gcloud"),
    ("client_email", "it is a service account of Google, for the provider fcm"),
    ("sub_account", "it is a service account of Huawei, for the provider huawei"),
)
"""Files that people take for a service account's, by a key that each has."""


def p256_key(pem: str, name: str) -> ec.EllipticCurvePrivateKey:
    key = _private_key(pem, name)
    if not (isinstance(key, ec.EllipticCurvePrivateKey) and isinstance(key.curve, ec.SECP256R1)):
        raise ConfigError(f"{name} holds {_kind_of(key)}, but an EC key on the curve P-256 is needed")
    return key


def rsa_key(pem: str, name: str) -> rsa.RSAPrivateKey:
    key = _private_key(pem, name)
    if not isinstance(key, rsa.RSAPrivateKey) or key.key_size < RSA_BITS_MIN:
        raise ConfigError(f"{name} holds {_kind_of(key)}, but an RSA key of at least {RSA_BITS_MIN} bits is needed")
    return key


def _private_key(pem: str, name: str) -> object:
    text = check_pem(pem, "PRIVATE KEY", name=name)
    try:
        return load_pem_private_key("\n".join(line.strip() for line in text.splitlines()).encode(), password=None)
    except (ValueError, TypeError, UnsupportedAlgorithm):
        raise ConfigError(f"{name} is not a valid private key: the text between BEGIN and END is damaged") from None


def _kind_of(key: object) -> str:
    if isinstance(key, ec.EllipticCurvePrivateKey):
        return f"an EC key on the curve {key.curve.name}"
    if isinstance(key, rsa.RSAPrivateKey):
        return f"an RSA key of {key.key_size} bits"
    return f"a key of the type {type(key).__name__.removesuffix('PrivateKey')}"


def service_account(text: str, fields: tuple[str, ...], source: str) -> dict[str, Any]:
    """Parses the JSON key file of a service account, in which all ``fields`` must be text. Raises `ConfigError`, which
    names ``source`` as the place to get one.
    """
    try:
        return _service_account(text.strip(), fields)
    except ValueError as error:
        raise ConfigError(f"--key is not the key file of a service account: {error}. Get one in {source}") from None


def _service_account(text: str, fields: tuple[str, ...]) -> dict[str, Any]:
    if not text:
        raise ValueError("it is empty")
    if text.startswith("-----BEGIN"):
        raise ValueError("it is PEM, and the whole JSON file is needed")
    if "<plist" in text[:300]:
        raise ValueError("it is a property list, such as GoogleService-Info.plist, which belongs in the iOS app")
    try:
        account = json.loads(text, strict=False)  # editors and shells turn the key's \n into line breaks
    except json.JSONDecodeError as error:
        raise ValueError(f"it is not JSON ({error.msg}: line {error.lineno}, column {error.colno})") from None
    except RecursionError:
        raise ValueError("it is nested too deeply") from None
    if not isinstance(account, dict):
        raise ValueError("it is not a JSON object")
    if missing := [name for name in fields if not (isinstance(account.get(name), str) and account[name])]:
        other = next((what for key, what in _OTHER_FILES if key in account and key not in fields), None)
        raise ValueError(other or f"it has no {' or '.join(missing)}, as text")
    return account


def base_url(settings: Mapping[str, Any], default: str) -> str:
    """The provider's URL, without a slash at its end."""
    return checked_url(settings.get(URL_OPTION.name, default), URL_OPTION.flag).rstrip("/")


def checked_url(url: object, name: str) -> str:
    try:
        parse_url(str(url))
    except ValueError as error:
        raise ConfigError(f"{name} is not valid: {error}") from None
    return str(url)
