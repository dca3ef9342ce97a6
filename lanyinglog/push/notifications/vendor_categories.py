"""What one of our categories is called at each vendor: ``{"xiaomi": {"channel_id": "1042"}}``.

The outer keys are kinds of providers, or names. The inner ones are spelt as the vendor spells them.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import NamedTuple

from lanyinglog.errors import BadRequest
from lanyinglog.push.notifications.profiles import check_provider

VendorCategories = Mapping[str, Mapping[str, str]]

PROVIDERS_MAX = 64
SETTINGS_MAX = 8
"""Of one provider."""


class _Form(NamedTuple):
    pattern: str
    words: str


_ANY = _Form(r"\S(?:.{0,98}\S)?", "1 to 100 characters, without spaces at the ends")
_CAPITALS = _Form(r"[A-Z_]{1,40}", "in capitals, such as ORDER or EXPRESS")
_IMPORTANCE = _Form("NORMAL|LOW", "NORMAL for service messages, or LOW for marketing")
FORMS: Mapping[str, Mapping[str, _Form]] = {
    "xiaomi": {"channel_id": _ANY},
    "oppo": {"category": _CAPITALS, "channel_id": _ANY, "notify_level": _Form("1|2|16", "1, 2 or 16")},
    "vivo": {"category": _CAPITALS},
    "honor": {"importance": _IMPORTANCE},
    "meizu": {"noticeMsgType": _Form("0|1", "1 for service messages, or 0 for marketing")},
    "huawei-android": {"category": _CAPITALS, "importance": _IMPORTANCE, "channel_id": _ANY},
    "huawei": {"category": _CAPITALS},
    "fcm": {"channel_id": _ANY},
    "apns": {},
    "webpush": {},
}
"""The settings that each of our kinds of providers reads. A plug-in may have any."""
_SETTING = re.compile(r"[A-Za-z][A-Za-z0-9_-]{0,39}")


def vendor_categories(value: object) -> VendorCategories:
    """Checks the shape of a category's vendor settings, and returns them with numbers as text. Raises `BadRequest`."""
    if not (isinstance(value, Mapping) and all(isinstance(settings, Mapping) for settings in value.values())):
        example = '{"vivo": {"category": "ORDER"}}'
        raise BadRequest(f"vendor must have the settings of each provider, like {example}, not {value!r:.99}")
    if len(value) > PROVIDERS_MAX or any(len(settings) > SETTINGS_MAX for settings in value.values()):
        raise BadRequest(f"a category has up to {SETTINGS_MAX} vendor settings for each of {PROVIDERS_MAX} providers")
    return {
        check_provider(provider): {name: _text(provider, name, setting) for name, setting in settings.items()}
        for provider, settings in value.items()
        if settings
    }


def changed_settings(vendor: VendorCategories, changes: object) -> object:
    """Returns ``vendor`` with ``changes``, in which None removes a setting or a provider. Check the result with
    `vendor_categories`, which also refuses ``changes`` of a wrong shape.
    """
    if not isinstance(changes, Mapping):
        return changes
    merged: dict[object, object] = dict(vendor.items())
    for provider, settings in changes.items():
        if settings is None:
            merged.pop(provider, None)
        elif isinstance(settings, Mapping):
            both = {**vendor.get(provider, {}), **settings}
            merged[provider] = {name: value for name, value in both.items() if value is not None}
        else:
            return changes
    return merged


def _text(provider: str, name: object, value: object) -> str:
    if not (isinstance(name, str) and _SETTING.fullmatch(name)):
        raise BadRequest(f"a vendor setting has a name like channel_id, not {name!r:.99}")
    text = str(value) if type(value) is int else value
    if not (isinstance(text, str) and text.isprintable() and re.fullmatch(_ANY.pattern, text)):
        raise BadRequest(f"{provider}.{name} must be text of {_ANY.words}, not {value!r:.99}")
    return text


def check_settings(provider: str, kind: str, settings: Mapping[str, str]) -> None:
    """Raises `BadRequest` for a setting that ``kind`` would ignore, or its vendor refuse."""
    for name, value in settings.items() if kind in FORMS else ():
        if (form := FORMS[kind].get(name)) is None:
            raise BadRequest(f"{provider} has no vendor setting {name}: it has {', '.join(FORMS[kind]) or 'none'}")
        if not re.fullmatch(form.pattern, value):
            raise BadRequest(f"{provider}.{name} must be {form.words}, not {value!r}")


def settings_for(vendor: VendorCategories, provider: str, kind: str) -> dict[str, str]:
    """Returns the settings in ``vendor`` for one provider. Those under its name override those under its kind."""
    return {**vendor.get(kind, {}), **vendor.get(provider, {})}
