"""Judges increments and transfers by the committed log. Each batch begins with an order, which says what must follow.

| rule | meaning |
|---|---|
| sums are exact | a row has the value before it plus its increment, and is not below the floor |
| a refusal is final | an order that is answered with `Conflict` is not stored, earlier or later |
| a refusal is justified | at some time during the call, the row had too little, or another seq than required |
| conditions hold | a transfer is stored only while its accounts have the seqs that it requires |
| P7 true outcomes | an order is acknowledged with its own seq |
| P5 FIFO | the acknowledged orders of a client are stored in the order of its calls |
| a read includes what was given | rows that are read after a job or a message are no older than its commit (P11) |
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass

from lanyinglog.format.batch import Message
from lanyinglog.format.conditions import Condition
from lanyinglog.format.increments import Increment
from lanyinglog.format.tables import RowPage, table_topic
from simulator.environment import Environment
from simulator.history import Violation

TABLE = "stock"


@dataclass(slots=True)
class Order:
    name: str
    increments: Sequence[Increment]
    began_at: Sequence[int]  # for each increment, how many values its row had had
    required: Sequence[Condition]  # only a transfer has these, and it has no increments
    outcome: str = ""
    seq: int = 0
    is_acked: bool = False


class StockChecker:
    """Follows the committed log, and is told of each order and each refusal."""

    def __init__(self, env: Environment) -> None:
        self._env = env
        self.orders: dict[bytes, Order] = {}
        self._values: dict[str, list[int]] = defaultdict(lambda: [0])
        self._put_seqs: dict[str, list[int]] = defaultdict(list)
        self._due: list[Increment] = []

    def begins(self, name: str, increments: Sequence[Increment], required: Sequence[Condition]) -> Order:
        began_at = [len(self._values[one.key]) for one in increments]
        order = self.orders[name.encode()] = Order(name, increments, began_at, required)
        return order

    def applied(self, index: int, command: bytes) -> None:
        """Does nothing: refusals are judged by what clients are told."""

    def stored(self, message: Message) -> None:
        if message.topic != table_topic(TABLE):
            if self._due:
                raise Violation("sums are exact", f"the batch before seq {message.seq} lacks {self._due[0]}")
            if (order := self.orders.get(message.payload)) is not None:
                self._end(order, "stored")
                order.seq = message.seq
                self._due = list(order.increments)
                if not all(map(self._holds, order.required)):
                    raise Violation("conditions hold", f"{order.name} is stored, but it requires {order.required}")
            return
        assert message.key is not None
        values, value = self._values[message.key.decode()], int(message.payload)
        if self._due:  # otherwise it is an ordinary put
            one = self._due.pop(0)
            self._env.count("increment")
            if value != values[-1] + one.by or (one.min is not None and value < one.min):
                raise Violation("sums are exact", f"seq {message.seq} makes {value} of {values[-1]} by {one}")
        values.append(value)
        self._put_seqs[message.key.decode()].append(message.seq)

    def _holds(self, condition: Condition) -> bool:
        assert condition.key is not None
        return condition.seq == max(self._put_seqs[condition.key], default=0)

    def acked(self, order: Order, seq: int, calls: Sequence[Order] = ()) -> None:
        """``calls`` are all that its client has made, in order."""
        if seq != order.seq:
            raise Violation("P7 true outcomes", f"{order.name} has seq {order.seq}, and is acknowledged with {seq}")
        order.is_acked = True
        seqs = [call.seq for call in calls if call.is_acked]
        if seqs != sorted(seqs):
            raise Violation("P5 FIFO", f"the calls around {order.name} are stored as {seqs}")

    def read(self, reader: str, page: RowPage, given_seq: int) -> None:
        self._env.count("read after a delivery")
        rule = "a read includes what was given"
        if page.seq < given_seq:
            raise Violation(rule, f"{reader} was given seq {given_seq}, and then read as of seq {page.seq}")
        found = {row.key: row.seq for row in page.rows}
        for key, seqs in self._put_seqs.items():
            if page.after is not None and key > page.after:
                continue
            if any(found.get(key, 0) < seq <= page.seq for seq in seqs):
                raise Violation(rule, f"{reader} read as of seq {page.seq}, and missed a put of {key}: {page}")

    def refused(self, order: Order, position: int) -> None:
        self._end(order, "refused")
        if order.required:
            self._env.count("transfer refused")
            if self._holds(order.required[position]):
                raise Violation("a refusal is justified", f"{order.name} is refused, but {order.required[position]}")
            return
        self._env.count("sold out")
        one = order.increments[position]
        total = sum(other.by for other in order.increments[: position + 1] if other.key == one.key)
        lowest = min(self._values[one.key][order.began_at[position] - 1 :])
        if one.min is None or lowest + total >= one.min:
            raise Violation("a refusal is justified", f"{order.name} is refused for {one}, but the row had {lowest}")

    def _end(self, order: Order, outcome: str) -> None:
        if order.outcome not in ("", outcome):
            raise Violation("a refusal is final", f"{order.name} is {order.outcome}, and then {outcome}")
        order.outcome = outcome
