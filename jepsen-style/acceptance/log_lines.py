"""Lines to publish: from a file, or synthetic log lines from a seed.

A line is any bytes without a newline. Like real logs, the synthetic ones include empty lines, tabs, carriage returns,
other alphabets, invalid UTF-8, and a few long lines.
"""

from __future__ import annotations

import random
from pathlib import Path

_LEVELS = ("INFO", "WARN", "ERROR", "DEBUG")
_PARTS = ("dfs.DataNode", "kernel: CPU0", "sshd[24206]", "org.orders.Book", "lesson-7", "заказ", "订单", "leçon")
_TEXTS = (
    "Received block blk_%d of size 67108864 from 10.251.91.84",
    "connection from 218.188.2.4 () at Thu Jun 23 20:42:40",
    "order %d filled at 17.25\tEUR",
    "lesson %d: page turned\r",
    "квитанция %d выдана",
    "session closed for user root, %d",
)


def lines_of(file: Path | None, count: int, *, seed: int) -> list[bytes]:
    """``count`` lines: those of ``file``, repeated if it is too short, or synthetic ones from ``seed``."""
    if file is not None:
        found = file.read_bytes().split(b"\n")
        return [found[i % len(found)] for i in range(count)]
    return synthetic_lines(count, seed=seed)


def synthetic_lines(count: int, *, seed: int) -> list[bytes]:
    """``count`` lines of about 100 bytes."""
    rng = random.Random(seed)
    return [_line(rng, i) for i in range(count)]


def _line(rng: random.Random, number: int) -> bytes:
    what = rng.random()
    if what < 0.005:
        return b""
    if what < 0.01:
        return rng.randbytes(rng.randrange(1, 200)).replace(b"\n", b"\0")
    text = rng.choice(_TEXTS)
    text = text % rng.randrange(1 << 30) if "%d" in text else text
    line = f"0811{number % 31:02d} {number:08d} {rng.choice(_LEVELS)} {rng.choice(_PARTS)}: {text}"
    if what < 0.012:
        return (line * rng.randrange(2, 60)).encode()
    return line.encode()


def as_file(lines: list[bytes]) -> bytes:
    """A file with these lines. They end with CRLF, so that a line keeps a CR of its own."""
    return b"".join(line + b"\r\n" for line in lines)


def first_difference(expected: list[bytes], found: list[bytes]) -> str | None:
    """Describes the first difference; None if there is none."""
    for number, (wanted, got) in enumerate(zip(expected, found, strict=False), 1):
        if wanted != got:
            return f"line {number} of {len(expected)} is {got[:120]!r}, expected {wanted[:120]!r}"
    if len(expected) != len(found):
        return f"{len(found)} lines came back, but {len(expected)} were sent"
    return None
