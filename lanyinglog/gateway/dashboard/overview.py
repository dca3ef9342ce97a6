"""Collects the cluster overview that the dashboard shows.

The node queries all members through the client, like `lanyinglog status`, and evaluates the replies with
`lanyinglog.diagnostics`, like `lanyinglog doctor`. The overview is collected on demand and cached for `CACHE_S`, so 100
open dashboards cost as much as one.

The busiest topics come from a sample of the newest messages, because a log may have millions of topics.
"""

from __future__ import annotations

import time
from collections import Counter, deque
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, replace
from functools import partial
from itertools import chain
from typing import Any, NotRequired, TypedDict, cast

import trio

from lanyinglog.client.network.discovery import Servers
from lanyinglog.client.network.multiplexer import Multiplexer
from lanyinglog.client.timing import Timing
from lanyinglog.diagnostics.checks import Finding, check_groups, check_log_info
from lanyinglog.diagnostics.holds import advice_for_hold
from lanyinglog.diagnostics.latency import breakdown
from lanyinglog.diagnostics.log_checks import of_log
from lanyinglog.diagnostics.log_table import leader_of
from lanyinglog.diagnostics.node_table import NodeReport, ask_report, rows_from
from lanyinglog.diagnostics.quorum import UNREACHABLE
from lanyinglog.diagnostics.reports import (
    EdgeRow,
    GroupListing,
    GroupRow,
    LogReport,
    NodeRow,
    StatusReport,
)
from lanyinglog.diagnostics.survey import ClusterSurvey, all_findings, survey
from lanyinglog.errors import LanyingError, Unavailable
from lanyinglog.format.batch import check_run
from lanyinglog.format.mqtt_sessions import OUTBOX
from lanyinglog.format.ranges import RangeSet
from lanyinglog.format.retention_rules import ANY_EXPIRY
from lanyinglog.format.routes import MAIN
from lanyinglog.format.topics import NAMED_ONLY
from lanyinglog.gateway.dashboard.panels import panel
from lanyinglog.log.interfaces import ReadableLog
from lanyinglog.net.address import parse_address
from lanyinglog.net.tls.context import NewestFiles, Tls
from lanyinglog.push.names import is_pushers_group
from lanyinglog.wire.operations import operation
from lanyinglog.wire.replies import OperationReply
from lanyinglog.wire.requests import OperationRequest

CACHE_S = 1.0
"""How long an overview is cached."""
PROCESSES_S = 12
"""With many logs it is cached longer, so that no more than this many of their processes are asked in a second."""
ANSWER_S = 2.0
"""How long a node may take to answer, as for `lanyinglog status`."""
LEADER_S = 1.0
"""The part of `ANSWER_S` that a leader may take to list its groups, which it does not know right after an election."""
PAGES_S = 0.3
"""The part of `LEADER_S` for groups beyond the first page. `lanyinglog doctor` checks all of them."""
DETAILS_S = 0.5
"""The part of `LEADER_S` for optional group details."""
HEARD_S = 3.0
"""Peers hear from a running node more often than this, because they exchange an echo every second."""
SAMPLE_MESSAGES = 2_000
SAMPLE_BYTES = 1 << 20
TOPICS_LISTED = 20
GROUPS_LISTED = 30
GROUPS_DETAILED = 8
"""How many of them have details without having dead letters. Details take one more request for each group."""
PUSHER_BACKLOG_MIN = 1_000
"""A group of the pusher is listed from this backlog on. A smaller one comes and goes between two polls."""
_EVERY_TOPIC = (">", *(f"{token}.>" for token in NAMED_ONLY))
DEAD_LETTERS_LISTED = 10
"""How many of each group's newest dead letters are shown."""

Log = tuple[LogReport, GroupListing]
"""The leader's replies to ``log_info`` and ``groups``, with details for the first groups."""


class ClusterOverview(TypedDict):
    """The cluster's state for the dashboard, which is the body of ``GET /v1/cluster``. A part that has failed is empty,
    and a finding names it.
    """

    node: str
    cluster: str | None
    time: float
    last_seq: int
    first_seq: int
    last_message_time: float | None
    findings: Sequence[Mapping[str, object]]
    nodes: Sequence[Mapping[str, object]]
    sampled: int
    topics: Mapping[str, int]
    topic_count: Mapping[str, int] | None
    way: Mapping[str, object] | None
    groups: GroupListing | None
    groups_checked: int | None
    holds: Sequence[Mapping[str, object]]
    rules: Sequence[Mapping[str, object]]
    edge: NotRequired[str]
    edges: NotRequired[Sequence[EdgeRow]]
    logs: NotRequired[Sequence[Mapping[str, object]]]


