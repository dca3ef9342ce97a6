"""The command that the leader logs in place of a batch whose conditions do not hold (`log.conditions`)."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

from lanyinglog.errors import BadRequest, ProtocolError
from lanyinglog.format import codec
from lanyinglog.format.conditions import Attempt, Refusal, RefusalReason


class RefusedBatch(NamedTuple):
    """The command that records that a batch's conditions did not hold.

    ``producer``, ``number``, ``sender``, ``idempotency_key`` and ``alias`` are the batch's, and ``topic`` is its
    first. For a transaction, ``settles`` is that of its `transaction.Preconditions`.
    """

    refusal: Refusal
    producer: bytes
    number: int
    sender: str
    topic: str
    attempt: Attempt | None = None
    settles: Sequence[tuple[str, int, int]] = ()
    idempotency_key: bytes | None = None
    alias: bytes | None = None

    def encode(self) -> bytes:
        reason, position, seq = self.refusal
        batch = [self.producer, self.number, self.sender, self.topic]
        fields: list[object] = [[int(reason), position, seq, *batch], list(self.attempt or ()), list(self.settles)]
        if self.alias is not None:
            fields += self.idempotency_key or b"", self.alias
        elif self.idempotency_key is not None:
            fields.append(self.idempotency_key)
        return codec.pack(fields)

    @classmethod
    def decode(cls, body: bytes) -> RefusedBatch:
        """Decodes the body of a refusal command. `BadRequest` for bytes that `encode` does not make."""
        try:
            head, attempt, settles, *optional = codec.unpack(body)
            reason, position, seq, producer, number, sender, topic = _typed(head, int, int, int, bytes, int, str, str)
            refusal = Refusal(RefusalReason(reason), position, seq)
            if position >= 1 << 16 or len(producer) != 16:
                raise ValueError("its position or its producer is out of range")
            named = Attempt(*_typed(attempt, bytes, int)) if attempt else None
            settles = [_typed(settled, str, int, int) for settled in settles]
            if len(optional) == 2:
                key, alias = _typed(optional, bytes, bytes)
                optional = [key or None, alias]
            elif optional:
                _typed(optional, bytes)
            return cls(refusal, producer, number, sender, topic, named, settles, *optional)
        except (ProtocolError, TypeError, ValueError) as error:
            raise BadRequest(f"malformed refusal: {error}") from error


def _typed(values: Sequence[Any], *kinds: type) -> Any:
    if tuple(map(type, values)) != kinds or any(type(value) is int and value < 0 for value in values):
        raise ValueError(f"{values!r:.99} has a value of the wrong type, or a negative one")
    return tuple(values)
