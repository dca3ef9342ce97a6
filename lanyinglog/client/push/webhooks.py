"""`Webhooks`: adds, inspects and changes webhooks. They are rows and consumer groups (`push.webhooks`)."""

from __future__ import annotations

import builtins
import math
import secrets
import time
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import datetime
from typing import Any, Protocol

import anyio

from lanyinglog.client.consumer.cursor import parse_start
from lanyinglog.client.consumer.subscription import Subscription
from lanyinglog.client.consumer.worker import Jobs
from lanyinglog.client.push.log_access import LogAccess
from lanyinglog.client.push.status import read_status
from lanyinglog.client.requests.operations import in_each
from lanyinglog.client.tables.paging import paged_get, paged_scan
from lanyinglog.errors import (
    BadRequest,
    ConfigError,
    Forbidden,
    Rewound,
    Trimmed,
    Unavailable,
    UnknownGroup,
    UnknownLog,
)
from lanyinglog.format import tables
from lanyinglog.format.groups import backoff_ms
from lanyinglog.format.notifications import compact_json
from lanyinglog.format.routes import MAIN, Routes, in_words
from lanyinglog.format.tables import SECRETS_TABLE, Change
from lanyinglog.format.topics import refuse_mqtt_wildcards
from lanyinglog.push.drill import DRILL_KEY
from lanyinglog.push.http import json_object
from lanyinglog.push.names import EVENTS_TOPIC, SETUP_TABLE
from lanyinglog.push.status import STATUS_TABLE, PusherReport, report_prefix
from lanyinglog.push.webhooks.attempts import ATTEMPTS_TABLE, DeliveryAttempt, attempts_prefix, recent
from lanyinglog.push.webhooks.info import WebhookInfo, WebhookTest, combine_groups, describe_webhook
from lanyinglog.push.webhooks.settings import TIMEOUT_S, WebhookHeaders, check_headers, check_limit, origin_of
from lanyinglog.push.webhooks.webhook import (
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
    headers_key,
    keys_of,
    own_topic,
    paused_key,
    rotated_key,
    secrets_key,
    setting_key,
    webhook_event,
)
from lanyinglog.text.values import Duration, seconds
from lanyinglog.wire.requests import Origin

MARGIN_S = 5
"""What a test, or a frozen pusher's message, is waited for beyond the timeout of its request."""
REASON_CHARS_MAX = 300
OTHER_LOG_S = 3.0
"""How long a description waits for a log other than main."""