class Overview:
    """Collects and caches the cluster's overview for the dashboard. ``tls`` is the node's own, whose certificate it
    presents to the other nodes.

    ``edge`` is the name of this process, if it belongs to an edge.
    """

    def __init__(self, reader: ReadableLog, tls: Tls | None = None, edge: str | None = None) -> None:
        self._edge = edge
        self._cached_for = 1.0  # in units of `CACHE_S`
        self._reader = reader
        self._tls = tls
        self._collecting = trio.Lock()
        self._cached: ClusterOverview | None = None
        self._collected_at = float("-inf")
        self._last_message: tuple[int, int | None] = (0, None)
        self._sampled = 0
        self.has_push = False
        """Whether the leader has listed a group of a pusher, for the newest overview."""

    async def newest(self) -> ClusterOverview:
        """Returns the cluster's overview (docs/http-api.md), and collects it again if the cached one is too old."""
        async with self._collecting:
            if self._cached is None or trio.current_time() - self._collected_at >= CACHE_S * self._cached_for:
                self._cached = await self._collect()
                self._collected_at = trio.current_time()
            return self._cached

    async def _collect(self) -> ClusterOverview:
        own = cast(StatusReport, self._reader.status().as_dict())
        surveyed, leaders = await self._ask_all(own)
        reports, rows = surveyed.reports, rows_from(surveyed.reports, surveyed.silent)
        self._cached_for = max(1.0, sum(len(log.rows) for log in surveyed.logs) / PROCESSES_S)
        found: list[Finding] = []
        shown = ClusterOverview(
            node=own["node"],
            cluster=next((report.status["cluster"] for report in reports if report.status["cluster"]), None),
            time=time.time(),
            last_seq=self._reader.last_seq,
            first_seq=self._reader.first_seq,
            last_message_time=None,
            findings=[],
            nodes=[],
            sampled=0,
            topics={},
            topic_count=None,
            way=None,
            groups=None,
            groups_checked=None,
            holds=[],
            rules=[],
        )
        if self._edge:
            shown["edge"] = self._edge
        if surveyed.edges:
            shown["edges"] = surveyed.edges
        with panel("the health checks", found):
            found += all_findings(rows, surveyed)
        with panel("the nodes", found):
            shown["nodes"] = _nodes(rows, reports)
        with panel("the latency", found):
            shown["way"] = breakdown(reports)
        with panel("the topics", found):
            shown["last_message_time"] = await self._last_message_time()
            shown["sampled"], shown["topics"] = self._sample()
        await self._add_from_leaders(leaders, shown, found)
        with panel("retention", found):
            shown["holds"] = _holds(leaders)
            shown["rules"] = _rules(leaders)
        if surveyed.logs:
            with panel("the logs", found):
                logs = {MAIN: rows} | {log.name: log.rows for log in surveyed.logs}
                shown["logs"] = [_log(name, logs[name], leaders.get(name)) for name in logs]
        shown["findings"] = [asdict(finding) for finding in sorted(found, key=lambda finding: finding.ok)]
        return shown

    async def _add_from_leaders(self, leaders: Mapping[str, Log], shown: ClusterOverview, found: list[Finding]) -> None:
        self.has_push = False
        if MAIN in leaders:
            info, of_main = leaders[MAIN]
            with panel("the state of the log", found):
                shown["topic_count"] = {"count": info["topics"], "is_exact": info.get("counts_exact", True)}
                found += check_log_info(info, of_main["rows"])
            with panel("the consumer groups", found):
                groups = _groups_of_all(leaders)
                self.has_push = any(is_pushers_group(row["group"], row["filters"]) for row in groups["rows"])
                shown["groups"] = _listed(groups["rows"])
                shown["groups_checked"] = len(groups["rows"]) if groups["more"] else None
                found += [*check_groups(groups["rows"]), *await self._check_pushers(groups)]
        for log in sorted(leaders.keys() - {MAIN}):
            with panel(f"the state of the log {log}", found):
                found += of_log(log, check_log_info(leaders[log][0], leaders[log][1]["rows"]))

    async def _check_pushers(self, groups: GroupListing) -> list[Finding]:
        from lanyinglog.diagnostics.push_checks import WORK_TOPICS, check_pushers  # so that a node starts sooner

        if groups["more"]:  # the pushers' groups may be among the rest
            return []
        with suppress(LanyingError):
            has_work = bool((await self._reader.topics(filters=WORK_TOPICS))["rows"])
            return list(check_pushers(groups["rows"], has_notifications=has_work))
        return []

    async def _ask_all(self, own: StatusReport) -> tuple[ClusterSurvey, dict[str, Log]]:
        """What all processes report, and the state and groups of each log whose leader has answered."""
        clients = [own["client"], *(peer["client"] for peer in own["peers"].values())]
        servers = Servers(
            [parse_address("client", address) for address in clients if address],
            log=self._reader.name,
            timing=Timing(connect_s=ANSWER_S, silence_s=ANSWER_S),
            tls=None if self._tls is None else NewestFiles(self._tls),
        )
        leaders: dict[str, Log] = {}
        try:
            found = await survey(servers, ANSWER_S, partial(_question, leaders))
        except Unavailable:
            found = ClusterSurvey()
        # A node may not reach its own address. An edge's status is only the last that it has heard of a node.
        if self._edge is None and own["node"] not in {report.node for report in found.reports}:
            found = replace(found, reports=[*found.reports, NodeReport({**own, "cluster": None}, None, 0.0)])
        if not found.reports:
            raise Unavailable(f"the edge {self._edge} reaches no node: {servers.nodes.explain()}")
        return found, leaders

    async def _last_message_time(self) -> float | None:
        """When the newest message was published, in seconds since the epoch. None if it can't be read."""
        seq = self._reader.last_seq
        if seq != self._last_message[0]:
            try:
                page = await self._reader.read(
                    after=seq - 1, filters=_EVERY_TOPIC, messages_max=1, bytes_max=1, accepted=ANY_EXPIRY
                )
            except LanyingError:
                return None  # retention has removed it
            self._last_message = seq, page.items[0].timestamp if page.items else None
        timestamp = self._last_message[1]
        return None if timestamp is None else self._reader.stored_at(seq, timestamp) / 1e9

    def _sample(self) -> tuple[int, dict[str, int]]:
        """Samples the newest messages since the previous call. Returns their number, and that of the busiest topics."""
        last_seq = self._reader.last_seq
        after = max(self._sampled, last_seq - SAMPLE_MESSAGES, self._reader.first_seq - 1)
        self._sampled = last_seq
        page = self._reader.read_now(
            after=after, filters=[">"], messages_max=SAMPLE_MESSAGES, bytes_max=SAMPLE_BYTES, accepted=ANY_EXPIRY
        )
        counts: Counter[str] = Counter()
        for item in page.items if page is not None else ():
            counts[check_run(bytes(item.run)).topic] += item.count
        # Tables and push have internal topics, whose messages the page would attribute to the others.
        return 0 if page is None else page.through - after, dict(counts.most_common(TOPICS_LISTED))


