"""Transactions: the preconditions of a conditional batch, and its side effects.

A transaction atomically acknowledges messages of consumer groups and publishes a batch. Three other things use the same
mechanism. A dead letter settles a message that was given up, and publishes a copy. A delayed batch that is due is
removed from the pending ones, and its messages get their seqs. A key change is stored with its audit message.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from lanyinglog.errors import BadRequest, ProtocolError
from lanyinglog.format import codec
from lanyinglog.wire.fields import SEQ_MAX
from lanyinglog.wire.groups import SETTLED_AT_ONCE_MAX as SETTLES_MAX


class Preconditions(NamedTuple):
    """What must hold for a transaction's batch to be stored, and what is changed along with it.

    ``settles`` lists the messages that must be open, each by group name, revision (`groups.Group`) and seq. With
    ``is_dead_letter`` the batch is a dead letter. With ``delayed_key`` it is the due delayed batch with that key
    (`delayed`). With ``access`` it is the audit message of that key change (`access`).
    """

    settles: Sequence[tuple[str, int, int]]
    is_dead_letter: bool = False
    delayed_key: bytes | None = None
    access: bytes | None = None

    def encode(self) -> bytes:
        """Encodes the preconditions, as they precede the batch in a command."""
        last = [] if self.access is None else [self.access]
        return codec.pack([list(self.settles), self.is_dead_letter, self.delayed_key, *last])

    @classmethod
    def decode(cls, body: bytes) -> Preconditions:
        """Decodes and checks preconditions. `BadRequest` for bytes that `encode` does not make."""
        try:
            settles, is_dead_letter, delayed_key, *last = codec.unpack(body)
            (access,) = last or (None,)
            found = [(group, number, seq) for group, number, seq in settles]
        except (ProtocolError, TypeError, ValueError) as error:
            raise BadRequest(f"malformed preconditions: {error}") from error
        for group, *numbers in found:
            if type(group) is not str or not all(type(value) is int and 0 < value <= SEQ_MAX for value in numbers):
                raise BadRequest(f"group {group!r:.99} and seq {numbers} do not identify a message")
        is_empty = not found and delayed_key is None and access is None
        if is_empty or len(found) > SETTLES_MAX or len(set(found)) < len(found):
            raise BadRequest(f"a transaction settles 1 to {SETTLES_MAX} messages, each once")
        if type(is_dead_letter) is not bool or not {type(delayed_key), type(access)} <= {bytes, type(None)}:
            raise BadRequest("unknown kind of precondition")
        return cls(found, is_dead_letter, delayed_key, access)
