"""Assembles the replicated state: its parts, the commands that change each, and what they need of each other.

A new part is a module and a row of `PARTS`. `state_machine` applies entries to them.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any

from lanyinglog.format.deletions import MessageRef
from lanyinglog.format.levels import COMPACTION_SINCE, HOLD_SINCE, RECEIPTS_SINCE, UNLIMITED_TOPICS_SINCE
from lanyinglog.format.lineage import Lineage
from lanyinglog.format.mqtt_sessions import OUTBOX, RETAINED_TABLE
from lanyinglog.format.results import Stored
from lanyinglog.machine.audit import AuditTrail
from lanyinglog.machine.commands import (
    KIND_ABORT,
    KIND_ACCESS,
    KIND_AUDIT,
    KIND_CANCEL,
    KIND_COMPACT,
    KIND_DELAY,
    KIND_DELAY_FOR,
    KIND_ERA,
    KIND_GROUP,
    KIND_KEYED_DELAY,
    KIND_LEVEL,
    KIND_LOGS,
    KIND_MEMBERS,
    KIND_PURGE,
    KIND_RULE,
    KIND_SETTINGS,
    KIND_SETTLEMENT,
    KIND_SHORTEN_DELAYED,
    KIND_SWEEP,
    KIND_TRIM,
    KIND_UPKEEP,
    KIND_WATERMARK,
    MQTT_KINDS,
)
from lanyinglog.machine.compaction import Compaction, RetentionState
from lanyinglog.machine.delayed import DelayedBatches
from lanyinglog.machine.deletions import Deletions
from lanyinglog.machine.eras import Eras
from lanyinglog.machine.feature_level import FeatureLevel
from lanyinglog.machine.groups import Groups
from lanyinglog.machine.legacy_topic_table import TopicTable
from lanyinglog.machine.logs import PART as LOGS_PART
from lanyinglog.machine.logs import LogTable
from lanyinglog.machine.members import Members, MemberTable
from lanyinglog.machine.mqtt.apply import apply_mqtt
from lanyinglog.machine.mqtt.sessions import MqttSessions
from lanyinglog.machine.mqtt.wills import PART as MQTT_PART
from lanyinglog.machine.producers import Producers
from lanyinglog.machine.purge import Purges
from lanyinglog.machine.receipts import Receipts
from lanyinglog.machine.retention import LogStart
from lanyinglog.machine.rule_holds import RuleHolds
from lanyinglog.machine.rules import RetentionRules
from lanyinglog.machine.state_part import ApplyContext, Part
from lanyinglog.machine.tables import BatchChanges, TableChanges
from lanyinglog.machine.tokens.access import Access

PRODUCERS_PART = b"p"
GROUPS_PART = b"q"
PARTS: Sequence[tuple[bytes, type[Part], Mapping[int, Callable[[Any, bytes, ApplyContext], int | None]]]] = (
    (b"v", FeatureLevel, {KIND_LEVEL: FeatureLevel.rise}),
    (b"e", Eras, {KIND_ERA: Eras.begin}),
    (PRODUCERS_PART, Producers, {}),
    (b"t", TopicTable, {}),
    (b"r", LogStart, {KIND_SETTINGS: LogStart.configure, KIND_TRIM: LogStart.trim}),
    (b"c", MemberTable, {KIND_MEMBERS: MemberTable.change}),
    (b"g", Purges, {KIND_PURGE: Purges.purge}),
    (GROUPS_PART, Groups, {KIND_GROUP: Groups.change, KIND_SETTLEMENT: Groups.settle}),
    (
        b"s",
        DelayedBatches,
        {
            KIND_DELAY: DelayedBatches.put,
            KIND_DELAY_FOR: DelayedBatches.put_for,
            KIND_KEYED_DELAY: DelayedBatches.put_keyed,
            KIND_CANCEL: DelayedBatches.cancel,
            KIND_SHORTEN_DELAYED: DelayedBatches.shorten,
        },
    ),
    (b"u", Access, {KIND_ACCESS: Access.change, KIND_UPKEEP: Access.keep_up}),
    (MQTT_PART, MqttSessions, {}),
    (LOGS_PART, LogTable, {KIND_LOGS: LogTable.change}),
    (b"a", AuditTrail, {KIND_AUDIT: AuditTrail.record}),
    (b"w", Receipts, {KIND_ABORT: Receipts.abort}),
    (b"k", Compaction, {KIND_COMPACT: Compaction.compact}),
    (b"y", RetentionRules, {KIND_RULE: RetentionRules.change, KIND_WATERMARK: RetentionRules.expire}),
    (b"d", Deletions, {KIND_SWEEP: Deletions.sweep}),
)
"""For each part of the state: the prefix of its row keys, and the kinds of commands that change it. A command may
return a number, which its sender receives instead of a timestamp.
"""
COMMANDS = {kind: (part, apply) for _, part, commands in PARTS for kind, apply in commands.items()}
COMMANDS_WITH_BATCH = dict.fromkeys(MQTT_KINDS, apply_mqtt)
"""Commands of features that store messages themselves, and so get the whole machine."""


class StateParts:
    def __init__(self) -> None:
        self.parts: dict[type[Part], Any] = {part: part() for _, part, _ in PARTS}
        self.producers: Producers = self.parts[Producers]
        self.topics: TopicTable = self.parts[TopicTable]
        self.log_start: LogStart = self.parts[LogStart]
        self.groups: Groups = self.parts[Groups]
        self.log_start.held_seq = self.groups.held_seq
        self.rules: RetentionRules = self.parts[RetentionRules]
        self.rules.log_start, self.log_start.check_limits = self.log_start, self.rules.check_limits
        self.receipts: Receipts = self.parts[Receipts]
        self.delayed: DelayedBatches = self.parts[DelayedBatches]
        self.purges: Purges = self.parts[Purges]
        self.deletions: Deletions = self.parts[Deletions]
        self.compaction: Compaction = self.parts[Compaction]
        self.mqtt: MqttSessions = self.parts[MqttSessions]
        self.mqtt.groups = self.groups
        self.rule_holds = RuleHolds(self.rules, self.groups, self.mqtt.outbox, self.log_start)
        self.rules.held_seq = self.rule_holds.held_seq
        self.logs: LogTable = self.parts[LogTable]
        self.logs.log_start, self.mqtt.logs = self.log_start, self.logs
        self.table_changes = TableChanges()
        """Since the last checkpoint. Tables are not among the `PARTS`, because they are never loaded."""
        self._feature_level: FeatureLevel = self.parts[FeatureLevel]

    def detach(self) -> None:
        """Breaks the reference cycles among the parts. No entry may be applied afterwards."""
        del self.rules.log_start, self.rules.held_seq

    @property
    def level(self) -> int:
        """The log's feature level (`machine.feature_level`)."""
        return self._feature_level.number

    @property
    def lineage(self) -> Lineage:
        """The log's eras; none until its first leader has begun one."""
        lineage: Lineage = self.parts[Eras].lineage
        return lineage

    @property
    def members(self) -> Members | None:
        """The newest committed configuration; None while the members are those of the settings."""
        newest: Members | None = self.parts[MemberTable].newest
        return newest

    @property
    def needs_wall_time(self) -> bool:
        """Whether anything expires or falls due, so that the nodes have to compare their clocks."""
        return bool(self.parts[Access].keys or self.parts[Access].revocations or self.delayed.sizes)

    @property
    def holder(self) -> str | None:
        """What holds retention back most: a group, or `OUTBOX`."""
        if self.mqtt.outbox.held_seq < self.groups.held_seq(self.log_start.first_seq):
            return OUTBOX
        return self.groups.holder(self.log_start.first_seq)

    @property
    def held_seq(self) -> int:
        """The seq from which `holder` still needs the messages."""
        return min(self.groups.held_seq(self.log_start.first_seq), self.mqtt.outbox.held_seq)

    @property
    def retained(self) -> RetentionState:
        start, compaction = self.log_start, self.compaction
        return RetentionState(
            first_index=start.first_index,
            first_seq=start.first_seq,
            purged=self.purges.purged,
            compacted_before=compaction.first_index,
            purged_at=compaction.purged_at,
            requested_at=compaction.requested_at,
            deleted_at=self.deletions.swept_at,
        )

    @property
    def rows_since_checkpoint(self) -> int:
        """About how many rows `take_checkpoint` would have to encode."""
        parts = len(self.groups.changed) + len(self.topics.changed) + len(self.producers.changed)
        parts += len(self.receipts.changed) + self.deletions.rows_changed
        return parts + self.table_changes.count + self.mqtt.rows_changed

    def change_tables(self, changes: BatchChanges, stored: Stored, owner: str) -> None:
        self.table_changes.apply(changes, stored, owner)
        for _, run in changes:
            if run.table == RETAINED_TABLE:
                self.mqtt.note_retained(run.keys, stored.first_seq + stored.count - 1)

    def delete_messages(self, targets: Sequence[MessageRef], stored: Stored) -> None:
        last_seq = stored.first_seq + stored.count - 1
        self.deletions.delete(targets, first_seq=self.log_start.first_seq, last_seq=last_seq)
        self._update_hidden()

    def _after_command(self, kind: int, at: ApplyContext) -> None:
        """Lets the other parts follow a command that has changed one."""
        if at.level < HOLD_SINCE <= self.level:
            self.groups.adopt_default_hold(at)
        if at.level < UNLIMITED_TOPICS_SINCE <= self.level:
            self.purges.adopt(self.topics.purged_seqs())
            self.topics.clear()
        if at.level < RECEIPTS_SINCE <= self.level:
            self.receipts.note_incomplete(at.last_seq)
        if kind == KIND_LEVEL:
            self.rules.adopt_defaults(self.level, at)
        if kind in (KIND_TRIM, KIND_COMPACT):
            self.parts[AuditTrail].erase_personal(self.retained.first_entry)
        if kind == KIND_LOGS:
            self.mqtt.outbox.forget_removed(self.logs.routes)
        if kind in (KIND_LEVEL, KIND_TRIM) and self.level >= UNLIMITED_TOPICS_SINCE:
            self.purges.expire(self.log_start.first_seq)
        if kind == KIND_TRIM:
            self.deletions.expire(self.log_start.first_seq)
        if kind in (KIND_RULE, KIND_WATERMARK, KIND_TRIM):
            self.rules.forget_removed(self.log_start.first_seq)
        self._update_hidden()
        self._note_hidden(kind, at)

    def _note_hidden(self, kind: int, at: ApplyContext) -> None:
        """Tells `Compaction` how far a command has hidden messages."""
        if kind == KIND_WATERMARK:
            self.compaction.note_hidden(self.rules.rules.highest, at.entry, is_purge=False)
        elif kind == KIND_SWEEP and self.deletions.swept_at == at.entry:
            # Not at the deletion itself, because the leader reads the deleted message in order to find its copies.
            self.compaction.note_hidden(at.last_seq, at.entry, is_purge=False)
        elif kind == KIND_PURGE and self.level >= COMPACTION_SINCE:
            self.compaction.note_hidden(at.last_seq, at.entry, is_purge=True)
        elif at.level < COMPACTION_SINCE <= self.level and self.purges.purged.filters:
            self.compaction.note_hidden(max(self.purges.purged.filters.values()), at.entry, is_purge=True)

    def _update_hidden(self) -> None:
        """Gives the rules and the deleted seqs to `Purged`, by which all readers skip what is hidden."""
        if self.purges.purged.rules is not self.rules.rules:
            self.purges.purged = self.purges.purged.with_rules(self.rules.rules)
        self.purges.purged = self.purges.purged.with_deleted(self.deletions.seqs)
