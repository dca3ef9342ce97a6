"""Consumer-group settings and their validation.

A group distributes messages among its members. Each message is delivered to one of them, and redelivered unless it is
acknowledged. The group's progress is stored in the log, not in a client.
"""

from __future__ import annotations

import re
import secrets
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, fields
from enum import StrEnum
from typing import Any, Self

from lanyinglog._version import __version__
from lanyinglog.errors import BadRequest, BadTopic
from lanyinglog.format.routes import MAIN
from lanyinglog.format.topics import check_filter, check_topic
from lanyinglog.text.escaping import command
from lanyinglog.text.values import Duration, parse_duration, seconds

FILTERS_MAX = 64
GROUP_BYTES_MAX = 200
"""The longest name of a group in UTF-8. The topic of its dead letters needs some bytes more."""
BACKOFF_STEPS_MAX = 32
BACKOFF_MS_MAX = 366 * 24 * 3_600_000
POLLED_S = 30.0
"""For this long after its last request, a worker without a connection counts as present."""
CHANGEABLE = ("filters", "ack_timeout_s", "max_deliver", "backoff_ms", "hold")
"""The options that can be changed while the group exists."""
DEAD = "$dead."
"""The topic of a group's dead letters begins with this, and ends with the group's name."""
DEAD_TIME = "dead-time"
"""The header of a dead letter that has the timestamp of its original."""
DEAD_TRACE = "dead-trace"
"""The header of a dead letter that says where its handler raised."""
_WORKER_ID_END = ".2"
"""A leader of 0.11.1 refuses a pusher whose id ends otherwise."""


class Mode(StrEnum):
    """How a group distributes its messages: without order, in order per key, or in total order."""

    SHARED = "shared"
    KEY_SHARED = "key_shared"
    EXCLUSIVE = "exclusive"


@dataclass(frozen=True, slots=True)
class GroupSettings:
    """A consumer group's settings.

    A delivery fails if it is neither acknowledged nor extended within ``ack_timeout_s``. After ``max_deliver`` failures
    the message becomes a dead letter; 0 means no limit. With ``hold``, retention keeps unfinished jobs and pending dead
    letters. `groups.new_group` and `machine.default_hold` choose the defaults of those two. ``backoff_ms`` has the
    delay after the first failure, the second and so on, and its last value repeats. If it is empty, the delay doubles
    (`groups.delivery.acknowledgements`).
    """

    filters: tuple[str, ...]
    mode: Mode = Mode.SHARED
    ack_timeout_s: int = 60
    max_deliver: int = 10
    hold: bool = False
    backoff_ms: tuple[int, ...] = ()

    @classmethod
    def of(cls, options: Mapping[str, Any]) -> Self:
        """Builds settings from ``options``, with defaults for omitted ones. Raises `BadRequest` or `BadTopic`."""
        filters = options.get("filters")
        if not isinstance(filters, Sequence) or isinstance(filters, str) or not 1 <= len(filters) <= FILTERS_MAX:
            raise BadRequest(f"a new group needs 1 to {FILTERS_MAX} topic filters")
        given = {name: value for name, value in options.items() if value is not None}
        return cls(**check_options(given | {"filters": tuple(sorted(set(filters)))}))

    def check_same(self, name: str, options: Mapping[str, Any]) -> None:
        """Raises `BadRequest` if ``options`` conflict with these settings of the group ``name``. Omitted ones match."""
        differing = self.differing(options)
        if not differing:
            return
        fixed = [option for option in differing if option not in CHANGEABLE]
        if fixed:
            option = fixed[0]
            way = f"remove and recreate the group, because its {option} can't change"
        else:
            option = next(iter(differing))
            way = f"change the group: {_set_command(name, differing)}"
        own, asked = _text(getattr(self, option)), _text(differing[option])
        raise BadRequest(f"the group {name!r} has {option} = {own}, not {asked}: omit the option, or {way}")

    def differing(self, options: Mapping[str, Any]) -> dict[str, Any]:
        """Those of ``options`` that have another value here. Raises `BadRequest` if one is invalid."""
        given = check_options({name: value for name, value in options.items() if value is not None})
        if "filters" in given:
            given["filters"] = tuple(sorted(set(given["filters"])))
        return {name: value for name, value in given.items() if value != getattr(self, name)}

    def as_dict(self) -> dict[str, Any]:
        """The settings as JSON. The default backoff is left out, because all nodes must store the same row."""
        values = {option.name: getattr(self, option.name) for option in fields(self) if option.name != "backoff_ms"}
        values["filters"] = list(self.filters)
        if self.backoff_ms:
            values["backoff_ms"] = list(self.backoff_ms)
        return values


def _set_command(group: str, options: Mapping[str, Any]) -> str:
    """The command that gives ``group`` these `CHANGEABLE` options."""
    words: list[object] = []
    for pattern in options.get("filters", ()):
        words += ["--filter", pattern]
    if "ack_timeout_s" in options:
        words += ["--ack-timeout", options["ack_timeout_s"]]
    if "max_deliver" in options:
        words += ["--max-deliver", options["max_deliver"]]
    if "backoff_ms" in options:
        words += ["--backoff", format_backoff(options["backoff_ms"])]
    if "hold" in options:
        words.append("--hold" if options["hold"] else "--no-hold")
    return command("group set", group, options=words)


def last_resort(group: str, log: str, held_for: str | None) -> str:
    """Says how to discard what ``group`` holds in ``log``: ``jobs`` or ``dead_letters``. The group keeps its hold."""
    if held_for == "dead_letters":
        return f"as a last resort, discard them with {_command_in(log, 'dlq drop', group)}"
    return f"as a last resort, discard its backlog with {_command_in(log, 'group seek', group, '--to', 'new')}"


