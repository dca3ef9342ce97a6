"""Finds out whether a transaction was committed, when its reply is lost and the worker no longer holds its jobs.

The jobs do not show it, because another worker may have done them. So the leader is asked for the receipt of each
attempt that got no definite reply (`machine.receipts`).
"""

from __future__ import annotations

from lanyinglog.client.network.discovery import Servers
from lanyinglog.client.requests import calls
from lanyinglog.client.transaction import PendingTransaction
from lanyinglog.errors import LanyingError, Lost, OutcomeUnknown
from lanyinglog.format.results import Stored


async def outcome_of(
    txn: PendingTransaction, servers: Servers, group: str, *, timeout: float
) -> Stored | Lost | OutcomeUnknown:
    """Returns what ``txn`` has stored, or `Lost` if it is never committed, or `OutcomeUnknown` if nobody can tell."""
    seq = max(txn.seqs)
    why_unknown = ""
    for attempt, offset in dict.fromkeys(txn.undecided):
        arguments = {"group": group, "id": attempt.id.hex(), "number": attempt.number, "seq": seq}
        try:
            answer = await calls.ask(servers, "transaction_resolve", arguments, timeout=timeout)
        except LanyingError as error:
            why_unknown = error.message
            break
        if answer["outcome"] == "committed":
            stored = Stored(answer["first_seq"] + offset, txn.messages, answer["timestamp"] + offset, log=servers.log)
            servers.seen.note(servers.lineage, stored.first_seq + stored.count - 1)
            return stored
        if answer["outcome"] != "aborted":
            why_unknown = "the log may have no record of it"
    if not why_unknown:
        return Lost(f"message {seq} is no longer assigned to this worker, so nothing was published")
    unknown = OutcomeUnknown(f"the transaction of message {seq} got no reply, and may be committed: {why_unknown}")
    unknown.advice = "check whether its results are in the log, before you do what was to follow it"
    return unknown
