"""Routes: which log stores which topics. A pure value that nodes, edges and clients share.

Each log other than ``main`` has filters, and ``main`` has every topic that none of them matches. Part ``i`` of a log
in several parts is a log of its own, named ``NAME.i``. A topic's part is the CRC32C of its token (UTF-8) at the
filter's first ``*``, modulo the number of parts.

Invariants

1. Filters of different logs never overlap, except that the parts of one log have the same filters. Nor do the filters
   of a log in parts overlap each other.
2. A filter's first token is literal and does not begin with ``$``. So ``$`` topics are in ``main``, except that each
   log has the dead letters of its own groups, and the deletions of its own messages.
3. A log's filters and parts never change. A log that is removed and created again has another id.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, fields
from typing import Any

import google_crc32c

from lanyinglog.errors import BadRequest, ProtocolError, WrongLog
from lanyinglog.format.topics import check_filter, covers, subject_of

MAIN = "main"
LOGS_MAX = 32
"""Logs of a cluster, ``main`` and each part included. Each is a process on each of its nodes."""
ROUTE_FILTERS_MAX = 16
DEAD_PREFIX = "$dead."
_NAME = re.compile(r"[a-z][a-z0-9-]{0,31}")
_NAME_OR_PART = re.compile(_NAME.pattern + r"(\.(0|[1-9][0-9]?))?")


@dataclass(frozen=True, slots=True)
class LogRoute:
    """One log other than ``main``: its topics, and where it runs. The fields are the keys of the operation ``logs``.

    ``id`` is random, in hex. ``since`` is the `Routes.version` that added the log. Its processes listen at the client
    and peer ports of their ``nodes`` plus ``port_offset``. Clients without the right to watch are told neither.
    """

    name: str
    id: str
    filters: tuple[str, ...]
    part: int = 0
    parts: int = 1
    since: int = 0
    nodes: tuple[str, ...] = ()
    port_offset: int = 0

    @property
    def base_name(self) -> str:
        """The name without the number of the part."""
        return self.name.partition(".")[0]

    def as_dict(self) -> dict[str, Any]:
        return asdict(self) | {"filters": list(self.filters), "nodes": list(self.nodes)}

    @classmethod
    def of(cls, row: Mapping[str, Any]) -> LogRoute:
        """Builds a route from the fields that `as_dict` gives. Other keys are ignored. Raises `ProtocolError`."""
        try:
            values = {field.name: row[field.name] for field in fields(cls) if field.name in row}
            route = cls(**values | {"filters": tuple(row["filters"]), "nodes": tuple(row.get("nodes", ()))})
            check_route_filters(route.filters, route.parts)
            numbers = (route.part, route.parts, route.since, route.port_offset)
            if (
                _NAME_OR_PART.fullmatch(route.name)
                and all(type(number) is int and number >= 0 for number in numbers)
                and all(type(text) is str for text in (route.id, *route.nodes))
                and route.part < route.parts <= LOGS_MAX
            ):
                return route
        except (BadRequest, KeyError, TypeError) as error:
            raise ProtocolError(f"malformed route: {error}") from error
        raise ProtocolError(f"malformed route of the log {route.name!r:.99}")


class Routes:
    """The routes of a cluster, oldest first. Immutable, so a change shows as another object.

    It is false if ``main`` is the only log. ``version`` rises with each change, and is 0 before the first.
    """

    def __init__(self, routes: Iterable[LogRoute] = (), version: int = 0) -> None:
        self.version = version
        self._by_name = {route.name: route for route in routes}
        self.names = (MAIN, *self._by_name)
        """All logs, ``main`` first."""
        parts: dict[str, dict[int, str]] = {}
        for route in self:
            parts.setdefault(route.filters[0], {})[route.part] = route.name
        self._by_token: dict[str, list[tuple[list[str], tuple[str, ...]]]] = {}  # filters, with their logs by part
        for route in self:
            found = parts[route.filters[0]]
            if sorted(found) != list(range(route.parts)):
                raise ProtocolError(f"the routes lack a part of the log {route.base_name}")
            for tokens in (pattern.split(".") for pattern in route.filters if route.part == 0):
                self._by_token.setdefault(tokens[0], []).append((tokens, tuple(found[part] for part in sorted(found))))

    @classmethod
    def of(cls, answer: Mapping[str, Any]) -> Routes:
        """The routes in an answer to the operation ``logs``, or from `as_dict`. Raises `ProtocolError`."""
        rows, version = answer.get("logs"), answer.get("version")
        if type(rows) is not list or len(rows) >= LOGS_MAX or type(version) is not int:
            raise ProtocolError("malformed list of logs")
        return cls(map(LogRoute.of, rows), version)

    def as_dict(self) -> dict[str, Any]:
        return {"version": self.version, "logs": [route.as_dict() for route in self]}

    def __iter__(self) -> Iterator[LogRoute]:
        return iter(self._by_name.values())

    def __len__(self) -> int:
        return len(self._by_name)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Routes) and (self.version, self._by_name) == (other.version, other._by_name)

    def __hash__(self) -> int:
        return hash(self.version)

    def __repr__(self) -> str:
        return f"Routes({list(self)!r}, {self.version})"

    def get(self, name: str) -> LogRoute | None:
        """The route of the log ``name``. None for ``main``, and for a log that does not exist."""
        return self._by_name.get(name)

    def named(self, name: str) -> tuple[LogRoute, ...]:
        """The route of the log ``name``, or the routes of all its parts."""
        return tuple(route for route in self if name in (route.name, route.base_name))

    # ----------------------------------------------------------------------------------------------------------- topics
    def log_of(self, topic: str) -> str:
        """The log that stores ``topic``. For dead letters, which are in their group's log, it returns ``main``."""
        topic = subject_of(topic)
        candidates = self._by_token.get(topic.partition(".")[0])
        if candidates is None:
            return MAIN
        tokens = topic.split(".")
        for pattern, logs in candidates:
            if _overlap(pattern, tokens):
                return logs[0] if len(logs) == 1 else logs[part_of(tokens[pattern.index("*")], len(logs))]
        return MAIN

    def log_of_batch(self, topics: Iterable[str]) -> str:
        """The one log of all ``topics``. Raises `BadRequest` with both names if they are in two."""
        first, log = "", MAIN
        for topic in topics:
            if not first:
                first, log = topic, self.log_of(topic)
            elif (other := self.log_of(topic)) != log:
                raise BadRequest(
                    f"a batch is atomic only within one log, but {subject_of(first)!r} is in the log {log} and"
                    f" {subject_of(topic)!r} in the log {other}: publish them separately"
                )
        return log

    def refusal(self, log: str, topics: Iterable[str]) -> WrongLog | None:
        """The error with which ``log`` refuses a batch of ``topics``, or None if they are all its own."""
        for topic in topics:
            if (right := self.log_of(topic)) != log and not subject_of(topic).startswith(DEAD_PREFIX):
                return WrongLog(f"the topic {topic!r} is in the log {right}, not in {log}", hint=right)
        return None

    # ---------------------------------------------------------------------------------------------------------- filters
    def logs_of(self, filters: Iterable[str]) -> tuple[str, ...]:
        """The logs that can have a topic which matches one of the valid ``filters``, in the order of `names`."""
        if not self._by_name:
            return self.names
        found: set[str] = set()
        for pattern in map(subject_of, filters):
            found.update(self.names if pattern.startswith(DEAD_PREFIX) else self._logs_of(pattern.split(".")))
        return tuple(name for name in self.names if name in found)

    def _logs_of(self, asked: list[str]) -> Iterator[str]:
        is_open = asked[0] in ("*", ">")
        lists = self._by_token.values() if is_open else [self._by_token.get(asked[0], [])]
        met = [(pattern, logs) for candidates in lists for pattern, logs in candidates if _overlap(pattern, asked)]
        for pattern, logs in met:
            at = pattern.index("*") if len(logs) > 1 else len(asked)
            is_fixed = at < len(asked) and asked[at] not in ("*", ">")
            yield from [logs[part_of(asked[at], len(logs))]] if is_fixed else logs
        if not _is_covered(asked, [pattern for pattern, _ in met]):
            yield MAIN

    def check_rule(self, log: str, topics: str) -> None:
        """Raises `BadRequest` if a retention rule for ``topics`` could expire nothing in ``log``, or in its parts."""
        if topics == ">":
            return
        owners = {name.partition(".")[0] for name in self.logs_of([topics])}
        if log.partition(".")[0] not in owners:
            raise BadRequest(f"the topics {topics} belong to the log {in_words(sorted(owners))}: set their rule there")

    def log_of_group(self, group: str, filters: Sequence[str]) -> str:
        """The one log of a consumer group with ``filters``. Raises `AmbiguousLog` with the names if they span logs.

        Filters for dead letters fit any log, and alone they mean ``main``.
        """
        logs = self.logs_of(pattern for pattern in filters if not subject_of(pattern).startswith(DEAD_PREFIX))
        if len(logs) > 1:
            raise AmbiguousLog(
                f"a group reads one log, but the filters of {group!r} ({', '.join(filters)}) span the logs"
                f" {in_words(logs)}: use a group in each, and name its log or narrow its filters"
            )
        return logs[0] if logs else MAIN

    def check_reader(self, log: str, filters: Sequence[str]) -> None:
        """Raises `WrongLog` if ``log`` can have nothing for ``filters``."""
        logs = self.logs_of(filters)
        if logs and log not in logs:
            raise WrongLog(f"{', '.join(filters):.999} is in the log {in_words(logs)}, not in {log}", hint=logs[0])


