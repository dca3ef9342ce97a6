"""Runs ``load_generator.c``, which drives many connections from a plan file."""

from __future__ import annotations

import array
import contextlib
import select
import struct
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path

from benchmarks.harness import c_programs
from benchmarks.processes import BenchmarkError
from benchmarks.system import ClosedLoopResult, ConnectionScript

SOURCE = "load_generator.c"
GRACE_S = 30.0
"""Time beyond that of the load, to connect, to greet, and to write the samples."""


def missing_tools() -> str | None:
    """Names what is missing to compile it; None if nothing is."""
    return c_programs.missing_tools(SOURCE)


def encode_plan(scripts: Sequence[ConnectionScript], *, expected: int = 0) -> bytes:
    """The plan as ``load_generator.c`` reads it."""
    parts = [struct.pack("<IQ", len(scripts), expected)]
    for script in scripts:
        parts.append(struct.pack("<HII", script.port, script.greeting_replies, len(script.greeting)))
        parts.append(script.greeting)
        parts.append(struct.pack("<I", len(script.requests)))
        for request in script.requests:
            parts += (struct.pack("<I", len(request)), request)
    return b"".join(parts)


class LoadGenerator:
    """The running program. `wait_ready` returns when all greetings are answered, and `finish` at the end of the
    load."""

    def __init__(self, process: subprocess.Popen[str], samples: Path, *, seconds: float) -> None:
        self._process = process
        self._samples = samples
        self._seconds = seconds

    def wait_ready(self) -> None:
        """`BenchmarkError` if the program fails before."""
        assert self._process.stdout is not None
        if self._process.stdout.readline().strip() != "ready":
            _, message = self._process.communicate(timeout=GRACE_S)
            raise BenchmarkError(f"many connections: {message.strip()}")

    def wait_done(self) -> None:
        """Returns at the end of the load. The connections stay open until `finish`."""
        assert self._process.stdout is not None
        output = select.poll()
        output.register(self._process.stdout, select.POLLIN)
        output.poll((self._seconds + GRACE_S) * 1e3)

    def finish(self) -> ClosedLoopResult:
        """The measurements. Raises `BenchmarkError` with the program's error output if it failed."""
        out, message = self._process.communicate(timeout=self._seconds + GRACE_S)
        if self._process.returncode != 0:
            raise BenchmarkError(f"many connections: {message.strip()}")
        latencies = array.array("f", self._samples.read_bytes())
        return ClosedLoopResult(float(out.split()[-1]), latencies)


@contextlib.contextmanager
def running_load(
    mode: str, framing: str, scripts: Sequence[ConnectionScript], *, seconds: float, expected: int = 0
) -> Iterator[LoadGenerator]:
    """Starts the program with a plan, and kills it when the block ends. Its source explains ``mode`` and
    ``framing``."""
    with tempfile.TemporaryDirectory(prefix="lanyinglog-bench-") as directory:
        plan, samples = Path(directory, "plan"), Path(directory, "samples")
        plan.write_bytes(encode_plan(scripts, expected=expected))
        command = [c_programs.program(SOURCE), mode, framing, str(seconds), str(plan), str(samples)]
        pipe = subprocess.PIPE
        with subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=pipe, text=True) as process:
            try:
                yield LoadGenerator(process, samples, seconds=seconds)
            finally:
                process.kill()


def closed(framing: str, scripts: Sequence[ConnectionScript], *, seconds: float) -> ClosedLoopResult:
    """Each connection sends its next request when the last one is answered. Returns the measurements."""
    with running_load("closed", framing, scripts, seconds=seconds) as program:
        program.wait_ready()
        return program.finish()
