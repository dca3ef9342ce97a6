"""Translates topic names and filters between MQTT (``a/+/#``) and the log (``a.*.>``).

A level is a token. A character that the other side does not allow in one is written as ``~XX`` for each of its UTF-8
bytes, and an empty level is ``~00``. A name is valid only if translating it there and back gives it again, so no two
names on one side share a name on the other. The exception is a topic with the escapes of `name_for`, to which a client
may publish as it has got it.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from functools import lru_cache
from typing import NamedTuple

from lanyinglog.errors import BadRequest
from lanyinglog.format.groups import GROUP_BYTES_MAX, check_group
from lanyinglog.format.mqtt_sessions import SHARED_DIGEST_CHARS, shared_digest
from lanyinglog.format.routes import MAIN, Routes
from lanyinglog.format.topics import RESERVED, TOPIC_BYTES_MAX, escapes_note, is_deletion, is_reply, subject_of
from lanyinglog.mqtt.protocol.fields import DISALLOWED, escape_disallowed
from lanyinglog.mqtt.protocol.packets import PacketError, ReasonCode

SHARE_PREFIX = "$share/"
QUEUE_PREFIX, QUEUE_SHARE = "$queue/", "queue"
"""EMQX's shared subscription without a name, and the name by which rights allow it."""
SILENT = "$SYS"
"""Brokers publish statistics under this level. Clients may subscribe to it, and get only the states of bridges."""
NOT_PUBLISHED = frozenset((*RESERVED, SILENT, SHARE_PREFIX.rstrip("/")))
"""The first levels to which MQTT clients can't publish: the log's own, and those that no filter could receive."""
_EMPTY = "~00"
_NOT_IN_TOKEN = re.compile(r"[\s\x01-\x1f\x7f-\x9f.*>]")
_NOT_IN_LEVEL = re.compile(r"[/+#]")
_ESCAPE = re.compile(r"~[0-7][0-9A-F]|~[CD][0-9A-F]~[89AB][0-9A-F]|~E[0-9A-F](?:~[89AB][0-9A-F]){2}")
"""One character of 1 to 3 bytes. No longer one needs escaping."""


class LogFilter(NamedTuple):
    """An MQTT filter as filters of the log. ``a/#`` also matches ``a``, which is then the ``parent``.

    ``share`` is the name in ``$share/NAME/FILTER``, as a token, or `QUEUE_SHARE` for ``$queue/FILTER``.
    """

    pattern: str
    parent: str | None = None
    share: str | None = None

    @property
    def patterns(self) -> tuple[str, ...]:
        if self.parent is None:
            return (self.pattern,)
        return (self.pattern, self.parent)


def _translate(part: str, *, unescape: re.Pattern[str], escape: re.Pattern[str]) -> str:
    def unescaped(found: re.Match[str]) -> str:
        character = bytes.fromhex(found[0].replace("~", "")).decode(errors="replace")
        return character if unescape.fullmatch(character) else found[0]

    if "~" in part:
        part = _ESCAPE.sub(unescaped, part)
    return escape.sub(_escaped, part)


def _escaped(found: re.Match[str]) -> str:
    return "".join(f"~{byte:02X}" for byte in found[0].encode())


def name_for(name: str, filters: Iterable[str]) -> str:
    """The MQTT topic ``name`` for a subscriber. What a client may refuse is escaped, unless its ``filters`` have such
    characters themselves."""
    if not DISALLOWED.search(name) or any(map(DISALLOWED.search, filters)):
        return name
    return escape_disallowed(name)


def _token(level: str) -> str:
    if "~" not in level and not _NOT_IN_TOKEN.search(level):  # a session that resumes translates all its filters
        return level or _EMPTY
    return _translate(level, unescape=_NOT_IN_LEVEL, escape=_NOT_IN_TOKEN) or _EMPTY


def _level(token: str) -> str:
    if token == _EMPTY:
        return ""
    return _translate(token, unescape=_NOT_IN_TOKEN, escape=_NOT_IN_LEVEL)


def _checked_token(level: str, reason: ReasonCode) -> str:
    if "+" in level or "#" in level:
        rule = "a wildcard is a whole level of a filter, and # its last"
        raise PacketError(reason, f"the level {level!r:.99} has a wildcard: {rule}")
    token = _token(level)
    if "~" in level and _level(token) != level:
        raise PacketError(reason, f"the level {level!r:.99} has an escape that stands for another name")
    return token


def _topic_token(level: str) -> str:
    """The log's token for one level of an MQTT topic, which may also be spelt with the escapes of `name_for`. Filters
    get no such second spelling.
    """
    if "~" in level:
        original = _level(_token(level))
        if escape_disallowed(original) == level:
            level = original
    return _checked_token(level, ReasonCode.TOPIC_NAME_INVALID)


