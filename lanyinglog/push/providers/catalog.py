"""Finds the kinds of providers: ours, and those that other packages declare under the entry point `ENTRY_POINT`."""

from __future__ import annotations

from collections.abc import Mapping
from importlib.metadata import EntryPoint, entry_points
from typing import Any

from lanyinglog.errors import ConfigError
from lanyinglog.push.providers.base import Provider, ProviderOption

ENTRY_POINT = "lanyinglog.providers"
BUILT_IN = {
    "webpush": "lanyinglog.push.providers.webpush:WebPush",
    "apns": "lanyinglog.push.providers.apns:Apns",
    "fcm": "lanyinglog.push.providers.fcm:Fcm",
    "huawei": "lanyinglog.push.providers.huawei:Huawei",
    "console": "lanyinglog.push.providers.console:ConsoleProvider",
    "xiaomi": "lanyinglog.push.providers.makers.xiaomi:Xiaomi",
    "oppo": "lanyinglog.push.providers.makers.oppo:Oppo",
    "vivo": "lanyinglog.push.providers.makers.vivo:Vivo",
    "honor": "lanyinglog.push.providers.makers.honor:Honor",
    "meizu": "lanyinglog.push.providers.makers.meizu:Meizu",
    "huawei-android": "lanyinglog.push.providers.makers.huawei_android:HuaweiAndroid",
    "wechat": "lanyinglog.push.providers.wechat:WeChat",
    "http": "lanyinglog.push.providers.own_server:OwnServer",
}
"""They are not declared as entry points, so that they also work in a checkout that is not installed."""
FIXED_NAMES = frozenset(BUILT_IN) - {"wechat", "http"}
"""A provider with one of these names has that kind. Earlier releases let a provider of any kind have the others."""
RESERVED = ("webpush", "apns", "fcm", "huawei", "console")
"""Those of the first release with plug-ins. A plug-in may have had the name of any later one, and keeps it."""


def installed() -> dict[str, EntryPoint]:
    """The providers that can be added. A plug-in replaces one of ours, unless that is `RESERVED`."""
    ours = {name: EntryPoint(name, value, ENTRY_POINT) for name, value in BUILT_IN.items()}
    return ours | {point.name: point for point in entry_points(group=ENTRY_POINT) if point.name not in RESERVED}


def provider_class(name: str) -> type[Provider]:
    """Imports and returns the class of the provider ``name``. Raises `ConfigError`."""
    points = installed()
    if name not in points:
        raise ConfigError(f"no provider {name!r:.40} is installed: there are {', '.join(points)}")
    try:
        found = points[name].load()
    except Exception as error:
        raise ConfigError(f"cannot load {points[name].value}: {type(error).__name__}: {error}") from error
    if not (isinstance(found, type) and issubclass(found, Provider)):
        raise ConfigError(f"{points[name].value} is not a subclass of lanyinglog.push.providers.base.Provider")
    return found


def create_provider(name: str, settings: Mapping[str, Any]) -> Provider:
    """Creates the provider ``name`` after checking its ``settings``, which people may have edited. Raises
    `ConfigError`.
    """
    found = provider_class(name)
    options = {option.name: option for option in found.options}
    if unknown := [key for key in settings if key not in options]:
        raise ConfigError(f"{name} has no setting {unknown[0]!r:.40}: it has {', '.join(options) or 'none'}")
    if missing := [option.flag for option in found.options if option.required and option.name not in settings]:
        raise ConfigError(f"{name} needs {', '.join(missing)}")
    for key, value in settings.items():
        _check_type(options[key], value)
    try:
        return found(settings)
    except ConfigError:
        raise
    except Exception as error:
        raise ConfigError(f"{name} failed to start: {type(error).__name__}: {error}") from error


def _check_type(option: ProviderOption, value: object) -> None:
    if option.kind == "list":
        fits, wanted = isinstance(value, list) and all(isinstance(item, str) for item in value), "a list of text"
    elif option.kind in ("flag", "switch"):
        fits, wanted = isinstance(value, bool), "true or false"
    else:
        fits, wanted = isinstance(value, str), "text"
    if not fits:
        raise ConfigError(f"the setting {option.name} must be {wanted}")
