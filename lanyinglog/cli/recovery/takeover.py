"""Makes a stopped node the only member of its cluster, in place: each log keeps all entries, and begins a new era.

The other members become ``departed``, which the peer handshake proves to each that returns. So they stop.

Invariants

1. `plan_takeover` and `check_survivors` change no log.
2. Each log changes in one transaction. From before the first until after the last, a marker keeps the node from
   starting.
3. ``main`` changes last, so a repeated command finds the same members and routes. A log that was done merely begins
   one more era.
4. The survivors are fenced before the marker is written (`node.fence`). If they and this node are half of the voters,
   nothing is committed from then on, and the best of their copies has every acknowledged entry.
"""

from __future__ import annotations

import secrets
import time
from collections.abc import Collection, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass
from functools import partial
from itertools import dropwhile

from lanyinglog.access.auditor import describe
from lanyinglog.cli.recovery.backup_contents import state_at
from lanyinglog.errors import BadRequest, ConfigError
from lanyinglog.format.routes import MAIN, LogRoute
from lanyinglog.machine.audit import AuditTrail, encode_outcome
from lanyinglog.machine.commands import KIND_AUDIT, KIND_LOGS, NO_OP, SINCE, encode_entry
from lanyinglog.machine.eras import elections, first_entries, first_term
from lanyinglog.machine.logs import encode_restored
from lanyinglog.machine.members import ClusterMember, Members, members_in
from lanyinglog.machine.state_machine import StateMachine
from lanyinglog.net.address import Address
from lanyinglog.node.handshake import Removed
from lanyinglog.node.log_server import initial_members, peer_addresses
from lanyinglog.node.logs.directories import create_log_directory, read_log_id, set_aside
from lanyinglog.node.logs.other_log import peer_cluster
from lanyinglog.node.markers import FENCED_PREFIX, REMOVED_FILE, TAKEOVER_FILE, fenced_by, remove_marker, write_marker
from lanyinglog.node.settings import NodeConfig
from lanyinglog.node.survivors import LastEntry, LogPorts, SurvivingCopy, SurvivorSurvey, ask_survivors, fetch_entries
from lanyinglog.store.layout import DATA_FILE
from lanyinglog.store.lmdb_store import LmdbStore
from lanyinglog.store.types import Entry, HardState, Writes, entry_crc
from lanyinglog.wire.audit import Caller

UNCHANGED = "; nothing was changed"
_NO_ENTRY = LastEntry(0, 0)


@dataclass(frozen=True, slots=True)
class OwnCopy:
    """One log on this node. ``route`` is None for ``main``. ``machine`` has applied all entries, committed or not.

    ``configurations`` are the committed members and all later ones, any of which the other site may be using.
    """

    name: str
    route: LogRoute | None
    machine: StateMachine
    configurations: Sequence[Members]
    last: LastEntry = _NO_ENTRY
    term: int = 0
    has_joined: bool = False
    committed: LastEntry = _NO_ENTRY

    @property
    def is_lacking(self) -> bool:
        return self.last.entry <= 1  # every node begins with the same no-op


@dataclass(frozen=True, slots=True)
class TakeoverPlan:
    """The logs and members that a takeover will change. ``logs`` has ``main`` first. ``others`` are the peer addresses
    of the nodes that are removed.
    """

    config: NodeConfig
    logs: Sequence[OwnCopy]
    others: Mapping[str, Address]

    @property
    def has_begun(self) -> bool:
        """Whether a log may have been changed, so that this node can't return to the old cluster."""
        return (self.config.data / TAKEOVER_FILE).exists()


def plan_takeover(config: NodeConfig) -> TakeoverPlan:
    if (config.data / MAIN / REMOVED_FILE).exists():
        raise _refusal(f"{config.node} was removed from the cluster", "run takeover on a member")
    main = _read_log(config, MAIN, None, initial_members(config))
    if main.is_lacking:
        raise _refusal(f"{config.data / MAIN} holds no log", "run takeover on a node that has its data")
    logs = [main]
    for route in main.machine.logs.routes:
        founders = Members.of(dict.fromkeys(main.machine.logs.foundings[route.name].founders, ""))
        if _holds(config, route):
            logs.append(_read_log(config, route.name, route, founders))
        else:
            logs.append(OwnCopy(route.name, route, StateMachine(), [Members.of(dict.fromkeys(route.nodes, ""))]))
    others = {node: peer for members in main.configurations for node, peer in peer_addresses(config, members).items()}
    return TakeoverPlan(config, logs, {node: others[node] for node in sorted(others.keys() - {config.node})})


