"""An operator who calls every GET route and every command that only reads.

The routes come from the OpenAPI document that the cluster serves, and the commands from the program. So a new one is
called without being listed here, and the check fails unless it succeeds.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from itertools import cycle, product
from typing import Any
from urllib.parse import quote, urlencode

import click

from acceptance.assertions import require
from acceptance.installation import EDGE, HOSTS, NODES
from acceptance.production.deployment import LOGS, UNAVAILABLE, UNREACHABLE, Deployment, wait_until
from lanyinglog.cli.program import program

NOT_READING = re.compile(
    r"\b(add|cancel|clear-missed|create|delete|drop|forget|free|import|init|issue|pause|purge|put|redrive|remove|renew"
    r"|increment|load|reject|resume|retry|revoke|rotate|run|seek|send|set|start|stop|takeover|transfer|withdraw)\b"
    r"|^(demo|dev|edge|node|notify|open|publish|pusher|request|work|provider test|webhook test)$"
    r"|^(backup|restore|verify)$"  # `procedures` runs these
    r"|^archive extract$"
)
ARGUMENTS = {
    "subscribe": "{filter} --until last",
    "presence": "{filter} --once",
    "history": "> --log main --limit 200",
    "fate": "--topic {filter}",
    "count": "{filter}",
    "table get": "{table} {key}",
    "table watch": "{table} --count 1",
    "key test": "web publish {filter} --user {user}",
    "provider list": "--config {pusher_settings}",
    "token": "{key_file} {user}",
}
"""Any other required argument gets the example of its own name, or else that of its command's first word."""
QUERY = ("filter", "user")
"""Optional parameters without which some routes have nothing to say."""
FOUND_A_PROBLEM = 4


def reading_commands(command: click.Command = program, name: str = "") -> Iterator[tuple[str, click.Command]]:
    if isinstance(command, click.Group):
        context = click.Context(command)
        for word in command.list_commands(context):
            yield from reading_commands(command.get_command(context, word), f"{name} {word}".strip())
    elif not NOT_READING.search(name):
        yield name, command


def command_lines(name: str, command: click.Command, examples: Mapping[str, str]) -> list[list[str]]:
    """The arguments for each output format, and for an additional log."""
    if name in ARGUMENTS:
        words = [word.format_map(examples) for word in ARGUMENTS[name].split()]
    else:
        words = [_example(examples, one.name, name.split()[0]) for one in command.params if one.required]
    options = {option for one in command.params for option in one.opts}
    variants = [[], ["--format", "table"], *([] if words else [["--log", LOGS[1]]])]
    return [words + more for more in variants if not more or more[0] in options]


def target_of(path: str, operation: Mapping[str, Any], examples: Mapping[str, str]) -> str:
    """A path's parameter gets the example of its name, or else that of the segment before it."""
    path = re.sub(
        r"(\w*)/\{(\w+)\}", lambda at: f"{at[1]}/{quote(_example(examples, at[2], at[1].removesuffix('s')))}", path
    )
    in_query = (one for one in operation.get("parameters", ()) if one["in"] == "query")
    names = [one["name"] for one in in_query if one.get("required") or one["name"] in QUERY]
    return f"{path}?{urlencode({name: _example(examples, name) for name in names})}".removesuffix("?")


def _example(examples: Mapping[str, str], *names: str) -> str:
    found = [examples[name] for name in names if name in examples]
    require(bool(found), f"no feature names an example of {' or '.join(names)}")
    return found[0]


class Reads:
    """Each read returns why it failed, if that may be due to a restart. It raises for any other failure."""

    def __init__(self, deployment: Deployment) -> None:
        self._deployment = deployment
        rights = "--admin --push --change-rooms --subscribe > --subscribe $push.> --publish $push.> --group >"
        rights += " --group push.> --group webhook.> --table-read > --table-read push.> --table-write push.>"
        deployment.add_key("operator", rights)
        files = {"pusher_settings": deployment.pusher_settings, "key_file": deployment.directory / "web.pem"}
        examples = deployment.examples | {name: str(file) for name, file in files.items()}
        self._routes: dict[str, Callable[[], str]] = {}
        self._commands: dict[str, Callable[[], str]] = {}
        self._succeeded: set[str] = set()
        paths = deployment.send("", "GET", "/openapi.json")["paths"]
        operations = {path: methods["get"] for path, methods in paths.items() if "get" in methods}
        for server, (path, operation) in product(HOSTS, operations.items()):
            with deployment.step(f"GET {path}"):
                self._routes[f"GET {path} at {server}"] = partial(
                    self._get, server, target_of(path, operation, examples)
                )
        for name, command in (commands := dict(reading_commands())).items():
            with deployment.step(f"`{name}`, which NOT_READING does not list"):
                for words in command_lines(name, command, examples):
                    self._commands[" ".join([name, *words])] = partial(self._run, name, words)
        self._next_route, self._next_command = cycle(self._routes.items()), cycle(self._commands.items())
        deployment.figures.update({"GET routes": len(operations), "reading commands": len(commands)})

    def get_next(self) -> None:
        self._try(*next(self._next_route))

    def run_next(self) -> None:
        self._try(*next(self._next_command))

    def finish(self) -> None:
        """Calls all routes once more at a node and the edge, and the commands that have not succeeded yet."""
        for name, read in (self._routes | self._commands).items():
            if name.endswith((NODES[0], EDGE)) if name in self._routes else name not in self._succeeded:
                with self._deployment.step(name):
                    wait_until(read)

    def _try(self, name: str, read: Callable[[], str]) -> None:
        with self._deployment.step(name):
            if not read():
                self._succeeded.add(name)

    def _get(self, server: str, target: str) -> str:
        deployment, user = self._deployment, self._deployment.examples["user"]
        for token in ("", deployment.token("web", user)):  # they may be refused, but not with a 500
            deployment.request(server, target, token)
        status, answer = deployment.request(server, target, deployment.token("operator", user))
        require(status in (200, 0, *UNAVAILABLE), f"{status}: {answer}")
        findings = answer.get("findings", ()) if isinstance(answer, dict) else ()
        require(not (failed := [one for one in findings if one["check"] == "dashboard"]), f"a panel failed: {failed}")
        return "" if status == 200 else f"{status}: {answer}"

    def _run(self, name: str, words: list[str]) -> str:
        code, _, errors = self._deployment.attempt(name, *words)
        require(code in (0, UNREACHABLE, FOUND_A_PROBLEM), f"exit code {code}: {errors}")
        return f"exit code {code}: {errors}" if code == UNREACHABLE else ""
