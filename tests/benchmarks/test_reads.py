"""The worker of ``benchmarks reads``."""

from benchmarks.commands import reads
from benchmarks.commands.single_publish import burst, started
from benchmarks.harness import revisions


def test_gets_and_a_command_are_measured() -> None:
    with started(revisions.ROOT, ["--quick"], reads.WORKER) as version:
        burst(version, "table")
        for part in ("command", "trio", "threads"):
            assert min(burst(version, part).values()) > 0