def _holds(config: NodeConfig, route: LogRoute) -> bool:
    directory = config.data / route.name
    is_there = read_log_id(directory) == route.id and (directory / DATA_FILE).exists()
    return is_there and config.node in route.nodes and not (directory / REMOVED_FILE).exists()


def _open(config: NodeConfig, name: str, *, create: bool = False) -> closing[LmdbStore]:
    identity = {"log": name, "node": config.node, "cluster": config.cluster}
    return closing(
        LmdbStore.open(config.data / name, **identity, map_bytes=config.limits.store_bytes_max, create=create)
    )


def _read_log(config: NodeConfig, name: str, route: LogRoute | None, first_members: Members) -> OwnCopy:
    with _open(config, name) as store:
        while store.install_step():  # as the node would at its next start
            pass
        machine, _ = state_at(store, store.hard_state().commit)
        configurations, last = [machine.members or first_members], store.bounds()[1]
        for entry in map(store.entry, range(machine.applied + 1, last + 1)):
            machine.apply(entry.index, entry.command)
            configurations += filter(None, [members_in(entry.command)])
        hard = store.hard_state()
        end, committed = (
            LastEntry(store.term(at), at) if last else _NO_ENTRY for at in (last, max(hard.commit, store.bounds()[0]))
        )
        return OwnCopy(name, route, machine, configurations, end, hard.term, store.joined(), committed)


def _ports(config: NodeConfig, log: OwnCopy) -> LogPorts:
    offset = log.route.port_offset if log.route else 0
    cluster = peer_cluster(config, log.route) if log.route else config.cluster
    return LogPorts(offset, cluster, log.term - elections(log.term), not log.is_lacking)


def find_survivors(plan: TakeoverPlan, timeout_s: float, *, fence: Collection[str] | None = None) -> SurvivorSurvey:
    """Asks all other nodes which copies of the logs they have. With ``fence``, it asks only those nodes, and fences
    them.
    """
    logs = {log.name: _ports(plan.config, log) for log in plan.logs}
    peers = {node: peer for node, peer in plan.others.items() if fence is None or node in fence}
    try:
        return ask_survivors(plan.config, peers, logs, fence=fence is not None, timeout_s=timeout_s)
    except Removed as error:
        raise _refusal(str(error), "the cluster goes on without this node: leave it stopped") from error


def check_no_quorum(plan: TakeoverPlan, survivors: SurvivorSurvey) -> None:
    """Raises if a log has a leader, or if a majority of the cluster runs once this node is started."""
    node, main = plan.config.node, plan.logs[0]
    alive = survivors.alive | {node} if main.has_joined else survivors.alive
    advice = "start this node again. If those nodes have only just failed, repeat the command"
    if plan.has_begun:
        alive -= {node, *(copy.node for copy in survivors.copies if node in copy.fenced_by)}
        advice = "an interrupted takeover has changed this node: replace it, or stop those nodes and repeat the command"
    if rivals(plan, survivors):  # their fences outlast a start of this node
        alive -= {copy.node for copy in survivors.copies if set(copy.fenced_by) - {node}}
        alive -= {node} if fenced_by(plan.config.data / MAIN) else set()
    for copy in survivors.copies:
        if copy.leader is not None:
            raise _refusal(f"{copy.leader} leads the log {copy.log}, as {copy.node} reports", advice)
    for voters in (members.voters for members in main.configurations):
        if 2 * len(voters & alive) > len(voters):
            raise _refusal(f"{', '.join(sorted(voters & alive))} are alive, and a majority of the voters", advice)


