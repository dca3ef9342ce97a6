"""Sends a test notification straight to a provider, without the log and without retries, for ``provider test``."""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from dataclasses import replace
from itertools import chain

import trio

from lanyinglog.errors import BadRequest, ConfigError
from lanyinglog.format.notifications import notification_id
from lanyinglog.push.addresses import AddressPolicy
from lanyinglog.push.notifications.templates import Template
from lanyinglog.push.providers.base import Provider, PushContent, Recipient, SendResult
from lanyinglog.pusher.http.pool import open_pool
from lanyinglog.pusher.provider_caller import ProviderCaller
from lanyinglog.pusher.settings import PusherSettings

TTL_S = 300


def trial_content(
    name: str, kind: str, vendor: Mapping[str, str], template: Template | None, args: Mapping[str, str]
) -> PushContent:
    """Builds the content of a test notification: a fixed text, or ``template`` in its default language. Raises
    `BadRequest` if that lacks an argument.
    """
    id, body = notification_id(time.time_ns()), f"The provider {name} works."
    content = PushContent(id, "Test from lanyinglog", time.time() + TTL_S, body, vendor=vendor)
    if template is None:
        return content
    _, shown = template.preview(args)
    content = replace(content, title=shown.title, body=shown.body or "")
    if (template_id := template.vendor_ids.get(name, template.vendor_ids.get(kind))) is None:
        return content
    for argument in chain(*template.vendor_placeholders):  # the vendor's language need not be the default
        if argument not in args:
            raise BadRequest(f"the template {template.name} needs the argument {argument}")
    in_title, in_body = ({name: args[name] for name in used} for used in template.vendor_placeholders)
    return replace(content, template_id=template_id, template_args=args, title_args=in_title, body_args=in_body)


def send_trial(
    settings: PusherSettings,
    name: str,
    provider: Provider,
    devices: Sequence[Recipient],
    content: PushContent,
    proxy: str | None = None,
) -> list[SendResult]:
    """Sends ``content`` straight to each of ``devices``, and returns their results. It connects only where the pusher
    with ``settings`` may.
    """
    if provider.needs_template and content.template_id is None:
        raise ConfigError(
            f"{name} sends only its vendor's templates: give --template, with one that has its --vendor-id"
        )

    async def send() -> list[SendResult]:
        async with open_pool(AddressPolicy.of(settings.allow_networks), ca_file=settings.ca_file) as http:
            caller = ProviderCaller(name, provider, http, time.time, proxy)
            return [(await caller.send(content, [device]))[0] for device in devices]

    return trio.run(send)