def advice_for_full_log(group: str, log: str, held_for: str | None) -> str:
    """What to do about a full ``log`` whose retention waits for ``group``, first without a loss.

    A full log takes acknowledgements, but refuses what workers publish, and their dead letters.
    """
    cure = "let its workers finish its jobs"
    if held_for == "dead_letters":
        cure = f"redrive its dead letters with {_command_in(log, 'dlq redrive', group)}"
    more_space = "if the workers publish results, first add disk space or raise store_bytes_max"
    return f"to lose nothing, {cure}; {more_space}; {last_resort(group, log, held_for)}"


def _command_in(log: str, verb: str, group: str, *options: str) -> str:
    if log != MAIN:
        options += ("--log", log)
    return command(verb, group, options=options)


def check_options(options: Mapping[str, Any]) -> dict[str, Any]:
    """Validates a group's ``options`` and converts them to their types. Raises `BadRequest`."""
    checked = dict(options)
    for name, value in options.items():
        if name == "filters" and isinstance(value, list | tuple) and all(isinstance(item, str) for item in value):
            checked[name] = tuple(check_filter(item) for item in value)
        elif name == "mode" and value in list(Mode):
            checked[name] = Mode(value)
        elif name == "backoff_ms" and _is_backoff(value):
            checked[name] = tuple(value)
        elif name == "hold" and type(value) is bool:
            continue
        elif name not in BOUNDS or type(value) is not int or not BOUNDS[name][0] <= value <= BOUNDS[name][1]:
            raise BadRequest(f"{name} = {value!r:.99} is not a valid group option: {_WANTED}")
    return checked


def _is_backoff(steps: object) -> bool:
    if not isinstance(steps, list | tuple) or len(steps) > BACKOFF_STEPS_MAX:
        return False
    return all(type(step) is int and 0 <= step <= BACKOFF_MS_MAX for step in steps)


def backoff_ms(backoff: Duration | Sequence[Duration]) -> list[int]:
    """Converts one delay, or a list of them, to the option ``backoff_ms``. Raises `BadRequest`."""
    given = backoff if isinstance(backoff, list | tuple) else [backoff]
    steps: list[object] = [seconds(step) for step in given]
    numbers = [step for step in steps if isinstance(step, int | float) and not isinstance(step, bool)]
    valid = [round(step * 1_000) for step in numbers if 0 <= step <= BACKOFF_MS_MAX / 1_000]
    if not len(valid) == len(steps) <= BACKOFF_STEPS_MAX:
        raise BadRequest(f"backoff must be up to {BACKOFF_STEPS_MAX} delays of 0 s to 366 days, not {backoff!r:.99}")
    return valid


def parse_backoff(text: str) -> list[float]:
    """Parses delays such as ``1s,30s,10m`` into seconds, or ``default`` into none. Raises `BadRequest`."""
    if text.strip() == "default":
        return []
    steps = [parse_duration(part) for part in text.split(",")]
    if None in steps:
        raise BadRequest(f"backoff must be delays such as 1s,30s,10m, or default, not {text!r:.99}")
    return [step for step in steps if step is not None]


def format_backoff(steps_ms: Sequence[int]) -> str:
    """The option ``backoff_ms`` as `parse_backoff` reads it."""
    return ",".join(f"{step_ms / 1_000:.12g}s" for step_ms in steps_ms) or "default"


BOUNDS = {"ack_timeout_s": (1, 24 * 3600), "max_deliver": (0, 1_000)}
_WANTED = (
    f"mode is {', '.join(Mode)}; "
    + "; ".join(f"{name} is {low} to {high}" for name, (low, high) in BOUNDS.items())
    + "; hold is true or false"
    + f"; backoff_ms is a list of up to {BACKOFF_STEPS_MAX} delays"
    + "; filters is a list of topics"
)


def _text(value: object) -> str:
    if isinstance(value, tuple):
        return ", ".join(map(str, value)) or "the default"
    return str(value)


def check_group(name: str) -> str:
    """Returns ``name`` if it is a valid group name. Raises `BadRequest` otherwise."""
    if not isinstance(name, str):
        raise BadRequest(f"the name of a group must be text like 'billing', not {name!r:.99}")
    try:
        check_topic(name)
    except BadTopic as error:
        raise BadTopic(f"a group's name must be a valid topic name: {error.message}") from error
    if name.startswith("$") or len(name.encode()) > GROUP_BYTES_MAX:
        raise BadRequest(f"the group {name!r:.99} must not begin with $, nor have over {GROUP_BYTES_MAX} bytes")
    return name


def new_worker_id() -> str:
    """The id with which a worker joins a group. `doctor` reads the version from it."""
    return f"{secrets.token_hex(16)}/{__version__}/{_WORKER_ID_END}"


def version_of_worker(id: str) -> str:
    """The version in an id from `new_worker_id`, or "" if it has none."""
    return id.partition("/")[2].partition("/")[0]


def new_mqtt_worker_id(incarnation: int) -> str:
    """The id with which a node or edge process joins the group of a shared subscription, in that MQTT incarnation."""
    return f"mqtt-{incarnation:016x}-{secrets.token_hex(16)}{_WORKER_ID_END}"


def incarnation_of_worker(id: str) -> int | None:
    """The MQTT incarnation in an id from `new_mqtt_worker_id`. None for other workers."""
    found = re.match(r"mqtt-([0-9a-f]{16})-", id)
    if found is None:
        return None
    return int(found[1], 16)
