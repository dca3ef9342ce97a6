"""Makes one provider's requests: logs in, sends, renews expired credentials, and contains the errors of plug-ins."""

from __future__ import annotations

import itertools
import math
from collections.abc import Callable, Sequence
from dataclasses import replace

import structlog
import trio

from lanyinglog.push.addresses import ForwardProxy, parse_url
from lanyinglog.push.http import HttpRequest, HttpResponse, retry_after_s
from lanyinglog.push.names import ProviderQueue
from lanyinglog.push.providers.base import Provider, PushContent, Recipient, SendResult, Verdict
from lanyinglog.push.sending.pacing import SilentOrigins
from lanyinglog.push.sending.shortening import shorter_versions
from lanyinglog.push.status import SHORTENED
from lanyinglog.pusher.http.failures import HttpFailure, HttpTimeout
from lanyinglog.pusher.http.pool import HttpPool

TRACEBACK_S = 60.0
"""The least time between two logged exceptions of a provider."""
KEPT_S = 1_800.0
"""Vendors' names rotate among addresses that all stay in use, and Apple treats frequent reconnects as an attack."""
_NOT_JUDGED = frozenset((*range(300, 400), 407, 408, 421, 425))
"""These statuses are about the way to the provider, and say nothing against the notification or the device."""

log = structlog.get_logger()
_numbers = itertools.count()


class ProviderCaller:
    """Makes one provider's requests, with its logins and renewals. Tasks may share it. ``now`` gives Unix time.

    It shares no connection with another caller, because Apple binds each to the key of its first request.
    """

    def __init__(
        self, name: str, provider: Provider, http: HttpPool, now: Callable[[], float], proxy: str | None = None
    ) -> None:
        self.name, self.provider = name, provider
        self._http, self._now = http, now
        self._proxy = None if proxy is None else ForwardProxy.parse(proxy)
        self._lanes = f"{name}#{next(_numbers)}."
        self._silent = SilentOrigins()
        self._login_ended: trio.Event | None = None  # while a login is under way
        self._login_failure: SendResult | None = None
        self._renewals = 0
        self._logged_at = -math.inf

    async def send(
        self, content: PushContent, devices: Sequence[Recipient], lane: str = ProviderQueue.URGENT
    ) -> Sequence[SendResult]:
        """Sends ``content`` to ``devices``, and returns one result for each, none of which is `Verdict.RENEW`. It
        raises no `Exception`.

        Each ``lane`` has its own connections.
        """
        try:
            return await self._send_splitting(content, devices, lane)
        except Exception as error:
            if trio.current_time() - self._logged_at >= TRACEBACK_S:
                self._logged_at = trio.current_time()
                log.error("push_task_failed", task=f"provider {self.name}", why=type(error).__name__, exc_info=error)
            reason = f"the provider raised {type(error).__name__}: see the pusher's log"
            return [SendResult(Verdict.FAIL, reason, suspect=True)] * len(devices)

    def close(self) -> None:
        """Closes its connections, after the requests in flight."""
        self._http.close_lanes(self._lanes)

    async def _send_splitting(
        self, content: PushContent, devices: Sequence[Recipient], lane: str
    ) -> Sequence[SendResult]:
        results = await self._send_shortening(content, devices, lane)
        if not (half := len(devices) // 2) or not all(result.split for result in results):
            return results
        first = await self._send_splitting(content, devices[:half], lane)
        return [*first, *await self._send_splitting(content, devices[half:], lane)]

    async def _send_shortening(
        self, content: PushContent, devices: Sequence[Recipient], lane: str
    ) -> Sequence[SendResult]:
        results, versions = await self._send_renewing(content, devices, lane), shorter_versions(content)
        while all(result.too_large for result in results) and (shorter := next(versions, None)):
            results = await self._send_renewing(shorter, devices, lane)
            results = [
                replace(result, reason=SHORTENED) if result.verdict is Verdict.SENT else result for result in results
            ]
        return results

    async def _send_renewing(
        self, content: PushContent, devices: Sequence[Recipient], lane: str
    ) -> Sequence[SendResult]:
        renewals = self._renewals
        results = await self._send(content, devices, lane)
        if all(result.verdict is not Verdict.RENEW for result in results):
            return results
        if renewals == self._renewals:  # all requests in flight learn of it, and only the first must renew
            self._renewals += 1
            self.provider.renew(self._now())
        refused = [device for device, result in zip(devices, results, strict=True) if result.verdict is Verdict.RENEW]
        again = iter(await self._send(content, refused, lane))
        results = [next(again) if result.verdict is Verdict.RENEW else result for result in results]
        return [
            SendResult(Verdict.HALT, result.reason) if result.verdict is Verdict.RENEW else result for result in results
        ]

    async def _send(self, content: PushContent, devices: Sequence[Recipient], lane: str) -> Sequence[SendResult]:
        request = await self._log_in() or self.provider.request(content, devices, self._now())
        if isinstance(request, SendResult):
            return [request] * len(devices)
        origin = parse_url(request.url).origin
        if not self._silent.admits(origin, trio.current_time()):
            return [SendResult(Verdict.RETRY, f"{origin.authority} does not answer")] * len(devices)
        try:
            response = await self._request(request, lane)
        except HttpFailure as failure:
            if isinstance(failure, HttpTimeout):
                self._silent.timed_out(origin)
            return [SendResult(Verdict.RETRY, str(failure))] * len(devices)
        self._silent.answered(origin)
        results = self.provider.outcome(response, devices, self._now())
        if len(results) != len(devices):
            raise ValueError(f"outcome returned {len(results)} results for {len(devices)} devices")
        if response.status in _NOT_JUDGED:
            retry = SendResult(Verdict.RETRY, f"HTTP {response.status}", retry_after_s(response, self._now()) or 0.0)
            return [retry if result.verdict is Verdict.FAIL else result for result in results]
        return results

    async def _request(self, request: HttpRequest, lane: str) -> HttpResponse:
        return await self._http.request(request, lane=self._lanes + lane, proxy=self._proxy, kept_s=KEPT_S)

    async def _log_in(self) -> SendResult | None:
        """Logs in if the provider asks for it, and returns the result of a failure, or else None. Tasks that come
        meanwhile share the outcome.
        """
        if self._login_ended is not None:
            await self._login_ended.wait()
            return self._login_failure
        if (request := self.provider.login_request(self._now())) is None:
            return None
        ended = self._login_ended = trio.Event()
        self._login_failure = SendResult(Verdict.RETRY, "the login was interrupted")
        try:
            self._login_failure = await self._ask_for_login(request)
        finally:
            self._login_ended = None
            ended.set()
        return self._login_failure

    async def _ask_for_login(self, request: HttpRequest) -> SendResult | None:
        try:
            response = await self._request(request, "login")
        except HttpFailure as failure:
            return SendResult(Verdict.RETRY, f"cannot log in: {failure}")
        return self.provider.login_outcome(response, self._now())
