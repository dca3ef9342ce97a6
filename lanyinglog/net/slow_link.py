"""The limits of an edge whose link to the nodes is slow (its setting ``slow_link``). They suit 20 kbit/s.

An edge stops serving when its keys and revocations are two election timeouts old, and on such a link one frame takes
longer. Serving on is a decision about security, so the edge does not adapt by itself as clients do
(`client.network.link_quality`).
"""

STALE_S = 60.0
"""The age of its rows at which such an edge is cut off."""
PATIENCE = 10
"""The factor for the timeouts of its connections."""
FEED_BYTES_PER_PING, FEED_BYTES_MAX = 1 << 10, 4 << 10
"""It pings once in an election timeout, and each ping lets the feed send this much. Beyond that the feed skips, and the
edge's readers ask a node for their own topics only."""
PAGE_BYTES = 4 << 10
PAGE_ROWS_MAX = 200
IN_FLIGHT_MAX = 2
"""Pages that it has asked for, and batches that it has forwarded."""
BATCH_BYTES_MAX = 16 << 10
"""What it tells its clients. They would give up on a larger batch before the leader has it, and send it again."""
CREDIT_BYTES_MAX = 8 << 10
"""For a worker."""
