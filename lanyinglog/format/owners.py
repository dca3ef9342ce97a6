"""Owners, and the share that one owner may take of a limit that all clients share.

An *owner* is a user of a key, or all anonymous clients together. The log records the owner of each row, delayed batch,
consumer group, producer and MQTT session that one creates. Backends have no owner, which is written as "".

An owner may hold only as much as it leaves free, and the last tenth of a limit is kept for backends. So the first
greedy user stops at 45 %, the second at half of the rest, and a user who holds little always finds room. The rule needs
no setting, and no knowledge of how many users there are.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Container, Mapping
from enum import StrEnum
from typing import NamedTuple

from lanyinglog.errors import Forbidden

ANYONE = "anyone"
"""The owner of what anonymous clients create."""
_OF_TOKEN = "token:"
END_USER = "!"
"""A batch's *sender* is its owner, with this in front if that is an end user, whose producer ids are its own. Every
owner is an end user, so a batch's alias always has the mark. The web port omits it only from the batch itself, which
has the ids of the previous release (`client.producer.ids.WebKey`)."""


def as_end_user(sender: str) -> str:
    """``sender`` with the mark of an end user, unless it is a backend."""
    if not sender or sender.startswith(END_USER):
        return sender
    return END_USER + sender


def token_owner(key: str, user: str) -> str:
    """The owner of what ``user`` creates with a token of ``key``."""
    return f"{_OF_TOKEN}{key}:{user}"


def is_owner(name: str) -> bool:
    """Whether ``name`` is an owner. MQTT sessions can also belong to a certificate, which counts as a backend."""
    return name == ANYONE or name.startswith(_OF_TOKEN)


def key_and_user(owner: str, keys: Container[str] = ()) -> tuple[str, str]:
    """Splits ``owner`` into the names of its key and its user. Anonymous clients have the key `ANYONE`, and no user.

    Both names may contain colons. The key is the longest of ``keys`` that fits, or else ends at the first colon.
    """
    key = names = owner.removeprefix(_OF_TOKEN)
    while ":" in key:
        key = key.rpartition(":")[0]
        if key in keys:
            break
    return key, names[len(key) + 1 :]


class SharedRows(StrEnum):
    """What freeing an owner does with its rows and groups that are not the user's own, and so may be used by others."""

    KEEP = "keep"
    DISOWN = "disown"
    """They lose their owner, so that the owner's name can be erased."""
    DELETE = "delete"


class Creator(NamedTuple):
    """The client that may create a consumer group: its ``owner``, and whether the group may hold back retention."""

    owner: str = ""
    may_hold: bool = True

    def check_options(self, options: Mapping[str, object]) -> None:
        """Raises `Forbidden` unless it may create a group with ``options``."""
        if options.get("hold") is True and not self.may_hold:
            raise Forbidden(
                "a group with hold keeps the messages of all topics, so only a backend may create one: omit hold, or"
                " give the key --backend"
            )


BACKEND = Creator()


class SharedLimit(NamedTuple):
    """A limit of ``most`` of ``unit`` for all clients together.

    Users must leave ``reserve_percent`` of it to backends.
    """

    most: int
    unit: str
    reserve_percent: int = 10

    def _free(self, used: int) -> int:
        return self.most - self.most * self.reserve_percent // 100 - used

    def may_refuse(self, used: int, more: int) -> bool:
        """Whether `refusal` depends on what the owner holds. If not, the caller need not find that out."""
        return used + more > self._free(used + more)

    def refusal(self, *, held: int, used: int, more: int) -> str | None:
        """Why an owner that holds ``held`` of all that is ``used`` may not take ``more``, or None if it may."""
        if held + more <= self._free(used + more):
            return None
        return (
            f"this user has its share of the log's {self.most} {self.unit}: it holds {held}, all clients hold {used},"
            " and a user may hold only as much as it leaves to others"
        )


def add_held(held: Counter[str], owner: str, amount: int) -> None:
    """Adds ``amount`` to what ``owner`` holds. Backends are not counted, and an owner with nothing is dropped."""
    if owner and amount:
        held[owner] += amount
        if not held[owner]:
            del held[owner]