def rivals(plan: TakeoverPlan, survivors: SurvivorSurvey) -> list[str]:
    """The silent nodes that have fenced this node or a survivor. Each may have completed a takeover of its own."""
    nodes = {node for log in plan.logs for node in fenced_by(plan.config.data / log.name)}
    nodes.update(*(copy.fenced_by for copy in survivors.copies))
    return sorted(nodes - survivors.alive - {plan.config.node})


def check_survivors(plan: TakeoverPlan, survivors: Sequence[SurvivingCopy], empty: Collection[str]) -> None:
    """Raises unless this node has the best copy of each log, or can fetch it. The logs in ``empty`` may be missing."""
    _check_is_best(plan, survivors)
    routes = plan.logs[0].machine.logs.routes
    for name in empty:
        if not routes.named(name):
            raise ConfigError(f"--empty {name}: the logs besides main are: {', '.join(routes.names[1:]) or 'none'}")
    allowed = {route.name for name in empty for route in routes.named(name)}
    if lacking := [log.name for log in plan.logs if log.is_lacking and log.name not in allowed]:
        options = " ".join(f"--empty {name}" for name in lacking)
        advice = f"run takeover on a node that has every log, or give up those messages: {options}"
        raise _refusal(f"{plan.config.node} has no copy of {', '.join(lacking)}", advice)


def _check_is_best(plan: TakeoverPlan, survivors: Sequence[SurvivingCopy]) -> None:
    own = {log.name: _NO_ENTRY if log.is_lacking else log.last for log in plan.logs}
    ends = {plan.config.node: own}
    for copy in survivors:
        end = LastEntry(own[copy.log].term if copy.last_term is None else copy.last_term, copy.last_entry)
        ends.setdefault(copy.node, dict.fromkeys(own, _NO_ENTRY))[copy.log] = end if end.entry > 1 else _NO_ENTRY
    best = {log: max(logs[log] for logs in ends.values()) for log in own}
    if own == best:
        return
    holders = {log: next(node for node in ends if ends[node][log] == best[log]) for log in own}
    found = "; ".join(f"{holders[log]} has more of the log {log}" for log in own if own[log] < best[log])
    for node in ends:
        if ends[node] == best and not plan.has_begun:
            raise _refusal(found, f"start this node again, and run takeover on {node}")
    if own | {log: _end(copy) for log, copy in better_copies(plan, survivors).items()} == best:
        return
    copies = ", ".join(f"{log} from {node}" for log, node in holders.items())
    raise _refusal(
        f"{found}, and no node is best in all logs",
        f"back up {copies}, and restore that: see docs/backup.md#after-most-disks-are-lost",
    )


def _end(copy: SurvivingCopy) -> LastEntry:
    return LastEntry(copy.last_term or 0, copy.last_entry)


def better_copies(plan: TakeoverPlan, survivors: Sequence[SurvivingCopy]) -> dict[str, SurvivingCopy]:
    """For each log, the best copy that has more than this node, and that reaches back to what is committed here."""
    return {
        log.name: copy
        for log in plan.logs
        for copy in sorted(survivors, key=_end)
        if copy.log == log.name and _end(copy) > log.last and 0 < (copy.first_entry or 0) <= log.committed.entry
    }


def catch_up(plan: TakeoverPlan, copies: Mapping[str, SurvivingCopy]) -> None:
    """Makes each log equal to its fenced copy in ``copies``, which outdates ``plan``."""
    config = plan.config
    write_marker(config.data / TAKEOVER_FILE)
    for log in plan.logs:
        if copy := copies.get(log.name):
            with _open(config, log.name) as store:
                peer, ports = plan.others[copy.node], _ports(config, log)
                fetch_entries(config, copy, peer, ports, log.committed, partial(_merge, store))


def _merge(store: LmdbStore, entries: Sequence[Entry]) -> None:
    """Stores ``entries`` as a follower does: its own tail stays unless an entry conflicts (Raft, 5.3)."""
    last, hard = store.bounds()[1], store.hard_state()
    if new := list(dropwhile(lambda entry: entry.index <= last and store.term(entry.index) == entry.term, entries)):
        hard = hard if hard.term >= new[-1].term else HardState(new[-1].term, None, hard.commit)
        store.write(Writes(truncate_from=new[0].index if new[0].index <= last else None, entries=new, hard_state=hard))


