"""Checks that the nodes of a log have the same state as of one entry (`log.state_checksum`). It needs no leader.

A node can't go back to an entry that it has passed. So on a busy log, the check names one that is a little ahead.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial

import anyio

from lanyinglog.client.network.discovery import Servers
from lanyinglog.client.network.failures import ConnectionLost
from lanyinglog.client.requests.calls import ask_at
from lanyinglog.diagnostics.checks import Finding
from lanyinglog.diagnostics.node_table import NodeReport
from lanyinglog.errors import Forbidden, LanyingError
from lanyinglog.format.comparison import DIVERGED_ADVICE, StateChecksum

ATTEMPTS_MAX = 8
_PARTS = {
    "last_seq": "the last seq",
    "rows": "tables",
    "groups": "consumer groups",
    "producers": "producers",
    "rules": "retention rules",
    "compacted": "compacted messages",
}
_AGAIN = "run doctor again"

AskState = Callable[[int], Awaitable[StateChecksum]]
"""Asks one node for its state as of an entry. If the result is of another entry, it has no checksums."""


async def check_states(servers: Servers, reports: Sequence[NodeReport]) -> list[Finding]:
    """Checks that the nodes of ``reports`` have the same state, as of one entry, in the log of ``servers``."""
    if len(reports) < 2:
        return []
    return await StateComparison({report.node: partial(_ask_state, servers, report) for report in reports}).run()


class StateComparison:
    """Compares the state of ``nodes`` as of one entry. A node that can't take part is named in a note, which is no
    failure.
    """

    def __init__(self, nodes: Mapping[str, AskState]) -> None:
        self._nodes = dict(nodes)
        self._notes: list[Finding] = []

    async def run(self) -> list[Finding]:
        lead = 0
        for _ in range(ATTEMPTS_MAX):
            newest = await self._newest_entry()
            if len(self._nodes) < 2:
                return self._notes
            index = newest + lead
            states = await self._ask_all(index, stop_if_passed=True)
            reached = max((state.applied for state in states.values()), default=0)
            if reached == index:
                return self._findings(states, index) + self._notes
            lead = 0  # the log has slowed down, unless a node has passed the entry
            if reached > index:
                lead = 2 * (reached - newest)
        return [Finding("state", None, True, "not compared: the nodes met at no entry", _AGAIN), *self._notes]

    async def _newest_entry(self) -> int:
        states = await self._ask_all(0, stop_if_passed=False)
        return max((state.applied for state in states.values()), default=0)

    async def _ask_all(self, index: int, *, stop_if_passed: bool) -> dict[str, StateChecksum]:
        states = {}

        async def ask(node: str) -> None:
            try:
                states[node] = await self._nodes[node](index)
            except Forbidden:  # without the right to watch
                del self._nodes[node]
            except (ConnectionLost, LanyingError) as error:
                self._leave_out(node, str(error), _AGAIN)
            else:
                if stop_if_passed and states[node].applied > index:
                    tasks.cancel_scope.cancel()

        async with anyio.create_task_group() as tasks:
            for node in list(self._nodes):
                tasks.start_soon(ask, node)
        return states

    def _leave_out(self, node: str, why: str, advice: str) -> None:
        del self._nodes[node]
        self._notes.append(Finding("state", node, True, f"not compared: {why}", advice))

    def _findings(self, states: Mapping[str, StateChecksum], index: int) -> list[Finding]:
        """Reports the nodes whose state is not the most common one."""
        holders: dict[StateChecksum, list[str]] = {}
        for node, state in sorted(states.items()):
            if state.applied == index:
                holders.setdefault(state, []).append(node)
            else:
                self._leave_out(node, f"it has applied {state.applied} of {index} entries", _AGAIN)
        if len(self._nodes) < 2:
            return []
        common, *others = sorted(holders, key=lambda state: len(holders[state]), reverse=True)
        names = ", ".join(holders[common])
        if not others:
            return [Finding("state", None, True, f"{names} agree in {', '.join(_PARTS.values())}")]
        findings = []
        for state in others:
            parts = [words for field, words in _PARTS.items() if getattr(state, field) != getattr(common, field)]
            found = f"its state differs from that of {names} in {', '.join(parts)}"
            findings += [Finding("state", node, False, found, DIVERGED_ADVICE) for node in holders[state]]
        return findings


async def _ask_state(servers: Servers, report: NodeReport, index: int) -> StateChecksum:
    """Asks the node of ``report`` for the checksums of its state as of the entry ``index``. Each request has its own
    connection, because closing that is what ends the node's read.
    """
    if report.address is None:
        raise ConnectionLost("its address is not known")
    result = await ask_at(servers, report.address, "state_checksum", index=index)
    return StateChecksum(*(result.get(field, 0) for field in StateChecksum._fields))  # 0.11 lacks the last two
