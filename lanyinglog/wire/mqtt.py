"""Messages between an edge and the leader about the edge's MQTT sessions (docs/internals/mqtt.md).

`MqttAttach` opens a request that lasts until an `Error` or the end of the connection. Under its id the edge sends
`MqttUpdates`, and the leader `MqttResults`. Their contents may exceed a frame, and are then cut into parts.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import ClassVar

from lanyinglog.errors import ProtocolError
from lanyinglog.wire.base import Body, WireMessage
from lanyinglog.wire.fields import COUNT, TEXT, Value
from lanyinglog.wire.tables import Checksummed

PART_BYTES = 512 << 10
CONTENT_BYTES_MAX = 48 << 20
"""A content takes nothing more once it has `PART_BYTES`. The largest session has less than 40 MiB."""


class MqttAttach(WireMessage, frozen=True):
    """Opens the request over which the edge process ``name`` sends the updates of its MQTT sessions. It goes on with
    its ``incarnation``, of which it has had the results up to ``answered`` and ``events`` events. With ``begin`` the
    incarnation is new. That is never asked twice for the same one.

    Results have only the subscriptions which changed.
    """

    KIND, NAME, FEATURE = 40, "mqtt_attach", "feed"
    FIELDS: ClassVar = {
        "name": TEXT,
        "incarnation": Value(int, 1),
        "begin": Value(bool),
        "answered": COUNT,
        "events": COUNT,
    }
    name: str
    incarnation: int
    begin: bool
    answered: int = 0
    events: int = 0


class MqttPart(Checksummed, frozen=True):
    """A ``part`` of a content, which ``more`` frames may continue."""

    FEATURE, HAS_BODY, BODY = "feed", True, Body("part")
    FIELDS: ClassVar = {"more": Value(bool)}
    part: bytes
    more: bool = False


class MqttUpdates(MqttPart, frozen=True):
    """Carries an edge's numbered session updates to the leader (`log.mqtt.reports`). Without any it shows that the edge
    lives.
    """

    KIND, NAME = 41, "mqtt_updates"


class MqttResults(MqttPart, frozen=True):
    """Carries the leader's report on the results of session updates to an edge (`log.mqtt.reports`)."""

    KIND, NAME = 100, "mqtt_results"


def parts_of(content: bytes) -> Iterator[tuple[bytes, bool]]:
    """Cuts ``content`` into parts that fit a frame, and yields each with whether more follow."""
    for at in range(0, len(content), PART_BYTES):
        yield content[at : at + PART_BYTES], at + PART_BYTES < len(content)


class PartJoiner:
    """Joins the parts that `parts_of` has cut into their content."""

    def __init__(self) -> None:
        self._begun = bytearray()

    def add(self, message: MqttPart) -> bytes | None:
        """Adds the part in ``message``, and returns the content if that completes it, or else None. Raises
        `ProtocolError`.
        """
        if not (self._begun or message.more):
            return message.part
        self._begun += message.part
        if len(self._begun) > CONTENT_BYTES_MAX:
            raise ProtocolError(f"{message.NAME}: the parts have more than {CONTENT_BYTES_MAX} bytes")
        if message.more:
            return None
        content, self._begun = bytes(self._begun), bytearray()
        return content
