"""The users, devices, categories and webhook of the workload `push`, which its checker must know too."""

from __future__ import annotations

from suite.message_ids import NAMES

USERS = tuple(f"u{number}" for number in range(600))
CAPPED_USERS = USERS[:8]
"""Few, so that their notifications compete for their caps."""
MEMBERS = USERS[:300]
AUDIENCE = "members"
SMALL_AUDIENCE, SMALL_AUDIENCE_MEMBERS = "regulars", USERS[:1]
KINDS = {"buyer": "fcm", "seller": "fcm", "webpush": "webpush", "xiaomi": "xiaomi"}
PROVIDERS = tuple(KINDS)
"""Each user has a device of each. ``seller`` has a mock of its own, so that a request shows which app it is for."""
APPS = (("buyer", "xiaomi"), ("seller", "webpush"))
"""A notification is for the providers of one of these, or for all."""
VENDOR, ORDERS = "xiaomi", "orders"
"""Only this category has a channel at the vendor, which takes all others for marketing."""
CATEGORIES = tuple(f"c{number}" for number in range(90))
CAP = 6
"""For each category and week, which is longer than a run."""
CATEGORY_S = 3.0
"""The workload then goes on to the next category, so that faults meet caps that are not reached yet."""
WEBHOOK = "suite"
WEBHOOK_TOPICS = NAMES[:3]


def device_name(user: str, provider: str) -> str:
    """What a token is made of. Both apps have the same tokens, but for different users."""
    return USERS[(int(user[1:]) + (provider == "seller")) % len(USERS)]
