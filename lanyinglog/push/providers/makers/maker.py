"""What the makers' providers share: settings, access tokens, what a click passes to the app, and reading answers."""

from __future__ import annotations

import re
from abc import abstractmethod
from collections.abc import Mapping, Sequence
from typing import Any, ClassVar
from urllib.parse import quote, urlencode

from lanyinglog.format.notifications import compact_json
from lanyinglog.push.http import RESPONSE_BYTES_MAX, HttpRequest, HttpResponse
from lanyinglog.push.providers.base import SENT, Provider, ProviderLimits, PushContent, Recipient, SendResult, Verdict
from lanyinglog.push.providers.credentials import URL_OPTION, base_url
from lanyinglog.push.providers.makers.codes import Codes, result_of, result_of_request
from lanyinglog.push.providers.makers.options import NAME_FORMS, checked_names, secret_in

INTENT_CHARACTERS_MAX = 1_000
ACCESS_S_MAX = 2 * 3_600
"""OPPO's and vivo's tokens last a day, and vivo asks for a new one every hour or two."""

_TOKEN = re.compile(r"[!-~]{1,4096}")


class Maker(Provider):
    """A maker's channel. A subclass builds the request, and has a table of the codes that are not ``successes``."""

    default_url: ClassVar[str]
    codes: ClassVar[Codes]
    code_field: ClassVar[str] = "code"
    successes: ClassVar[tuple[str, ...]] = ("0",)
    forms: ClassVar[Mapping[str, tuple[str, str]]] = NAME_FORMS
    """The pattern of each setting that names the app, and the same in words."""
    limits = ProviderLimits(devices_per_request=100, rate_per_s=3_000)

    def __init__(self, settings: Mapping[str, Any]) -> None:
        super().__init__(settings)
        self._secret = secret_in(settings)
        self._names = checked_names(settings, self.forms)
        self._url = base_url(settings, self.default_url)

    def describe(self) -> dict[str, str]:
        shown = {name: value for name, value in self._names.items() if name not in ("app_key", "client_id")}
        return shown | {"url": self._url}

    def outcome(self, response: HttpResponse, devices: Sequence[Recipient], now: float) -> Sequence[SendResult]:
        answer = response.json()
        code = answer.get(self.code_field)
        if response.status != 200 or str(code) not in self.successes:
            return [result_of_request(self.codes, code, response, now, len(devices))] * len(devices)
        refused, tokens = self._refused_tokens(answer), [listed(device) for device in devices]
        if refused is None or not refused.keys() <= set(tokens):
            unknown = SendResult(Verdict.FAIL, f"{code}: the answer does not say which tokens failed", suspect=True)
            return [unknown] * len(devices)
        return [self._token_result(refused[token], response, now) if token in refused else SENT for token in tokens]

    def _refused_tokens(self, answer: Mapping[str, Any]) -> Mapping[str, str] | None:
        """The code of each token that a successful answer lists as failed. None if it hints at unlisted ones."""
        return {}

    def _token_result(self, code: str, response: HttpResponse, now: float) -> SendResult:
        return result_of(self.codes, code, response, now)

    def _intent(self, extras: Mapping[str, str]) -> str | None:
        """The URI that opens ``--activity``, if that is set. Its length is limited, so it has only short ``extras``."""
        if "activity" not in self._names:
            return None
        uri = f"intent:#Intent;component={self._names['app']}/{self._names['activity']};"
        for name in ("id", "action", "url"):
            part = f"S.{name}={quote(extras[name], safe='')};" if name in extras else ""
            uri += part if len(uri + part) <= INTENT_CHARACTERS_MAX else ""
        return uri + "end"


class MakerWithLogin(Maker):
    """A maker that exchanges the secret for an access token."""

    _access_token, _renew_at = "", 0.0

    def renew(self, now: float) -> None:
        self._renew_at = 0.0

    def login_request(self, now: float) -> HttpRequest | None:
        return None if now < self._renew_at else self._login(now)

    def login_outcome(self, response: HttpResponse, now: float) -> SendResult | None:
        answer = response.json()
        token, valid_s = self._token_in(answer), answer.get("expires_in")
        if response.status == 200 and isinstance(token, str) and _TOKEN.fullmatch(token):
            valid_s = min(valid_s, ACCESS_S_MAX) if isinstance(valid_s, int) and valid_s > 0 else ACCESS_S_MAX
            self._access_token, self._renew_at = token, now + 0.9 * valid_s
            return None
        result = result_of(self.codes, answer.get(self.code_field, answer.get("error")), response, now)
        if result.verdict is Verdict.RETRY:
            return SendResult(Verdict.RETRY, f"cannot log in: {result.reason}", result.retry_after_s)
        advice = "" if result.verdict is Verdict.HALT else ": check --secret-file, and the app's IDs"
        return SendResult(Verdict.HALT, f"the login was refused: {result.reason}{advice}")

    @abstractmethod
    def _login(self, now: float) -> HttpRequest: ...

    def _token_in(self, answer: Mapping[str, Any]) -> object:
        return answer.get("access_token")

    def _oauth_login(self, server: str, path: str, client_id: str) -> HttpRequest:
        """Builds the OAuth request that exchanges the secret for an access token.

        With ``--url``, the secret goes there too, and not to the maker's ``server``.
        """
        form = {"grant_type": "client_credentials", "client_id": client_id, "client_secret": self._secret}
        return form_request((self._url if URL_OPTION.name in self.settings else server) + path, form)


def listed(device: Recipient) -> str:
    """The device's token with commas and semicolons escaped, for a request. Makers split at those, and one token must
    not name several devices.
    """
    return device.token.replace(",", "%2C").replace(";", "%3B")


def as_text(value: object) -> str:
    return value if isinstance(value, str) else compact_json(value).decode()


def extras_of(content: PushContent) -> dict[str, str]:
    """What a click passes to the app, all as text, as with FCM. The phone has shown the rest by then, or can't."""
    return {name: as_text(value) for name, value in content.app_fields.items() if name not in ("image", "actions")}


def form_request(url: str, form: Mapping[str, object], headers: Mapping[str, str] | None = None) -> HttpRequest:
    body = urlencode({name: as_text(value) for name, value in form.items()}).encode()
    return _request(url, body, "application/x-www-form-urlencoded", headers)


def json_request(url: str, message: object, headers: Mapping[str, str] | None = None) -> HttpRequest:
    return _request(url, compact_json(message), "application/json", headers)


def _request(url: str, body: bytes, media_type: str, headers: Mapping[str, str] | None) -> HttpRequest:
    all_headers = {**(headers or {}), "content-type": f"{media_type};charset=UTF-8"}
    return HttpRequest(url, all_headers, body, "POST", RESPONSE_BYTES_MAX + 2 * len(body))  # it may list every token
