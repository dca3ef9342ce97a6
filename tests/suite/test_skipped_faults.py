"""A run counts each fault that it could not inject, so that its report does not overstate what was tested."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace

import pytest
from suite.nemesis import ANY, LEADER, FaultSpec, Nemesis
from suite.runner import Run
from suite.sandbox import Sandbox
from suite.settings import Settings


@pytest.mark.parametrize(
    "spec",
    [FaultSpec(1, 0.0, 1.0, "partition", LEADER, {"kind": "leader"}), FaultSpec(1, 0.0, 1.0, "kill", ANY)],
    ids=["no leader", "no running node"],
)
def test_a_fault_without_a_target_is_counted_once(spec: FaultSpec, tmp_path: Path) -> None:
    cluster = SimpleNamespace(names=["n1"], nodes={"n1": SimpleNamespace(running=False)}, leader=lambda: None)
    nemesis = Nemesis(cluster, network=None, epoch_ns=0)
    settings = Settings(seed=1, seconds=1, nodes=1, faults=(spec.fault,), workloads=(), report=tmp_path, operations_s=0)
    run = Run(settings, Sandbox(isolated=False, description="none"), on_progress=print)

    run._inject(nemesis, spec)

    assert nemesis.skipped == 1
    assert not nemesis.faults
    assert not nemesis.hard_fault_lock.locked()
