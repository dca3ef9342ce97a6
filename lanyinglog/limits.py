"""The limits of a node, which no client or peer can exceed (promise P8)."""

from __future__ import annotations

from dataclasses import dataclass, fields

from lanyinglog.errors import ConfigError

MEMBERS_MAX = 9
"""The most members that a log may have. Each member costs every commit a message and a sync. More than nine voters make
a log slower, not safer."""
RESERVED_CONNECTIONS = 16
"""The connections that a node accepts beyond ``connections_max``, for ``status`` and ``doctor``, of which each takes a
few."""
FULL_ADVICE = "try another node, retry later, or raise connections_max"
"""How a full node ends its refusal. Clients know it by these words, which released nodes send too."""
TOKEN_LEEWAY_S = 60.0
"""How far the ``iat`` and ``nbf`` of a token may lie in the future, unless the setting says otherwise."""
RETENTION_BOUNDS = {
    "age_s": (1, 100 * 366 * 24 * 3600),
    "bytes": (1 << 20, (1 << 63) - 1),
    "messages": (1, (1 << 63) - 1),
}
"""The minimum and maximum of each retention limit. A log that keeps less than one full batch would remove messages that
it has just stored.
"""


_LIMIT_BOUNDS: dict[str, tuple[float, float]] = {
    # An entry may exceed this by its last batch, and must fit into the store's 4 MiB, with 1 MiB to spare.
    "entry_bytes_max": (1, 2 << 20),
    # Four times the reserve for a full disk (`store.reserve`). With less than that, publishes are declined.
    "store_bytes_max": (32 << 20, 1 << 46),
    "entries_inflight_max": (1, 64),
}
"""The minimum and maximum of the limits for which a positive value is not enough."""


def says_full(problem: str | None) -> bool:
    """Whether ``problem`` quotes the refusal of a node that has reached ``connections_max``."""
    return FULL_ADVICE in (problem or "")


@dataclass(frozen=True, slots=True)
class Limits:
    """The limits of a node, which no client or peer can exceed (promise P8), in bytes and seconds."""

    connections_max: int = 1_000
    """Client connections, including browsers, and as many again over HTTP. A full node shares them by address."""
    connection_subscriptions_max: int = 64
    """Subscriptions of one connection."""
    connection_outbox_bytes_max: int = 1 << 20
    """Bytes queued for one client's socket. The worst case in total is this times the number of connections."""
    connection_inflight_batches_max: int = 1_024
    """Unacknowledged batches per connection. At the limit, the node stops reading until one is settled."""
    handshake_s_max: float = 10.0
    """Seconds that a new connection has for its hello, which stops slowloris attacks. Later frames have 30 s each."""
    queue_bytes_max: int = 16 << 20
    """Batches of all producers that wait for an entry, in bytes: 16 full batches of 1 MiB."""
    queue_batches_max: int = 16_384
    """The same, as a number of batches."""
    entry_bytes_max: int = 1 << 20
    """An entry takes no more batches once it has reached this size. One batch always fits."""
    entries_inflight_max: int = 4
    """Entries that were proposed but are not committed yet."""
    hot_cache_bytes_max: int = 32 << 20
    """The newest entries, which are kept in memory for subscribers and followers."""
    peer_outbox_bytes_max: int = 8 << 20
    """Bytes that wait for one peer's socket. A slow follower gets nothing more until it has read them."""
    catch_up_bytes_s_max: int = 32 << 20
    """Bytes per second for each follower that is far behind, in addition to twice the log's growth rate."""
    store_bytes_max: int = 64 << 30
    """Address space of the store. The file grows as needed. A full store declines writes, as a full disk does."""
    scrub_bytes_s_max: int = 1 << 20
    """The rate at which a node rereads its log to detect corruption. 1 MiB/s is 84 GiB a day."""

    def __post_init__(self) -> None:
        for limit in fields(self):
            value = getattr(self, limit.name)
            if isinstance(value, bool) or not isinstance(value, int | float) or value <= 0:
                raise ConfigError(f"{limit.name} must be a number above 0, not {value!r}")
            least, most = _LIMIT_BOUNDS.get(limit.name, (0, float("inf")))
            if not least <= value <= most:
                raise ConfigError(f"{limit.name} must be {least} to {most}, not {value!r}")
