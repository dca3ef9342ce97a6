"""The table of cases. Each varies one field of a `Shape`, by factors of ten and around the thresholds in the code."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace


@dataclass(frozen=True, slots=True)
class Shape:
    """Messages with a key and two headers, and how they are read."""

    topics: int = 500
    """Those that the readers' filters match. They take turns, so each run has another topic than the one before."""
    other_messages: int = 0
    """Messages that no filter matches, after each run that one does."""
    other_topics: int = 10
    filters: int = 1
    readers: int = 1
    """They read at the same time, each from a position of its own."""
    keys: int = 1_000
    purges: int = 0
    """Filters that were purged before, and match none of the messages."""
    size: int = 128
    run: int = 1
    """Consecutive messages of one topic."""
    page: int = 1_000
    """The messages that a request asks for."""
    users: int = 1
    """Each has a token, and they take turns."""


@dataclass(frozen=True, slots=True)
class Case:
    """``values`` are those of the field ``name``, and a quick run has only the ``quick`` ones.

    ``work`` says how much there is to do for a message at a value, in any unit. ``stated`` has the ways whose cliff is
    known, each with the reason that ``docs/load.md`` gives.
    """

    name: str
    values: Sequence[int]
    quick: Sequence[int]
    ways: Sequence[str]
    base: Shape = Shape()
    work: Callable[[int], float] = lambda _: 1
    stated: Mapping[str, str] = field(default_factory=dict)

    def shape(self, value: int) -> Shape:
        return replace(self.base, **{self.name: value})


_WRITES = ("send", "http-batch", "mqtt-publish")
_LIVE = ("live", "websocket-live", "mqtt-live", "mqtt-catch-up")
_PAGES = ("history", "http-page", "http-fetch")
_STORED = ("subscribe-all", "subscribe", "websocket", "history", "count", "http-page", "http-stream", "worker")
_ALL = (*_WRITES, *_LIVE, *_STORED, "keyed-worker", "http-fetch")
_USUAL = ("send", "live", "subscribe", "history", "worker")
_SPARSE = ("subscribe", "history", "count", "worker")
_TABLES = ("table-put", "table-get", "table-scan", "table-watch")

_CASES = (
    # A leaf of the index has 128 postings, and the caches of topics' names have 4,096 entries.
    Case("topics", (1, 10, 100, 1_000, 4_000, 5_000, 100_000), (1, 1_000, 5_000), _ALL),
    Case(
        "other_topics",
        (10, 1_000, 100_000),
        (10, 10_000),
        ("live", "subscribe", "history", "worker"),
        Shape(other_messages=1),
    ),
    Case(
        "other_messages",
        (0, 1, 10, 100),
        (0, 10),
        _SPARSE,
        stated=dict.fromkeys(_SPARSE, "fewer messages share an entry"),
    ),
    Case(
        "filters",
        (1, 8, 64),
        (1, 64),
        ("live", "subscribe", "history", "http-page", "worker"),
        Shape(640, other_messages=1),
    ),
    Case("readers", (1, 10, 200), (1, 100), ("subscribe-all", "subscribe")),
    Case(
        "keys",
        (10, 1_000, 100_000),
        (10, 10_000),
        ("keyed-worker", *_TABLES),
        stated={"table-put": "a put costs more among many keys"},
    ),
    # Runs of over 4 KiB are decoded in a thread for HTTP, and those of over 64 KiB for groups.
    Case(
        "size",
        (128, 4_000, 4_200, 65_000, 66_000, 900_000),
        (128, 4_200, 66_000),
        (*_USUAL, "http-page"),
        work=lambda size: 1 + size / 1_000,
    ),
    # Groups cache the runs that have 64 messages or more.
    Case(
        "run", (1, 10, 60, 70, 4_000), (1, 60, 4_000), ("subscribe", *_PAGES, "worker", "keyed-worker"), Shape(page=100)
    ),
    # A request counts as a hundred messages.
    Case(
        "page",
        (1_000, 100, 10),
        (1_000, 10),
        (*_PAGES, "worker"),
        work=lambda page: 1 + 100 / page,
        stated={"worker": "each acknowledgement needs a commit"},
    ),
    # A process remembers the last 4,096 tokens that it has verified.
    Case("users", (1, 100, 4_000, 5_000, 50_000), (1, 5_000), ("http-publish", "http-get")),
    # It comes last, because purges stay.
    Case("purges", (0, 10, 1_000, 10_000), (0, 1_000), _USUAL),
)
CASES = {case.name: case for case in _CASES}
