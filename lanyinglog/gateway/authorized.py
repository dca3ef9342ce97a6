"""Runs a request's handler for as long as its user has the rights: until the token ends, or a room is left."""

from __future__ import annotations

from dataclasses import replace

import trio

from lanyinglog.access.memberships import UserRooms
from lanyinglog.access.rejections import NoToken
from lanyinglog.access.rights import Rights
from lanyinglog.access.room_guard import RoomGuard, with_newest_rooms
from lanyinglog.errors import Busy, Forbidden, LanyingError
from lanyinglog.gateway.http.responses import Response
from lanyinglog.gateway.reads import sse
from lanyinglog.gateway.reads.freshness import MIN_SEQ, having_min_seq
from lanyinglog.gateway.routing import overload
from lanyinglog.gateway.routing.request import Request
from lanyinglog.gateway.routing.route import Route
from lanyinglog.gateway.routing.route_rules import Rule
from lanyinglog.session.authorize import caller_of
from lanyinglog.weak import without_frames
from lanyinglog.wire.audit import CALLER


async def while_authorized(request: Request, route: Route) -> Response | None:
    """Runs the route's handler for as long as the user has the rights for it, and returns its response.

    ``request`` comes with the rights of its token. The user's rooms are added to them here.
    """
    return await _AuthorizedRequest(request, route).respond()


class _AuthorizedRequest:
    """One request, with the callbacks that end it when the user's rights or rooms change."""

    def __init__(self, request: Request, route: Route) -> None:
        self._request = request
        self._route = route
        self._authenticator = request.context.server.authenticator
        self._reason: LanyingError | None = None  # why the rights have cancelled the request
        self._rooms: UserRooms | None = None

    async def respond(self) -> Response | None:
        request = self._request
        authenticator = self._authenticator
        self._use(request.rights)
        try:
            with request.scope:
                if self._route.method == "GET" and self._route.rule is not Rule.MONITOR:
                    await request.context.own_writes.wait_to_read(request.context.reader)
                return await self._attempt_with_newest_rights()
        finally:
            authenticator.unwatch(self._request.rights_watch)
            if self._rooms is not None:
                self._rooms.memberships.close(self._rooms, self._rooms_changed)
            request.hold(0)
            request.guards = ()
            request.kept_body = None
        # The handler was cancelled: by the user's rights if there is a reason, and otherwise by a stop or an overload.
        if self._reason is None:
            raise overload.cancellation(request)
        await sse.end_stream(request, self._reason)
        raise request.ended or Busy(self._reason.message)  # a 401 would make applications sign their users out

    async def _attempt_with_newest_rights(self) -> Response | None:
        """Runs the handler, and repeats a forbidden request once if its key has just been given other rights."""
        request = self._request
        refused_rights = request.rights
        try:
            return await with_newest_rooms(request.rights.rooms, self._attempt)
        except (Forbidden, NoToken):
            if refused_rights.credential is None or request.ended is not None or not request.can_repeat:
                raise
            await self._admit_again()
            if request.rights == refused_rights:
                raise
        return await with_newest_rooms(request.rights.rooms, self._attempt)

    async def _admit_again(self) -> None:
        """Authenticates the request again, once this process has the newest keys."""
        request = self._request
        authenticator = self._authenticator
        # The watch ends first. Otherwise the change of keys that is awaited here would cancel the request.
        authenticator.unwatch(self._request.rights_watch)
        await authenticator.newest_keys.catch_up()
        self._use(authenticator.admit(request.token))

    def _use(self, rights: Rights) -> None:
        """Gives the request ``rights`` with the user's rooms, and watches both."""
        self._request.rights = self._authenticator.with_rooms(rights, self._rooms_changed)
        self._rooms = self._rooms or self._request.rights.rooms
        self._request.rights_watch = self._authenticator.watch(self._request.rights, self._rights_changed)

    async def _attempt(self) -> Response | None:
        """Checks the route's rule, and runs its handler once.

        A handler checks the rights before it has any effect, so it may run again after `Forbidden`.
        """
        request = self._request
        request.guards = ()
        outer = CALLER.set(caller_of(request.rights, None, request.client_info.address))
        try:
            if not self._route.is_by_device(request):
                self._route.rule.check(request.rights)
            if request.values.get(MIN_SEQ.name) and MIN_SEQ in self._route.parameters:
                async with having_min_seq(request):
                    return await self._route.handler(request)
            return await self._route.handler(request)
        except Forbidden as error:
            if request.has_begun_response:  # the status has been sent, so the response can only be ended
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
        """Ends the request if the refusal of ``guard`` is confirmed, and the request still uses that guard."""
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
        """Gives the request the rights that its token has now, or none, and cancels it if it is a read or may be
        cancelled. It is the callback of `Authenticator.watch`.
        """
        request = self._request
        # A cancelled publish would have an unknown outcome (P7), so it continues with the remaining rights.
        if self._route.method == "GET" or self._route.is_cancellable:
            self._cancel(reason)
        try:
            request.rights = replace(self._authenticator.admit(request.token), rooms=request.rights.rooms)
            self._request.rights_watch = self._authenticator.watch(request.rights, self._rights_changed)
        except LanyingError as error:
            request.rights = Rights(user=request.rights.user)
            request.ended = without_frames(error)
