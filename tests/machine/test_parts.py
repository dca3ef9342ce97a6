"""The table of parts: each letter and each kind of command belongs to one of them."""

from __future__ import annotations

from lanyinglog.machine import commands
from lanyinglog.machine.parts import PARTS


def test_each_part_has_its_own_row_prefix() -> None:
    letters = [letter for letter, _, _ in PARTS]
    assert sorted({*letters, b"m"}) == sorted([*letters, b"m"]), "m is the machine's own"
    assert {len(letter) for letter in letters} == {1}


def test_each_kind_of_command_has_one_number_and_one_part() -> None:
    kinds = [value for name, value in vars(commands).items() if name.startswith("KIND_")]
    taken = [kind for _, _, taken in PARTS for kind in taken]
    batches = [commands.KIND_BATCH, commands.KIND_TRANSACTION, commands.KIND_REFUSAL, *commands.MQTT_KINDS]
    batches.append(commands.KIND_KEYED_BATCH)
    assert sorted([*batches, *taken]) == sorted(kinds), "batches are the machine's own"
    assert len(set(kinds)) == len(kinds)
    assert sorted(commands.SINCE) == sorted(kinds)
