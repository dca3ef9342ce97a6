"""The part of the public surface that takes a cluster: objects of the clients, JSON, HTTP, frames and metrics.

The tour leaves out a command or flag that today's code lacks. The recorded facts about it are then missing.
"""

from __future__ import annotations

import asyncio
import http.client
import json
import re
import shlex
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, nullcontext
from pathlib import Path
from typing import Any, NamedTuple

from compatibility import program, wire
from compatibility.declared import members
from compatibility.facts import Facts, shape
from compatibility.stored import public_key

import lanyinglog

_COMMANDS = """
status
doctor
publish cli text --key k --header a=b
publish cli --file lines.txt
publish --json messages.json
publish not..valid text
subscribe cli --from first --until last
subscribe cli --from first --count 1 --group cli
topics
clients
log info
log set --max-age 7d --max-bytes 1GB --max-messages 1000000
log purge nothing --yes
group list
group info python
group pause cli
group resume cli
group remove cli --yes
dlq list python
dlq redrive python
dlq drop python
key add cli --publish cli --subscribe cli
key set cli --watch
key list
key rights
key test cli publish cli --user anna
key test cli publish other --user anna
key revoke cli --user anna
key remove cli
cluster transfer --to n9
cluster remove n9
"""
"""These get the servers. Each is a name in the record, so none may change."""
_OFFLINE = """
restore backup --live --data restored --id n1 --cluster restored --peers n1=127.0.0.1:1
verify restored
verify nothing
"""
_REQUESTS = (
    ("POST", "/v1/topics/web?key=k", "text"),
    ("POST", "/v1/messages", '{"topic": "web", "payload_b64": "/w==", "key_b64": "/w==", "headers": {"a": "b"}}'),
    ("POST", "/v1/topics/not..valid", "text"),
    ("GET", "/v1/messages?filter=web&from=first&count=5&wait=1", None),
    ("GET", "/v1/stream?filter=web&until=last", None),
    ("GET", "/v1/latest?filter=web", None),
    ("GET", "/v1/present?filter=web", None),
    ("POST", "/v1/groups/web/fetch?filter=web&max=1&wait=10", ""),
    ("POST", "/v1/groups/web/settle", '{"ack": [DELIVERY]}'),
    ("POST", "/v1/do/group_info", '{"group": "web"}'),
    *(("GET", path, None) for path in ("/v1/rights", "/v1/topics", "/v1/status", "/ready", "/live", "/", "/nothing")),
)


class Node(NamedTuple):
    client: str
    peer: str
    metrics: str
    web: str


@contextmanager
def _cluster() -> Iterator[tuple[dict[str, Node], str]]:
    """Three nodes by name, and the name of their leader."""
    addresses = iter(program.free_addresses(12))
    nodes = {name: Node(*(next(addresses) for _ in Node._fields)) for name in ("n1", "n2", "n3")}
    peers = ",".join(f"{name}={node.peer}" for name, node in nodes.items())
    with ExitStack() as stack:
        for name, node in nodes.items():
            flags = ["--id", name, "--data", name, "--peers", peers, "--client-listen", node.client]
            # n1 is elected soon, and a busy machine does not make the others begin an election during the tour.
            flags += ["--metrics-listen", node.metrics, "--election-timeout", "1" if name == "n1" else "30"]
            flags += ["--web-listen", node.web, "--web-open"]
            stack.enter_context(program.node(*flags, log=Path(f"{name}.log")))
        with lanyinglog.sync.connect([node.client for node in nodes.values()], timeout=60) as client:
            client.publish("first", b"")
            leader = client.log_info()["node"]
        yield nodes, leader


def tour() -> Facts:
    with _cluster() as (nodes, name):
        leader, facts = nodes[name], Facts()
        facts |= asyncio.run(_async_objects(leader.client)) | _blocking_objects(leader.client)
        facts |= wire.frames(leader.client, public_key())
        facts |= _routes(leader.web) | javascript(leader.web, "client.mjs", leader.client)
        facts |= metrics(leader.metrics) | _commands(leader.client, name)
        first_line = json.loads(Path(f"{name}.log").read_text().partition("\n")[0])
    return facts | {f"event field {key}": "" for key in first_line.keys() & {"event", "level", "timestamp"}}


