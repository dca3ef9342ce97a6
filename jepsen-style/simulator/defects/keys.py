"""Planted defects in the way in which a log remembers idempotency keys."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from lanyinglog.client.producer import standalone
from lanyinglog.client.producer.ids import key_id
from lanyinglog.format.batch import RunParts
from lanyinglog.machine import producers
from lanyinglog.machine.packed_map import PackedMap
from simulator.defects import Change, defect


@defect("a key takes a second batch", caught_by=["a key is stored once"])
def keys_take_other_content() -> Sequence[Change]:
    return [(producers.Producers, "key_verdict", lambda self, key, sender: None)]


@defect("a restart forgets which batch a key has", caught_by=["a key is stored once", "state-machine safety"])
def keys_are_not_loaded() -> Sequence[Change]:
    def empty(records: Iterable[bytes] = ()) -> PackedMap:
        return PackedMap()

    return [(producers, "PackedMap", empty)]


@defect("other content under a key is acknowledged, and dropped", caught_by=["P2 ack"])
def keys_hide_other_content() -> Sequence[Change]:
    def of_name_alone(name: str, identity: Sequence[RunParts]) -> bytes:
        return key_id(name)

    return [(standalone, "once_id", of_name_alone)]
