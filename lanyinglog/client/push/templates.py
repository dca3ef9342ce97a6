"""`Templates`, which is ``client.templates``: the texts of notifications, in several languages."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from lanyinglog.client.push.log_access import LogAccess
from lanyinglog.client.tables.paging import paged_get, paged_scan
from lanyinglog.client.tables.table import Table
from lanyinglog.client.warning_sink import warn
from lanyinglog.errors import BadRequest, Conflict
from lanyinglog.format.notifications import Notification, check_name, compact_json
from lanyinglog.format.tables import Row
from lanyinglog.push.names import SETUP_TABLE, TEMPLATE_PREFIX, template_key
from lanyinglog.push.notifications.languages import check_language
from lanyinglog.push.notifications.templates import Template, template_in, template_of
from lanyinglog.push.providers.overrides import overridden


class Templates:
    """Manages the texts of notifications, in several languages. See docs/rich-notifications.md. All methods raise
    `BadRequest` for an invalid argument.
    """

    def __init__(self, client: LogAccess) -> None:
        self._client = client

    @property
    def _setup(self) -> Table:
        return self._client.table(SETUP_TABLE)

    async def set(
        self,
        name: str,
        languages: Mapping[str, Mapping[str, Any]],
        *,
        default: str | None = None,
        vendor_ids: Mapping[str, str] | None = None,
    ) -> Template:
        """Creates or replaces a whole template, such as ``{"en": {"title": "Order {order} is on its way"}}``.

        - ``languages``: for each, a ``title``, and optionally a ``body``, and titles of ``actions`` by their ids
        - ``default``: the language for users who have none of the others. Without it, that is the first.
        - ``vendor_ids``: by the name or kind of a provider, the id under which its vendor has approved the template
        """
        template = Template.of(name, languages, default, vendor_ids)
        await self._setup._announce("template_set", name)
        await self._setup.put(template_key(name), compact_json(template.to_json()))
        return _warned(template)

    async def change(
        self,
        name: str,
        languages: Mapping[str, Mapping[str, Any] | None] | None = None,
        *,
        default: str | None = None,
        vendor_ids: Mapping[str, str | None] | None = None,
    ) -> Template:
        """Changes the given parts of a template. Unlike `set`, it keeps what is not given, even if others change it at
        the same time.

        None removes a language, a field of its texts, or a vendor's id.
        """
        if not isinstance(languages, Mapping | None):
            raise BadRequest(
                f"languages must map languages to texts, like {{'en': {{'title': 'Hi'}}}}, not {languages!r:.99}"
            )
        while True:
            row = await self._row(name)
            template = changed_template(name, template_of(row), languages, default, vendor_ids)
            await self._setup._announce("template_set", name)
            try:
                await self._setup.put(
                    template_key(name), compact_json(template.to_json()), if_seq=row.seq if row else 0
                )
            except Conflict:
                continue
            return _warned(template)

    async def get(self, name: str) -> Template | None:
        """The template ``name``, if there is one. `Template.preview` shows it with arguments."""
        return template_of(await self._row(name))

    async def list(self) -> Sequence[Template]:
        """All templates, by name."""
        rows = paged_scan(self._setup, TEMPLATE_PREFIX, linearizable=True)
        return [template async for row in rows if (template := template_of(row))]

    async def remove(self, name: str) -> bool:
        """Removes the template ``name``, and returns whether it existed. Notifications that have yet to wake devices
        fail; inboxes keep their texts.
        """
        if await self._row(name) is None:
            return False
        await self._setup._announce("template_remove", name)
        await self._setup.delete(template_key(name))
        return True

    async def _row(self, name: str) -> Row | None:
        return await self._setup.get(template_key(check_name(name, "a template's name")), linearizable=True)


def changed_template(
    name: str,
    template: Template | None,
    languages: Mapping[str, Mapping[str, Any] | None] | None,
    default: str | None,
    vendor_ids: Mapping[str, str | None] | None,
) -> Template:
    """Returns what `Templates.change` makes of ``template``. Raises `BadRequest`."""
    known = template.to_json() if template else {}
    changed = {check_language(tag): texts for tag, texts in (languages or {}).items()}
    merged = overridden(known, {"languages": changed, "vendor_ids": vendor_ids or {}})
    return Template.of(name, merged["languages"], default or known.get("default"), merged["vendor_ids"])


def _warned(template: Template) -> Template:
    for language, texts in template.languages.items():
        if warning := texts.warning():
            warn(f"{template.name} in {language}: {warning}")
    return template


async def check_renderable(client: LogAccess, notifications: Iterable[Notification]) -> None:
    """Raises `BadRequest` unless each of ``notifications`` that has a template can be rendered in all its languages."""
    named = [
        (notification.template, notification) for notification in notifications if notification.template is not None
    ]
    if named:
        setup = await paged_get(client.table(SETUP_TABLE), {template_key(name) for name, _ in named}, linearizable=True)
        for name, notification in named:
            if (template := template_in(setup, name)) is None:
                raise BadRequest(f"there is no template {name}")
            for language in template.languages:
                template.render(notification, language)