NO_ROUTES = Routes()


class AmbiguousLog(BadRequest):
    """Several logs fit a group. The command line and HTTP replace the advice with their own way to name a log."""

    advice = "to choose one log, use client.log(NAME)"

    def __str__(self) -> str:
        return f"{self.message}; {self.advice}"


def in_words(logs: Iterable[str]) -> str:
    """Joins the names of ``logs`` for a message, as in ``main, quotes and inbox.0``."""
    *others, last = logs
    return f"{', '.join(others)} and {last}" if others else last


def part_of(token: str, parts: int) -> int:
    return int(google_crc32c.value(token.encode(errors="replace")) % parts)


def overlap(first: str, second: str) -> bool:
    """Whether a topic exists that matches both filters. It does not know that wildcards skip reserved topics."""
    return _overlap(first.split("."), second.split("."))


def _overlap(first: Sequence[str], second: Sequence[str]) -> bool:
    for left, right in zip(first, second, strict=False):
        if left == ">" or right == ">":
            return True
        if left != right and left != "*" and right != "*":
            return False
    return len(first) == len(second)


def _is_covered(asked: list[str], patterns: Sequence[list[str]]) -> bool:
    """Whether each topic of ``asked`` matches one of ``patterns``. Only a final ``>`` can need more than one of them:
    ``a.>`` is ``a.*`` and ``a.*.>`` together.
    """

    def by_one(tokens: list[str]) -> bool:
        return any(covers(".".join(pattern), ".".join(tokens)) for pattern in patterns)

    while not by_one(asked):
        if asked[-1] != ">" or not by_one([*asked[:-1], "*"]):
            return False
        asked = [*asked[:-1], "*", ">"]
    return True


