"""The whole public surface of the installed release."""

from __future__ import annotations

import re
import shutil

from compatibility import declared, live, live_services, program
from compatibility.facts import Facts, broken

_PLUMBING = {
    "Acks": "batches",
    "Audiences": "check_exists",
    "Client": "ask_leader onAttempts routes unanswered wait_routes",
    "Condition": "checked",
    "Device": "aliases suspended_with",
    "Explanation": "is_queued",
    "InboxEntry": "in_language",
    "Job": "ended guarded in_transaction kept_at lane",
    "Jobs": "end leave transact",
    "LanyingError": "stack toString",
    "Notification": "to_message_json",
    "Pending": "event first queued result settle",
    "Publisher": "add add_many add_whole needs_wake wake wake_if withdraw"
    " compression conclude draft_bytes filling flush_within is_full options plain_bytes_max pump raise_closed"
    " raise_failure refusal settled take_back wait_room",
    "Push": "callHttp",
    "Subscription": "place server",
    "Template": "described language_for of render vendor_placeholders",
    "TopicStat": "of",
    "an error": "add_note args with_traceback",
    "exports": "parts",
}
"""Members without an underscore that only the library itself calls. No document names them."""
_NOT_PUBLIC = re.compile(
    "|".join(
        [
            *(
                rf"(python|javascript) (sync\.)?{owner}\.({one.replace(' ', '|')})\b"
                for owner, one in _PLUMBING.items()
            ),
            r"python \w+\.USAGE",
            r"python lanyinglog\.access\.tokens\.read",
            # These collect their values only to refuse a second one.
            r"command lanyinglog dlq \w+ --(reason|pattern|topic|key|since|until) may be repeated",
            # These only raise an error that shows the right usage.
            r"python sync\.\w+\.__(aenter|aexit|aiter|await)__",
            r"python (BatchBuilder|Client|Jobs|Publisher|Subscription|Transaction)\.__(enter|exit|iter|await)__",
            r"python (Presence|RoomWatch)\.__(enter|exit|iter|await)__",
        ]
    )
)


def observed(*, logged_only: bool = False) -> Facts:
    """All that can be seen from outside, public or not."""
    with program.workplace():
        facts = declared.python() | declared.commands() | declared.settings()
        facts |= declared.settings_of("edge") | declared.settings_of("pusher")
        return facts | declared.events(logged_only=logged_only) | live.tour() | live_services.tour()


def to_record() -> Facts:
    """The public facts on which three tours agree. So nothing is recorded that depends on timing."""
    assert shutil.which("node"), "install Node.js, or the record would lack the JavaScript client"
    facts = observed(logged_only=True)
    for _ in range(2):
        for name in broken(facts, observed()):
            del facts[name]
    return {name: value for name, value in facts.items() if not _NOT_PUBLIC.match(name)}
