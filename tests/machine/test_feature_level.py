"""Commands wait for their level, and a level that a node does not know stops it: it skips no command silently."""

from __future__ import annotations

import pytest

from lanyinglog.errors import BadRequest, UnsupportedVersion
from lanyinglog.format.levels import LEVEL_MIN
from lanyinglog.format.results import Stored
from lanyinglog.machine import commands
from lanyinglog.machine.commands import KIND_LEVEL, KIND_PURGE, encode_entry
from lanyinglog.machine.feature_level import FeatureLevel, encode_level
from lanyinglog.machine.purge import Purge
from lanyinglog.machine.state_machine import Result, StateMachine


def give(machine: StateMachine, kind: int, body: bytes) -> Result:
    [result] = machine.apply(machine.applied + 1, encode_entry(1, [(kind, body)])).results
    return result


def test_a_command_is_refused_until_the_log_has_its_level(monkeypatch: pytest.MonkeyPatch) -> None:
    """By the newer version as well, or two versions would hold different logs."""
    monkeypatch.setitem(commands.SINCE, KIND_PURGE, FeatureLevel.KNOWN)
    machine = StateMachine()
    assert isinstance(give(machine, KIND_PURGE, Purge(">", 1).encode()), BadRequest)
    assert isinstance(give(machine, KIND_LEVEL, encode_level(FeatureLevel.KNOWN, "1.0")), Stored)
    assert isinstance(give(machine, KIND_PURGE, Purge(">", 1).encode()), Stored)


@pytest.mark.parametrize("body", [encode_level(LEVEL_MIN, "1.0"), b"", b"\x01", b"\x92\xa1x\xa1y", b"\x92\x03\x04"])
def test_a_level_never_falls_and_has_to_be_readable(body: bytes) -> None:
    machine = StateMachine()
    assert isinstance(give(machine, KIND_LEVEL, body), BadRequest)
    assert machine.level == LEVEL_MIN


def test_a_level_that_this_version_does_not_know_ends_it_with_what_to_install() -> None:
    machine = StateMachine()
    with pytest.raises(UnsupportedVersion, match=r"install lanyinglog 7\.1 or newer on this node"):
        give(machine, KIND_LEVEL, encode_level(FeatureLevel.KNOWN + 1, "7.1"))


def test_so_does_a_state_that_has_it() -> None:
    rows = {b"v": encode_level(FeatureLevel.KNOWN + 1, "7.1"), b"z": b"of a part that came with it"}
    with pytest.raises(UnsupportedVersion, match=r"install lanyinglog 7\.1 or newer on this node"):
        StateMachine().load(9, rows.items())
    with pytest.raises(UnsupportedVersion, match=r"install the version that wrote them"):
        StateMachine().load(9, [(b"z1", b"of an unknown part")])
