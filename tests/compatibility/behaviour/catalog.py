"""The names of the programs, and how each is started."""

from __future__ import annotations

import sys
from dataclasses import dataclass
from pathlib import Path

_JAVASCRIPT = Path(__file__).parent / "programs/javascript.mjs"


@dataclass(frozen=True, slots=True)
class Program:
    command: tuple[str, ...]
    measures_pusher: bool = False
    """A pusher runs beside the program, and the threads and the memory are the pusher's."""


def _python(module: str, function: str) -> tuple[str, ...]:
    return (sys.executable, "-Wdefault", "-m", "compatibility.behaviour.programs", module, function)


def _javascript(function: str) -> tuple[str, ...]:
    return ("node", "--experimental-websocket", str(_JAVASCRIPT), function)


PROGRAMS = {
    "sole-worker": Program(_python("shared_workers", "sole_worker")),
    "blocking-worker": Program(_python("shared_workers", "blocking_worker")),
    "four-workers": Program(_python("shared_workers", "four_workers")),
    "keyed-worker": Program(_python("keyed_workers", "keyed_worker")),
    "four-keyed-workers": Program(_python("keyed_workers", "four_keyed_workers")),
    "busy-key": Program(_python("keyed_workers", "busy_key")),
    "quiet-key": Program(_python("keyed_workers", "quiet_key")),
    "slow-subscribers": Program(_python("backends", "slow_subscribers")),
    "single-task": Program(_python("backends", "single_task")),
    "shared-client": Program(_python("backends", "shared_client")),
    "busy-row": Program(_python("light_callers", "beside_a_worker_on_its_row")),
    "webhook": Program(_python("webhook", "receive_backlog"), measures_pusher=True),
    "mqtt-share": Program(_python("mqtt", "sole_member")),
    "javascript-worker": Program(_javascript("worker")),
    "javascript-page": Program(_javascript("page")),
    "busy-client": Program(_python("light_callers", "beside_an_import_of_its_client")),
}
