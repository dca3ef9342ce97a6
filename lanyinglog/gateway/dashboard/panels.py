"""Confines a bug in one part of the dashboard to that part. It is logged, and becomes a failed finding."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

import structlog

from lanyinglog.diagnostics.checks import Finding

log = structlog.get_logger()


@contextmanager
def panel(subject: str, findings: list[Finding]) -> Iterator[None]:
    """Catches an exception in the block, logs it, and adds a failed finding about ``subject`` to ``findings``.

    The exception's text is only logged, because it may hold what a watcher must not see.
    """
    try:
        yield
    except Exception as error:
        log.error("answer_failed", path="/v1/cluster", why=repr(error), exc_info=error)
        found = f"the dashboard can't show {subject}, because of an internal error"
        findings.append(Finding("dashboard", None, False, found, "see answer_failed in the node's log, and report it"))
