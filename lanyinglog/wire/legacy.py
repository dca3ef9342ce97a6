"""Compatibility frames of protocol version 1: seven aliases of operations, and their replies.

A node accepts them from clients that predate `OperationRequest`. A client sends them to a node whose welcome does not
list the feature ``ask``. Each request is a subclass of `OperationRequest`, so its rights and arguments are checked like
those of its operation. This set is closed: a new operation is only a row in `lanyinglog.wire.operations`.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, ClassVar, Self

from lanyinglog.errors import ProtocolError
from lanyinglog.fixed import fixed
from lanyinglog.format import codec
from lanyinglog.wire.base import Body, WireMessage
from lanyinglog.wire.fields import TEXT, TEXT_OR_NULL, Fields, Value
from lanyinglog.wire.requests import OperationRequest

_TOPIC_COLUMNS = ("topic", "messages", "bytes", "last_seq", "last_timestamp")
_LOG_INFO_DEFAULTS = {"era": None, "held_bytes": 0, "held_by": None, "level": 2}
"""Keys omitted by a node without `OperationRequest`, which has no eras, no groups, and the first feature level."""


@fixed(frozen=True, slots=True)
class LegacyReply(WireMessage):
    """The result of an operation, in the frame of one kind of request. By default the body is its msgpack."""

    HAS_BODY: ClassVar[bool] = True
    BODY: ClassVar[Body | None] = Body.of_map("answer")
    answer: Mapping[str, Any]


class LogInfoReply(LegacyReply):
    """The result of ``log_info``, ``log_set`` and ``topic_purge``."""

    KIND, NAME = 80, "log_info_reply"


class MembersReply(LegacyReply):
    """The result of ``member_add`` and ``member_remove``."""

    KIND, NAME = 81, "members_reply"


class TopicsReply(LegacyReply):
    """A page of topics. The body is a msgpack list with a list of `_TOPIC_COLUMNS` for each."""

    KIND, NAME, FIELDS = 71, "topics_reply", {"more": Value(bool)}

    def header(self) -> dict[str, Any]:
        return {"more": self.answer["more"]}

    def body(self) -> Sequence[bytes | memoryview]:
        return (codec.pack([[row[name] for name in _TOPIC_COLUMNS] for row in self.answer["rows"]]),)

    @classmethod
    def read(cls, fields: Fields, body: bytes) -> Self:
        rows = codec.unpack(body)
        if type(rows) is not list or not all(type(row) is list and len(row) == len(_TOPIC_COLUMNS) for row in rows):
            raise fields.fail(f"its body is not a list of [{', '.join(_TOPIC_COLUMNS)}]")
        return cls({"rows": [dict(zip(_TOPIC_COLUMNS, row, strict=True)) for row in rows], **fields.read(cls.FIELDS)})


class Transferred(LegacyReply):
    """The result of ``transfer``."""

    KIND, NAME, HAS_BODY, BODY, FIELDS = 74, "transferred", False, None, {"leader": TEXT}

    def header(self) -> dict[str, Any]:
        return {"leader": self.answer["leader"]}

    @classmethod
    def read(cls, fields: Fields, body: bytes) -> Self:
        return cls(fields.read(cls.FIELDS))


class LegacyRequest(OperationRequest):
    """The request for the operation ``NAME`` in a frame of its own, for older nodes and clients. By default each
    argument is a field of the header.
    """

    FEATURE = None  # type: ignore[assignment]  # every version has these frames
    REPLY: ClassVar[type[LegacyReply]]

    def header(self) -> dict[str, Any]:
        return {name: self.log if name == "log" else self.arguments.get(name) for name in self.FIELDS}

    @classmethod
    def read(cls, fields: Fields, body: bytes) -> Self:
        arguments = fields.read(cls.FIELDS)
        log = arguments.pop("log")
        return cls(cls.NAME, arguments, log)

    def result(self, reply: WireMessage) -> dict[str, Any]:
        """The result in ``reply``, as in an `OperationReply`. Raises `ProtocolError` for a reply of another kind."""
        if not isinstance(reply, self.REPLY):
            raise ProtocolError(f"{self.NAME} was answered with {reply.NAME}")
        defaults = _LOG_INFO_DEFAULTS if self.REPLY is LogInfoReply else {}
        return {**reply.answer, **{key: value for key, value in defaults.items() if key not in reply.answer}}


class Topics(LegacyRequest):
    """Requests a page of topics. ``after`` is empty for the first page, not null."""

    KIND, NAME, REPLY, FIELDS = 7, "topics", TopicsReply, {"log": TEXT, "after": TEXT}

    def header(self) -> dict[str, Any]:
        return {"log": self.log, "after": self.arguments.get("after") or ""}


class Transfer(LegacyRequest):
    KIND, NAME, REPLY, FIELDS = 9, "transfer", Transferred, {"log": TEXT, "node": TEXT_OR_NULL}


class LogInfo(LegacyRequest):
    KIND, NAME, REPLY, FIELDS = 16, "log_info", LogInfoReply, {"log": TEXT}


class LogSet(LegacyRequest):
    """Changes a log's retention limits. The arguments are in ``changes``, because a limit that is left out stays and
    one that is null is lifted.
    """

    KIND, NAME, REPLY, FIELDS = 17, "log_set", LogInfoReply, {"log": TEXT, "changes": Value(dict)}

    def header(self) -> dict[str, Any]:
        return {"log": self.log, "changes": dict(self.arguments)}

    @classmethod
    def read(cls, fields: Fields, body: bytes) -> Self:
        header = fields.read(cls.FIELDS)
        return cls(cls.NAME, header["changes"], header["log"])


class MemberAdd(LegacyRequest):
    KIND, NAME, REPLY, FIELDS = 18, "member_add", MembersReply, {"log": TEXT, "node": TEXT, "peer": TEXT}


class MemberRemove(LegacyRequest):
    KIND, NAME, REPLY, FIELDS = 19, "member_remove", MembersReply, {"log": TEXT, "node": TEXT}


class TopicPurge(LegacyRequest):
    KIND, NAME, REPLY, FIELDS = 20, "topic_purge", LogInfoReply, {"log": TEXT, "filter": TEXT, "number": Value(int, 1)}


ANSWERED_IN_ORDER = (Topics, LogInfo)
"""These wait for no other node, and their clients may send any number of them without waiting for the replies."""
ANSWERED_LATER = (Transfer, LogSet, MemberAdd, MemberRemove, TopicPurge)
REQUESTS: tuple[type[LegacyRequest], ...] = (*ANSWERED_IN_ORDER, *ANSWERED_LATER)
_BY_VERB = {request.NAME: request for request in REQUESTS}


def alias_of(ask: OperationRequest) -> LegacyRequest | None:
    """The request as a frame that every node understands, or None if its operation has no alias."""
    request = _BY_VERB.get(ask.verb)
    return None if request is None else request(ask.verb, ask.arguments, ask.log)
