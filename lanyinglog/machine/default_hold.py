"""Says which consumer groups hold back retention unless they are told not to.

Every node applies this rule to the same entries, so it must not change without a new feature level.
"""

from __future__ import annotations

from collections.abc import Sequence

from lanyinglog.format.mqtt_sessions import is_shared_group
from lanyinglog.format.topics import PUSH_PREFIX


def holds_by_default(name: str, filters: Sequence[str], owner: str) -> bool:
    """Whether a group has ``hold`` by default. A backend's has, and so has a webhook's.

    A group with an ``owner`` does not, or any user could fill the log. The leader names ``hold`` for an owner that may
    ask for it (`groups.new_group`). MQTT's shared subscriptions are left behind by clients that never return, and the
    pusher names ``hold`` for those of its own groups that need it.
    """
    is_pushers = name.startswith("push.") and all(pattern.startswith(PUSH_PREFIX) for pattern in filters)
    return not owner and not is_pushers and not is_shared_group(name, filters)
