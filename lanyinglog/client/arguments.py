"""Checks the arguments that the async and the blocking client share."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

from lanyinglog.client.network.client_state import FAIL_FAST_S_MIN
from lanyinglog.client.network.node_table import SERVERS_MAX
from lanyinglog.errors import BadRequest, ConfigError
from lanyinglog.net.address import CLIENT_PORT, Address, parse_address, parse_addresses
from lanyinglog.text.values import Duration, seconds
from lanyinglog.wire.requests import DEFAULT_LOG

ServerNames = str | Address | Sequence[str | Address]


def check_log(log: str) -> None:
    if not isinstance(log, str):
        raise BadRequest(f"log must be the name of a log, like {DEFAULT_LOG!r}, not {log!r:.99}")


def parse_servers(servers: ServerNames) -> list[Address]:
    """Parses ``servers`` into 1 to 64 addresses. Raises `ConfigError` or `BadRequest`."""
    if isinstance(servers, bytes | Mapping) or not isinstance(servers, Iterable):
        raise ConfigError(f"servers must be a string like '127.0.0.1:{CLIENT_PORT}', or a list, not {servers!r}")
    is_pair = isinstance(servers, tuple) and len(servers) == 2 and isinstance(servers[1], int)
    addresses: list[Address] = []
    for server in [servers] if is_pair or isinstance(servers, str) else servers:
        if isinstance(server, str):
            addresses += parse_addresses("servers", server, default_port=CLIENT_PORT)
        else:
            addresses.append(parse_address("servers", server))
    if not 1 <= len(addresses) <= SERVERS_MAX:
        raise BadRequest(f"a client needs 1 to {SERVERS_MAX} servers, not {len(addresses)}")
    return addresses


def check_timeout(timeout: Duration) -> float:
    timeout = seconds(timeout)
    if isinstance(timeout, bool) or not isinstance(timeout, int | float) or not timeout > 0:
        raise BadRequest(f"timeout must be a positive number of seconds, not {timeout!r}")
    return timeout


def check_fail_fast(after: Duration | None) -> float | None:
    if after is None:
        return None
    after_s = seconds(after)
    if not isinstance(after_s, int | float) or not after_s >= FAIL_FAST_S_MIN:
        why = "or an ordinary election would fail calls"
        raise BadRequest(f"fail_fast_after must be at least {FAIL_FAST_S_MIN:g} seconds, {why}: it is {after!r:.99}")
    return after_s
