"""Checks the money of the workload `bank`, without looking at any condition. `rows` checks those."""

from __future__ import annotations

from collections import Counter

from suite.checkers.findings import Checker, Findings
from suite.checkers.rows import Changes
from suite.final_log import FinalLog
from suite.history import ACCOUNTS, BANK, OPENING_BALANCE, History, Line, balance_of
from suite.message_ids import GROUPS, topic_of

TOTAL = len(ACCOUNTS) * OPENING_BALANCE


def check_totals(history: History, log: FinalLog, findings: Findings) -> None:
    """wrong-total, negative-balance, in each read."""
    for line in history.row_reads.get(BANK, []):
        balances = [balance_of(value) for _, value in line["rows"].values()]
        if sum(balances) != TOTAL:
            findings.add("wrong-total", f"a read has a total of {sum(balances)}, not {TOTAL}", line, t_ns=line["t1"])
        if min(balances) < 0:
            findings.add("negative-balance", f"a read has a balance of {min(balances)}", line, t_ns=line["t1"])


def check_transfers(history: History, log: FinalLog, findings: Findings) -> None:
    """negative-balance, wrong-balance: books the stored transfers in the log's order."""
    balances = dict.fromkeys(ACCOUNTS, OPENING_BALANCE)
    for line in _stored(history, log):
        payer, payee, amount = line["transfer"]
        balances[payer] -= amount
        balances[payee] += amount
        if balances[payer] < 0:
            description = f"transfer {line['id']} leaves {balances[payer]} in {payer}"
            findings.add("negative-balance", description, line, t_ns=line["t1"])
    for key, row in {row.key: row for row in log.rows.get(BANK, [])}.items():
        if (stored := balance_of(row.text)) != balances.get(key):
            findings.add("wrong-balance", f"{key} ends with {stored}, but the transfers give {balances.get(key)}")


def check_orders(history: History, log: FinalLog, findings: Findings) -> None:
    """result-missing, duplicate: each order has one transfer, unless it is a dead letter."""
    if BANK not in history.writes:
        return
    transfers = Counter(line["order"] for line in _stored(history, log) if "order" in line)
    transfers.update(seq for group, seq in log.dead_letters.values() if group == BANK)
    for seq, identity in enumerate(log.identities, 1):
        if identity >= 0 and topic_of(identity) == GROUPS[BANK][0] and transfers[seq] != 1:
            anomaly = "duplicate" if transfers[seq] else "result-missing"
            if transfers[seq] or findings.has_finished(BANK):
                findings.add(anomaly, f"the order at seq {seq} has {transfers[seq]} transfers or dead letters")


def _stored(history: History, log: FinalLog) -> list[Line]:
    """The transfers that the log has, in its order."""
    sent = {line["id"]: line for line in history.writes.get(BANK, [])}
    return [sent[identity] for identity in Changes(log.rows.get(BANK, [])).by_write if identity in sent]


CHECKERS: tuple[Checker, ...] = (check_totals, check_transfers, check_orders)
