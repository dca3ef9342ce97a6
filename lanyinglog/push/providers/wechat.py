"""Subscription messages of a WeChat mini program. Sources: WeChat's documentation of sendMessage and stable_token.

It logs in and reports errors as the makers' channels do. The access token is part of each URL, so no URL may be logged.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from typing import Any, ClassVar
from urllib.parse import quote

from lanyinglog.push.http import HttpRequest, HttpResponse
from lanyinglog.push.providers.base import (
    ProviderLimits,
    ProviderOption,
    PushContent,
    Recipient,
    SendResult,
    overridden,
)
from lanyinglog.push.providers.credentials import URL_OPTION
from lanyinglog.push.providers.makers.codes import Codes, fail, halt, quota, refused_token, renew, retry, skip
from lanyinglog.push.providers.makers.maker import MakerWithLogin, json_request
from lanyinglog.push.providers.makers.texts import cut
from lanyinglog.push.providers.rows import BACKEND_ONLY
from lanyinglog.push.rows import without_none

ID_PARAMETER = "notification_id"
"""Not ``id``, which pages tend to use for an order or a product."""
_CONTROLS = re.compile(r"[\x00-\x1f\x7f-\x9f\u2028\u2029]+")
_FITTERS: Mapping[str, Callable[[str], str]] = {
    "thing": lambda text: cut(text, 20),
    "name": lambda text: text[: 20 if text.isascii() else 10],
    "phrase": lambda text: text[:5],
    "letter": lambda text: text[:32],
    "symbol": lambda text: text[:5],
    "character_string": lambda text: text if len(text) <= 32 else f"{text[:29]}...",
}
"""By a field's type. Amounts, numbers and times have none, because a part of one would be a wrong one."""
_NOT_A_PAGE = re.compile(r"[A-Za-z][A-Za-z0-9+.-]*:|//")
_BLAMED_ARGUMENT = re.compile(r"data\.(\w{1,40})\.value", re.ASCII)


class WeChat(MakerWithLogin):
    """Subscription messages of a WeChat mini program."""

    options = (
        ProviderOption("app_id", "The mini program's AppID, which begins with wx.", required=True),
        ProviderOption("secret_file", "A file with only its AppSecret.", "file", required=True),
        ProviderOption(BACKEND_ONLY, "Let an app register only an OpenID that its user has already.  [on]", "switch"),
        URL_OPTION,
    )
    forms: ClassVar[Mapping[str, tuple[str, str]]] = {"app_id": (r"wx\w{1,30}", "an AppID, which begins with wx")}
    limits = ProviderLimits(devices_per_request=1, rate_per_s=500)
    needs_template = True
    default_url = "https://api.weixin.qq.com"
    code_field = "errcode"
    codes: ClassVar[Codes] = {
        "43101": skip("the user has not agreed to a message of this template, or has had it"),
        "40003": refused_token("the OpenID is not one of this mini program"),
        # None of these is suspect: one wrong template must not hold back the others.
        "40037": fail("WeChat has no such template: check its --vendor-id"),
        "41030": fail("the url is no page of the released mini program"),
        "47003": fail("an argument is missing, or does not suit WeChat's template"),
        "43107": fail("WeChat has banned this template, or all of the mini program's"),
        "45168": fail("WeChat forbids a word in the arguments"),
        "-1": retry("WeChat is busy"),
        "43108": retry("another message to this user is under way"),
        "45011": retry("too many requests", slow_down=True),
        "45009": quota("app", "the daily quota is spent"),
        **dict.fromkeys(("40001", "40014", "42001"), renew("the access token or the secret is not valid")),
        "40013": halt("the AppID is wrong: check --app-id"),
        "40125": halt("the AppSecret is wrong: check --secret-file"),
        "40164": halt("the pusher's IP address is not on the mini program's allowlist"),
        "48001": halt("this account can't send subscription messages: check that --app-id is a mini program's"),
    }

    def __init__(self, settings: Mapping[str, Any]) -> None:
        super().__init__(settings)
        self._is_backend_only = settings.get(BACKEND_ONLY, True)

    def describe(self) -> dict[str, str]:
        return super().describe() | {BACKEND_ONLY: "yes" if self._is_backend_only else "no"}

    def _login(self, now: float) -> HttpRequest:
        """Builds the request for a stable access token.

        It leaves out ``force_refresh``, which would void the token of the other pushers, and of the application's own
        backend.
        """
        login = {"grant_type": "client_credential", "appid": self._names["app_id"], "secret": self._secret}
        return json_request(f"{self._url}/cgi-bin/stable_token", login)

    def request(self, content: PushContent, devices: Sequence[Recipient], now: float) -> HttpRequest:
        (device,) = devices
        values = {name: {"value": _fitted(name, text)} for name, text in (content.template_args or {}).items()}
        message = {"touser": device.token, "template_id": content.template_id, "page": content.url, "data": values}
        sent = dict(overridden(message, content.overrides, "touser"))
        page = _page_for(sent.pop("page", None), content.id)
        url = f"{self._url}/cgi-bin/message/subscribe/send?access_token={quote(self._access_token, safe='')}"
        return json_request(url, sent | without_none(page=page))

    def outcome(self, response: HttpResponse, devices: Sequence[Recipient], now: float) -> Sequence[SendResult]:
        """Reads the result of a send, and adds to its reason the argument that WeChat blames, if any. Of WeChat's own
        words, which may quote a token, only the name of an argument is kept.
        """
        (result,) = super().outcome(response, devices, now)
        blamed = _BLAMED_ARGUMENT.search(str(response.json().get("errmsg")))
        return [replace(result, reason=f"{result.reason}: {blamed[1]}") if blamed else result]


def _fitted(field: str, text: str) -> str:
    """Returns ``text`` without control characters, cut to the length that the type of ``field`` allows. WeChat refuses
    a whole message for one value that has a control character, or is too long for its type.
    """
    line = _CONTROLS.sub(" ", text).strip()
    return _FITTERS.get(field.rstrip("0123456789"), str)(line)


def _page_for(url: object, id: str) -> str | None:
    """Turns ``url`` into the path of a mini program's page, as ``app.json`` spells it, with the notification's ``id``
    in its query.

    Returns None for a web page or a deep link, which are for the user's other apps.
    """
    if not isinstance(url, str) or _NOT_A_PAGE.match(url):
        return None
    path, _, query = url.removeprefix("/").partition("#")[0].partition("?")
    return f"{path}?{query}{'&' if query else ''}{ID_PARAMETER}={id}" if path else None
