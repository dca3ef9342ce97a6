"""The feature level of a log, which gates new kinds of commands during a rolling upgrade.

Nodes are upgraded one by one, so for a while two versions apply the same log. If the newer one used a command that the
older one does not know, their states would diverge. So each kind of command belongs to a level (`commands.SINCE`), and
no node proposes or applies it before the log has that level. Levels are numbered like peer protocol versions. The
leader raises the level once every member is connected with a version that supports it.

A node that meets a level above its own stops, and says which release to install. That happens only if it was
downgraded, or joins with an old version.
"""

from __future__ import annotations

from lanyinglog.errors import BadRequest, ProtocolError, UnsupportedVersion
from lanyinglog.format import codec
from lanyinglog.format.levels import LEVEL_MIN
from lanyinglog.machine.state_part import ApplyContext, OneRow


def encode_level(number: int, release: str) -> bytes:
    """The body of a level command. ``release`` is the version of lanyinglog that knows level ``number``."""
    return codec.pack([number, release])


class FeatureLevel(OneRow):
    """The level, as a part of the state. This version knows levels up to ``KNOWN``."""

    KNOWN = 18
    number = LEVEL_MIN
    release = ""

    def rise(self, body: bytes, at: ApplyContext) -> None:
        """Applies a command that raises the feature level. `UnsupportedVersion` if this version does not know that
        level.
        """
        try:
            number, release = codec.unpack(body)
        except (ProtocolError, TypeError, ValueError) as error:
            raise BadRequest(f"malformed feature level command: {error}") from error
        if type(number) is not int or type(release) is not str or number <= self.number:
            raise BadRequest(f"the log has feature level {self.number}, and {number!r} is not higher")
        self.decode(body)
        self.changed = True

    def encode(self) -> bytes:
        return encode_level(self.number, self.release)

    def decode(self, row: bytes) -> None:
        self.number, self.release = codec.unpack(row)
        if self.number > self.KNOWN:
            raise UnsupportedVersion(
                f"the log has feature level {self.number}, and this version of lanyinglog supports at most "
                f"{self.KNOWN}: install lanyinglog {self.release} or newer on this node"
            )
