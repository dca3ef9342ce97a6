"""Grows an archived log, and extracts it again."""

from __future__ import annotations

import tempfile
from pathlib import Path

from lanyinglog.archive.extraction import RIGHTS_GO_BACK, Extraction
from lanyinglog.archive.layout import NS

OLD, NEW, FOREIGN = "0000000a", "0000000b", "0000000c"


def extracted(log, at=None, *, seq=None, era=None, progress=lambda _: None, store=None) -> int:
    """The index at which the extracted log ends. Its entries must be those of ``log``."""
    with tempfile.TemporaryDirectory() as place:
        cut = {"time": at and at * NS, "seqs": {"main": seq} if seq else {}, "era": era}
        extraction = Extraction(store or log.archive, Path(place), **cut, skip=(), progress=progress)
        [main], log.warnings = extraction.run(), extraction.warnings
        assert log.warnings.pop() == RIGHTS_GO_BACK
        copy = type(log.store).open(Path(place, "main"), node="n1", cluster="c")
        try:
            log.extracted_first, last = copy.bounds()
            assert all(copy.entry(index) == log.store.entry(index) for index in range(log.extracted_first, last + 1))
        finally:
            copy.close()
    assert last == main.commit
    return last


def grow(log, *times: int, base: bool = False) -> None:
    for at in times:
        log.publish(at)
        log.run_once(at + 1, base=base)
