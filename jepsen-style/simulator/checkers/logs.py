"""The reference model of the cluster's logs, from the committed commands that create and remove them.

It shares no code with the product's routes. All filters of a run have the form ``TOKEN.>``.

1. A topic's order is never split: ``main`` has no readable message with a topic of another log.
2. Nor does a delayed message for such a topic wait in ``main``. Only the log that an operator has named is removed.
3. A node deletes a directory only after its log's removal is committed, and never moves that of a log that exists.
4. A process runs only on the directory of its own log, which does not change meanwhile.
"""

from __future__ import annotations

from dataclasses import dataclass

from lanyinglog.format import codec
from lanyinglog.format.batch import Message
from lanyinglog.format.results import Stored
from lanyinglog.machine.commands import KIND_LOGS, parse_entry
from simulator.checkers.committed_log import CommittedLog, SentBatch
from simulator.environment import Environment
from simulator.history import Violation


@dataclass(frozen=True, slots=True)
class CreatedLog:
    """A log or a part of one. ``prefix`` is how its topics begin."""

    name: str
    id: str
    prefix: str
    nodes: tuple[str, ...]


class LogsChecker:
    """Follows the committed log. `catch_up` brings ``live`` and ``removed`` up to date."""

    def __init__(self, env: Environment, committed_log: CommittedLog) -> None:
        self._env = env
        self._log = committed_log
        self.live: dict[str, CreatedLog] = {}
        """By id."""
        self.removed: set[str] = set()
        self.asked_to_remove: set[str] = set()
        self.delayed: list[tuple[SentBatch, int]] = []
        """The acknowledged delayed messages, each with its log (`CommittedLog.history`)."""
        self._history = self._entries = self._messages = 0
        self._checked = 0  # entries up to here came with a backup, and were checked in the log before
        committed_log.observers.append(self)

    def applied(self, index: int, command: bytes) -> None:
        self.catch_up()  # now, while the log still begins where it did after the previous entry

    def stored(self, message: Message) -> None:
        """Does nothing: only a whole entry shows the order of its messages and commands."""

    def waiting_topics(self) -> list[str]:
        """The topics of the acknowledged delayed messages that are not published yet."""
        history = self._log.history
        return [batch.tokens[0][0] for batch, asked_in in self.delayed if asked_in == history and not batch.first_seq]

    def catch_up(self) -> None:
        log = self._log
        if self._history != log.history:
            self.live, self.removed = {}, set()
            self._history, self._entries, self._messages, self._checked = log.history, 0, 0, len(log.entries)
        while self._entries < len(log.entries):
            entry = log.entries[self._entries]
            self._entries += 1
            commands = parse_entry(entry.command).commands if entry.applied.results else ()
            for (kind, body, _), result in zip(commands, entry.applied.results, strict=True):
                if kind == KIND_LOGS and isinstance(result, Stored):
                    self._check_messages(result.first_seq - 1)
                    self._change(*codec.unpack(body))
            self._check_messages(entry.applied.record.first_seq + entry.applied.record.count - 1)

    def _change(self, action: str, *values: object) -> None:
        if action == "create":
            rows = values[0]
            assert isinstance(rows, list)
            for row in rows:
                created = CreatedLog(row["name"], row["id"], row["filters"][0].partition(".")[0] + ".", row["nodes"])
                self._check_unused(created)
                self.live[created.id] = created
        elif action == "remove":
            if values[1] not in self.live.keys() & self.asked_to_remove:
                detail = f"entry {self._entries} removes the log {values[0]} ({values[1]}), which nobody has asked for"
                raise Violation("only the named log is removed", detail, ("entry", self._entries))
            gone = {id for id, one in self.live.items() if one.name.partition(".")[0] == values[0]}
            self.live = {id: one for id, one in self.live.items() if id not in gone}
            self.removed |= gone

    def _check_unused(self, created: CreatedLog) -> None:
        if self._entries <= self._checked:
            return
        self._env.count("log created")
        for topic in self.waiting_topics():
            if topic.startswith(created.prefix):
                detail = f"the log {created.name} is created while a delayed message for {topic} waits in main"
                raise Violation("a topic has one log", detail, ("entry", self._entries))
        for message in self._log.messages[self._log.first_seq - 1 : self._messages]:
            if message.topic.startswith(created.prefix) and not self._log.is_purged(
                message.topic, message.seq, applied=self._entries
            ):
                self._raise_split(message, created, "before")

    def _check_messages(self, through: int) -> None:
        for message in self._log.messages[self._messages : through]:
            for created in self.live.values():
                if message.topic.startswith(created.prefix):
                    self._raise_split(message, created, "after")
        self._messages = max(self._messages, through)

    def _raise_split(self, message: Message, created: CreatedLog, when: str) -> None:
        detail = f"main has seq {message.seq} of {message.topic}, from {when} the creation of the log {created.name}"
        about = (("entry", self._entries), ("entry", self._log.index_of(message.seq)))
        raise Violation("a topic has one log", detail, *about)

    # ------------------------------------------------------------------------------------------------------ directories
    def check_deleted(self, node: str, name: str, id: str) -> None:
        self.catch_up()
        if id not in self.removed:
            detail = f"{node} deletes the directory {name} ({id}), whose log nobody has removed"
            raise Violation("directories are kept", detail, ("node", node))

    def check_set_aside(self, node: str, name: str, id: str) -> None:
        self.catch_up()
        if id in self.live:
            detail = f"{node} moves the directory {name} ({id}) away, although that log exists"
            raise Violation("directories are kept", detail, ("node", node))