def check_log_name(name: str) -> str:
    """Returns ``name`` if a new log may have it. Raises `BadRequest` otherwise."""
    if name == MAIN:
        raise BadRequest("every cluster has the log main already: choose another name")
    if not _NAME.fullmatch(name):
        raise BadRequest(f"a log's name must be a letter and up to 31 more of a-z, 0-9 and -, not {name!r:.99}")
    return name


def check_route_filters(filters: Sequence[str], parts: int) -> None:
    """Raises `BadRequest` unless a log in ``parts`` parts may have ``filters``."""
    if not 1 <= len(filters) <= ROUTE_FILTERS_MAX:
        raise BadRequest(f"a log needs 1 to {ROUTE_FILTERS_MAX} filters, not {len(filters)}")
    for index, pattern in enumerate(filters):
        if check_filter(pattern)[0] == "$":
            raise BadRequest(f"{pattern!r} can't have a log: topics that begin with $ stay in main")
        if pattern[0] in "*>":
            raise BadRequest(f"a log's filter must begin with a name, as in 'quotes.>', but {pattern!r} does not")
        if parts > 1 and "*" not in pattern.split("."):
            raise BadRequest(f"the token at a filter's first * chooses the part, but {pattern!r} has no *")
        for other in filters[:index] if parts > 1 else ():
            if overlap(pattern, other):
                raise BadRequest(f"{other!r} and {pattern!r} overlap, so a topic could belong to two parts")
