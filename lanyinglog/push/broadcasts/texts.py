"""The texts that a broadcast takes from templates, as they were when it began.

A template may be changed or removed later, so the broadcaster keeps them in a row for the broadcast's report. Nothing
is sent from that row.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any

from msgspec import Struct

from lanyinglog.errors import BadRequest
from lanyinglog.format.notifications import Notification, compact_json
from lanyinglog.format.tables import Row
from lanyinglog.push.names import template_key
from lanyinglog.push.notifications.templates import Template, template_in
from lanyinglog.push.rows import without_none

TEXTS_BYTES_MAX = 64 << 10
"""Of all variants together. Above this, each keeps only its first language."""

Languages = dict[str, dict[str, Any]]
"""``title``, and any ``body`` and ``actions``, by language. The template's default language is first."""


class BroadcastTexts(Struct):
    """The texts of each variant. A variant without a template has no languages."""

    variants: list[Languages]


def template_keys(variants: Sequence[Notification]) -> list[str]:
    """Returns the keys of the setup table's rows that `render_texts` needs."""
    return sorted({template_key(variant.template) for variant in variants if variant.template is not None})


def render_texts(variants: Sequence[Notification], setup: Mapping[str, Row]) -> BroadcastTexts:
    """Renders ``variants`` from the templates in ``setup``. A language that can't be rendered is left out."""
    rendered: list[Languages] = []
    for variant in variants:
        if variant.template is not None and (template := template_in(setup, variant.template)):
            rendered.append(_render(variant, template))
        else:
            rendered.append({})
    if len(compact_json(rendered)) > TEXTS_BYTES_MAX:
        rendered = [dict(list(languages.items())[:1]) for languages in rendered]
    return BroadcastTexts(rendered)


def _render(variant: Notification, template: Template) -> Languages:
    languages: Languages = {}
    for language in dict.fromkeys([template.default, *template.languages]):
        with suppress(BadRequest):
            shown = template.render(variant, language)
            languages[language] = without_none(title=shown.title, body=shown.body, actions=shown.actions)
    return languages
