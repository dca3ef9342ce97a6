"""The provider ``http``: it posts each notification, signed as webhooks are, to a server that passes it on."""

from __future__ import annotations

import hashlib
import math
import re
from collections.abc import Mapping, Sequence
from typing import Any

from msgspec import structs

from lanyinglog.errors import ConfigError
from lanyinglog.format.notifications import compact_json
from lanyinglog.push.addresses import parse_url
from lanyinglog.push.http import HttpRequest, HttpResponse, retry_after_s
from lanyinglog.push.providers.base import (
    SENT,
    Provider,
    ProviderLimits,
    ProviderOption,
    PushContent,
    Recipient,
    SendResult,
    Verdict,
    overridden,
)
from lanyinglog.push.providers.tokens import from_base64
from lanyinglog.push.rows import without_none
from lanyinglog.push.webhooks.request import answer_text, signed_request

SECRET_BYTES_MIN = 24
"""The least that Standard Webhooks allows."""
SECRETS_MAX = 2
RESPONSE_BYTES_MAX = 2 << 20
"""All tokens of a request fit, however the receiver escapes them."""
_VERDICTS = {401: Verdict.HALT, 403: Verdict.HALT, 404: Verdict.HALT, 422: Verdict.FAIL}
_ASKS_FOR_RETRY = re.compile(rb'"retry"\s*:\s*[\[{]\s*"')
"""Finds the list in a body that is no JSON, as when PHP has printed a notice before it."""


class OwnServer(Provider):
    """Your own server, which passes notifications on to a service such as Getui, JPush or uni-push."""

    options = (
        ProviderOption("url", "Where to post notifications.", required=True),
        ProviderOption(
            "secret_file",
            "A file with the signing secret, whsec_ and base64, or two while you replace it.",
            "file",
            required=True,
        ),
    )
    limits = ProviderLimits(devices_per_request=100, rate_per_s=1_000)
    takes_silent = True

    def __init__(self, settings: Mapping[str, Any]) -> None:
        super().__init__(settings)
        try:
            self._origin = parse_url(settings["url"]).origin
        except ValueError as error:
            raise ConfigError(f"--url is not valid: {error}") from None
        try:
            secrets = re.split(r"\s+(?=whsec_)", settings["secret_file"].strip())
            self._keys = [from_base64(secret.removeprefix("whsec_")) for secret in secrets]
        except ValueError:
            self._keys = [b""]
        if len(self._keys) > SECRETS_MAX:
            raise ConfigError(f"--secret-file has {len(self._keys)} secrets: keep only the new one and the one before")
        if min(map(len, self._keys)) < SECRET_BYTES_MIN:
            wanted = f"whsec_ and the base64 of at least {SECRET_BYTES_MIN} random bytes"
            raise ConfigError(f'--secret-file must hold {wanted}, as from: echo "whsec_$(openssl rand -base64 32)"')

    def describe(self) -> dict[str, str]:
        return {"server": str(self._origin)}  # the path may hold a secret

    def request(self, content: PushContent, devices: Sequence[Recipient], now: float) -> HttpRequest:
        tokens = [device.token for device in devices]
        fields = content.all_fields | without_none(
            tokens=tokens,
            ttl=content.ttl_s(now, ttl_s_max=1 << 31),
            sound=content.sound,
            silent=content.silent or None,
            vendor=dict(content.vendor) or None,
            template_id=content.template_id,
            template_args=content.template_args and dict(content.template_args),
        )
        body = compact_json(overridden(fields, content.overrides, "id", "tokens"))
        id = f"push_{hashlib.sha256(compact_json([content.id, tokens])).hexdigest()[:32]}"
        request = signed_request(self.settings["url"], id, body, self._keys, now)
        return structs.replace(request, response_bytes_max=RESPONSE_BYTES_MAX, response_body_s=math.inf)

    def outcome(self, response: HttpResponse, devices: Sequence[Recipient], now: float) -> Sequence[SendResult]:
        wait_s = retry_after_s(response, now) or 0.0
        if not 200 <= response.status < 300:
            verdict, reason = _VERDICTS.get(response.status, Verdict.RETRY), f"HTTP {answer_text(response)}"
            return [SendResult(verdict, reason, wait_s, slow_down=response.status == 429)] * len(devices)
        answer = response.json()
        if (retry := _tokens(answer, "retry")) is None or (not answer and _ASKS_FOR_RETRY.search(response.body)):
            return [SendResult(Verdict.RETRY, "the answer's retry is no JSON list of tokens", wait_s)] * len(devices)
        results = dict.fromkeys(_tokens(answer, "gone") or (), SendResult(Verdict.GONE, "listed as gone"))
        results |= dict.fromkeys(retry, SendResult(Verdict.RETRY, "listed for retry", wait_s))
        return [results.get(device.token, SENT) for device in devices]


def _tokens(answer: Mapping[str, Any], name: str) -> list[str] | None:
    """The list of tokens under the key ``name`` of ``answer``, or None if it is malformed."""
    found = answer.get(name) or []
    if isinstance(found, dict) and all(key.isdecimal() and len(key) <= 2 for key in found):
        found = list(found.values())  # PHP writes a filtered list as an object, with the indexes as keys
    return found if isinstance(found, list) and all(isinstance(token, str) for token in found) else None
