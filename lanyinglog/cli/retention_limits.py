"""The limits ``--max-age``, ``--max-bytes`` and ``--max-messages``: parses, shows and checks them."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any

from lanyinglog.cli import output
from lanyinglog.cli.connect import Client
from lanyinglog.cli.units import counted, parse_age, parse_count, parse_size, shown_age, shown_size
from lanyinglog.errors import ConfigError, LanyingError
from lanyinglog.limits import RETENTION_BOUNDS


def warn_if_never_reached(client: Client, max_bytes: int | None, form: str) -> None:
    """Warns if a node would be full before retention by ``max_bytes`` applies."""
    from lanyinglog.diagnostics.checks import why_never_reached

    if max_bytes:
        with suppress(LanyingError):  # the limit is set, whether or not this client may see the nodes
            for row in client.status():
                if why := why_never_reached(max_bytes, row.get("health", {})):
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
        given, none = limits.get(f"max_{name}"), limits.get(f"no_max_{name}")
        if given is not None and none:
            raise ConfigError(f"--max-{name} and --no-max-{name} are mutually exclusive")
        if given is not None:
            limit = changes[key] = parse(given)
            low, high = RETENTION_BOUNDS[key]
            if not low <= limit <= high:
                shown = (shown_age(low), shown_age(high)) if name == "age" else (low, high)
                raise ConfigError(f"--max-{name} must be {shown[0]} to {shown[1]}, not {given}")
        elif none:
            changes[key] = None
    return changes


def shown_limits(info: Mapping[str, Any]) -> str:
    """The limits in an answer to ``log_info``, such as ``1h 256MB``."""
    age, most = info.get("max_age_s"), info.get("max_messages")
    shown = age and shown_age(age), shown_size(info.get("max_bytes")), most and counted(most, "message")
    return " ".join(filter(None, shown))
