"""The inbox: a row for each user and notification, or one for a whole audience, and each user's index.

A row is put once and deleted once. What changes, such as whether the user has read it, is in the index.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from enum import IntFlag
from typing import Any, NamedTuple, Self
from urllib.parse import unquote

import msgspec

from lanyinglog.errors import BadRequest
from lanyinglog.format.notifications import Notification, check_id, check_ids, created_at, user_key
from lanyinglog.format.tables import Row
from lanyinglog.format.topics import topic_token
from lanyinglog.push.names import INBOX_TABLE
from lanyinglog.push.notifications.languages import best_language
from lanyinglog.push.notifications.templates import Template
from lanyinglog.push.rows import MALFORMED, NotificationId, Seconds, decode_row, parse_row
from lanyinglog.push.timers import TimerKey, due_at, set_timer
from lanyinglog.push.transaction import Changes, deletion

INBOX_MAX = 100
INBOX_AGE_S_MAX = 30 * 86_400
MARKS_MAX = 2 * INBOX_MAX
"""For a user's own notifications, and as many broadcasts."""
TIMERS_MAX = INBOX_MAX
AUDIENCE_PREFIX = "@"
_TRANSLATED = ("title", "body", "actions")
_SHOWN = ("title", "body", "url", "data", "category", "collapse", "image", "actions", "providers")


class Mark(IntFlag):
    """What a user's apps have reported of a notification."""

    DELIVERED = 1
    READ = 2
    OPENED = 4


REPORTS = {
    "confirmed": Mark.DELIVERED | Mark.READ,
    "delivered": Mark.DELIVERED,
    "opened": Mark.DELIVERED | Mark.READ | Mark.OPENED,
}
"""What an app may report, and the marks that it sets."""


@dataclass(frozen=True, slots=True)
class InboxEntry:
    """A notification in an inbox. ``read`` means confirmed or opened. A broadcast has its ``audience``.

    One row serves a whole audience, so a broadcast from a template has its texts in all ``languages``.
    """

    id: str
    notification: Notification
    read: bool = False
    audience: str | None = None
    languages: Mapping[str, Any] | None = field(default=None, repr=False, compare=False)

    @property
    def created_at(self) -> float:
        return created_at(self.id)

    def in_language(self, wanted: tuple[str, ...]) -> Self:
        """The entry with its texts in the language that best suits a user who has the languages ``wanted``."""
        with suppress(*MALFORMED):
            if self.languages and (language := best_language(wanted, tuple(self.languages))):
                texts = {name: self.languages[language].get(name) for name in _TRANSLATED}
                return replace(self, notification=replace(self.notification, **texts), languages=None)
        return self

    def to_json(self) -> dict[str, Any]:
        """The fields of the entry that every client and app gets, for JSON."""
        shown = {name: value for name, value in self.notification.to_json().items() if name in _SHOWN}
        broadcast = self.audience is not None
        return {"id": self.id, **shown, "created": self.created_at, "read": self.read, "broadcast": broadcast}


def entry_of(row: Row) -> InboxEntry | None:
    """The unread entry in a row of the inbox table. None for a delete, or a malformed row."""
    owner, _, id = row.key.partition(".")
    audience = unquote(owner[1:]) if owner.startswith(AUDIENCE_PREFIX) else None

    def parsed(value: Mapping[str, Any]) -> InboxEntry:
        return InboxEntry(check_id(id), Notification.from_json(value), False, audience, value.get("languages"))

    return parse_row(row, parsed)


def inbox_prefix(user: str) -> str:
    """The prefix of the keys of a user's own rows in the inbox table. The id follows it."""
    return f"{user_key(user)}."


def audience_inbox_key(audience: str, id: str) -> str:
    return f"{AUDIENCE_PREFIX}{topic_token(audience)}.{id}"


def put_for_audience(
    changes: Changes, audience: str, id: str, notification: Notification, template: Template | None = None
) -> None:
    """Puts a broadcast into the inbox of every member of ``audience``, until it expires.

    One that is silent, or can be rendered in no language, goes into no inbox. The limiter's receipts say why.
    """
    value = notification.to_json() if notification.template is None else _in_all_languages(notification, template)
    if value is not None and not notification.silent:
        key = audience_inbox_key(audience, id)
        changes.put(INBOX_TABLE, key, value)
        set_timer(changes, created_at(id) + INBOX_AGE_S_MAX, deletion(INBOX_TABLE, key))


def _in_all_languages(notification: Notification, template: Template | None) -> dict[str, Any] | None:
    """The notification in the default language, and the texts of each language that can be rendered.

    If the default can't be rendered, the first language that can takes its place.
    """
    if template is None:
        return None
    shown = {}
    for language in template.languages:
        with suppress(BadRequest):
            shown[language] = template.render(notification, language).to_json()
    if not shown:
        return None
    languages = {
        tag: {name: translation[name] for name in _TRANSLATED if name in translation}
        for tag, translation in shown.items()
    }
    default = shown.get(template.default) or next(iter(shown.values()))
    return default | {"languages": languages}


class ListedTimer(NamedTuple):
    """The row ``key`` of ``table`` is a timer that holds the notification ``id``."""

    id: NotificationId
    table: str
    key: TimerKey


