"""Every client keeps the contract of docs/reference/clients.md, in every role, also behind nginx and Caddy."""

from __future__ import annotations

import argparse
import asyncio
import shlex
import shutil
import sys
from collections import Counter
from contextlib import AsyncExitStack
from pathlib import Path

import leak_probe
from suite import starvation

from acceptance.assertions import Skipped, require
from acceptance.contract.backend import running_backend
from acceptance.contract.cell import ROLES
from acceptance.contract.driver import running_driver
from acceptance.contract.matrix import Column, Runner, plan, render
from acceptance.contract.scenarios import SCENARIOS
from acceptance.java_programs import Library
from acceptance.scale import Scale, Selection
from lanyinglog.process.open_files import allow_files

DRIVERS = Path(__file__).resolve().parents[1] / "contract" / "drivers"
NODE = ("node", "--no-warnings", "--experimental-websocket", "--experimental-eventsource")
COMMANDS = {
    "async": [sys.executable, DRIVERS / "python_driver.py", "async"],
    "blocking": [sys.executable, DRIVERS / "python_driver.py", "blocking"],
    **{name: [*NODE, DRIVERS / "javascript.mjs", name] for name in ("tcp", "ws", "mini", "sse")},
}
CLIENTS = (*COMMANDS, "java")
PROXIES = ("nginx", "caddy")


def add_options(parser: argparse.ArgumentParser) -> None:
    group = parser.add_argument_group("options of the check clients, each of which may be repeated")
    for name, choices in (
        ("client", CLIENTS),
        ("role", ROLES),
        ("scenario", [scenario.name for scenario in SCENARIOS]),
        ("proxy", ("none", *PROXIES)),
    ):
        group.add_argument(f"--{name}", action="append", choices=choices, metavar="NAME", help=", ".join(choices))
    group.add_argument("--driver", action="append", metavar="COMMAND", help="the driver of a client of your own")


def selection_of(options: argparse.Namespace) -> Selection:
    return Selection(*(getattr(options, name) or () for name in ("client", "role", "scenario", "proxy", "driver")))


def run(scale: Scale) -> dict[str, int]:
    allow_files()
    return asyncio.run(_run(scale, scale.selection))


async def _run(scale: Scale, chosen: Selection) -> dict[str, int]:
    commands = {f"own{number}": shlex.split(command) for number, command in enumerate(chosen.drivers, 1)}
    clients = chosen.clients or (() if commands else CLIENTS)
    commands |= {name: COMMANDS[name] for name in clients if name in COMMANDS}
    proxies = [None if name == "none" else name for name in chosen.proxies or ("none", *PROXIES)]
    needed = {*filter(None, proxies), *(command[0] for command in commands.values())}
    missing = {program for program in needed if not shutil.which(program)}
    require(missing <= {"node", *PROXIES}, f"a driver's program is not installed: {missing}")
    if missing:
        raise Skipped("needs Node.js; nginx; caddy")
    async with AsyncExitStack() as stack:
        leaks = stack.enter_context(leak_probe.probing())
        backend = await stack.enter_async_context(running_backend())
        if "java" in clients:
            library = await asyncio.to_thread(Library(backend.directory / "java").build)
            commands["java"] = await asyncio.to_thread(library.compile, DRIVERS / "Driver.java", library.directory)
        drivers = {
            name: await stack.enter_async_context(
                running_driver(list(map(str, command)), backend.directory / f"{name}.log")
            )
            for name, command in commands.items()
        }
        columns = [
            Column(name, proxy) for proxy in proxies for name in drivers if not (proxy and drivers[name].uses_tcp)
        ]
        scenarios = [scenario for scenario in SCENARIOS if scenario.name in (chosen.scenarios or [scenario.name])]
        entries = plan(scenarios, chosen.roles or ROLES, columns, drivers, quick=scale.quick)
        with starvation.measuring() as meter:
            await Runner(backend, drivers, scale, meter).run(entries)
        print(render(entries), flush=True)
        leaked = await asyncio.to_thread(leaks)
    verdicts = Counter(entry.verdict for entry in entries)
    failed = verdicts["failed"] + verdicts["slow"]
    require(not failed, f"{failed} of {failed + verdicts['ok']} cells have failed")
    require(not leaked, "\n".join(leaked))
    require(verdicts["ok"] > 0, "no cell applies to these options")
    return {"cells": verdicts["ok"], "exempt": verdicts["exempt"]}
