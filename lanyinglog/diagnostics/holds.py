"""Says why retention is held back, and what to do about it."""

from __future__ import annotations

from lanyinglog.diagnostics.reports import GroupRow, LogReport, RuleRow
from lanyinglog.format.groups import advice_for_full_log, last_resort
from lanyinglog.format.mqtt_sessions import OUTBOX
from lanyinglog.format.routes import MAIN
from lanyinglog.push.names import GROUP_PREFIXES, WEBHOOK_GROUP_PREFIX, is_pushers_group
from lanyinglog.text.escaping import command


def hold_of_rule(info: LogReport, rule: RuleRow) -> LogReport:
    """``info`` with the hold on ``rule`` in place of that on the log's own limits, for the functions below."""
    return {**info, "held_by": rule["held_by"], "held_for": rule["held_for"]}


def why_held(info: LogReport) -> str:
    """Why the log of ``info`` keeps messages beyond its limits, as a clause."""
    name = info["held_by"]
    if name == OUTBOX:
        return "MQTT messages wait for another log"
    if info.get("held_for") == "dead_letters":
        return f"the group {name} has pending dead letters"
    return f"the group {name} has unfinished jobs"


def advice_for_hold(info: LogReport, row: GroupRow | None = None) -> str:
    """How to end the hold on the log of ``info``, first without a loss. ``row`` is that of the group, if known."""
    name, log = str(info["held_by"]), info.get("log", MAIN)
    if name == OUTBOX:
        return "see which log is down or full: lanyinglog log list"
    if info.get("full"):
        return advice_for_full_log(name, log, info.get("held_for"))
    options = () if log == MAIN else ("--log", log)
    if info.get("held_for") == "dead_letters":
        return f"inspect them with {command('dlq list', name, options=options)}; then redrive or drop them"
    if row is not None and is_pushers_group(name, row["filters"]):
        return _advice_for_pushers_group(name, row)
    if row is None and name.startswith(GROUP_PREFIXES):
        return "lanyinglog doctor says why the pusher does not finish them"
    cure = "start or add workers"
    if row is not None and row["paused"]:
        cure = f"resume it with {command('group resume', name, options=options)}"
    return f"{cure}; {last_resort(name, log, 'jobs')}"


def _advice_for_pushers_group(name: str, row: GroupRow) -> str:
    webhook = None
    if name.startswith(WEBHOOK_GROUP_PREFIX):
        webhook = name.removeprefix(WEBHOOK_GROUP_PREFIX)
    if row["paused"]:
        if webhook:
            return f"resume it: {command('webhook resume', webhook)}"
        return f"resume it: {command('group resume', name)}"
    if not row["members"]:
        return "start a pusher: lanyinglog pusher"
    if webhook:
        return f"see why its messages wait: {command('webhook info', webhook)}"
    return "read the pusher's log, or add a pusher: lanyinglog pusher"
