"""The checkers of `bank` and `register` find each anomaly, and accept whatever a right log may answer."""

from __future__ import annotations

import random

import pytest
from suite.checkers import check, rows
from suite.final_log import FinalLog, final_log_of
from suite.history import ACCOUNTS, BANK, REGISTER, WHOLE_TABLE, History
from suite.message_ids import ORDERS, message_id

from lanyinglog.format.tables import Row


def write(name, during, *, if_seq=None, seq=None, lost_to=None, r="ok"):
    """A write of the row x."""
    line = {"f": "write", "table": REGISTER, "id": name, "t0": during[0], "t1": during[1], "set": {"x": name}}
    line["if"] = {} if if_seq is None else {"x": if_seq}
    return line | ({"r": r, "seq": seq} if lost_to is None else {"r": "fail", "conflict": ["x", lost_to]})


def read(name, seq, during, *, linearizable=True):
    line = {"f": "rows", "table": REGISTER, "t0": during[0], "t1": during[1], "rows": {"x": [seq, name]}}
    return line | {"linearizable": linearizable}


def history_of(lines):
    history = History()
    for line in lines:
        history.add(line)
    return history


def of_register(stored, lines):
    """The log has the writes ``stored``, from seq 1 on."""
    log = FinalLog(rows={REGISTER: [Row("x", name.encode(), seq, seq, {}) for seq, name in enumerate(stored, 1)]})
    return check(history_of(lines), log).counts


A, B = write("a", (1, 2), if_seq=0, seq=1), write("b", (3, 10), if_seq=1, seq=2)
UNKNOWN_B = B | {"r": "info"}
RIGHT = {
    "a read during a write sees the old row": ("ab", [A, B, read("a", 1, (8, 9))]),
    "or the new one": ("ab", [A, B, read("b", 2, (4, 5))]),
    "a causal read is stale": ("ab", [A, B, read("", 0, (11, 12), linearizable=False)]),
    "an unknown write is not stored": ("a", [A, UNKNOWN_B, read("a", 1, (11, 12))]),
    "or long after its timeout": ("ab", [A, UNKNOWN_B, read("a", 1, (11, 12)), read("b", 2, (13, 14))]),
    "the loser of a race has a conflict": ("ab", [A, B, write("c", (3, 4), if_seq=1, lost_to=2)]),
}
WRONG = {
    "two winners": ("abc", [A, B, write("c", (3, 9), if_seq=1, seq=3)], "lost-update"),
    "two creators": ("ac", [A, write("c", (1, 2), if_seq=0, seq=2)], "lost-update"),
    "a second winner without an answer": ("abc", [A, B, write("c", (3, 9), if_seq=1, r="info")], "lost-update"),
    "a conflict with itself": ("ab", [A, write("b", (3, 4), if_seq=1, lost_to=2)], "conflict-stored"),
    "a conflict with the required seq": ("a", [A, write("b", (3, 4), if_seq=1, lost_to=1)], "false-conflict"),
    "a conflict with an uncommitted write": ("a", [A, write("b", (3, 4), if_seq=1, lost_to=2)], "false-conflict"),
    "a stale conflict": ("ab", [A, B, write("c", (11, 12), if_seq=0, lost_to=1)], "not-linearizable"),
    "a stale read": ("ab", [A, B, read("a", 1, (11, 12))], "not-linearizable"),
    "reads go back": ("ab", [A, UNKNOWN_B, read("b", 2, (4, 5)), read("a", 1, (6, 7))], "not-linearizable"),
    "a read before the write": ("ab", [A, B, read("b", 2, (1, 2))], "not-linearizable"),
    "writes are swapped": ("ba", [write("a", (1, 2), seq=2), write("b", (3, 4), seq=1)], "not-linearizable"),
    "an acknowledged write is gone": ("a", [A, B], "lost-write"),
    "stored twice": ("aa", [write("a", (1, 2), seq=1)], "duplicate"),
    "stored elsewhere": ("a", [A | {"seq": 7}], "inconsistent-offsets"),
    "a rejected write is stored": ("a", [A | {"r": "fail"}], "aborted-read"),
    "a read of a write that is not stored": ("a", [A, UNKNOWN_B, read("b", 2, (4, 5))], "inconsistent-read"),
    "nobody sent it": ("az", [A], "phantom"),
}


@pytest.mark.parametrize("case", RIGHT)
def test_a_linearizable_history_has_no_findings(case):
    assert of_register(*RIGHT[case]) == {}


@pytest.mark.parametrize("case", WRONG)
def test_each_anomaly_of_a_register_is_found_and_no_other(case):
    stored, lines, anomaly = WRONG[case]
    assert of_register(stored, lines) == {anomaly: 1}


def test_random_histories_of_a_right_register_have_no_findings():
    for seed in range(100):
        rng, stored, lines = random.Random(seed), [], []
        for now in range(40):
            name, during, seq = f"w{now}", (now - rng.uniform(0, 4), now + rng.uniform(0, 4)), len(stored)
            required = rng.choice([None, seq, rng.randint(0, seq)])
            if rng.random() < 0.4:
                lines.append(read(stored[-1] if stored else "", seq, during))
            elif required in (None, seq):
                stored.append(name)
                lines.append(write(name, during, if_seq=required, seq=seq + 1, r=rng.choice(["ok", "info"])))
            else:
                lines.append(write(name, during, if_seq=required, lost_to=seq))
        assert of_register(stored, lines) == {}, seed


