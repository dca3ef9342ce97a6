"""Who may call a route. Each route names one `Rule`, which is checked before its handler runs."""

from __future__ import annotations

from enum import Enum, auto
from typing import assert_never

from lanyinglog.access.rights import Rights
from lanyinglog.wire.operations import Right


class Rule(Enum):
    """Who may call a route. Rights may end during a request, so a handler that reads a body checks them again
    afterwards.
    """

    PUBLIC = auto()
    """No token is read: files, probes, and WebSockets, whose first frame has the token."""
    ADMITTED = auto()
    """Any caller that is admitted. The response has only what it may see."""
    BY_NAME = auto()
    """The handler checks the right to the topic, table, group, user or operation that the request names."""
    WRITER = auto()
    """Like `BY_NAME`, for callers that may write anything at all. No other can use up memory with a body."""
    WATCH = auto()
    MONITOR = auto()
    """Like `WATCH`, and answered even while this process lacks writes that it has acknowledged."""
    ADMIN = auto()
    OPERATOR = auto()
    """An administrator, or a caller without a token on a node with ``web_open``."""
    CAMPAIGNS = auto()
    CAMPAIGNS_OR_WATCH = auto()
    CAMPAIGNS_WATCH_OR_PUSH = auto()
    PUSH = auto()
    PUSH_OR_DEVICE = auto()
    """A device's secret may replace the token. The request has no rights then, and its handler verifies the secret."""

    def check(self, rights: Rights) -> None:
        """Raises `Forbidden` or `NoToken` unless a caller with ``rights`` may call a route that has this rule."""
        match self:
            case Rule.BY_NAME | Rule.ADMITTED | Rule.PUBLIC:
                pass
            case Rule.WRITER:
                rights.check(Right.PUBLISH)
            case Rule.WATCH | Rule.MONITOR:
                rights.check(Right.WATCH)
            case Rule.ADMIN | Rule.OPERATOR:
                if not (self is Rule.OPERATOR and rights.everywhere):
                    rights.check(Right.ADMIN)
            case Rule.CAMPAIGNS | Rule.CAMPAIGNS_OR_WATCH | Rule.CAMPAIGNS_WATCH_OR_PUSH:
                if not (self is Rule.CAMPAIGNS_WATCH_OR_PUSH and rights.push):
                    rights.check_campaigns(or_watch=self is not Rule.CAMPAIGNS)
            case Rule.PUSH | Rule.PUSH_OR_DEVICE:
                rights.push_user()
            case _:
                assert_never(self)