def unaccounted_majority(plan: TakeoverPlan, log: OwnCopy, survivors: Sequence[SurvivingCopy]) -> list[str]:
    """The voters of ``log`` that are not known to be leaderless, if they could commit by themselves. Otherwise none."""
    accounted = {copy.node for copy in survivors if copy.log == log.name and copy.last_term is not None}
    if log.has_joined:
        accounted.add(plan.config.node)
    for voters in (members.voters for members in log.configurations):
        if 2 * len(voters - accounted) > len(voters):
            return sorted(voters - accounted)
    return []


def _refusal(why: str, advice: str) -> BadRequest:
    error = BadRequest(why + UNCHANGED)
    error.advice = advice
    return error


def take_over(plan: TakeoverPlan, caller: Caller) -> int:
    """Makes this node the only member of each log, in a new era, and returns the id of that era."""
    config, era = plan.config, secrets.randbits(32)
    term = first_term(max(log.term for log in plan.logs), era)  # also above that of a lacking log, as that of main is
    write_marker(config.data / TAKEOVER_FILE)
    for log in reversed(plan.logs):
        timestamp = max(time.time_ns(), log.machine.last_timestamp + 1)
        commands = first_entries(era, _alone(plan, log), backup=secrets.randbits(32), timestamp=timestamp)
        if log.route is None:
            commands += [encode_entry(timestamp, [change]) for change in _changes_of_main(plan, caller)]
        elif log.is_lacking and not _holds(config, log.route):
            _renew_directory(config, log.route)
        _append(config, log.name, term, commands)
        for rival in fenced_by(config.data / log.name):
            remove_marker(config.data / log.name / f"{FENCED_PREFIX}{rival}")
    remove_marker(config.data / TAKEOVER_FILE)
    return era


def _alone(plan: TakeoverPlan, log: OwnCopy) -> Members:
    node, offset = plan.config.node, log.route.port_offset if log.route else 0
    known = {name for members in log.configurations for name in (*members.table, *members.departed)}
    departed = known | plan.others.keys() | plan.logs[0].configurations[-1].departed
    return Members({node: ClusterMember(str(plan.config.peers[node].shifted(offset)))}, frozenset(departed - {node}))


def _changes_of_main(plan: TakeoverPlan, caller: Caller) -> list[tuple[int, bytes]]:
    machine, node, changes = plan.logs[0].machine, plan.config.node, []
    if machine.logs.routes:
        changes.append((KIND_LOGS, encode_restored({route.name: [node] for route in machine.logs.routes})))
    if machine.level >= SINCE[KIND_AUDIT]:
        empty = [log.name for log in plan.logs if log.is_lacking]
        change = describe("takeover", {"node": node, "removed": list(plan.others), "empty": empty}, caller)
        number = max(machine.parts[AuditTrail], default=0) + 1
        changes += [(KIND_AUDIT, change.encode()), (KIND_AUDIT, encode_outcome(number, "done"))]
    return changes


def _renew_directory(config: NodeConfig, route: LogRoute) -> None:
    """Prepares a directory without data for the log of ``route``. A copy from before this node left the log is kept,
    under another name.
    """
    directory = config.data / route.name
    if (directory / DATA_FILE).exists():
        set_aside(directory, secrets.token_hex(8))  # an interrupted command may have set one aside already
    if read_log_id(directory) != route.id:
        create_log_directory(directory, route.id)


def _append(config: NodeConfig, name: str, term: int, commands: Sequence[bytes]) -> None:
    """Commits all entries of the log, and ``commands`` after them."""
    with _open(config, name, create=True) as store:
        last = store.bounds()[1]
        new = [(0, NO_OP)] * (not last) + [(term, command) for command in commands]
        entries = [Entry(index, *entry, entry_crc(index, *entry)) for index, entry in enumerate(new, last + 1)]
        hard = HardState(term, None, last + len(new))
        store.write(Writes(entries=entries, hard_state=hard, joined=True, begins_era=True))