class Bank:
    """Its log begins with one order, and stores every transfer. All operations overlap in time."""

    def __init__(self):
        self.log = final_log_of([(message_id(ORDERS, 0), 1)])
        self.changes = self.log.rows[BANK] = []
        self.lines = [{"f": "publish", "w": ORDERS, "t0": 0, "t1": 1, "r": "info", "e": "", "id": ORDERS << 32, "n": 1}]

    def transfer(self, payer, payee, amount, *, required, balances, **more):
        name, first = f"t{len(self.lines)}", 2 + len(self.changes)
        values = {payer: f"{name} {balances[0]}", payee: f"{name} {balances[1]}"}
        self.changes += [Row(key, values[key].encode(), seq, seq, {}) for seq, key in enumerate(values, first)]
        line = {"f": "write", "table": BANK, "id": name, "t0": 0, "t1": 1, "r": "ok", "seq": first, "if": required}
        self.lines.append(line | {"set": values, "transfer": [payer, payee, amount], **more})

    def read(self, *seqs):
        seen = {key: [0, ""] for key in ACCOUNTS}
        seen |= {row.key: [row.seq, row.text] for row in self.changes if row.seq in seqs}
        self.lines.append({"f": "rows", "table": BANK, "t0": 0, "t1": 1, "linearizable": False, "rows": seen})

    def anomalies(self):
        return set(check(history_of(self.lines), self.log).counts)


@pytest.fixture
def bank():
    """The order has moved 60 from a (seq 2) to b (seq 3)."""
    bank = Bank()
    bank.transfer("a", "b", 60, required={"a": 0, "b": 0}, balances=(40, 160), order=1)
    return bank


def test_transfers_on_rows_and_on_the_topic_keep_the_total(bank):
    bank.transfer("a", "c", 40, required={"a": 2, "c": 0}, balances=(0, 140))
    bank.transfer("d", "e", 1, required={WHOLE_TABLE: 5}, balances=(99, 101))
    for seqs in ((), (2, 3), (3, 4, 5), (3, 4, 5, 6, 7)):
        bank.read(*seqs)
    assert bank.anomalies() == set()


def test_money_that_is_spent_twice_is_found_also_without_any_condition(bank):
    bank.transfer("a", "c", 60, required={}, balances=(40, 160))
    assert bank.anomalies() == {"negative-balance", "wrong-balance"}
    bank.read(3, 4, 5)
    assert "wrong-total" in bank.anomalies()


def test_a_read_of_an_overdrawn_account_is_found(bank):
    bank.transfer("a", "c", 50, required={"a": 2, "c": 0}, balances=(-10, 150))
    bank.read(3, 4, 5)
    assert check(history_of(bank.lines), bank.log).counts == {"negative-balance": 2}


def test_a_condition_on_the_topic_is_broken_by_any_row(bank):
    bank.transfer("c", "d", 1, required={WHOLE_TABLE: 0}, balances=(99, 101))
    assert bank.anomalies() == {"lost-update"}


@pytest.mark.parametrize(("seq", "anomaly"), [(2, "torn-read"), (3, "inconsistent-read")])
def test_a_read_of_half_a_transfer_is_found(bank, seq, anomaly):
    bank.read(seq)
    assert bank.anomalies() == {anomaly, "wrong-total"}


def test_half_a_transfer_in_the_log_is_found(bank):
    bank.changes.pop()
    assert bank.anomalies() == {"torn-batch"}


def test_an_order_has_one_transfer_or_is_a_dead_letter(bank):
    bank.transfer("c", "d", 1, required={"c": 0, "d": 0}, balances=(99, 101), order=1)
    assert bank.anomalies() == {"duplicate"}
    for line in bank.lines:
        line.pop("order", None)
    assert bank.anomalies() == {"result-missing"}
    bank.log.dead_letters[9] = BANK, 1
    assert bank.anomalies() == set()


@pytest.mark.parametrize(
    ("lines", "missing"),
    [
        ([A, write("c", (3, 4), if_seq=0, lost_to=1)], []),
        ([A, B], ["no write had a conflict"]),
        ([write("a", (1, 2), seq=1), write("c", (3, 4), if_seq=0, lost_to=1)], ["no conditional write succeeded"]),
    ],
)
def test_a_run_without_a_conflict_or_without_a_success_is_inconclusive(lines, missing):
    history = history_of([*lines, read("a", 1, (3, 4)) | {"http": "n1"}])
    assert rows.untested(history, ["append", REGISTER]) == [f"register is inconclusive: {x}" for x in missing]


def test_a_run_without_a_read_over_http_is_inconclusive():
    history = history_of([A, write("c", (3, 4), if_seq=0, lost_to=1), read("a", 1, (3, 4))])
    assert rows.untested(history, [REGISTER]) == ["register is inconclusive: no read over HTTP succeeded"]


def test_a_stale_read_over_http_names_its_server():
    log = FinalLog(rows={REGISTER: [Row("x", b"a", 1, 1, {})]})
    (finding,) = check(history_of([A, read("", 0, (3, 4)) | {"http": "e2"}]), log).described
    assert finding.anomaly == "not-linearizable"
    assert "over HTTP at e2" in finding.description
