"""Huawei Push Kit v1, for Android and HarmonyOS up to 4.

Sources: Huawei's SDK for Python, and other senders for ``category``, buttons and codes.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, ClassVar

from lanyinglog.push.http import HttpRequest, json_object, members
from lanyinglog.push.providers.base import PushContent, Recipient, overridden
from lanyinglog.push.providers.makers.codes import DAY_S, Codes, fail, halt, refused_token, renew, retry
from lanyinglog.push.providers.makers.maker import MakerWithLogin, as_text, extras_of, json_request, listed
from lanyinglog.push.providers.makers.options import APP_ID, LAUNCHER, options_of
from lanyinglog.push.providers.makers.texts import body_of, cut, notify_id, sound_path
from lanyinglog.push.rows import without_none

LOGIN_URL = "https://oauth-login.cloud.huawei.com"
TTL_S_MAX = 15 * DAY_S
BADGE_MAX = 99
BUTTON_TITLE_MAX = 40
BUTTON_DATA_MAX = 1_024
_OPEN_INTENT, _OPEN_APP = 1, 3
_BUTTON_OPENS_APP, _BUTTON_OPENS_INTENT = 0, 1
_SOME_TOKENS = "80100000"

IntentMaker = Callable[[Mapping[str, str]], str | None]


class HuaweiAndroid(MakerWithLogin):
    """Huawei phones with Android, or HarmonyOS up to 4."""

    options = options_of("client secret", APP_ID, LAUNCHER)
    takes_silent = True
    default_url = "https://push-api.cloud.huawei.com"
    successes = ("80000000", _SOME_TOKENS)
    codes: ClassVar[Codes] = {
        **dict.fromkeys(("illegal_tokens", "80300007"), refused_token("the token is not one of this app", of_all=True)),
        **dict.fromkeys(("80100001", "80100003", "80100004"), fail("the message is invalid", suspect=True)),
        "80100016": fail("the text is not allowed"),
        "80300008": fail("the message has more than 4,096 bytes", too_large=True),
        "80300011": fail("the app may not send with this importance", suspect=True),
        **dict.fromkeys(("80600003", "81000001"), retry("the service has a fault")),
        "80200003": renew("the access token has expired"),
        "80200001": renew("authentication failed: check --secret-file and --app-id"),
        "80300002": halt("the app may not send: see AppGallery Connect"),
    }

    def _login(self, now: float) -> HttpRequest:
        return self._oauth_login(LOGIN_URL, "/oauth2/v3/token", self._names["app_id"])

    def request(self, content: PushContent, devices: Sequence[Recipient], now: float) -> HttpRequest:
        android = without_none(
            ttl=f"{max(1, content.ttl_s(now, TTL_S_MAX))}s",
            urgency="NORMAL",  # HIGH needs a permit of its own, and does nothing for what the phone shows
            category=content.vendor.get("category"),
            notification=None if content.silent else self._notification(content),
        )
        message = {"data": as_text(extras_of(content)), "android": android, "token": list(map(listed, devices))}
        sent = overridden(message, content.overrides, "token", "topic", "condition", "data", "android.data")
        url = f"{self._url}/v1/{self._names['app_id']}/messages:send"
        return json_request(url, {"message": sent}, {"authorization": f"Bearer {self._access_token}"})

    def _notification(self, content: PushContent) -> dict[str, Any]:
        launcher, badge = self._names.get("launcher"), content.badge
        return without_none(
            title=content.title,
            body=body_of(content),
            image=https_only(content.image),
            sound=sound_path(content),
            default_sound=not sound_path(content),
            notify_id=notify_id(content),
            channel_id=content.vendor.get("channel_id"),
            importance=content.vendor.get("importance"),
            click_action=click_action(self._intent(extras_of(content))),
            badge=None if badge is None or not launcher else {"class": launcher, "set_num": min(badge, BADGE_MAX)},
            buttons=[button(content, action, self._intent, "action_type", "intent_type") for action in content.actions]
            or None,
        )

    def _refused_tokens(self, answer: Mapping[str, Any]) -> Mapping[str, str] | None:
        if str(answer["code"]) != _SOME_TOKENS:
            return {}
        tokens = members(json_object(answer.get("msg")), "illegal_tokens")
        return dict.fromkeys(map(str, tokens), "illegal_tokens") or None


def https_only(image: str | None) -> str | None:
    """Returns ``image`` if it is an HTTPS URL, and otherwise None. Any other would have the whole message refused."""
    return image if image and image.lower().startswith("https:") else None


def click_action(intent: str | None) -> dict[str, Any]:
    return {"type": _OPEN_INTENT, "intent": intent} if intent else {"type": _OPEN_APP}


def button(
    content: PushContent, action: Mapping[str, str], intent_of: IntentMaker, action_type: str, intent_type: str
) -> dict[str, Any]:
    """Builds the JSON of the button for ``action``.

    ``action_type`` and ``intent_type`` are the names of those fields, which Honor spells differently.
    """
    extras = {"id": content.id, "action": action["id"]}
    with_url = extras | without_none(url=action.get("url", content.url))
    extras = with_url if len(as_text(with_url)) <= BUTTON_DATA_MAX else extras
    shown = {"name": cut(action["title"], BUTTON_TITLE_MAX), "data": as_text(extras)}
    if intent := intent_of(extras):
        return shown | {action_type: _BUTTON_OPENS_INTENT, intent_type: 0, "intent": intent}
    return shown | {action_type: _BUTTON_OPENS_APP}
