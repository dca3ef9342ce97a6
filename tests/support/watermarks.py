"""Expires messages of a `LogService` at a chosen seq, without waiting for the leader's clock."""

from __future__ import annotations

from lanyinglog.log.service import LogService
from lanyinglog.machine.commands import KIND_WATERMARK
from lanyinglog.machine.rules import Watermark

YEAR_S = 365 * 86_400


async def expire(leader: LogService, topics: str, seq: int) -> None:
    """Gives ``topics`` a rule whose age no test reaches, and moves its watermark to ``seq``."""
    await leader.admin.rule_set(topics, YEAR_S)
    revision = leader.reader.purged.rules.get(topics).revision
    await leader.proposer.commit(KIND_WATERMARK, Watermark(topics, revision, seq).encode())
