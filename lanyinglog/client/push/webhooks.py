"""`Webhooks`: adds, inspects and changes webhooks. They are rows and consumer groups (`push.webhooks`)."""

from __future__ import annotations

import builtins
import secrets
import time
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import datetime
from typing import Any, Protocol

import anyio

from lanyinglog.client.consumer.cursor import parse_start
from lanyinglog.client.consumer.subscription import Subscription
from lanyinglog.client.consumer.worker import Jobs
from lanyinglog.client.operations import in_each
from lanyinglog.client.push.log_access import LogAccess
from lanyinglog.client.push.status import read_status
from lanyinglog.errors import BadRequest, Unavailable, UnknownGroup, UnknownLog
from lanyinglog.format import tables
from lanyinglog.format.groups import backoff_ms
from lanyinglog.format.notifications import compact_json
from lanyinglog.format.routes import MAIN, Routes, in_words
from lanyinglog.format.tables import SECRETS_TABLE, Change
from lanyinglog.format.values import Duration, seconds
from lanyinglog.push.http import json_object
from lanyinglog.push.names import EVENTS_TOPIC
from lanyinglog.push.status import STATUS_TABLE, report_prefix
from lanyinglog.push.webhook_info import WebhookInfo, WebhookTest, combine_groups, describe_webhook
from lanyinglog.push.webhook_request import TIMEOUT_S
from lanyinglog.push.webhooks import (
    BACKOFF_S,
    GROUP_PREFIX,
    OVERLAP_S,
    OVERLAP_S_MAX,
    SECRET_BYTES,
    TEST_TOPIC,
    WEBHOOKS_MAX,
    WEBHOOKS_TABLE,
    Endpoint,
    UnknownWebhook,
    WebhookSecrets,
    check_name,
    check_url,
    endpoints_in,
    group_filters,
    group_of,
    own_topic,
    paused_key,
    rotated_key,
    secrets_key,
    webhook_event,
)
from lanyinglog.wire.requests import Origin

TEST_S = TIMEOUT_S + 5
ACK_TIMEOUT_S = int(TIMEOUT_S) + 5
"""How long a frozen pusher holds up the keys whose requests it has begun. By then their receiver is done with them."""
REASON_CHARS_MAX = 300
OTHER_LOG_S = 3.0
"""How long a description waits for a log other than main."""


class GroupAccess(LogAccess, Protocol):
    @property
    def routes(self) -> Routes: ...
    def log(self, name: str) -> GroupAccess: ...
    async def ask(self, /, verb: str, **arguments: Any) -> dict[str, Any]: ...
    def subscribe(self, filter: str, *, start: int) -> Subscription: ...
    def work(
        self,
        group: str,
        filter: Sequence[str],
        *,
        mode: str,
        start: str | int | datetime,
        credit: int,
        ack_timeout: int,
        max_deliver: int,
        backoff: Duration | Sequence[Duration],
        hold: bool,
    ) -> Jobs: ...


