"""Checks that the nodes of a log have the same messages (`format.comparison`). It needs no leader."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial

from lanyinglog.client.network.discovery import Servers
from lanyinglog.client.network.failures import ConnectionLost
from lanyinglog.client.requests.calls import ask_at
from lanyinglog.diagnostics.checks import Finding
from lanyinglog.diagnostics.node_table import NodeReport
from lanyinglog.errors import Forbidden, LanyingError
from lanyinglog.format.comparison import DIVERGED_ADVICE, AskChecksum, RangeChecksum, first_difference
from lanyinglog.net.address import Address


async def check_histories(servers: Servers, reports: Sequence[NodeReport]) -> list[Finding]:
    """Checks that the nodes of ``reports`` have the same entries in the log of ``servers``."""
    copies: dict[str, AskChecksum] = {}
    if len(reports) < 2:
        return []
    try:
        for report in reports:
            if report.address is None:
                raise ConnectionLost(f"the address of {report.node} is not known")
            ask = partial(_ask_checksum, servers, report.address)
            with suppress(Forbidden):  # without the right to watch
                await ask(0, 0)
                copies[report.node] = ask
        if len(copies) > 1:
            return await compare_copies(copies)
        return []
    except (ConnectionLost, LanyingError) as error:
        return [Finding("history", None, True, f"the nodes were not compared: {error}", "run doctor again")]


async def compare_copies(copies: Mapping[str, AskChecksum]) -> list[Finding]:
    """Sorts the nodes into groups that agree, and reports all but the largest."""
    commits = {node: (await ask(0, 0)).commit for node, ask in copies.items()}
    groups: list[list[str]] = []
    seqs: dict[frozenset[str], int] = {}
    for node in sorted(copies, key=lambda node: -commits[node]):  # one that lags could agree with both sides
        for group in groups:
            difference = await first_difference(copies[group[0]], copies[node])
            if difference is None:
                group.append(node)
                break
            seqs[frozenset((group[0], node))] = difference.seq
        else:
            groups.append([node])
    most, *others = sorted(groups, key=len, reverse=True)
    names = ", ".join(sorted(most))
    differing = {node: seqs[frozenset((most[0], group[0]))] for group in others for node in group}
    return [
        Finding("history", node, False, f"its log differs from that of {names}, from seq {seq} on", DIVERGED_ADVICE)
        for node, seq in differing.items()
    ] or [Finding("history", None, True, f"{names} agree in a sample of the entries that retention has kept")]


async def _ask_checksum(servers: Servers, address: Address, first: int, last: int) -> RangeChecksum:
    result = await ask_at(servers, address, "log_checksum", first=first, last=last)
    return RangeChecksum(*(result[field] for field in RangeChecksum._fields))