def _listed(groups: Sequence[GroupRow]) -> GroupListing:
    """The groups that the dashboard shows. The pusher's would crowd out the application's."""
    shown = [
        row
        for row in groups
        if not is_pushers_group(row["group"], row["filters"])
        or (row["behind"] >= PUSHER_BACKLOG_MIN or row["letters"] or row["paused"])
    ][:GROUPS_LISTED]
    return {"rows": shown, "more": len(groups) > len(shown)}


def _holds(leaders: Mapping[str, Log]) -> list[dict[str, Any]]:
    """Returns, for each log that is beyond its limits, the consumer group that holds back its retention."""
    holds = []
    for log, (info, groups) in sorted(leaders.items()):
        name = info.get("held_by")
        if info.get("held_bytes") and name != OUTBOX:
            row = next((row for row in groups["rows"] if row["group"] == name), None)
            hold = {"log": log, "group": name, "bytes": info["held_bytes"], "held_for": info.get("held_for")}
            holds.append(hold | {"advice": advice_for_hold(info, row)})
    return holds


def _rules(leaders: Mapping[str, Log]) -> list[dict[str, Any]]:
    """Returns the retention rules of all logs."""
    return [{**rule, "log": log} for log, (info, _) in sorted(leaders.items()) for rule in info.get("rules", ())]


def _nodes(rows: Iterable[NodeRow], reports: Sequence[NodeReport]) -> list[dict[str, Any]]:
    """``rows`` with the health fields that the dashboard shows, and the time at which an unreachable
    node went silent.
    """
    health = {report.node: report.health for report in reports}
    nodes = []
    for row in rows:
        known = health.get(row["node"], {})
        more = {key: known.get(key) for key in ("disk_bytes", "disk_free_bytes", "connections", "web", "mqtt")}
        kept = {key: value for key, value in row.items() if key not in ("members", "cluster")}
        since = _silent_since(row["node"], reports) if row["role"] == UNREACHABLE else None
        nodes.append({**kept, **more, "silent_since": since})
    return nodes


