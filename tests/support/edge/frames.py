"""The requests that the tests of edges send."""

from __future__ import annotations

import os

from lanyinglog.format.batch import encode_batch, encode_in_parts
from lanyinglog.wire.groups import Work
from lanyinglog.wire.requests import Origin, Start, Subscribe


def batch_of(topic, count=1, producer=None):
    return encode_batch(producer or os.urandom(16), 1, [encode_in_parts(topic, [b"x"] * count)])


def subscribe(topic):
    return Subscribe((topic,), Start(Origin.NEW), 1_000, 1 << 20)


def work(group, *filters):
    return Work(
        group, os.urandom(8).hex(), {"filters": list(filters)} if filters else {}, Start(Origin.FIRST), 9, 9_999
    )
