"""The arguments that the commands for push share: whom a notification is for, what it shows, and how."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any, TypeVar

import click

from lanyinglog.errors import ConfigError
from lanyinglog.format.notifications import UNREAD

F = TypeVar("F", bound=Callable[..., Any])


def parse_json(_ctx: click.Context, param: click.Parameter, text: str | None) -> Any:
    try:
        return None if text is None else json.loads(text)
    except (ValueError, RecursionError) as error:
        raise click.BadParameter(f"it is not JSON: {error}", param=param) from None


def parse_pairs(_ctx: click.Context, param: click.Parameter, texts: tuple[str, ...]) -> dict[str, str] | None:
    """Parses the ``NAME=VALUE`` texts of a repeated option into a dictionary, or None if there are none. Each name may
    be given once. The value is all after the first ``=``.
    """
    pairs: dict[str, str] = {}
    for text in texts:
        name, equals, value = text.partition("=")
        if not equals:
            raise click.BadParameter(f"give {param.metavar}, not {text!r:.99}", param=param)
        if name in pairs:
            raise click.BadParameter(f"{name!r:.99} is given twice", param=param)
        pairs[name] = value
    return pairs or None


def pairs_option(*names: str, metavar: str, help: str) -> Callable[[F], F]:
    return click.option(*names, multiple=True, metavar=metavar, callback=parse_pairs, help=f"{help} Can be repeated.")


def _badge(_ctx: click.Context, param: click.Parameter, text: str | None) -> int | str | None:
    if text is None or text == UNREAD:
        return text
    if not text.isdecimal() or len(text) > 20:
        raise click.BadParameter(f"give a number, or {UNREAD}, not {text!r:.99}", param=param)
    return int(text)


USER = click.argument("user", metavar="USER")
ARGUMENTS: Callable[[Any], Any] = pairs_option(
    "--arg", "args", metavar="NAME=VALUE", help="The text for a placeholder of the template."
)
_OPTIONS = (
    click.option("--body", metavar="TEXT", help="The text below the title."),
    click.option("--template", metavar="NAME", help="Take title and body from this template, in the user's language."),
    ARGUMENTS,
    click.option("--url", metavar="URL", help="The page that a click opens."),
    click.option("--data", metavar="JSON", callback=parse_json, help="An object for the application."),
    click.option("--badge", metavar="N", callback=_badge, help="The number on the app's icon, or: unread."),
    click.option("--image", metavar="URL", help="A picture to show with it."),
    click.option("--sound", metavar="FILE", help="The name of a sound file in the app."),
    pairs_option("--action", "actions", metavar="ID=TITLE", help="A button."),
    pairs_option("--action-url", "action_urls", metavar="ID=URL", help="The page that a button opens."),
    click.option("--silent", is_flag=True, help="Show nothing: only give --data to the app, in the background."),
    click.option(
        "--overrides", metavar="JSON", callback=parse_json, help="JSON to merge into each provider's requests."
    ),
    click.option(
        "--provider", "providers", multiple=True, metavar="NAME", help="Only devices of this provider. Can be repeated."
    ),
    click.option("--category", metavar="NAME", help="Apply this category's consent, quiet hours and cap."),
    click.option("--collapse", metavar="KEY", help="Replace an earlier notification that has this collapse key."),
)


def content_options(function: F) -> F:
    """Adds the options for a notification's content to a command. Pass their values through `notification_fields`."""
    for option in reversed(_OPTIONS):
        function = option(function)
    return function


def notification_fields(options: dict[str, Any]) -> dict[str, Any]:
    """Returns ``options``, with those of `content_options` converted to the arguments that `Notification` takes."""
    fields = dict(options)
    titles, urls = fields["actions"] or {}, fields.pop("action_urls") or {}
    unknown = urls.keys() - titles.keys()
    if unknown:
        raise ConfigError(f"--action-url names {min(unknown)!r:.99}, and no --action has that id")
    actions = [{"id": id, "title": title} | ({"url": urls[id]} if id in urls else {}) for id, title in titles.items()]
    return fields | {"actions": actions or None, "providers": fields["providers"] or None}