def _check_length(name: str, reason: ReasonCode) -> str:
    if not 1 <= len(name.encode()) <= TOPIC_BYTES_MAX:
        rule = f"a topic or filter has 1 to {TOPIC_BYTES_MAX} bytes, escapes included"
        raise PacketError(reason, rule + escapes_note(name))
    return name


@lru_cache(maxsize=4096)
def log_topic(name: str) -> str:
    """The log's topic for the MQTT topic ``name``. Raises `PacketError`."""
    reason = ReasonCode.TOPIC_NAME_INVALID
    if len(name) > 3 * TOPIC_BYTES_MAX or not name:  # an escape shrinks to a third at most
        _check_length(name, reason)
    return _check_length(".".join(map(_topic_token, name.split("/"))), reason)


@lru_cache(maxsize=4096)
def mqtt_topic(topic: str) -> str | None:
    """The MQTT name of the log's ``topic``, or None if it has none."""
    name = "/".join(map(_level, topic.split(".")))
    try:
        return name if log_topic(name) == topic else None
    except PacketError:
        return None


def log_filter(name: str) -> LogFilter:
    """Translates the MQTT filter ``name``. Raises `PacketError`."""
    reason, share = ReasonCode.TOPIC_FILTER_INVALID, None
    if name.startswith(SHARE_PREFIX):
        share, _, name = name.removeprefix(SHARE_PREFIX).partition("/")
        if not share or not name:
            raise PacketError(reason, "a shared subscription is $share/NAME/FILTER")
        share = _checked_token(_check_length(share, reason), reason)
    elif name.startswith(QUEUE_PREFIX):
        share, name = QUEUE_SHARE, name.removeprefix(QUEUE_PREFIX)
    if len(name) > 3 * TOPIC_BYTES_MAX or not name:
        _check_length(name, reason)
    levels = name.split("/")
    has_rest = levels[-1] == "#"
    if has_rest:
        levels.pop()
    tokens = []
    for level in levels:
        token = "*" if level == "+" else _checked_token(level, reason)
        tokens.append(token)
    pattern_tokens = [*tokens, ">"] if has_rest else tokens
    pattern = _check_length(".".join(pattern_tokens), reason)
    parent = ".".join(tokens) if has_rest and tokens else None
    return LogFilter(pattern, parent, share)


def log_patterns(name: str) -> tuple[str, ...]:
    """The log's filters that together match what the MQTT filter ``name`` does. Raises `PacketError`."""
    return log_filter(name).patterns


def is_shared(name: str) -> bool:
    return name.startswith((SHARE_PREFIX, QUEUE_PREFIX))


def group_name(share: str, patterns: tuple[str, ...], *, is_queue: bool = False) -> str:
    """The consumer group of a shared subscription. One name with two filters is two of them (4.8.2).

    That of ``$queue/a`` differs from that of ``$share/queue/a``. Raises `PacketError`.
    """
    try:
        return check_group(f"{share}.{shared_digest(patterns, is_queue)}")
    except BadRequest:
        rule = f"has at most {GROUP_BYTES_MAX - SHARED_DIGEST_CHARS - 1} bytes, and does not begin with $"
        raise PacketError(ReasonCode.TOPIC_FILTER_INVALID, f"the name of a shared subscription {rule}") from None


def shared_logs(patterns: Sequence[str], routes: Routes) -> tuple[str, ...]:
    """The logs in which a shared subscription has a group. It gets only the dead letters of ``main``."""
    if patterns[0][0] == "$":
        return (MAIN,)
    return routes.logs_of(patterns)


def is_hidden(topic: str, pattern: str) -> bool:
    """Whether MQTT hides ``topic`` from the log's filter ``pattern``, which matches it (4.7.2)."""
    if is_deletion(topic):
        return not is_deletion(pattern) or is_hidden(subject_of(topic), subject_of(pattern))
    if is_reply(topic):
        return pattern[0] in "*>"
    return topic[0] == "$" and (
        pattern[0] in "*>" or (topic.partition(".")[0] == SILENT and not is_bridge_state(topic))
    )


def bridge_state(client_id: str) -> str:
    """The MQTT topic on which a Mosquitto bridge retains ``1`` when it has connected, and ``0`` as its will."""
    return f"{SILENT}/broker/connection/{client_id}/state"


def is_bridge_state(topic: str) -> bool:
    """Whether the log's ``topic`` is the `bridge_state` of some client."""
    return topic.startswith(f"{SILENT}.broker.connection.") and topic.endswith(".state")
