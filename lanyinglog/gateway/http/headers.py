"""Reads request headers by the rules of RFC 9110: repeated lines, and the weights in ``Accept``."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence

from lanyinglog.errors import BadRequest
from lanyinglog.gateway.http import idempotency_key

_SINGLE = ("authorization", "idempotency-key", "last-event-id", "origin")
"""Headers that are not lists. Conflicting values are rejected, because a proxy may have picked the other one."""
_WEIGHT = re.compile(r";\s*q=([01](?:\.[0-9]*)?|\.[0-9]+)\s*(?:;|$)")


def combined(lines: Iterable[tuple[bytes, bytes]]) -> dict[str, str]:
    """Returns a request's headers by name, with repeated lines joined into a list (5.3). Raises `BadRequest` if they
    conflict.
    """
    headers: dict[str, str] = {}
    for raw_name, raw_value in lines:
        name, value = raw_name.decode("ascii"), raw_value.decode("latin-1")
        if name not in headers or name == "content-type":  # of several types the last counts, as in browsers
            headers[name] = value
        elif name == idempotency_key.OTHER_NAME:
            if headers[name] != value:
                headers[name] += f"\n{value}"  # no value has a line break. It is refused only where it counts.
        elif name not in _SINGLE:
            headers[name] += f", {value}"
        elif headers[name] != value:
            raise BadRequest(f"the header {name.title()} is repeated with different values: send one")
    return headers


def weights(accept: str) -> dict[str, float]:
    """The weight of each media range in the header ``accept``, in its order. 0 means not acceptable (12.4.2)."""
    found: dict[str, float] = {}
    for item in accept.lower().split(","):
        weight = _WEIGHT.search(item)
        found.setdefault(item.partition(";")[0].strip(), float(weight[1]) if weight else 1.0)
    return found


def preferred(accept: str, offered: Sequence[str]) -> str:
    """The one of ``offered`` with the highest weight (12.5.1). Among equals it is the first that ``accept`` names, or
    else the first that is offered. Only a type with the weight 0 ranks below one that is not mentioned."""
    wanted = weights(accept)
    order = list(wanted)

    def rank(kind: str) -> tuple[float, int]:
        ranges = [media_range for media_range in (kind, f"{kind.partition('/')[0]}/*", "*/*") if media_range in wanted]
        weight = (wanted[ranges[0]] or -1.0) if ranges else 0.0
        return -weight, order.index(kind) if kind in wanted else len(order)

    return min(offered, key=rank)


def forwarded_address(addresses: str, hops: int) -> str:
    """The client's address in ``X-Forwarded-For``, behind ``hops`` trusted proxies.

    Each proxy appends the address from which it got the request. What is further left, the client has written.
    """
    return addresses.split(",")[-hops:][0].strip()