class Webhooks:
    """A cluster's webhooks (docs/webhooks.md). This is `Client.webhooks`, and needs full rights.

    Calls raise `BadRequest` for an invalid argument or an unknown name. A running pusher follows each change at once.
    """

    def __init__(self, client: GroupAccess) -> None:
        self._any_log = client

    @property
    def _client(self) -> GroupAccess:
        return self._any_log.log(MAIN)

    async def add(
        self,
        name: str,
        url: str,
        filter: str | Sequence[str],
        *,
        start: str | int | datetime = "new",
        hold: bool = False,
        backoff: Duration | Sequence[Duration] = BACKOFF_S,
    ) -> str:
        """Sends the messages that match ``filter`` to ``url``. Returns the secret, which is never shown again.

        - ``start``: the first message to send, as in `Client.subscribe`
        - ``hold``: whether retention keeps the messages that are not delivered yet
        - ``backoff``: the delays between attempts. After the last attempt, a message becomes a dead letter.

        The filters may span logs, also those that are created later. ``start`` then can't be a seq.
        """
        endpoint = Endpoint(check_name(name), check_url(url), time.time())
        filters = group_filters(name, filter)

        def worker(log: str, start: str | int | datetime) -> Jobs:
            return self._client.log(log).work(
                group_of(name),
                filters,
                mode="key_shared",
                start=start,
                credit=1,
                ack_timeout=ACK_TIMEOUT_S,
                max_deliver=len(backoff_ms(backoff)) + 1,
                backoff=backoff,
                hold=hold,
            )

        worker(MAIN, start)  # checks the arguments
        known = await self._endpoints()
        if name in known:
            raise BadRequest(f"the webhook {name} exists already: to get a new secret, rotate it")
        if len(known) >= WEBHOOKS_MAX:
            raise BadRequest(f"there are {WEBHOOKS_MAX} webhooks already, which is the limit: remove one")
        existing = {MAIN: await self._group(name, MAIN)}  # its new connection also brings the routes up to date
        logs, wanted = self._client.routes.logs_of(filters), self._client.routes.logs_of(filters[:-1])
        is_seq = parse_start(start)[0].origin is Origin.SEQ
        if is_seq and len(wanted) > 1:
            spans = f"each log counts its own seqs, and the filters span the logs {in_words(wanted)}"
            raise BadRequest(f"{spans}: start at first, new or a time")
        existing |= {log: await self._group(name, log) for log in logs if log != MAIN}
        if any(row is not None and own_topic(name) not in row["filters"] for row in existing.values()):
            raise BadRequest(f"a consumer group is named {group_of(name)}: choose another name for the webhook")
        for log in logs:
            if existing[log] is not None:
                await self._remove_group(name, log)  # an earlier add or remove was interrupted
            async with worker(log, start if log in wanted else "new"):  # the first worker creates the group
                pass
        secret = WebhookSecrets(secrets.token_bytes(SECRET_BYTES))
        puts = [
            tables.put(WEBHOOKS_TABLE, name, endpoint.encode()),
            tables.put(SECRETS_TABLE, secrets_key(name), secret.encode()),
        ]
        await self._client.publish_batch([*await self._deletes(name), *puts, webhook_event("added", name)])
        return secret.text

    async def list(self) -> builtins.list[WebhookInfo]:
        """Describes all webhooks, by name."""
        endpoints = await self._endpoints()
        if not endpoints:
            return []
        groups = await self._with_other_logs((await self._client.ask("groups", after=GROUP_PREFIX))["rows"])
        statuses = {one.name: one for one in await read_status(self._client, "webhook")}
        return [
            describe_webhook(one, groups.get(group_of(name)), statuses.get(name), time.time())
            for name, one in endpoints.items()
        ]

    async def info(self, name: str) -> WebhookInfo:
        """Describes one webhook: why it waits, its backlog, its success rate and delay, and its last answers."""
        endpoint, statuses = await self._known(name), await read_status(self._client, "webhook", name)
        groups = await self._with_other_logs(filter(None, [await self._group(name, MAIN)]))
        return describe_webhook(endpoint, groups.get(group_of(name)), next(iter(statuses), None), time.time())

    async def _with_other_logs(self, rows: Iterable[dict[str, Any]]) -> dict[str, dict[str, Any]]:
        """The ``rows`` of groups in main by name, each combined with those of its webhook in other logs."""
        in_main = {row["group"]: row for row in rows if row["group"].startswith(GROUP_PREFIX)}
        logs_of = {group: self._client.routes.logs_of(row["filters"]) for group, row in in_main.items()}
        others = sorted({log for logs in logs_of.values() for log in logs} - {MAIN})
        found = dict(zip(others, await in_each(others, self._groups_in), strict=True))
        return {
            group: combine_groups(row, {log: found[log] for log in logs_of[group] if log != MAIN})
            for group, row in in_main.items()
        }

    async def _groups_in(self, log: str) -> dict[str, dict[str, Any]] | None:
        with anyio.move_on_after(OTHER_LOG_S), suppress(Unavailable, UnknownLog):
            return {
                row["group"]: row for row in (await self._client.log(log).ask("groups", after=GROUP_PREFIX))["rows"]
            }
        return None

    async def test(self, name: str) -> WebhookTest:
        """Has a pusher send one signed request at once, even if the webhook is paused. It is not retried.

        Raises `Unavailable` if no pusher reports within 20 s.
        """
        await self._known(name)
        [ack] = await self._client.publish_batch([(TEST_TOPIC, compact_json({"webhook": name}))])
        with anyio.move_on_after(TEST_S):
            async with self._client.subscribe(EVENTS_TOPIC, start=ack.seq) as events:
                async for message in events:
                    event = json_object(message.payload)
                    if event.get("type") == "webhook.tested" and event.get("test") == ack.seq:
                        return WebhookTest(event["ok"], event["answer"], event["seconds"], event["pusher"])
        error = Unavailable(f"no pusher has sent the test within {TEST_S:g} s")
        error.advice = "start one with: lanyinglog pusher"
        raise error

    async def set_url(self, name: str, url: str) -> None:
        """Changes the URL. The secret and the undelivered messages stay."""
        endpoint = replace(await self._known(name), url=check_url(url))
        change = tables.put(WEBHOOKS_TABLE, name, endpoint.encode())
        await self._client.publish_batch([change, webhook_event("changed", name)])

    async def pause(self, name: str, reason: str = "somebody asked for it") -> None:
        """Stops sending, once the requests under way have ended. Messages wait in the log."""
        if not isinstance(reason, str) or len(reason) > REASON_CHARS_MAX:
            raise BadRequest(f"a reason is text of up to {REASON_CHARS_MAX} characters, not {reason!r:.99}")
        await self._known(name)
        await self._client.ask("group_pause", group=group_of(name), paused=True)
        change = tables.put(WEBHOOKS_TABLE, paused_key(name), compact_json({"reason": reason}))
        await self._client.publish_batch([change, webhook_event("paused", name, reason=reason)])

    async def resume(self, name: str) -> None:
        """Continues a paused webhook where it stopped."""
        await self._known(name)
        await self._client.ask("group_pause", group=group_of(name), paused=False)
        change = tables.delete(WEBHOOKS_TABLE, paused_key(name))
        await self._client.publish_batch([change, webhook_event("resumed", name)])

    async def rotate(self, name: str, *, overlap: Duration = OVERLAP_S) -> str:
        """Returns a new secret. For ``overlap`` seconds, requests are signed with the old one too."""
        overlap_s = seconds(overlap)
        if isinstance(overlap_s, bool) or not isinstance(overlap_s, int | float) or not 0 <= overlap_s <= OVERLAP_S_MAX:
            raise BadRequest(f"overlap must be 0 to {OVERLAP_S_MAX} seconds (30 days), not {overlap!r:.99}")
        await self._known(name)
        key, now = secrets.token_bytes(SECRET_BYTES), time.time()
        old = await read_secrets(self._client, name)
        new = WebhookSecrets(key) if old is None else old.rotated(key, now, overlap_s)
        changes = [
            tables.put(SECRETS_TABLE, secrets_key(name), new.encode()),
            tables.put(WEBHOOKS_TABLE, rotated_key(name), compact_json({"time": now})),
        ]
        await self._client.publish_batch([*changes, webhook_event("rotated", name)])
        return new.text

    async def remove(self, name: str) -> None:
        """Deletes the webhook with its secret and its group. Messages that it has not delivered are never sent."""
        await self._known(name)
        group = await self._group(name, MAIN)
        logs = self._client.routes.logs_of([">"] if group is None else group["filters"])
        for log in reversed(logs):  # first, and main last, so that an interrupted call can be repeated
            await self._remove_group(name, log)
        await self._client.publish_batch([*await self._deletes(name), webhook_event("removed", name)])

    async def _endpoints(self) -> dict[str, Endpoint]:
        return endpoints_in([row async for row in self._client.table(WEBHOOKS_TABLE).scan(linearizable=True)])

    async def _known(self, name: str) -> Endpoint:
        endpoint = await read_endpoint(self._client, check_name(name))
        if endpoint is None:
            others = ", ".join([*await self._endpoints()][:9]) or "none"
            raise UnknownWebhook(f"there is no webhook {name}; known webhooks: {others}")
        return endpoint

    async def _group(self, name: str, log: str) -> dict[str, Any] | None:
        with suppress(UnknownGroup):
            return await self._client.log(log).ask("group_info", group=group_of(name))
        return None

    async def _remove_group(self, name: str, log: str) -> None:
        with suppress(UnknownGroup, UnknownLog):
            await self._client.log(log).ask("group_remove", group=group_of(name))

    async def _deletes(self, name: str) -> builtins.list[Change]:
        reports = await self._client.table(STATUS_TABLE).page(report_prefix("webhook", name))
        return [
            *(tables.delete(STATUS_TABLE, row.key) for row in reports.rows),
            tables.delete(SECRETS_TABLE, secrets_key(name)),
            *(tables.delete(WEBHOOKS_TABLE, key) for key in (name, paused_key(name), rotated_key(name))),
        ]


async def read_endpoint(client: LogAccess, name: str) -> Endpoint | None:
    rows = await client.table(WEBHOOKS_TABLE).get_many([name, paused_key(name)], linearizable=True)
    return endpoints_in(rows.values()).get(name)


async def read_secrets(client: LogAccess, name: str) -> WebhookSecrets | None:
    """Call it after `read_endpoint`. A client's reads never go back in time, so this one is as new."""
    return WebhookSecrets.decode(await client.table(SECRETS_TABLE).get(secrets_key(name)))
