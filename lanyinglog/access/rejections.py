"""Counts and logs rejected connections, and refusals for authentication, authorization, quota and overload.

Any client can cause them at will, so each kind has at most one line a minute, with the count since the previous line.
No error message contains a token, so none reaches the log.
"""

from __future__ import annotations

import structlog

from lanyinglog.access.quota import OverQuota
from lanyinglog.errors import BadToken, Busy, Forbidden, LanyingError
from lanyinglog.log_throttle import Example, LogSummary

GATHER_S = 1.0
"""How long rejected connections are collected before the first line, so that it shows a flood as one."""
_MESSAGE_CHARS_MAX = 300

log = structlog.get_logger()


class NoToken(BadToken):
    """The request needs a token, and the client has presented none."""

    advice = "send a token; lanyinglog token signs them"


class Expired(BadToken):
    """The token has expired."""


class Revoked(BadToken):
    """The token was revoked."""


class WrongPassword(BadToken):
    """An MQTT client's password is not that of its login, or there is no such login."""


class TooManyGuesses(Busy):
    """A password was not checked, because too many others for its name were wrong."""


class Overloaded(Busy):
    """A connection or request was refused unread, because it could not start in time."""

    def __init__(self) -> None:
        super().__init__("this server is overloaded, and has not begun the request")


REASONS: dict[type[LanyingError], str] = {
    Overloaded: "overloaded",
    NoToken: "no_token",
    Expired: "expired",
    Revoked: "revoked",
    WrongPassword: "wrong_password",
    TooManyGuesses: "too_many_guesses",
    BadToken: "bad_token",
    Forbidden: "forbidden",
    OverQuota: "over_quota",
}
"""An error counts under the first class that it is an instance of. Other errors are not counted."""


class Rejections:
    """``counts`` holds the number of rejected requests for each of `REASONS`."""

    def __init__(self) -> None:
        self.counts = dict.fromkeys(REASONS.values(), 0)
        self.summary = LogSummary(_log_requests)

    def note(self, error: LanyingError) -> None:
        """Counts an error that is being sent to a client, if it is one of `REASONS`."""
        reason = next((reason for kind, reason in REASONS.items() if isinstance(error, kind)), None)
        if reason is not None:
            self.counts[reason] += 1
            self.summary.note(reason, error.message[:_MESSAGE_CHARS_MAX])


def _log_requests(count: int, _most_frequent: Example, latest: Example) -> None:
    log.warning("requests_refused", number=count, reason=latest[0], last=latest[1])


def rejected_connections() -> LogSummary:
    """A summary of connections, each noted with its reason and its address."""
    return LogSummary(_log_connections, gather_s=GATHER_S)


def _log_connections(count: int, most_frequent: Example, _latest: Example) -> None:
    log.warning("client_refused", why=most_frequent[0], count=count, busiest=most_frequent[1])
