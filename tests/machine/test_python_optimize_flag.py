"""Replicas must not differ by a flag of Python: `python -O` removes every assertion."""

from __future__ import annotations

import ast
import os
import subprocess
import sys
from pathlib import Path

from lanyinglog.errors import LanyingError
from lanyinglog.format.batch import encode_batch, encode_in_parts
from lanyinglog.machine.commands import KIND_BATCH, encode_entry
from lanyinglog.machine.state_machine import StateMachine

ROOT = Path(__file__).resolve().parents[2]


def verdicts() -> str:
    """For batches with one byte missing, added or changed: the log's answer, and its state afterwards."""
    runs = [encode_in_parts(topic, [b"12"]) for topic in ("a.b", "c")]
    whole = encode_batch(b"p" * 16, 1, runs)
    damaged = [whole[:at] + whole[at + 1 :] for at in range(len(whole))]
    damaged += [whole + b"\0", whole + whole]
    damaged += [whole[:at] + bytes([whole[at] ^ bit]) + whole[at + 1 :] for at in range(len(whole)) for bit in (1, 128)]
    lines = []
    for batch in damaged:
        machine = StateMachine()
        [result] = machine.apply(1, encode_entry(1, [(KIND_BATCH, batch)])).results
        lines.append(type(result).__name__ if isinstance(result, LanyingError) else str(result))
        lines.append(repr(machine.take_checkpoint()))
    return "\n".join(lines)


def optimised(*arguments: str) -> subprocess.CompletedProcess[str]:
    environment = {**os.environ, "PYTHONPATH": str(ROOT)}
    return subprocess.run(
        [sys.executable, "-O", *arguments], env=environment, capture_output=True, text=True, timeout=60
    )


def test_a_batch_gets_the_same_verdict_with_and_without_assertions() -> None:
    done = optimised(__file__)
    assert done.returncode == 0, done.stderr
    assert done.stdout == verdicts()


def test_no_decision_is_made_of_a_failed_assertion() -> None:
    for module in (ROOT / "lanyinglog").rglob("*.py"):
        source = module.read_text()
        if "AssertionError" not in source:
            continue
        for node in ast.walk(ast.parse(source)):
            if isinstance(node, ast.ExceptHandler) and node.type is not None:
                assert "AssertionError" not in ast.unparse(node.type), f"{module}:{node.lineno}"


if __name__ == "__main__":
    sys.stdout.write(verdicts())
