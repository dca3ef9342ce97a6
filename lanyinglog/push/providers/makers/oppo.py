"""OPPO PUSH. Sources: its Java SDK 1.0.4 and table of codes, and other senders for categories and templates."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from hashlib import sha256
from typing import Any, ClassVar

from lanyinglog.push.http import members
from lanyinglog.push.providers.base import HttpRequest, PushContent, Recipient, overridden
from lanyinglog.push.providers.makers.codes import DAY_S, Codes, fail, halt, quota, refused_token, renew, retry
from lanyinglog.push.providers.makers.maker import MakerWithLogin, as_text, extras_of, form_request, listed
from lanyinglog.push.providers.makers.options import APP_KEY, options_of
from lanyinglog.push.providers.makers.texts import body_of, cut, notify_id
from lanyinglog.push.rows import without_none

TITLE_MAX, BODY_MAX = 50, 200
TTL_S_MAX = 3 * DAY_S
_BY_TOKEN = 2
_OPEN_APP, _OPEN_ACTIVITY = 0, 4


class Oppo(MakerWithLogin):
    """OPPO, OnePlus and realme phones in mainland China."""

    options = options_of("MasterSecret", APP_KEY)
    default_url = "https://api.push.oppomobile.com"
    codes: ClassVar[Codes] = {
        "10000": refused_token("the token is not one of this app"),
        **dict.fromkeys(("40", "41"), fail("a parameter is invalid", suspect=True)),
        "54": fail("this category needs an approved template", suspect=True),
        "67": fail("the category or its notify_level is not allowed", suspect=True),
        "-1": retry("the service is unavailable"),
        **dict.fromkeys(("-2", "13", "55"), retry("too many requests", slow_down=True)),
        "33": quota("app", "the daily quota is spent"),
        "11": renew("the access token is not valid"),
        "14": halt("the app key is not valid: check --app-key"),
        "16": halt("the signature is wrong: --secret-file must have the MasterSecret, not the AppSecret"),
        "19": halt("the time is wrong: check the pusher's clock"),
        "26": halt("the pusher's IP address is not allowed"),
        **dict.fromkeys(("27", "28", "30"), halt("the app may not send: see OPPO's console")),
    }

    def _login(self, now: float) -> HttpRequest:
        key, timestamp = self._names["app_key"], int(now * 1_000)
        sign = sha256(f"{key}{timestamp}{self._secret}".encode()).hexdigest()
        return form_request(f"{self._url}/server/v1/auth", {"app_key": key, "timestamp": timestamp, "sign": sign})

    def _token_in(self, answer: Mapping[str, Any]) -> object:
        return answer["data"].get("auth_token") if isinstance(answer.get("data"), dict) else None

    def request(self, content: PushContent, devices: Sequence[Recipient], now: float) -> HttpRequest:
        activity, level = self._names.get("activity"), content.vendor.get("notify_level")
        notification = without_none(
            title=cut(content.title, TITLE_MAX),
            content=cut(body_of(content), BODY_MAX),
            click_action_type=_OPEN_ACTIVITY if activity else _OPEN_APP,
            click_action_activity=activity,
            action_parameters=as_text(extras_of(content)),
            off_line_ttl=max(1, content.ttl_s(now, TTL_S_MAX)),
            notify_id=notify_id(content),
            channel_id=content.vendor.get("channel_id"),
            category=content.vendor.get("category"),
            notify_level=int(level) if level and level.isdecimal() else None,
            private_msg_template_id=content.template_id,
            private_title_parameters=content.title_args or None,  # OPPO refuses an empty object
            private_content_parameters=content.body_args or None,
        )
        shown = overridden(notification, content.overrides, "action_parameters", "app_message_id")
        messages = [_message(shown, content.id, token) for token in map(listed, devices)]
        form = {"auth_token": self._access_token, "messages": messages}
        return form_request(f"{self._url}/server/v1/message/notification/unicast_batch", form)

    def _refused_tokens(self, answer: Mapping[str, Any]) -> Mapping[str, str]:
        failed = [result for result in members(answer, "data") if isinstance(result, dict) and result.get("errorCode")]
        return {str(result.get("registrationId")): str(result["errorCode"]) for result in failed}


def _message(notification: Mapping[str, Any], id: str, token: str) -> dict[str, Any]:
    """Builds OPPO's message of ``notification`` for one device.

    OPPO drops a message whose ``app_message_id`` it knows, so each device has its own.
    """
    own_id = {"app_message_id": f"{id}-{sha256(token.encode()).hexdigest()[:16]}"}
    return {"target_type": _BY_TOKEN, "target_value": token, "notification": {**notification, **own_id}}
