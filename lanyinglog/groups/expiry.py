"""Says what retention has removed of a consumer group's messages, by the log's own limits and by its rules.

A group reads the messages that remain, whatever has expired. It counts an unsettled seq as missed if a watermark of its
filters has passed it, and it does not find a job there. The topic of an expired message is unknown, so that count is an
upper bound. A rule for other topics never adds to it, and neither does what had expired when the group began.
"""

from __future__ import annotations

from collections.abc import Sequence

from lanyinglog.errors import Trimmed
from lanyinglog.format.groups import DEAD
from lanyinglog.format.retention_rules import Rules
from lanyinglog.groups.delivery.retained import Retained
from lanyinglog.log.reader import LogReader
from lanyinglog.log.seek import check_retained, oldest_seq
from lanyinglog.machine.groups import Group
from lanyinglog.machine.purge import Purged


def retained_of(reader: LogReader, name: str, group: Group) -> Retained:
    first_seq, rules = reader.first_seq, reader.purged.rules
    if not rules.highest:
        return Retained(first_seq, first_seq, first_seq, first_seq)
    jobs, letters = oldest_seq(reader, group.settings.filters), first_letter_seq(reader, name)
    failures = min(jobs, letters) if group.dead else jobs
    return Retained(jobs, max(first_seq, overtaken_seq(rules, group) + 1), letters, failures)


def first_letter_seq(reader: LogReader, name: str) -> int:
    """The seq before which retention has removed the dead letters of the group ``name``."""
    return oldest_seq(reader, (DEAD + name,))


def overtaken_seq(rules: Rules, group: Group) -> int:
    """The seq up to which ``group`` may have lost unsettled messages to ``rules``, or 0."""
    if not rules.highest:
        return 0
    concerned = rules.concerning(group.settings.filters)
    began_at = max(group.number, group.sought_at, group.cleared_at)
    own_rules = [rules.get(topics) for topics in concerned if topics is not None]
    moved = [rule.watermark for rule in own_rules if rule is not None and rule.moved_at > began_at]
    return max([rules.expiry_of(concerned).floor, *moved])


def hides_the_same(earlier: Purged, later: Purged, filters: Sequence[str]) -> bool:
    """Whether both purge and expire the same messages of ``filters``. Other topics may expire every few seconds."""
    if earlier is later:
        return True
    if earlier.filters is not later.filters and (earlier.filters or later.filters):
        return False
    return _watermarks(earlier.rules, filters) == _watermarks(later.rules, filters)


def reads_the_same(earlier: Purged, later: Purged, filters: Sequence[str], seqs: range) -> bool:
    """Whether a read of ``filters`` finds the same of ``seqs`` under both."""
    if earlier.deleted.count_within(seqs.start, seqs.stop) != later.deleted.count_within(seqs.start, seqs.stop):
        return False
    return hides_the_same(earlier, later, filters)


def _watermarks(rules: Rules, filters: Sequence[str]) -> dict[str | None, int]:
    return {topics: rules.expiry_of([topics]).floor for topics in rules.concerning(filters)}


def check_group_start(reader: LogReader, filters: Sequence[str], start_seq: int) -> None:
    """Raises `Trimmed` if a group of ``filters`` that starts at ``start_seq`` would lack messages that are gone."""
    check_retained(reader, start_seq)
    floor, ceiling = reader.purged.rules.expiry(filters)
    if start_seq > ceiling:
        return
    message = "retention has removed messages from that position on"
    if start_seq <= floor:
        error = Trimmed(f"{message}: these topics begin at {floor + 1}", hint=str(floor + 1))
    else:  # a hint would skip the messages that remain
        error = Trimmed(f"{message} in some of these topics: start at first to get those that remain")
    error.advice = "to process the messages that remain, give the position first"
    raise error
