"""Where logs run: their nodes, their ports, and their leaders."""

from __future__ import annotations

from collections import Counter

import pytest

from lanyinglog.errors import BadRequest
from lanyinglog.format.routes import LOGS_MAX, NO_ROUTES, LogRoute, Routes
from lanyinglog.log.routes.placement import choose_leaders, choose_nodes, choose_port_offsets, local_port_offsets
from lanyinglog.net.address import Address

LOCAL = [Address("127.0.0.1", first + node) for first in (7420, 7520) for node in range(9)]
APART = [Address(f"log{node}", port) for port in (7420, 7520) for node in range(3)]


def routes_on(placed: list[tuple[str, ...]]) -> Routes:
    return Routes(
        LogRoute(f"l{n}", "0", (f"t{n}",), nodes=nodes, port_offset=1000 + n) for n, nodes in enumerate(placed)
    )


def offsets(addresses: list[Address], routes: Routes = NO_ROUTES, parts=1, first=None, taken=()) -> list[int]:
    def in_use(offset: int) -> Address | None:
        return next((one.shifted(offset) for one in addresses if one.port + offset in taken), None)

    return choose_port_offsets(routes, addresses, parts=parts, first=first, in_use=in_use)


@pytest.mark.parametrize("size", [1, 3, 5])
def test_no_node_leads_more_than_one_log_more_than_another(size: int) -> None:
    nodes = tuple(f"n{number}" for number in range(size))
    for logs in range(LOGS_MAX):
        for main_leader in nodes:
            load = Counter([main_leader, *choose_leaders(routes_on([nodes] * logs), main_leader).values()])
            assert max(load.values()) - min(load[node] for node in nodes) <= 1


def test_a_new_leader_of_main_moves_at_most_two_other_logs() -> None:
    for logs in range(LOGS_MAX):
        before, after = (choose_leaders(routes_on([("a", "b", "c")] * logs), node) for node in "ab")
        assert len(before.items() - after.items()) <= 2


def test_a_log_is_led_by_one_of_its_own_nodes_and_by_a_preferred_one_if_it_has_any() -> None:
    leaders = choose_leaders(routes_on([("a", "b", "c")] * 3 + [("d", "e")]), "a", preferred=["a", "b"])
    assert Counter(leaders.values()) == {"a": 1, "b": 2, "d": 1}


def test_parts_go_to_the_nodes_with_the_fewest_logs() -> None:
    chosen = choose_nodes(routes_on([("a", "b", "c")]), dict.fromkeys("abcdef"), parts=3, replicas=3)
    assert chosen == [("d", "e", "f"), ("a", "b", "c"), ("d", "e", "f")]


@pytest.mark.parametrize(
    ("zones", "replicas", "copies"),
    [("xyzx", 3, [1, 1, 1]), ("xxxxyz", 3, [1, 1, 1]), ("xxxyy", 3, [1, 2]), ("xxxxyyzz", 5, [1, 2, 2])],
)
def test_the_copies_of_a_part_are_spread_over_the_zones_whatever_the_load(zones: str, replicas: int, copies) -> None:
    zone_of = dict(zip("abcdefgh", zones, strict=False))
    busy = routes_on([tuple(node for node in zone_of if zone_of[node] != "x")] * 3)
    for nodes in choose_nodes(busy, zone_of, parts=4, replicas=replicas):
        assert sorted(Counter(zone_of[node] for node in nodes).values()) == copies


def test_within_a_zone_parts_go_to_the_nodes_with_the_fewest_logs() -> None:
    chosen = choose_nodes(NO_ROUTES, {"a": "x", "b": "y", "c": "z", "d": "x"}, parts=2, replicas=3)
    assert chosen == [("a", "b", "c"), ("b", "c", "d")]


def test_the_ports_of_all_logs_of_nine_nodes_on_one_machine_differ() -> None:
    found = offsets(LOCAL, parts=LOGS_MAX - 1)
    assert found == local_port_offsets(LOGS_MAX - 1)
    assert len({one.shifted(offset) for one in LOCAL for offset in (0, *found)}) == LOGS_MAX * len(LOCAL)


def test_logs_of_nodes_on_separate_machines_have_consecutive_ports_and_skip_taken_ones() -> None:
    assert offsets(APART, routes_on([("a",)]), parts=3, taken=[8522]) == [1001, 1003, 1004]


def test_an_offset_that_can_not_be_had_is_refused_with_the_reason() -> None:
    with pytest.raises(BadRequest, match="log0:9520, which is in use"):
        offsets(APART, first=2000, taken=[9520])
    with pytest.raises(BadRequest, match="above 65535"):
        offsets([Address("a", 65_000)])
