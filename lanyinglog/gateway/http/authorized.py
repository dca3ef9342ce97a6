"""Runs a request's handler for as long as its user has the rights: until the token ends, or a room is left."""

from __future__ import annotations

from dataclasses import replace

import trio

from lanyinglog.access.rights import Rights
from lanyinglog.access.room_guard import RoomGuard, with_newest_rooms
from lanyinglog.errors import Busy, Forbidden, LanyingError
from lanyinglog.gateway.http import overload
from lanyinglog.gateway.http.request import Request, Route
from lanyinglog.gateway.http.responses import Response
from lanyinglog.gateway.http.route_rules import Rule
from lanyinglog.gateway.reads import sse
from lanyinglog.session.authorize import caller_of
from lanyinglog.weak import without_frames
from lanyinglog.wire.audit import CALLER


async def while_authorized(request: Request, route: Route) -> Response | None:
    """The response of the route's handler. ``request`` has the rights of its token, which get their rooms here."""
    return await _AuthorizedRequest(request, route).respond()


class _AuthorizedRequest:
    def __init__(self, request: Request, route: Route) -> None:
        self._request, self._route = request, route
        self._authenticator = request.context.server.authenticator
        self._reason: LanyingError | None = None  # why the rights have cancelled the request
        self._watch = 0

    async def respond(self) -> Response | None:
        request, authenticator = self._request, self._authenticator
        request.rights = authenticator.with_rooms(request.rights, self._rooms_changed)
        rooms = request.rights.rooms
        self._watch = authenticator.watch(request.rights, self._rights_changed)
        try:
            with request.scope:
                if self._route.method == "GET" and self._route.rule is not Rule.MONITOR:
                    await request.context.client.writes.wait(request.context.reader)
                return await with_newest_rooms(rooms, self._attempt)
        finally:
            authenticator.unwatch(self._watch)
            if rooms is not None:
                rooms.memberships.close(rooms, self._rooms_changed)
            request.hold(0)
            request.guards, request.kept_body = (), None
        if self._reason is None:
            raise overload.cancellation(request)
        await sse.end_stream(request, self._reason)
        raise request.ended or Busy(self._reason.message)  # a 401 would make applications sign their users out

    async def _attempt(self) -> Response | None:
        """A handler checks the rights before it has any effect, so it may run again after `Forbidden`."""
        request = self._request
        request.guards = ()
        outer = CALLER.set(caller_of(request.rights, None, request.client_info.address))
        try:
            if not self._route.is_by_device(request):
                self._route.rule.check(request.rights)
            return await self._route.handler(request)
        except Forbidden as error:
            if request.has_begun_response:  # so it can only be ended
                self._forbid(error)
                await trio.lowlevel.checkpoint_if_cancelled()
            raise
        finally:
            CALLER.reset(outer)

    def _rooms_changed(self) -> None:
        for guard in self._request.guards:
            if guard.refusal is not None:
                self._request.context.nursery.start_soon(self._confirm, guard)

    async def _confirm(self, guard: RoomGuard) -> None:
        try:
            await guard.confirm(0)
        except LanyingError as error:
            if guard in self._request.guards:
                self._forbid(error)

    def _forbid(self, error: LanyingError) -> None:
        self._request.ended = error
        self._cancel(error)

    def _cancel(self, reason: LanyingError) -> None:
        self._reason = self._reason or reason
        self._request.scope.cancel()

    def _rights_changed(self, reason: LanyingError) -> None:
        request = self._request
        # A cancelled publish would have an unknown outcome (P7), so it continues with the remaining rights.
        if self._route.method == "GET" or self._route.is_cancellable:
            self._cancel(reason)
        try:
            request.rights = replace(self._authenticator.admit(request.token), rooms=request.rights.rooms)
            self._watch = self._authenticator.watch(request.rights, self._rights_changed)
        except LanyingError as error:
            request.rights, request.ended = Rights(user=request.rights.user), without_frames(error)
