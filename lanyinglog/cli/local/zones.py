"""Simulates zones, and the latency between them, for a local cluster.

The settings files are not changed. Each node gets two overrides in its environment: its zone, and its peer addresses.
For peers in other zones these point to a `delay_proxy`.
"""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from string import ascii_lowercase
from typing import Any

import click

from lanyinglog.cli.local.directory import LocalNode, ProcessError
from lanyinglog.cli.local.ports import reserve_ports
from lanyinglog.log.routes.placement import local_port_offsets
from lanyinglog.process.child_environment import child_environment
from lanyinglog.text.values import parse_duration

DISTANCE_S_MAX = 2.0
LOGS_PROXIED_MAX = 8
"""The most logs besides ``main`` whose traffic the delay proxy carries. A log's peers are at their node's address plus
an offset, so the proxy needs ports for each log too."""
_PROXY_PORTS_MAX = 200
"""The number of ports up to which the delay proxy takes on additional logs. With many zones it covers fewer logs,
because some systems allow only 256 open files."""


def parse_distance(_ctx: click.Context, param: click.Parameter, value: str | None) -> float:
    """Parses a round-trip time such as ``20ms`` or ``0.1s`` into seconds; 0 for None."""
    seconds = parse_duration(value or "0ms", needs_unit=True)
    if seconds is None or not 0 <= seconds <= DISTANCE_S_MAX:
        raise click.BadParameter(f"{value!r} is not a duration up to {DISTANCE_S_MAX:g} s, such as 20ms", param=param)
    return seconds


def zones_of(members: Sequence[LocalNode], count: int) -> dict[str, str]:
    """Node -> zone, for ``count`` zones: a, b, c ... in turn. Five nodes in three zones are 2 + 2 + 1."""
    return {member.node: ascii_lowercase[index % count] for index, member in enumerate(members)}


def zone_settings(
    members: Sequence[LocalNode], *, zones: Mapping[str, str], distance_s: float, stack: ExitStack
) -> dict[str, dict[str, str]]:
    """Node -> the settings that put it into its zone. ``stack`` stops the delay proxy."""
    found = {node: {"zone": zone} for node, zone in zones.items()}
    if not distance_s:
        return found
    ways = [(zone, member) for zone in sorted(set(zones.values())) for member in members if zones[member.node] != zone]
    offsets = [0, *local_port_offsets(max(0, min(LOGS_PROXIED_MAX, _PROXY_PORTS_MAX // max(1, len(ways)) - 1)))]
    ports = [reserve_ports(stack, offsets) for _ in ways]
    targets = [tuple(member.peer.shifted(offset)) for _, member in ways for offset in offsets]
    _start_proxy(targets, [port + offset for port in ports for offset in offsets], distance_s / 2, stack)
    relayed = {(zone, member.node): port for (zone, member), port in zip(ways, ports, strict=True)}
    for node, settings in found.items():
        addresses = {
            other.node: f"127.0.0.1:{relayed[zones[node], other.node]}"
            if (zones[node], other.node) in relayed
            else str(other.peer)
            for other in members
        }
        settings["peers"] = ",".join(f"{name}={address}" for name, address in addresses.items())
    return found


def _start_proxy(targets: Sequence[tuple[Any, ...]], ports: Sequence[int], delay_s: float, stack: ExitStack) -> None:
    """Starts a delay proxy from ``ports`` to ``targets``, and waits until it listens."""
    process = subprocess.Popen(
        [
            sys.executable,
            "-P",
            "-m",
            "lanyinglog.cli.local.delay_proxy",
            json.dumps({"targets": targets, "ports": ports, "delay_s": delay_s}),
        ],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        env=child_environment(),
        start_new_session=True,
    )
    stack.enter_context(process)
    stack.callback(process.kill)
    assert process.stdout is not None
    if not process.stdout.readline():
        raise ProcessError("the delay proxy between the zones did not start; see standard error")
