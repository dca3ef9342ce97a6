"""What a subscription asks for, and the `Cursor` that follows from it in each log. No I/O."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import datetime

from lanyinglog.client.consumer.cursor import Cursor, check_filters, parse_before, parse_start, parse_until
from lanyinglog.errors import BadRequest
from lanyinglog.format.lineage import Lineage
from lanyinglog.format.positions import names_logs, parse_positions
from lanyinglog.format.routes import MAIN, Routes, in_words
from lanyinglog.format.topics import refuse_mqtt_wildcards
from lanyinglog.wire.requests import Origin, Start

StartAt = str | int | datetime | Mapping[str, int]
_ONE = Start(Origin.SEQ, 1)


class Selection:
    """The arguments of `Client.subscribe`. With ``log``, it reads only that log. Raises `BadRequest` or `BadTopic`."""

    def __init__(
        self,
        filters: str | Sequence[str],
        start: StartAt,
        start_timestamp: int | None = None,
        until: str | int | datetime | None = None,
        log: str | None = None,
        *,
        skip_expired: bool = False,
    ) -> None:
        self._skip_expired = skip_expired
        self.log = log
        self._start, self._positions = _parse(start, start_timestamp)
        self._has_positions = bool(self._positions)
        self._before = parse_before(until)
        self._filters = check_filters(filters)
        refuse_mqtt_wildcards(self._filters)
        self.until = parse_until(until)
        self.until_last = until == "last" or self._before is not None
        self.is_bounded = until is not None
        self.starts_at_new = self._start.origin is Origin.NEW
        self.is_fixed = self._start.origin in (Origin.FIRST, Origin.SEQ) and not self.until_last
        """Whether start and end are the same whenever a log is asked."""
        if log is not None and self._positions and log not in self._positions:
            raise BadRequest(f"{start!r:.99} has no position in the log {log}, such as {log}:16@3f2a91c0")

    def logs(self, routes: Routes) -> tuple[str, ...]:
        """Returns the logs that the subscription reads. Raises `WrongLog` if the one log that it is bound to can have
        nothing for its filters.
        """
        if self.log is not None and self.log in routes.names:
            routes.check_reader(self.log, self._filters)
        return routes.logs_of(self._filters) if self.log is None else (self.log,)

    def unknown_logs(self, routes: Routes) -> list[str]:
        """The logs that the start names, but ``routes`` don't."""
        return [log for log in self._positions if log not in routes.names and self.log is None]

    def first_cursors(self, logs: Sequence[str]) -> list[Cursor]:
        """Returns the cursors with which the subscription opens, one for each of ``logs``. Raises `BadRequest` if one
        seq would have to count in several.
        """
        is_seq = self._start.origin is Origin.SEQ and not self._has_positions
        if len(logs) > 1 and (is_seq or self.until is not None):
            name, others = ("start", f"a position such as {_example(logs)}") if is_seq else ("until", "'last'")
            raise BadRequest(
                f"each log counts its own seqs, and {', '.join(self._filters):.99} spans the logs {in_words(logs)}:"
                f" as {name}, give {others} or a time, or narrow the filter"
            )
        return [self._cursor(log, *self._positions.get(log, (self._start, ()))) for log in logs]

    def later_cursor(self, log: str) -> Cursor:
        """The cursor of a log that has got topics since the subscription opened. It misses none of their messages.

        In ``main`` the older messages have other topics, and retention may have removed them.
        """
        if log == MAIN:
            return self._cursor(log, Start(Origin.FIRST), ())
        if self._start.origin in (Origin.TIME, Origin.FIRST):
            return self._cursor(log, self._start, ())
        return self._cursor(log, _ONE, ())

    def _cursor(self, log: str, start: Start, lineage: Lineage) -> Cursor:
        if log == MAIN and self._has_positions and log not in self._positions:
            start = Start(Origin.FIRST)  # the log that had these topics was removed
        return Cursor(
            self._filters,
            start,
            until=self.until,
            before=self._before,
            lineage=lineage,
            log=log,
            skip_expired=self._skip_expired,
        )


def _parse(start: StartAt, start_timestamp: int | None) -> tuple[Start, dict[str, tuple[Start, Lineage]]]:
    """The start in any log that ``start`` does not name, and in each that it does."""
    if isinstance(start, Mapping):
        if not start or not all(isinstance(log, str) and type(seq) is int for log, seq in start.items()):
            raise BadRequest(f"start must map logs to seqs, like {{'main': 16, 'quotes': 7}}, not {start!r:.99}")
        start = ",".join(f"{log}:{seq}" for log, seq in start.items())
        if not names_logs(start):
            raise BadRequest(f"start must map the names of logs to seqs, not {start!r:.99}")
    if start_timestamp is None and isinstance(start, str) and ("@" in start or names_logs(start)):
        positions = parse_positions(start).items()
        return _ONE, {log: (Start(Origin.SEQ, seq), lineage) for log, (seq, lineage) in positions}
    return parse_start(start, start_timestamp)[0], {}


def _example(logs: Sequence[str]) -> str:
    return ",".join(f"{log}:{seq}" for log, seq in zip(logs, (16, 7), strict=False))