def _log(name: str, rows: Sequence[NodeRow], leader: Log | None) -> dict[str, Any]:
    """One row of the table of logs. ``messages`` and ``bytes`` are what it retains, if its leader has answered."""
    return {
        "log": name,
        "leader": leader_of(rows),
        **{key: max(row[key] or 0 for row in rows) for key in ("first_seq", "last_seq")},
        **{key: leader and leader[0][key] for key in ("messages", "bytes")},
        "nodes": [{key: row.get(key) for key in ("node", "role", "lag", "restarts", "why")} for row in rows],
    }


def _silent_since(node: str, reports: Sequence[NodeReport]) -> int | None:
    """When the other nodes last heard from ``node``, in seconds since the epoch.

    None if they never have since they started, or if they still do. In the latter case only its client port is
    unreachable, and it is unknown since when.
    """
    links = [
        (heard_ns, report.status["peers"].get(node, {}).get("connected"), report.health["clock_ns"])
        for report in reports
        if (heard_ns := report.health.get("peers_heard_ns", {}).get(node))
    ]
    if not links or any(is_up and now_ns - heard_ns < HEARD_S * 1e9 for heard_ns, is_up, now_ns in links):
        return None
    return int(max(heard_ns for heard_ns, *_ in links) // 1_000_000_000)


async def _question(leaders: dict[str, Log], servers: Servers, link: Multiplexer) -> NodeReport:
    report = await ask_report(servers, link)
    if report.status.get("role") == "leader":
        with trio.move_on_after(LEADER_S), suppress(LanyingError):  # it may no longer be the leader
            info = cast(LogReport, await _ask(servers, link, "log_info"))
            leaders[servers.log] = info, await _groups(servers, link)
    return report


def _groups_of_all(leaders: Mapping[str, Log]) -> GroupListing:
    """The groups of all logs as one listing. Those outside ``main`` name their log."""
    rows = [
        row if log == MAIN else row | {"log": log}
        for log in sorted(leaders, key=lambda log: (log != MAIN, log))
        for row in leaders[log][1]["rows"]
    ]
    if len(leaders) > 1:
        rows.sort(key=_attention)
    return {"rows": rows, "more": any(groups["more"] for _, groups in leaders.values())}


def _attention(group: GroupRow) -> tuple[bool, bool, int, int, bool]:
    """The sort key that puts first the groups which may need attention: stuck ones, then by dead letters and lag.

    Only the lag's order of magnitude counts, so that rows don't keep swapping. End users' groups come last.
    """
    is_well = "stuck" not in group
    return "end_user" in group, is_well, -group["letters"], -len(str(group["behind"])), not group["behind"]


async def _groups(servers: Servers, link: Multiplexer) -> GroupListing:
    """Lists the groups, those that may need attention first. The first ones, and those with dead letters, also get
    the age of their oldest waiting message and the seqs of their newest dead letters, as long as there is time.
    """
    page = await _ask(servers, link, "groups")
    rows: list[GroupRow] = list(page["rows"])
    with trio.move_on_after(PAGES_S):
        while page["more"] and rows:
            page = await _ask(servers, link, "groups", after=rows[-1]["group"])
            rows += page["rows"]
    rows.sort(key=_attention)
    with trio.move_on_after(DETAILS_S), suppress(LanyingError):  # a group may have been removed meanwhile
        for place, row in enumerate(rows[:GROUPS_LISTED]):
            if row["letters"] or (row["behind"] and place < GROUPS_DETAILED):
                more = await _ask(servers, link, "group_info", group=row["group"])
                seqs = chain.from_iterable(range(*span) for span in RangeSet.of_flat(more["letter_seqs"]))
                row |= {"oldest_s": more.get("oldest_s"), "letter_seqs": list(deque(seqs, DEAD_LETTERS_LISTED))}
                row["behind"], row["behind_exact"] = more["behind"], more.get("behind_exact", False)  # it counts on
    return {"rows": rows, "more": page["more"]}


async def _ask(servers: Servers, link: Multiplexer, name: str, **arguments: str) -> Mapping[str, Any]:
    reply = await link.ask(OperationRequest(name, arguments, servers.log))
    result = reply.answer if isinstance(reply, OperationReply) else {}
    operation(name).check_answer(result)
    return result
