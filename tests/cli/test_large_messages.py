"""``subscribe`` prints an oversized message, which a log may have from an earlier release, in parts."""

from __future__ import annotations

import io
import sys
from types import SimpleNamespace

import pytest

from lanyinglog.cli.messages import message_writer
from lanyinglog.format.batch import Message
from lanyinglog.format.json_lines import to_line

MESSAGES = [Message(seq, 1, "t", None, {}, payload) for seq, payload in enumerate([b"a", bytes(2 << 20), b"b"], 1)]


class _Output(io.BytesIO):
    def __init__(self) -> None:
        super().__init__()
        self.sizes: list[int] = []

    def write(self, data: bytes) -> int:  # type: ignore[override]
        self.sizes.append(len(data))
        return super().write(data)

    def writelines(self, parts: list[bytes]) -> None:  # type: ignore[override]
        for part in parts:
            self.write(part)


def printed(form: str, monkeypatch: pytest.MonkeyPatch) -> _Output:
    output = _Output()
    with monkeypatch.context() as patch:
        patch.setattr(sys, "stdout", SimpleNamespace(buffer=output, isatty=lambda: False, flush=lambda: None))
        message_writer(form)(MESSAGES)
    return output


def test_json_and_raw_have_all_of_it(monkeypatch: pytest.MonkeyPatch) -> None:
    output = printed("json", monkeypatch)
    assert output.getvalue() == b"".join(map(to_line, MESSAGES))
    assert max(output.sizes) < 3 << 20
    assert printed("raw", monkeypatch).getvalue().splitlines() == [one.payload for one in MESSAGES]


def test_a_table_cuts_it_and_says_so(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    lines = printed("table", monkeypatch).getvalue().splitlines()
    assert [int(line.split()[0]) for line in lines] == [1, 2, 3]
    assert "message 2 has 2097152 bytes and is truncated" in capsys.readouterr().err