# ------------------------------------------------------------------------------------------------------------- Python
async def _async_objects(server: str) -> Facts:
    found: dict[str, Any] = {}
    async with lanyinglog.connect(server) as client:
        found["Client"] = client
        found["Ack"] = await client.publish("python", b"1")
        found["Acks"] = await client.publish_many("python", [b"2", b"3"])
        async with client.batch() as found["BatchBuilder"]:
            found["BatchBuilder"].add("python", b"4")
        async with client.publisher(on_ack=lambda stored: found.update(Stored=stored)) as found["Publisher"]:
            found["Pending"] = await found["Publisher"].send("python", b"5")
        async with client.subscribe("python") as found["Subscription"]:
            found["Message"] = await anext(found["Subscription"])
        (found["TopicStat"],) = await client.topics("python")
        found["Later"] = await client.publish_later("python", b"6", delay=600)
        async with client.work("python", "python") as jobs:
            found["Jobs"], found["Job"] = jobs, await anext(jobs)
            async with jobs.transaction(found["Job"]) as found["Transaction"]:
                found["Transaction"].publish("python.done", b"7")
            (await anext(jobs)).reject("for the list of dead letters")
        facts = shape("python Client.status()", await client.status())
        facts |= shape("python Client.log_info()", await client.log_info())
    return facts | {fact: value for name, one in found.items() for fact, value in members(name, one).items()}


def _blocking_objects(server: str) -> Facts:
    found: dict[str, Any] = {}
    with lanyinglog.sync.connect(server) as client:
        found["Client"] = client
        with client.batch() as found["BatchBuilder"], client.publisher() as found["Publisher"]:
            found["BatchBuilder"].add("blocking", b"1")
            found["Pending"] = found["Publisher"].send("blocking", b"2")
        with client.subscribe("blocking") as found["Subscription"]:
            next(found["Subscription"])
        with client.work("blocking", "blocking") as jobs:
            found["Jobs"], found["Job"] = jobs, next(jobs)
            with jobs.transaction(found["Job"]) as found["Transaction"]:
                found["Transaction"].publish("blocking.done", b"3")
        return {fact: value for name, one in found.items() for fact, value in members(f"sync.{name}", one).items()}


# ----------------------------------------------------------------------------------------------------------- commands
def _commands(server: str, leader: str) -> Facts:
    Path("lines.txt").write_bytes(b"line\n\xff\n")
    Path("messages.json").write_text('{"topic": "cli", "payload": "", "key_b64": "/w==", "headers": {"a": "b"}}\n')
    facts: Facts = {}
    for line in _COMMANDS.strip().splitlines():
        with wire.publisher(server) if line == "clients" else nullcontext():  # so that there is one to list
            facts |= output(line, "--server", server)
    facts |= output("cluster transfer", "--to", leader, "--server", server)
    facts |= output("backup backup", "--data", leader, "--server", server)
    facts |= shape("output backup.json", json.loads(Path("backup/backup.json").read_text()))
    for line in _OFFLINE.strip().splitlines():
        facts |= output(line)
    facts |= output("cluster remove", "n2" if leader == "n3" else "n3", "--server", server)
    return facts | output("topics --timeout 0.1", "--server", program.free_addresses(1)[0])


def output(line: str, *more: str) -> Facts:
    """The exit code of a command and the keys that it prints. Nothing if the release lacks it, or one of its flags."""
    words = shlex.split(line)
    command = next((one for one in (" ".join(words[:2]), words[0]) if f"lanyinglog {one}" in program.commands()), None)
    if command is None or not all(program.has_flag(command, word) for word in words if word.startswith("--")):
        return {}
    done = program.run(*words, *more, "--format", "json")
    name = f"output of `{line}`"
    facts = {name: "" if command == "doctor" else f"exit code {done.code}"}  # the doctor also judges the machine
    for stream, text in (("out", done.out), ("err", done.err)):
        rows = [json.loads(row) for row in text.splitlines() if row.startswith("{")]
        facts |= shape(f"{name} {stream}", rows) if rows else {}
        facts |= {f"{name} error": row["error"] for row in rows if "error" in row}
    return facts