class InboxIndex(msgspec.Struct):
    """What the planner needs to know of a user's inbox, without a scan.

    ``ids`` are those of the user's own rows, oldest first. ``collapse`` has the newest id for each collapse key.
    ``waits`` has, for each key whose newest waits for the app, the first id of that wait and when it was planned.
    ``expiry`` is the time of the timer that removes old rows. ``first`` is the first id since the user was last
    forgotten. ``withdrawn`` has the newest id for each collapse key whose newest was withdrawn. ``timers`` are those
    that a withdrawal fires (`withdrawals`).
    """

    ids: list[str] = msgspec.field(default_factory=list)
    collapse: dict[str, str] = msgspec.field(default_factory=dict)
    marks: dict[str, int] = msgspec.field(default_factory=dict)
    expiry: Seconds = 0.0
    first: str | None = None
    waits: dict[str, tuple[NotificationId, Seconds]] = msgspec.field(default_factory=dict)
    withdrawn: dict[str, NotificationId] = msgspec.field(default_factory=dict)
    timers: list[ListedTimer] = msgspec.field(default_factory=list)

    def __post_init__(self) -> None:
        check_ids([*self.ids, *self.collapse.values(), *self.marks])

    def to_json(self) -> dict[str, Any]:
        row = msgspec.structs.asdict(self)
        for name in ("waits", "withdrawn", "timers"):
            if not row[name]:
                del row[name]
        return row

    def is_read(self, id: str) -> bool:
        return bool(self.marks.get(id, 0) & Mark.READ.value)

    def unread_ids(self, broadcasts: Sequence[InboxEntry], now: float) -> list[str]:
        """The ids of the inbox's unread entries, including these ``broadcasts``.

        It needs none of the user's own rows.
        """
        keys = {id: key for key, id in self.collapse.items()}
        keys |= {entry.id: entry.notification.collapse or entry.id for entry in broadcasts}
        newest = {keys.get(id, id): id for id in sorted({*self.ids, *keys})}
        listed = sorted(id for id in newest.values() if created_at(id) > now - INBOX_AGE_S_MAX)[-INBOX_MAX:]
        return [id for id in listed if not self.is_read(id)]

    def successor(self, id: str, notification: Notification) -> str | None:
        """The newer notification that has replaced ``id`` by its collapse key, if any."""
        key = notification.collapse or ""
        newest = self.collapse.get(key) or self.withdrawn.get(key, id)
        return newest if newest > id else None

    def add(self, id: str, collapse: str | None) -> list[str]:
        """Adds a notification. Returns those that must leave the inbox for it."""
        gone = [self.collapse[collapse]] if collapse in self.collapse else []
        self.remove(gone)
        self.ids.append(id)
        self.first = min(self.first or id, id)
        if collapse is not None:
            self.collapse[collapse] = id
            self.withdrawn.pop(collapse, None)
        excess = self.ids[:-INBOX_MAX]
        self.remove(excess)
        return gone + excess

    def remove(self, ids: list[str]) -> None:
        """Removes ``ids`` from the index, with their collapse keys and waits. Their marks stay, because a wake-up may
        still be due.
        """
        if ids:
            gone = set(ids)
            self.ids = [id for id in self.ids if id not in gone]
            self.collapse = {key: id for key, id in self.collapse.items() if id not in gone}
            self.waits = {key: wait for key, wait in self.waits.items() if key in self.collapse}

    def withdraw(self, id: str) -> None:
        """Removes ``id`` from the index. What it has replaced stays replaced, or that would wake a device instead."""
        for key, newest in self.collapse.items():
            if newest == id:
                self.withdrawn[key] = id
        if len(self.withdrawn) > INBOX_MAX:
            del self.withdrawn[next(iter(self.withdrawn))]
        self.remove([id])

    def take_timers(self, id: str) -> list[ListedTimer]:
        """Removes the timers of the notification ``id`` from the list, and returns them."""
        taken = [timer for timer in self.timers if timer.id == id]
        self.timers = [timer for timer in self.timers if timer.id != id]
        return taken

    def trim_timers(self, now: float) -> None:
        """Drops the timers that are due, and all but the newest `TIMERS_MAX`."""
        self.timers = [timer for timer in self.timers if due_at(timer.key) > now][-TIMERS_MAX:]

    def end_waits(self, read: str) -> bool:
        """Ends the waits of which the notification ``read`` may be a replaced update. Returns whether there were any.

        The index does not know the key of what was replaced. But whichever it was, the app is open.
        """
        ended = [key for key, (first, _) in self.waits.items() if first <= read and read not in self.ids]
        for key in ended:
            del self.waits[key]
        return bool(ended)

    def mark(self, id: str, mark: Mark) -> Mark:
        """Adds ``mark`` to ``id``. Returns the part of it that is new."""
        before = Mark(self.marks.get(id, 0))
        self.marks[id] = int(before | mark)
        if len(self.marks) > MARKS_MAX:
            del self.marks[min(self.marks.keys() - {id, *self.ids}, default=id)]
        return mark & ~before


def index_of(row: Row | None) -> InboxIndex:
    return decode_row(row, InboxIndex) or InboxIndex()
