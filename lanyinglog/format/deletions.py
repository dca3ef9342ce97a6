"""Deletions: the messages by which a client deletes an earlier message.

The deletion of message 81 of ``chat.7`` is a message to ``$sys.deleted.chat.7`` whose payload is ``81``. So it is
published, deduplicated and delivered like any other message, and it can share a batch with others. It has no key and no
headers, or the permission to delete would be one to publish. Its run is never compressed, because every node reads it.

A deletion is in the log of its message, and has the permissions, the retention rule and the purges of that message's
topic (`format.topics.subject_of`).
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from io import BytesIO
from typing import NamedTuple

from lanyinglog.errors import BadBatch, BadRequest, BadTopic
from lanyinglog.format.batch import CODEC_AT, RUN_HEADER_BYTES, BatchView, SkimmedRun, column_lengths
from lanyinglog.format.compression import CODEC_NONE
from lanyinglog.format.lineage import SEQ_MAX
from lanyinglog.format.topics import DELETED_PREFIX, TABLE_PREFIX, check_topic, is_reserved

DELETIONS_MAX = 1_024
"""Deletions in one batch. The leader reads each one's message before it proposes the batch."""
_SEQ = re.compile(rb"[1-9][0-9]{0,18}")


class MessageRef(NamedTuple):
    """The topic and the seq of a message, such as the *target* of a deletion."""

    topic: str
    seq: int


class DeletionMessage(NamedTuple):
    """A deletion, as a message of a batch."""

    topic: str
    payload: bytes
    key: None = None
    headers: None = None


def deletion(topic: str, seq: int) -> DeletionMessage:
    """The message that deletes the message ``seq`` of ``topic``. Raises `BadTopic`, `BadRequest` or `TypeError`."""
    check_deletable(topic)
    if isinstance(seq, bool) or not isinstance(seq, int):
        raise TypeError(f"the seq of a message must be a whole number, like message.seq, not {seq!r:.99}")
    if not 1 <= seq <= SEQ_MAX:
        raise BadRequest(f"the seq of a message must be from 1 to {SEQ_MAX}, not {seq}")
    return DeletionMessage(DELETED_PREFIX + topic, b"%d" % seq)


def check_deletable(topic: str) -> str:
    """Returns ``topic`` if its messages can be deleted. Raises `BadTopic` otherwise."""
    if not is_reserved(check_topic(topic)):
        return topic
    error = BadTopic(f"the messages of {topic!r} can't be deleted, because that topic is reserved for the log itself")
    if topic.startswith(TABLE_PREFIX):
        error.advice = "delete the row, and give the table's topic a retention rule, so that its changes expire"
    else:
        error.advice = "delete the original message, which takes its dead letters with it, or withdraw a notification"
    raise error


def targets_of_run(topic: str, encoded: bytes, start: int, stop: int, count: int) -> list[MessageRef]:
    """What the ``count`` deletions name that are in the run from ``start`` to ``stop``, whose CRC32C is checked.

    Raises `BadBatch` unless they are valid. The state machine calls this, so new rules need a feature level.
    """
    subject = topic.removeprefix(DELETED_PREFIX)
    if encoded[start + CODEC_AT] != CODEC_NONE:
        raise BadBatch("deletions must not be compressed")
    body = encoded[start + RUN_HEADER_BYTES + len(topic.encode()) : stop]
    lengths = column_lengths(body, count)
    payloads = list(map(BytesIO(body[1 + 4 * len(lengths) :]).read, lengths))
    is_complete = 1 + 4 * len(lengths) + sum(lengths) == len(body)
    if body[0] or not is_complete or not all(map(_is_seq, payloads)):
        raise BadBatch("a deletion has a seq in decimal digits as its payload, and neither a key nor headers")
    return [MessageRef(subject, int(payload)) for payload in payloads]


def _is_seq(payload: bytes) -> bool:
    return _SEQ.fullmatch(payload) is not None and int(payload) <= SEQ_MAX


def targets_of_runs(encoded: bytes, runs: Iterable[SkimmedRun]) -> list[MessageRef]:
    """What the deletions among the ``runs`` of one batch name. Raises `BadBatch`."""
    targets: list[MessageRef] = []
    for topic, count, start, stop in runs:
        if not topic.startswith(DELETED_PREFIX):
            continue
        if len(targets) + count > DELETIONS_MAX:
            raise BadBatch(f"a batch may delete at most {DELETIONS_MAX:,} messages")
        targets += targets_of_run(topic, encoded, start, stop, count)
    return targets


def targets_of(batch: BatchView) -> list[MessageRef]:
    """What the deletions in a client's ``batch`` name. Raises `BadBatch`."""
    targets = targets_of_runs(batch.encoded, ((run.topic, run.count, run.start, run.stop) for run in batch.runs))
    for topic, _ in targets:
        if is_reserved(topic):  # only the leader deletes there, and only copies
            raise BadBatch(f"the messages of {topic!r} can't be deleted, because that topic is reserved")
    return targets


def has_deletions(batch: BatchView) -> bool:
    if not batch.unchecked:  # the usual case, and the leader asks this of every batch
        return False
    return any(run.topic.startswith(DELETED_PREFIX) for run in batch.unchecked)
