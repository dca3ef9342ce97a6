"""Counts what the logs of an extraction have beyond the last moment that the archive has of all of them."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from lanyinglog.archive.replaying import Cut, Rebuilt, opened
from lanyinglog.format.archive_report import ARCHIVES_TABLE
from lanyinglog.format.tables import table_topic
from lanyinglog.machine.commands import EntryView, parse_entry
from lanyinglog.machine.delayed import messages_delayed_by


@dataclass(frozen=True, slots=True)
class CommonEnd:
    """The ``time`` at which the log ``shortest`` ends. ``later_messages`` has each log with entries after that, and
    how many messages those have, which may be 0.
    """

    time: int
    shortest: str
    later_messages: dict[str, int]


def common_end(logs: Sequence[Rebuilt], directory: Path) -> CommonEnd:
    """Compares ``logs``, which were rebuilt to their ends, each in the subdirectory of its name."""
    shortest = min(logs, key=lambda log: log.time)
    later_messages = {}
    for log in logs:
        if log.time > shortest.time:
            messages = _messages_after(directory / log.folder.log, log.commit, Cut(shortest.time))
            if messages is not None:
                later_messages[log.folder.log] = messages
    return CommonEnd(shortest.time, shortest.folder.log, later_messages)


def _messages_after(directory: Path, commit: int, cut: Cut) -> int | None:
    """The number of messages in the entries that ``cut`` excludes. None if it excludes none."""
    messages = None
    with opened(directory) as store:
        first, _ = store.bounds()
        for index in range(commit, first - 1, -1):
            entry = parse_entry(store.entry(index).command)
            if cut.excludes(entry.timestamp):
                messages = (messages or 0) + _messages_in(entry)
            elif entry.timestamp:  # a no-op has none
                break
    return messages


def _messages_in(entry: EntryView) -> int:
    """Counts delayed messages too, but not an archiver's report, which nobody would miss."""
    reports = table_topic(ARCHIVES_TABLE)
    messages = 0
    for kind, body, batch in entry.commands:
        messages += messages_delayed_by(kind, body)
        if batch is not None:
            _, _, runs = batch
            messages += sum(count for topic, count, _, _ in runs if topic != reports)
    return messages
