"""Templates: the texts of one kind of notification in several languages. Each is a row of the setup table.

A text has placeholders like ``{order}``, and ``{{`` and ``}}`` for braces. It is filled in one pass, so an argument
stays text whatever it holds.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from functools import cached_property, lru_cache
from typing import Any, Self

from lanyinglog.errors import BadRequest
from lanyinglog.format.notifications import (
    ARGUMENT_PATTERN,
    NOTIFICATION_BYTES_MAX,
    Arguments,
    Notification,
    check_name,
    compact_json,
)
from lanyinglog.format.tables import Row
from lanyinglog.push.names import template_key
from lanyinglog.push.notifications.languages import best_language, check_language
from lanyinglog.push.notifications.profiles import check_provider
from lanyinglog.push.rows import MALFORMED, parse_object, without_none

TEMPLATE_BYTES_MAX = 64 << 10
"""Its JSON, with all languages."""
LANGUAGES_MAX = 80
"""A broadcast's row in the inbox has the rendered texts of all, and a row has at most 256 KiB."""
VENDOR_IDS_MAX = 50
"""Each send job has them all."""

_BRACES = re.compile(r"\{\{|\}\}|\{(" + ARGUMENT_PATTERN + r")\}|[{}]")
_DOUBLED = re.compile(r"(?<!\{)\{\{ *(" + ARGUMENT_PATTERN + r")(?:\.\w+)* *\}\}")
"""A placeholder of Mustache, Liquid or Jinja."""
_VENDOR_ID = re.compile(r"[!-~]{1,128}")


@dataclass(frozen=True, slots=True)
class Translation:
    """A template's texts in one language. ``actions`` has titles for buttons, by their ids. Raises `BadRequest`."""

    title: str
    body: str | None = None
    actions: Mapping[str, str] | None = None

    def __post_init__(self) -> None:
        if not isinstance(self.actions, dict | None):
            raise BadRequest(f"actions has a title for each id, like {{'track': 'Track'}}, not {self.actions!r:.99}")
        for id in self.actions or ():
            check_name(id, "an action's id")
        for title in (self.title, *(self.actions or {}).values()):
            if not isinstance(title, str) or not title.strip():
                raise BadRequest(f"a template needs each title as text that is not empty, not {title!r:.99}")
        if not isinstance(self.body, str | None):
            raise BadRequest(f"a template's body must be text, not {self.body!r:.99}")
        try:
            size = len(compact_json(self.to_json()))
        except UnicodeEncodeError:
            raise BadRequest("a template's text is not valid Unicode") from None
        if size > NOTIFICATION_BYTES_MAX:
            raise BadRequest(f"the texts have {size} bytes as JSON; at most {NOTIFICATION_BYTES_MAX} are allowed")
        self.placeholders()

    def _texts(self) -> tuple[str, ...]:
        return self.title, self.body or "", *(self.actions or {}).values()

    def warning(self) -> str | None:
        found = next(filter(None, map(_DOUBLED.search, self._texts())), None)
        return found and f"{found[0]} is no placeholder, and users will see {found[0][1:-1]}: write {{{found[1]}}}"

    def placeholders(self) -> list[str]:
        names = []
        for text in self._texts():
            for found in _BRACES.finditer(text):
                if found[0] in ("{", "}"):
                    raise BadRequest(
                        f"{text[found.start() :]!r:.40} is no placeholder: write a plain name, as in {{order}}, or"
                        " {{ and }} for braces"
                    )
                if found[1]:
                    names.append(found[1])
        return names

    def to_json(self) -> dict[str, Any]:
        return without_none(title=self.title, body=self.body, actions=self.actions or None)


