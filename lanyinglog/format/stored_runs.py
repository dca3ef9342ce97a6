"""Compresses push's bookkeeping for the log, and expands it for readers. No I/O.

Most bytes of a notification are rows that the pusher writes again and again, such as the user's index. So the leader
compresses the runs of push's topics and tables in a transaction that need not wait for conditions. Every read expands
them, and so does compaction, so only entries have that form.
No client or edge ever gets a compressed change, and none may send one (`format.tables`).
"""

from __future__ import annotations

from lanyinglog.errors import BadBatch
from lanyinglog.format.batch import (
    BATCH_BYTES_MAX,
    BATCH_HEADER_BYTES,
    CODEC_AT,
    RUN_HEADER_BYTES,
    BatchView,
    RunParts,
    RunView,
    decoded_size,
    encode_batch,
    unwrap_run,
    wrap_body,
)
from lanyinglog.format.compression import CODEC_ZSTD
from lanyinglog.format.topics import PUSH_PREFIX, TABLE_PREFIX

COMPRESSED_PREFIXES = (PUSH_PREFIX, TABLE_PREFIX + "push.")
BODY_BYTES_MIN = 160
"""zstd saves next to nothing on less JSON than this."""


def compressed_batch(batch: BatchView) -> bytes:
    """Encodes ``batch``, which has no conditions, as the log stores it. Each run is compressed if that is of use."""
    if not any(run.topic.startswith(COMPRESSED_PREFIXES) for run in batch.unchecked):
        return batch.encoded
    runs = [_compressed_run(batch.encoded, run) for run in batch.runs]
    return encode_batch(batch.producer, batch.number, runs, owner=batch.sender)


def _compressed_run(encoded: bytes, run: RunView) -> bytes | RunParts:
    plain = encoded[run.start : run.stop]
    if not run.topic.startswith(COMPRESSED_PREFIXES) or plain[CODEC_AT]:
        return plain
    body = plain[RUN_HEADER_BYTES + len(run.topic.encode()) :]
    if len(body) < BODY_BYTES_MIN:
        return plain
    compressed = wrap_body(run.topic, run.count, body, compression=CODEC_ZSTD)
    return compressed if sum(map(len, compressed)) < len(plain) else plain


def as_read(topic: str, run: memoryview) -> memoryview:
    """The stored ``run`` of ``topic`` as readers get it. That is ``run`` itself, unless the leader may have compressed
    it.
    """
    if not run[CODEC_AT] or not topic.startswith(COMPRESSED_PREFIXES):
        return run
    if BATCH_HEADER_BYTES + RUN_HEADER_BYTES + len(topic.encode()) + decoded_size(run) > BATCH_BYTES_MAX:
        return run  # it would fit into no frame, so its producer has compressed it
    try:
        view, body = unwrap_run(run)
    except BadBatch:  # only an early release can have stored that, and readers know how to skip it
        return run
    return memoryview(b"".join(wrap_body(topic, view.count, body)))
