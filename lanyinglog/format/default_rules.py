"""The retention rules with which a new log begins. They let the product's own bookkeeping expire.

The age is the longest life of a notification, and short enough that a forgotten user is erased within a month. Nothing
needs older messages of these topics: inboxes and rooms are rows, replies are read at once, and MQTT's outbox and the
pusher's groups hold what is unfinished.

A default rule differs from one that a user has set in three ways, until a user sets it too:

1. It never makes the log refuse a limit (`machine.rules`).
2. That for `PUSH_TOPICS` waits until a pusher has created the planner's group (`machine.rule_holds`).
3. A follower that knows no rules is fed until the rule has expired a message (`remote.feed_encoder`).

The state machine applies these values, so a change of them needs a new feature level.
"""

from __future__ import annotations

from lanyinglog.format.retention_rules import Rules, TopicRule
from lanyinglog.format.routes import Routes

DEFAULT_AGE_S = 28 * 86_400
PUSH_TOPICS = "$push.>"
DEFAULT_TOPICS = (PUSH_TOPICS, "$table.push.>", "$table.lanyinglog.>", "$table.mqtt.>", "$mqtt.>", "_reply.>")


def listed_rules(rules: Rules, routes: Routes, log: str) -> list[TopicRule]:
    """The ``rules`` of ``log`` as its users see them: their own, and then the defaults for topics that it stores."""
    own = [rule for rule in rules if not rule.is_default and not rule.is_removed]
    defaults = [rule for rule in rules if rule.is_default and log in routes.logs_of([rule.topics])]
    return own + defaults