class GroupAccess(LogAccess, Protocol):
    @property
    def routes(self) -> Routes: ...
    def log(self, name: str) -> GroupAccess: ...
    async def set_group(self, group: str, *, ack_timeout: int | None, hold: bool | None) -> dict[str, Any]: ...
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
        hold: bool | None,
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
        hold: bool | None = None,
        backoff: Duration | Sequence[Duration] = BACKOFF_S,
        concurrency: int | None = None,
        rate: float | None = None,
        request_timeout: Duration | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> str:
        """Sends the messages that match ``filter`` to ``url``. Returns the secret, which is never shown again.

        - ``start``: the first message to send, as in `Client.subscribe`
        - ``hold``: whether retention keeps undelivered messages and dead letters, as it does by default
        - ``backoff``: the delays between attempts. After the last attempt, a message becomes a dead letter.
        - ``concurrency``, ``rate``, ``request_timeout``, ``headers``: see `set`

        The filters may span logs, including those that are created later. ``start`` then can't be a seq.
        """
        endpoint = Endpoint(check_name(name), check_url(url), time.time())
        filters = group_filters(name, filter)
        refuse_mqtt_wildcards(filters)
        settings = _settings(endpoint, headers, concurrency=concurrency, rate=rate, request_timeout=request_timeout)

        def worker(log: str, start: str | int | datetime) -> Jobs:
            return self._client.log(log).work(
                group_of(name),
                filters,
                mode="key_shared",
                start=start,
                credit=1,
                ack_timeout=_ack_timeout_s(request_timeout),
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
        await self._client.table(WEBHOOKS_TABLE)._announce("webhook_add", name)
        for log in logs:
            if existing[log] is not None:
                await self._remove_group(name, log)  # an earlier add or remove was interrupted
            try:
                async with worker(log, start if log in wanted else "new"):  # the first worker creates the group
                    pass
            except (Trimmed, Rewound):  # the groups in the other logs would hold back retention without a webhook
                for other in logs:
                    await self._remove_group(name, other)
                raise
        secret = WebhookSecrets(secrets.token_bytes(SECRET_BYTES))
        puts = [
            tables.put(WEBHOOKS_TABLE, name, endpoint.encode()),
            tables.put(SECRETS_TABLE, secrets_key(name), secret.encode()),
            *settings,
        ]
        await self._client.publish_batch([*await self._deletes(name), *puts, webhook_event("added", name)])
        return secret.text

    async def list(self) -> builtins.list[WebhookInfo]:
        """Describes all webhooks, by name."""
        endpoints = await self._endpoints()
        if not endpoints:
            return []
        groups = await self._with_other_logs((await self._client.ask("groups", after=GROUP_PREFIX))["rows"])
        statuses = {status.name: status for status in await read_status(self._client, "webhook")}
        return [
            describe_webhook(endpoint, groups.get(group_of(name)), statuses.get(name), time.time())
            for name, endpoint in endpoints.items()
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

        Raises `Unavailable` if no pusher reports within the webhook's timeout and 5 s more, and at once in a drill.
        """
        wait_s = (await self._known(name)).limits.timeout_s + MARGIN_S
        if await self._is_drill():
            error = Unavailable("this cluster was restored as a drill, so it calls no webhook, not even for a test")
            error.advice = f"to end the drill, and send all that waits, delete its row {DRILL_KEY} in {SETUP_TABLE}"
            raise error
        [ack] = await self._client.publish_batch([(TEST_TOPIC, compact_json({"webhook": name}))])
        with anyio.move_on_after(wait_s):
            async with self._client.subscribe(EVENTS_TOPIC, start=ack.seq) as events:
                async for message in events:
                    event = json_object(message.payload)
                    if event.get("type") == "webhook.tested" and event.get("test") == ack.seq:
                        return WebhookTest(event["ok"], event["answer"], event["seconds"], event["pusher"])
        error = Unavailable(f"no pusher has sent the test within {wait_s:g} s")
        error.advice = "start one with: lanyinglog pusher"
        raise error

    async def _is_drill(self) -> bool:
        with suppress(Forbidden):
            return await self._client.table(SETUP_TABLE).get(DRILL_KEY, linearizable=True) is not None
        return False

    async def set_url(self, name: str, url: str) -> None:
        """Changes the URL. The secret and the undelivered messages stay."""
        await self.set(name, url=check_url(url))

    async def set(
        self,
        name: str,
        *,
        url: str | None = None,
        concurrency: int | None = None,
        rate: float | None = None,
        request_timeout: Duration | None = None,
        headers: Mapping[str, str] | None = None,
        hold: bool | None = None,
    ) -> None:
        """Changes the settings that are not None. The secret and the undelivered messages stay.

        - ``concurrency``: the most requests under way, for all pushers together
        - ``rate``: the most requests a second, for all pushers together
        - ``request_timeout``: how long the receiver may take to answer
        - ``headers``: replaces the webhook's own headers, which are never shown again
        - ``hold``: see `add`

        0 restores a default. Messages that wait for a retry are tried at once after a change that may cure them: of the
        URL, the timeout or the headers.
        """
        old = await self._known(name)
        new = old if url is None else replace(old, url=check_url(url))
        changes = _settings(new, headers, concurrency=concurrency, rate=rate, request_timeout=request_timeout)
        if url is not None:
            changes.append(tables.put(WEBHOOKS_TABLE, name, new.encode()))
        if not changes and hold is None:
            raise BadRequest("nothing to change: give a URL, a concurrency, a rate, a request timeout, headers or hold")
        if old.headers and headers is None and origin_of(new.url) != origin_of(old.url):
            raise BadRequest(f"the headers of {name} are only for its present host: give them again, or remove them")
        await self._client.table(WEBHOOKS_TABLE)._announce("webhook_set", name)
        ack_timeout = None
        if request_timeout is not None:
            ack_timeout = _ack_timeout_s(request_timeout)
        if ack_timeout is not None or hold is not None:
            for log in await self._logs(name):
                with suppress(UnknownGroup):  # a pusher will copy that of main
                    await self._client.log(log).set_group(group_of(name), ack_timeout=ack_timeout, hold=hold)
        await self._client.publish_batch([*changes, _retried(new), webhook_event("changed", name)])
        if new.url != old.url or headers is not None or request_timeout is not None:
            with suppress(Unavailable):  # the change is made, and they keep their schedule
                await self._retry_groups(name)

    async def retry(self, name: str) -> int:
        """Tries the waiting messages now, whatever their backoff or ``Retry-After`` says. Each uses an attempt.

        Returns how many were waiting for a retry. Dead letters stay.
        """
        endpoint = await self._known(name)
        if endpoint.paused is not None:
            raise BadRequest(f"the webhook {name} is paused: resume it first")
        # The groups count only those in their backoff. While the receiver is down, a pusher holds the others back.
        retrying = (await self.info(name)).retrying
        await self._client.publish_batch([_retried(endpoint), webhook_event("retried", name)])
        return max(retrying, await self._retry_groups(name))

    async def _retry_groups(self, name: str) -> int:
        async def retry_in(log: str) -> int:
            with suppress(UnknownGroup, UnknownLog):
                return int((await self._client.log(log).ask("group_retry", group=group_of(name)))["retried"])
            return 0

        return sum(await in_each(await self._logs(name), retry_in))

    async def attempts(
        self, name: str, seq: int | None = None, *, log: str | None = None
    ) -> builtins.list[DeliveryAttempt]:
        """The recent attempts, newest first: of all messages, or of those with this ``seq`` or in this ``log``.

        An attempt is listed within a few seconds. docs/limits.md says how many are kept.
        """
        if seq is not None and (type(seq) is not int or seq < 1):
            raise BadRequest(f"seq must be that of a message, not {seq!r:.99}")
        await self._known(name)
        rows = paged_scan(self._client.table(ATTEMPTS_TABLE), attempts_prefix(name), linearizable=False)
        found = recent([attempt async for row in rows if (attempt := DeliveryAttempt.decode(row.value))])
        async for row in paged_scan(
            self._client.table(STATUS_TABLE), report_prefix("webhook", name), linearizable=False
        ):
            found += report.attempts if (report := PusherReport.decode(row.value)) else ()
        wanted = [attempt for attempt in found if seq in (None, attempt.seq) and log in (None, attempt.log)]
        return sorted(wanted, key=lambda attempt: attempt.time, reverse=True)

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
        """Replaces the webhook's secret, and returns the new one. For ``overlap`` seconds, requests are signed with the
        old one too.
        """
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
        await self._client.table(WEBHOOKS_TABLE)._announce("webhook_rotate", name)
        await self._client.publish_batch([*changes, webhook_event("rotated", name)])
        return new.text

    async def remove(self, name: str) -> None:
        """Deletes the webhook with its secret and its group. Messages that it has not delivered are never sent."""
        await self._known(name)
        await self._client.table(WEBHOOKS_TABLE)._announce("webhook_remove", name)
        for log in reversed(
            await self._logs(name)
        ):  # first, and main last, so that an interrupted call can be repeated
            await self._remove_group(name, log)
        await self._client.publish_batch([*await self._deletes(name), webhook_event("removed", name)])

    async def _endpoints(self) -> dict[str, Endpoint]:
        return endpoints_in([row async for row in paged_scan(self._client.table(WEBHOOKS_TABLE), linearizable=True)])

    async def _known(self, name: str) -> Endpoint:
        endpoint = await read_endpoint(self._client, check_name(name))
        if endpoint is None:
            others = ", ".join([*await self._endpoints()][:9]) or "none"
            raise UnknownWebhook(f"there is no webhook {name}; known webhooks: {others}")
        return endpoint

    async def _logs(self, name: str) -> Sequence[str]:
        """The logs in which the webhook may have a group, main first."""
        group = await self._group(name, MAIN)
        return self._client.routes.logs_of([">"] if group is None else group["filters"])

    async def _group(self, name: str, log: str) -> dict[str, Any] | None:
        with suppress(UnknownGroup):
            return await self._client.log(log).ask("group_info", group=group_of(name))
        return None

    async def _remove_group(self, name: str, log: str) -> None:
        with suppress(UnknownGroup, UnknownLog):
            await self._client.log(log).ask("group_remove", group=group_of(name))

    async def _deletes(self, name: str) -> builtins.list[Change]:
        reports = await self._client.table(STATUS_TABLE).page(report_prefix("webhook", name), linearizable=False)
        attempts = [
            row.key
            async for row in paged_scan(self._client.table(ATTEMPTS_TABLE), attempts_prefix(name), linearizable=False)
        ]
        return [
            *(tables.delete(ATTEMPTS_TABLE, key) for key in attempts),
            *(tables.delete(STATUS_TABLE, row.key) for row in reports.rows),
            *(tables.delete(SECRETS_TABLE, key) for key in (secrets_key(name), headers_key(name))),
            *(tables.delete(WEBHOOKS_TABLE, key) for key in keys_of(name)),
        ]


def _settings(endpoint: Endpoint, headers: Mapping[str, str] | None, **limits: object) -> list[Change]:
    """The changes that store the settings that are not None. Raises `BadRequest`."""
    name, changes = endpoint.name, []
    values = {setting: check_limit(setting, value) for setting, value in limits.items() if value is not None}
    if headers is not None:
        own = WebhookHeaders(origin_of(endpoint.url), check_headers(headers))
        values["headers"] = len(own.values)
        changes.append(tables.put(SECRETS_TABLE, headers_key(name), own.encode()))
    for setting, value in values.items():
        changes.append(tables.put(WEBHOOKS_TABLE, setting_key(name, setting), endpoint.encode_setting(value)))
    return changes


def _retried(endpoint: Endpoint) -> Change:
    return tables.put(WEBHOOKS_TABLE, setting_key(endpoint.name, "retried"), endpoint.encode_setting(time.time()))


def _ack_timeout_s(request_timeout: Duration | None) -> int:
    """Returns the ack timeout of a webhook's group: its request timeout and a margin.

    That is how long a frozen pusher holds up the keys whose requests it has begun. By then their receiver is done.
    """
    return math.ceil(check_limit("request_timeout", request_timeout or TIMEOUT_S)) + MARGIN_S


async def read_endpoint(client: LogAccess, name: str) -> Endpoint | None:
    rows = await paged_get(client.table(WEBHOOKS_TABLE), keys_of(name), linearizable=True)
    return endpoints_in(rows.values()).get(name)


async def read_secrets(client: LogAccess, name: str) -> WebhookSecrets | None:
    """Returns the secrets of the webhook ``name``, if it has any. Call it after `read_endpoint`. A client's reads never
    go back in time, so this one is as new.
    """
    return WebhookSecrets.decode(await client.table(SECRETS_TABLE).get(secrets_key(name), linearizable=False))


async def read_headers(client: LogAccess, endpoint: Endpoint) -> Mapping[str, str]:
    """The webhook's own headers. Raises `ConfigError` if they can't be sent to its URL."""
    if not endpoint.headers:
        return {}
    row = await client.table(SECRETS_TABLE).get(headers_key(endpoint.name), linearizable=False)
    headers = None if row is None else WebhookHeaders.decode(row.value)
    if headers is None or headers.origin != origin_of(endpoint.url):
        raise ConfigError("its headers are missing, or were set for another host: set them again")
    return headers.values
