"""The manual's procedures, step by step, while the cluster is in use."""

from __future__ import annotations

import secrets
import shutil
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path
from urllib.parse import quote

import lanyinglog
from acceptance.assertions import require
from acceptance.clients import connections_of
from acceptance.installation import EDGE, HOSTS, NODES, PUSHER
from acceptance.production.deployment import LOGS, Deployment, wait_until
from acceptance.production.plain_callers import plain_callers
from acceptance.production.stuck_parts import problems
from acceptance.production.workloads import LEAVER
from lanyinglog.cli.local.ports import reserve_cluster_ports
from lanyinglog.net.address import LOG_PORT_OFFSET, PEER_PORT_OFFSET


def back_up(deployment: Deployment) -> None:
    """docs/backup.md: the backup can be restored, and has all that was acknowledged before it."""
    acknowledged = {log: deployment.client.log(log).newest_seq() for log in LOGS}
    with tempfile.TemporaryDirectory(dir=deployment.directory) as place, ExitStack() as ports:
        deployment.run("backup", f"{place}/backup")
        rows = deployment.run(
            f"restore --drill --port {reserve_cluster_ports(ports, logs=1)} --dir", f"{place}/drill", f"{place}/backup"
        )
        deployment.run("verify", f"{place}/drill/n1/data")
    restored = {row["log"]: row["last_seq"] for row in rows}
    require(all(restored[log] >= acknowledged[log] for log in LOGS), f"it has {restored}, and not {acknowledged}")


def erase_a_person(deployment: Deployment) -> None:
    """docs/erasure.md: a teacher's data goes, and her class stays."""
    room = f"{LEAVER}-{secrets.token_hex(4)}"
    name, run = f"李娜@{room}", deployment.run
    escaped, token = lanyinglog.topic_token(name), deployment.token("web", name)
    run(f"room add {room} {name} --role teacher")
    run(f"device add {name} console {room}")
    deployment.client.notify(name, "Welcome", wake_after=0)
    deployment.send(token, "POST", f"/v1/rooms/{room}/members", {"users": ["pupil"]})
    deployment.send(token, "PUT", f"/v1/tables/carts/{quote(escaped)}", {"chalk": 1})
    deployment.send(token, "POST", f"/v1/topics/user.{quote(escaped)}.chat", {"text": "Goodbye"})
    traces = (f"device list {name}", f"user inbox {name}", f"table list carts --prefix {escaped}")
    traces += (f"history user.{escaped}.>",)
    wait_until(lambda: [f"`{line}` shows nothing" for line in traces if not run(line)])

    run(f"key revoke web --user {name}")
    [forgotten] = run(f"user forget {name} --yes")
    run(f"key free web --user {name} --yes")
    run(f"log purge user.{escaped}.> --yes")

    require(bool(forgotten["erased_by"]), "`user forget` names no time of erasure")
    wait_until(lambda: [f"`{line}` still shows {rows}" for line in traces if (rows := run(line))])
    wait_until(lambda: [f"{at} admits her" for at in HOSTS if deployment.request(at, "/v1/rights", token)[0] != 401])
    require("pupil" in [row["user"] for row in run(f"room members {room}")], "her pupil is no longer in the class")


def replace_the_ca(deployment: Deployment) -> None:
    """docs/tls.md: without a restart, all use the new CA, and a client that was not renewed is locked out."""
    files, trusted = deployment.files, list(deployment.files.rglob("ca.pem"))
    place = Path(tempfile.mkdtemp(dir=deployment.directory))
    deployment.run("cert issue former --dir", files)
    deployment.run("init --hosts 127.0.0.1 --dir", place)
    new = (place / "ca.pem").read_text()
    for file in trusted:
        _replace(file, file.read_text() + new)
    former = [shutil.move(files / name, place) for name in ("former.pem", "former.key")]
    shutil.copy(place / "ca.key", files)
    old_links = _links_between_nodes(deployment)
    require(bool(old_links), "no link between nodes was found")
    deployment.run("cert renew --dir", files)
    for file in trusted:
        _replace(file, new)
    wait_until(lambda: [f"{link} still has the old CA" for link in old_links & _links_between_nodes(deployment)])
    deployment.run("status --wait 60")
    wait_until(lambda: [f"{name} is not ready" for name in HOSTS if deployment.request(name, "/ready")[0] != 200])
    deployment.run(f"topics --server {deployment.servers[EDGE]}")
    deployment.run("--tls-cert", former[0], "--tls-key", former[1], "topics", "--timeout", 1, codes=(3,))


def _links_between_nodes(deployment: Deployment) -> set[tuple[object, object]]:
    """The two ends of each, in all logs."""
    ports = {deployment.port + PEER_PORT_OFFSET + number * LOG_PORT_OFFSET for number in range(len(LOGS))}
    found = [one for name in NODES for process in deployment.family(name) for one in connections_of(process)]
    return {(one.laddr, one.raddr) for one in found if one.laddr.port in ports}


def _replace(file: Path, text: str) -> None:
    file.with_suffix(".new").write_text(text)
    file.with_suffix(".new").replace(file)


def restart_one_by_one(deployment: Deployment) -> None:
    """docs/maintenance.md. Meanwhile, `doctor` must miss a stopped node and pusher, and no HTTP request may fail."""
    with plain_callers(deployment):
        _restart_all(deployment)


def _restart_all(deployment: Deployment) -> None:
    for name in NODES:
        began = time.time()
        deployment.stop(name)
        if name == NODES[0]:
            with deployment.timed_step("a stopped node"):
                require(bool(problems(deployment, "quorum", name)), f"doctor does not miss {name}")
        deployment.start(name)
        deployment.restarts.append((began, time.time()))
    deployment.stop(EDGE)
    deployment.stop(PUSHER)
    with deployment.timed_step("a stopped pusher"):
        wait_until(lambda: not problems(deployment, "pusher") and "doctor does not miss it")
    deployment.start(EDGE, PUSHER)


PROCEDURES = (back_up, erase_a_person, replace_the_ca, restart_one_by_one)
ROUTINE = (back_up, erase_a_person)
"""A long run repeats these. They restart nothing, which would hide a leak."""
