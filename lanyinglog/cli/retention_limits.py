"""The limits ``--max-age``, ``--max-bytes`` and ``--max-messages``: parses, shows and checks them."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any

from lanyinglog.cli.connect import Client
from lanyinglog.cli.terminal import output
from lanyinglog.cli.terminal.units import counted, parse_age, parse_count, parse_size, shown_age, shown_size
from lanyinglog.errors import ConfigError, LanyingError
from lanyinglog.limits import RETENTION_BOUNDS


def warn_if_never_reached(client: Client, max_bytes: int | None, form: str) -> None:
    """Warns if a node would be full before retention by ``max_bytes`` applies."""
    from lanyinglog.diagnostics.checks import why_never_reached

    if max_bytes:
        with suppress(LanyingError):  # the limit is set, whether or not this client may see the nodes
            for row in client.status():
                why = why_never_reached(max_bytes, row.get("health", {}))
                if why:
                    output.warn(f"{row['node']}: {why}", form=form)


def limits_in(limits: Mapping[str, Any]) -> dict[str, int | None]:
    """The retention limits that the options ``--max-...`` and ``--no-max-...`` give."""
    parsers: dict[str, tuple[str, Callable[[str], int]]] = {
        "age": ("age_s", parse_age),
        "bytes": ("bytes", parse_size),
        "messages": ("messages", parse_count),
    }
    changes: dict[str, int | None] = {}
    for name, (key, parse) in parsers.items():
        given = limits.get(f"max_{name}")
        is_removed = limits.get(f"no_max_{name}")
        if given is not None and is_removed:
            raise ConfigError(f"--max-{name} and --no-max-{name} are mutually exclusive")
        if given is not None:
            limit = parse(given)
            low, high = RETENTION_BOUNDS[key]
            if not low <= limit <= high:
                raise ConfigError(f"--max-{name} must be {_shown_range(name, low, high)}, not {given}")
            changes[key] = limit
        elif is_removed:
            changes[key] = None
    return changes


def _shown_range(name: str, low: int, high: int) -> str:
    if name == "age":
        return f"{shown_age(low)} to {shown_age(high)}"
    return f"{low} to {high}"


def shown_limits(info: Mapping[str, Any]) -> str:
    """The limits in an answer to ``log_info``, such as ``1h 256MB``."""
    shown = []
    if info.get("max_age_s"):
        shown.append(shown_age(info["max_age_s"]))
    size = shown_size(info.get("max_bytes"))
    if size:
        shown.append(size)
    if info.get("max_messages"):
        shown.append(counted(info["max_messages"], "message"))
    return " ".join(shown)