# --------------------------------------------------------------------------------------------------------------- HTTP
def request(address: str, method: str, target: str, body: str | None = None, **headers: str) -> tuple[str, str]:
    """The status with the media type, and the body."""
    with closing(http.client.HTTPConnection(address, timeout=30)) as connection:
        connection.request(method, target, body, {name.replace("_", "-"): one for name, one in headers.items()})
        answer = connection.getresponse()
        media_type = (answer.getheader("Content-Type") or "").partition(";")[0]
        return f"{answer.status} {media_type}".strip(), answer.read().decode()


def _routes(web: str) -> Facts:
    facts, delivery = Facts(), ""
    for method, target, body in _REQUESTS:
        name = f"route {method} {target}"
        facts[name], text = request(web, method, target, body and body.replace("DELIVERY", json.dumps(delivery)))
        if facts[name].endswith("json"):
            facts |= shape(f"{name} body", json.loads(text))
        elif facts[name].endswith("event-stream"):
            facts |= shape(f"{name} data", [json.loads(one) for one in re.findall(r"^data: ?(.+)", text, re.M)])
        if "/fetch" in target:
            delivery = json.loads(text)["messages"][0]["delivery"]
    upgrade = {"Connection": "Upgrade", "Upgrade": "websocket", "Sec_WebSocket_Version": "13"}
    upgrade |= {"Sec_WebSocket_Key": "A" * 22 + "==", "Sec_WebSocket_Protocol": "lanyinglog.v2"}
    facts["route GET /ws for lanyinglog.v2"] = request(web, "GET", "/ws", **upgrade)[0]
    for path, methods in json.loads(request(web, "GET", "/openapi.json")[1])["paths"].items():
        for method, operation in methods.items():
            name = f"route in OpenAPI {method.upper()} {path}"
            facts[name] = operation.get("operationId", "")
            facts |= {f"{name} {one['in']} {one['name']}": "" for one in operation.get("parameters", ())}
    return facts


def javascript(web: str, script: str, *arguments: str) -> Facts:
    """The names that ``script`` finds in the client which is served at ``web``."""
    if shutil.which("node") is None:
        return {}
    # The push code imports the client by this name, which Node.js would otherwise take for CommonJS.
    Path("package.json").write_text('{"type": "module"}')
    library = Path("lanyinglog.js").absolute()
    library.write_text(request(web, "GET", "/lanyinglog.js")[1])
    command = ["node", str(Path(__file__).with_name(script)), library.as_uri(), *arguments]
    found = json.loads(subprocess.run(command, stdout=subprocess.PIPE, check=True, timeout=60).stdout)
    # The build shortens private names to one or two characters.
    names = [(owner, name) for owner, names in found.items() for name in names if len(name) > 2 or name == "id"]
    return {f"javascript {owner}.{name}": "" for owner, name in names if name != "constructor"}


def metrics(address: str) -> Facts:
    facts = {f"route of metrics GET {path}": request(address, "GET", path)[0] for path in ("/ready", "/metrics")}
    text = request(address, "GET", "/metrics")[1]
    facts |= {f"metric {name}": kind for name, kind in re.findall(r"^# TYPE (lanyinglog_\w+) (\w+)", text, re.M)}
    for name, labels in re.findall(r"^(lanyinglog_\w+)\{(.*)\}", text, re.M):
        for label, value in re.findall(r'(\w+)="([^"]*)"', labels):
            is_enumerated = label in ("role", "kind", "reason", "stage")
            facts[f"metric {name} label {label}" + (f" {value}" if is_enumerated else "")] = ""
    return facts
