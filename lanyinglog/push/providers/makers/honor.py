"""Honor Push, whose messages descend from Huawei's. Sources: only other senders, none of which has a table of codes."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, ClassVar

from lanyinglog.push.http import members
from lanyinglog.push.providers.base import HttpRequest, PushContent, Recipient, overridden
from lanyinglog.push.providers.makers.codes import Codes, fail, lapsed_token, refused_token
from lanyinglog.push.providers.makers.huawei_android import BADGE_MAX, TTL_S_MAX, button, click_action, https_only
from lanyinglog.push.providers.makers.maker import MakerWithLogin, as_text, extras_of, json_request, listed
from lanyinglog.push.providers.makers.options import APP_ID, CLIENT_ID, LAUNCHER, options_of
from lanyinglog.push.providers.makers.texts import body_of, notify_id
from lanyinglog.push.rows import without_none

LOGIN_URL = "https://iam.developer.honor.com"


class Honor(MakerWithLogin):
    """Honor phones."""

    options = options_of("Client Secret", APP_ID, CLIENT_ID, LAUNCHER)
    takes_silent = True
    default_url = "https://push-api.cloud.honor.com"
    successes = ("200", "80000000")
    codes: ClassVar[Codes] = {
        "expireTokens": lapsed_token("the token has expired"),
        "failTokens": refused_token("the token was refused", suspend=False),
        "80300008": fail("the message is too large", suspect=True, too_large=True),  # if it means what Huawei's does
    }

    def _login(self, now: float) -> HttpRequest:
        return self._oauth_login(LOGIN_URL, "/auth/token", self._names["client_id"])

    def request(self, content: PushContent, devices: Sequence[Recipient], now: float) -> HttpRequest:
        android = without_none(
            ttl=f"{max(1, content.ttl_s(now, TTL_S_MAX))}s",
            notification=None if content.silent else self._notification(content),
        )
        message = {"data": as_text(extras_of(content)), "android": android, "token": list(map(listed, devices))}
        sent = overridden(message, content.overrides, "token", "data", "android.data")
        headers = {"authorization": f"Bearer {self._access_token}", "timestamp": str(int(now * 1_000))}
        return json_request(f"{self._url}/api/v1/{self._names['app_id']}/sendMessage", sent, headers)

    def _notification(self, content: PushContent) -> dict[str, Any]:
        launcher, badge = self._names.get("launcher"), content.badge
        return without_none(
            title=content.title,
            body=body_of(content),
            image=https_only(content.image),
            notifyId=notify_id(content),
            importance=content.vendor.get("importance", "LOW"),
            clickAction=click_action(self._intent(extras_of(content))),
            badge=None if badge is None or not launcher else {"badgeClass": launcher, "setNum": min(badge, BADGE_MAX)},
            buttons=[button(content, action, self._intent, "actionType", "intentType") for action in content.actions]
            or None,
        )

    def _refused_tokens(self, answer: Mapping[str, Any]) -> Mapping[str, str] | None:
        result = answer.get("data")
        refused = {str(token): code for code in ("failTokens", "expireTokens") for token in members(result, code)}
        return None if not refused and isinstance(result, dict) and result.get("sendResult") is False else refused
