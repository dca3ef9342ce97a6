"""The options of the makers' providers, and their checks. No error quotes a secret."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

from lanyinglog.errors import ConfigError
from lanyinglog.push.providers.base import ProviderOption
from lanyinglog.push.providers.credentials import URL_OPTION

APP_ID = ProviderOption("app_id", "The app's ID in the maker's console, a number.", required=True)
APP_KEY = ProviderOption("app_key", "The AppKey in the maker's console.", required=True)
CLIENT_ID = ProviderOption("client_id", "The Client ID in the maker's console. It is not the app's ID.", required=True)
LAUNCHER = ProviderOption("launcher", "The class of the launcher activity, whose icon gets the badge.")

_JAVA_NAME = r"[A-Za-z]\w{0,63}(?:\.\w{1,64}){1,15}"
_CLASS = _JAVA_NAME, "the full name of a class, such as com.example.shop.MainActivity"
_KEY = r"[\w-]{1,128}", "letters and digits, as in the maker's console"
NAME_FORMS = {
    "app": (_JAVA_NAME, "a package name, such as com.example.shop"),
    "activity": _CLASS,
    LAUNCHER.name: _CLASS,
    APP_ID.name: (r"[0-9]{1,19}", "a number, as in the maker's console"),
    APP_KEY.name: _KEY,
    CLIENT_ID.name: _KEY,
}
_SECRET = re.compile(r"[\w+/-]{8,256}={0,2}", re.ASCII)
_NOT_SECRETS = (
    (r"\A\Z", "it is empty"),
    (r"-----BEGIN", "it is a key or certificate in PEM"),
    (r"\A[{\[]", "it is JSON or RTF, such as the configuration of an app"),
    (r"\n", "it has several lines"),
    (r"""["'`“”‘’]""", "it has quotation marks"),
    (r"[:：]|=[^=]", "it has a name before the secret"),
    (r"\*|•", "it is masked: show the secret in the console before you copy it"),
    (r"\A[\w+/=-]{1,7}\Z", "it is too short"),
    (r"[^!-~]", "it has spaces, or characters that are not ASCII"),
)


def options_of(secret: str, *own: ProviderOption) -> tuple[ProviderOption, ...]:
    """Returns the options that all makers' providers have, together with a maker's ``own``. ``secret`` is what the
    maker calls its secret.
    """
    return (
        ProviderOption("secret_file", f"A file with only the app's {secret}.", "file", required=True),
        ProviderOption("app", "The app's package name.", required=True),
        *own,
        ProviderOption("activity", "The class of the activity that a click opens, instead of the launcher's."),
        URL_OPTION,
    )


def checked_names(settings: Mapping[str, Any], forms: Mapping[str, tuple[str, str]]) -> dict[str, str]:
    """Returns the settings that name the app, and raises `ConfigError` if one does not have its form.

    A wrong one is not quoted, because it may be the secret in the wrong place.
    """
    for name, (pattern, words) in forms.items():
        if name in settings and not re.fullmatch(pattern, settings[name], re.ASCII):
            raise ConfigError(f"--{name.replace('_', '-')} must be {words}")
    return {name: settings[name] for name in forms if name in settings}


def secret_in(settings: Mapping[str, Any]) -> str:
    secret: str = settings["secret_file"].strip()
    if secret in (settings.get(option.name) for option in (APP_ID, APP_KEY, CLIENT_ID)):
        cause = "it has the app's ID or key instead"
    elif _SECRET.fullmatch(secret):
        return secret
    else:
        causes = (words for pattern, words in _NOT_SECRETS if re.search(pattern, secret))
        cause = next(causes, "it is too long, or has other characters than letters, digits and + / - _")
    raise ConfigError(f"--secret-file must hold only the app's secret, but {cause}")
