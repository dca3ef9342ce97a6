"""Chooses the nodes, the ports and the leader of each log. Pure functions, so all nodes that call them agree."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping

from lanyinglog.errors import BadRequest
from lanyinglog.format.routes import NO_ROUTES, Routes
from lanyinglog.net.address import CLIENT_PORT, LOG_PORT_OFFSET, LOG_PORT_STEP, PEER_PORT_OFFSET, PORT_MAX, Address


def choose_nodes(
    routes: Routes, zones: Mapping[str, str | None], *, parts: int, replicas: int
) -> list[tuple[str, ...]]:
    """For each part of a new log, its ``replicas`` nodes. ``zones`` has the zone of each candidate.

    Each copy goes to a zone that has the fewest copies of its part, and there to the node that runs the fewest logs.
    The nodes without a zone count as one zone.
    """
    load = Counter(node for route in routes for node in route.nodes)
    chosen = []
    for _ in range(parts):
        nodes: set[str] = set()
        for _ in range(replicas):
            copies = Counter(zones[node] for node in nodes)
            _, _, best = min((copies[zones[node]], load[node], node) for node in zones.keys() - nodes)
            nodes.add(best)
        chosen.append(tuple(sorted(nodes)))
        load.update(nodes)
    return chosen


def choose_port_offsets(
    routes: Routes,
    addresses: Collection[Address],
    *,
    parts: int,
    first: int | None = None,
    in_use: Callable[[int], Address | None] = lambda offset: None,
) -> list[int]:
    """A port offset for each part of a new log. ``addresses`` are the client and peer addresses of all members.

    Logs get consecutive ports, unless nodes share a machine: then their own ports are consecutive. Offsets with a port
    that is ``in_use`` are skipped, but it is an error if that is the ``first`` which the user asked for.
    """
    hosts = Counter("" if address.is_loopback else address.host for address in addresses)
    step = LOG_PORT_STEP if "" in hosts or max(hosts.values()) > 2 else 1
    taken = {
        address.shifted(offset) for address in addresses for offset in (0, *(route.port_offset for route in routes))
    }
    offsets: list[int] = []
    for offset in range(LOG_PORT_OFFSET if first is None else first, PORT_MAX, step):
        wanted = sorted(address.shifted(offset) for address in addresses)
        if max(address.port for address in wanted) > PORT_MAX:
            break
        busy = next((address for address in wanted if address in taken), None) or in_use(offset)
        if busy is not None and offset == first:
            raise BadRequest(f"with the port offset {first}, the log would listen at {busy}, which is in use")
        if busy is None:
            offsets.append(offset)
            taken.update(wanted)
        if len(offsets) == parts:
            return offsets
    raise BadRequest(f"the log's ports would be above {PORT_MAX}: give a smaller --port-offset")


def local_port_offsets(logs: int) -> list[int]:
    """The port offsets of the first ``logs`` logs of a local cluster, if no port is taken."""
    addresses = [Address("127.0.0.1", CLIENT_PORT + offset) for offset in (0, PEER_PORT_OFFSET)]
    return choose_port_offsets(NO_ROUTES, addresses, parts=logs) if logs else []


def choose_leaders(routes: Routes, main_leader: str, preferred: Iterable[str] = ()) -> dict[str, str]:
    """The node that should lead each log, so that all lead about as many, with ``main``. A log that runs on
    ``preferred`` nodes is led by one of them.

    A new log, or a new leader of ``main``, moves few others: logs are dealt out oldest first, without regard to
    ``main``, and then the newest are moved until no move helps.
    """
    favourites = set(preferred)
    allowed = {route.name: sorted(favourites.intersection(route.nodes) or route.nodes) for route in routes}
    load: Counter[str] = Counter()
    leaders: dict[str, str] = {}
    for name, nodes in allowed.items():
        leaders[name] = min(nodes, key=load.__getitem__)
        load[leaders[name]] += 1
    load[main_leader] += 1
    has_moved = True
    while has_moved:  # each move lowers the sum of the squares of the loads
        has_moved = False
        for name in reversed(allowed):
            old, new = leaders[name], min(allowed[name], key=load.__getitem__)
            if load[old] - load[new] > 1:
                leaders[name], has_moved = new, True
                load.update({old: -1, new: 1})
    return leaders
