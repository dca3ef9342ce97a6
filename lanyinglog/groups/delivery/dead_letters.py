"""Builds dead letters: copies of messages that a group has given up on, published to ``$dead.GROUP``."""

from __future__ import annotations

from lanyinglog.errors import BadBatch
from lanyinglog.format.batch import encode_batch, encode_in_parts, encode_oversized
from lanyinglog.format.groups import DEAD, DEAD_TIME, DEAD_TRACE
from lanyinglog.groups.delivery.pending_acks import DeadLetter
from lanyinglog.groups.delivery.ready_queue import LoadedRun

SPARE_BYTES = 16 << 10
"""How far a dead letter may exceed the batch size limit because of its extra headers. A push frame allows for it."""
_NOBODY = bytes(16)
_OMITTED = ("dead-omitted", "dead-omitted-headers")


def letter_of(found: LoadedRun, group: str, dead_letter: DeadLetter) -> bytes:
    """Encodes the dead letter of a message in the run ``found``, as a batch.

    The copy has the original key and payload, and ``dead-*`` headers with its origin and the reason. The original
    headers are kept if they fit, and otherwise ``dead-omitted-headers`` counts them. ``dead-time`` and
    ``dead-trace`` are added only if they push out nothing.

    The copy of an oversized message is compressed, which may take seconds. If it still does not fit, the dead letter
    has neither key nor payload, and ``dead-omitted`` gives their size in bytes.
    """
    run, index = found.run, dead_letter.seq - found.first_seq
    payload, key, own = run.payload_view(index), run.key_view(index), run.headers(index)
    # Only a node writes to a group's dead letters. In other topics these headers are a publisher's, and must not decide
    # under which topic a redriven message reaches its worker.
    before = own if run.topic.startswith(DEAD) else {}
    about = {
        **{name: before[name] for name in _OMITTED if name in before},
        "dead-topic": before.get("dead-topic", run.topic),
        "dead-seq": before.get("dead-seq", str(dead_letter.seq)),
        "dead-group": group,
        "dead-reason": dead_letter.reason,
        "dead-deliveries": str(dead_letter.deliveries),
    }
    kept = {name: value for name, value in own.items() if name not in _OMITTED}
    if before:
        kept.pop(DEAD_TIME, None)
        kept.pop(DEAD_TRACE, None)
    original_time = {}
    if not before:
        original_time[DEAD_TIME] = str(found.timestamp + index)
    elif DEAD_TIME in before:
        original_time[DEAD_TIME] = before[DEAD_TIME]
    details = dict(original_time)
    if dead_letter.trace:
        details[DEAD_TRACE] = dead_letter.trace
    without_own = {**about, "dead-omitted-headers": str(len(kept))}
    choices: list[dict[str, str]] = []
    for required in (kept | about, without_own):
        for optional in (details, original_time, {}):
            choice = required | {name: value for name, value in optional.items() if name not in required}
            if choice not in choices:
                choices.append(choice)
    for headers in choices:
        try:
            if run.is_oversized(index):
                letter = encode_oversized(DEAD + group, payload, key, headers)
            else:
                letter = encode_in_parts(DEAD + group, [bytes(payload)], [run.key(index)], [headers])
            return encode_batch(_NOBODY, 1, [letter], spare_bytes=SPARE_BYTES)
        except BadBatch:
            continue
    about["dead-omitted"] = str(len(payload) + len(key or b""))
    return encode_batch(_NOBODY, 1, [encode_in_parts(DEAD + group, [b""], None, [about | details])])