@dataclass(frozen=True)
class Template:
    """The texts of one kind of notification, by language. Raises `BadRequest` if it is invalid.

    - ``default``: the language for users who have none of the others
    - ``vendor_ids``: by the name or kind of a provider, the id under which its vendor has approved this template
    """

    name: str
    default: str
    languages: Mapping[str, Translation]
    vendor_ids: Mapping[str, str] = field(default_factory=dict)

    def __post_init__(self) -> None:
        check_name(self.name, "a template's name")
        if self.default not in self.languages:
            raise BadRequest(f"the template {self.name} has no texts in {self.default}, which is its default language")
        if len(self.languages) > LANGUAGES_MAX:
            raise BadRequest(f"the template has {len(self.languages)} languages; at most {LANGUAGES_MAX} are allowed")
        if len(self.vendor_ids) > VENDOR_IDS_MAX:
            raise BadRequest(
                f"the template has {len(self.vendor_ids)} vendor ids; at most {VENDOR_IDS_MAX} are allowed"
            )
        for provider, id in self.vendor_ids.items():
            check_provider(provider)
            if not isinstance(id, str) or not _VENDOR_ID.fullmatch(id):
                raise BadRequest(f"a vendor's id is text of 1 to 128 ASCII characters without spaces, not {id!r:.99}")
        if (size := len(compact_json(self.to_json()))) > TEMPLATE_BYTES_MAX:
            raise BadRequest(f"the template has {size} bytes as JSON; at most {TEMPLATE_BYTES_MAX} are allowed")

    @classmethod
    def of(cls, name: str, languages: object, default: object = None, vendor_ids: object = None) -> Self:
        """A template from what a user typed. Without ``default``, that is the first of ``languages``."""
        if not isinstance(languages, Mapping) or not languages:
            example = {"en": {"title": "Order {order} is on its way"}}
            raise BadRequest(f"a template needs texts by language, like {example}, not {languages!r:.99}")
        if not isinstance(vendor_ids, Mapping | None):
            raise BadRequest(f"vendor_ids has an id for each provider, like {{'xiaomi': '7'}}, not {vendor_ids!r:.99}")
        texts = {check_language(tag): _translation(tag, translation) for tag, translation in languages.items()}
        if len(texts) < len(languages):
            raise BadRequest(f"two of these are the same language: {', '.join(languages):.200}")
        default = next(iter(texts)) if default is None else check_language(default)
        return cls(name, default, texts, dict(vendor_ids or {}))

    @cached_property
    def placeholders(self) -> tuple[str, ...]:
        """The names of the placeholders in the texts of all languages."""
        return tuple(dict.fromkeys(name for texts in self.languages.values() for name in texts.placeholders()))

    @cached_property
    def vendor_placeholders(self) -> tuple[tuple[str, ...], tuple[str, ...]]:
        """The placeholders of the title and those of the body, in the language in which Chinese vendors approve
        templates.
        """
        texts = self.languages[self.language_for(("zh-CN",))]
        title, body = (tuple(filter(None, _BRACES.findall(text))) for text in (texts.title, texts.body or ""))
        return title, body

    def language_for(self, wanted: tuple[str, ...]) -> str:
        """Its nearest language to the first of ``wanted`` that it has in any form, or else its default."""
        return best_language(wanted, tuple(self.languages)) or self.default

    def preview(self, args: Arguments | None = None, language: str | None = None) -> tuple[str, Notification]:
        """The language that a user with ``language`` gets, and the title and body in it. Raises `BadRequest`."""
        chosen = self.language_for(() if language is None else (check_language(language),))
        return chosen, self.render(Notification(template=self.name, args=args), chosen)

    def render(self, notification: Notification, language: str) -> Notification:
        """``notification`` with the texts of ``language`` in place of template and arguments. Raises `BadRequest`.

        It needs only the arguments of ``language``, so that a mistake in one translation fails no other.
        """
        args, texts = notification.args or {}, self.languages[language]
        for name in texts.placeholders():
            if name not in args:
                raise BadRequest(f"the template {self.name} needs the argument {name}")

        def filled(text: str) -> str:
            return _BRACES.sub(lambda found: str(args[found[1]]) if found[1] else found[0][0], text)

        title, body, actions = filled(texts.title), texts.body and filled(texts.body), notification.actions
        if actions and (titles := texts.actions):
            actions = [
                {**action, "title": filled(titles[action["id"]])} if action["id"] in titles else action
                for action in actions
            ]
        try:
            return replace(notification, title=title, body=body, actions=actions, template=None, args=None)
        except BadRequest as error:
            raise BadRequest(f"the template {self.name} in {language}: {error.message}") from None

    def flaws(self, notification: Notification) -> dict[str, str]:
        """For each language in which ``notification`` can't be rendered, the reason."""
        flaws = {}
        for language in self.languages:
            try:
                self.render(notification, language)
            except BadRequest as error:
                flaws[language] = error.message
        return flaws

    def to_json(self) -> dict[str, Any]:
        languages = {tag: texts.to_json() for tag, texts in self.languages.items()}
        return {"name": self.name, "default": self.default, "languages": languages, "vendor_ids": dict(self.vendor_ids)}

    def described(self) -> dict[str, Any]:
        """The template's JSON with the names of its arguments, as an operator is shown it."""
        return self.to_json() | {"arguments": list(self.placeholders)}

    @classmethod
    def from_json(cls, value: Mapping[str, Any]) -> Self:
        """Reads a row. Raises one of `rows.MALFORMED`."""
        languages = {
            tag: Translation(row["title"], row.get("body"), row.get("actions"))
            for tag, row in value["languages"].items()
        }
        return cls(value["name"], value["default"], languages, dict(value.get("vendor_ids", {})))


def _translation(tag: str, given: object) -> Translation:
    if isinstance(given, Translation):
        return given
    if not isinstance(given, Mapping) or not {"title"} <= given.keys() <= {"title", "body", "actions"}:
        raise BadRequest(f"the texts in {tag} are a title, and optionally body and actions, not {given!r:.99}")
    try:
        return Translation(**given)
    except BadRequest as error:
        raise BadRequest(f"in {tag}: {error.message}") from None


def template_in(setup: Mapping[str, Row], name: str) -> Template | None:
    """The template ``name`` among rows of the setup table."""
    return template_of(setup.get(template_key(name)))


def template_of(row: Row | None) -> Template | None:
    return None if row is None else _parsed(row.value)


@lru_cache(maxsize=128)
def _parsed(encoded: bytes) -> Template | None:
    """Parses a template's row, or returns None if it is malformed. It is cached, because checking all languages costs
    far more than filling in one.
    """
    try:
        return Template.from_json(parse_object(encoded))
    except MALFORMED:
        return None
