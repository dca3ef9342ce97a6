"""The frames that publish one batch in parts, so that it survives broken connections (`session.uploads`)."""

from __future__ import annotations

from typing import ClassVar

from lanyinglog.format.batch import BATCH_BYTES_MAX
from lanyinglog.wire.base import Body, WireMessage
from lanyinglog.wire.fields import TEXT, Value
from lanyinglog.wire.requests import DEFAULT_LOG
from lanyinglog.wire.tables import Checksummed

_OFFSET = Value(int, 0, BATCH_BYTES_MAX)


class PublishPart(Checksummed, frozen=True):
    """The bytes from ``offset`` on of a batch of ``total`` bytes, which the client calls ``upload``.

    The part that completes the batch is answered like a `Publish`, and any other with `PartReceived`.
    """

    KIND, NAME, FEATURE, HAS_BODY, BODY = 31, "publish_part", "parts", True, Body("part")
    FIELDS: ClassVar = {"log": TEXT, "upload": TEXT, "offset": _OFFSET, "total": Value(int, 1, BATCH_BYTES_MAX)}
    upload: str
    offset: int
    total: int
    part: bytes = b""
    log: str = DEFAULT_LOG


class PartReceived(WireMessage, frozen=True):
    """The node has the batch up to ``offset``, and takes only a part that begins there."""

    KIND, NAME, FEATURE, FIELDS = 89, "part_received", "parts", {"offset": _OFFSET}
    offset: int
