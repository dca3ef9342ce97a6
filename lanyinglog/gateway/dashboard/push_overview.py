"""Collects what the dashboard shows of providers and webhooks. It is cached, so 100 dashboards cost as much as one."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import asdict
from typing import Any

import trio

from lanyinglog.diagnostics.checks import Finding
from lanyinglog.errors import LanyingError, NoLeader
from lanyinglog.gateway.dashboard.panels import panel
from lanyinglog.gateway.routing.context import Context
from lanyinglog.session.internal_client import InternalClient

CACHE_S = 1.0
COLLECT_S_MAX = 4.0
_LEFT_OUT = ("answers", "url", "filters")
"""Whoever may watch the cluster sees this. A URL may hold a password, and a receiver's answer anything."""
_INSTEAD_OF_ANSWERS = "lanyinglog provider list shows its last answer"


class PushOverview:
    def __init__(self, client: InternalClient) -> None:
        self._client = client
        self._collecting = trio.Lock()
        self._cached: dict[str, Any] = {}
        self._findings: list[Finding] = []
        self._collected_at = float("-inf")

    async def newest(self) -> Mapping[str, Any]:
        """Returns the state of providers and webhooks, from a short-lived cache. Raises `NoLeader` if it can't be
        collected in time.
        """
        with trio.move_on_after(COLLECT_S_MAX):
            async with self._collecting:
                if trio.current_time() - self._collected_at >= CACHE_S:
                    self._cached = await self._collect()
                    self._collected_at = trio.current_time()
                return self._cached
        raise NoLeader(f"the leader has not reported the state of push within {COLLECT_S_MAX:g} s")

    async def findings(self) -> list[dict[str, Any]]:
        """The findings of `doctor` for webhooks, providers and the pushers' components, as JSON."""
        found: list[Finding] = []
        with panel("the state of push", found):
            try:
                await self.newest()
                found += self._findings
            except LanyingError as error:
                text = f"the state of push is unknown: {error.message}"
                found.append(Finding("pusher", None, False, text, error.advice))
        return [asdict(finding) for finding in found]

    async def _collect(self) -> dict[str, Any]:
        from lanyinglog.client.push.providers import read_kinds  # most nodes never need these
        from lanyinglog.client.push.status import read_status
        from lanyinglog.diagnostics.push_checks import check_reports, check_webhooks

        client = await self._client.get()
        statuses, webhooks = await read_status(client), await client.webhooks.list()
        without_answers = [status.with_errors_as(_INSTEAD_OF_ANSWERS) for status in statuses]
        self._findings = []
        with panel("the health checks of push", self._findings):
            self._findings += [*check_webhooks(webhooks), *check_reports(without_answers)]
        kinds = await read_kinds(client)
        providers = [status for status in statuses if status.kind == "provider"]
        return {
            "providers": [
                _shown(provider.as_dict()) | {"provider_kind": kinds.get(provider.name, provider.name)}
                for provider in providers
            ],
            "webhooks": [
                _shown(webhook.as_dict()) | {"needs_attention": webhook.needs_attention} for webhook in webhooks
            ],
        }


def new_push_overview(context: Context) -> PushOverview:
    """Creates the process's `PushOverview`. Pass this function to `Context.shared`."""
    return PushOverview(context.client)


def _shown(row: Mapping[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in row.items() if name not in _LEFT_OUT}
