"""On real processes: HTTP at other nodes goes on when the leader is killed, and tokens count at all of them."""

from __future__ import annotations

import json
import os
import re
import signal
import subprocess
import time
import urllib.error
import urllib.request
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from support.cli_process import Cluster, run
from support.ports import free_port
from support.prerequisites import needs
from support.waiting import until

import lanyinglog.sync

WRITERS, MESSAGES = 8, 40


def _publish(port: int, payload: str) -> None:
    address = f"http://127.0.0.1:{port}/v1/topics/a"
    with urllib.request.urlopen(address, data=payload.encode(), timeout=60) as answer:
        assert json.load(answer)["acknowledged"] == 1


def _read(port: int, count: int, last_id: str | None = None) -> tuple[list[Any], str]:
    """The next ``count`` payloads, and the id of the last one."""
    headers = {} if last_id is None else {"Last-Event-ID": last_id}
    request = urllib.request.Request(f"http://127.0.0.1:{port}/v1/stream?filter=a&from=first", headers=headers)
    found: list[Any] = []
    with urllib.request.urlopen(request, timeout=60) as lines:
        for line in lines:
            name, _, value = line.decode().rstrip("\n").partition(": ")
            if name == "id":
                last_id = value
            elif name == "data":
                found.append(json.loads(value)["payload"])
                if len(found) == count:
                    break
    assert last_id is not None
    return found, last_id


def _write(ports: Sequence[int], writer: int) -> None:
    for number in range(MESSAGES):
        _publish(ports[number % len(ports)], f"{writer}:{number}")


def test_followers_publish_and_show_everything_once_while_the_leader_is_killed(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path / "cluster", free_port())
    web = {f"n{place}": cluster.port + 199 + place for place in (1, 2, 3)}
    try:
        assert cluster.start().code == 0
        leader, _ = cluster.roles()
        left = [port for node, port in web.items() if node != leader["node"]]
        with ThreadPoolExecutor(WRITERS) as writers:
            done = [writers.submit(_write, left, writer) for writer in range(WRITERS)]
            before, last_id = _read(web[leader["node"]], WRITERS)
            os.kill(leader["pid"], signal.SIGKILL)
            for one in done:
                one.result()
        after, _ = _read(left[0], WRITERS * MESSAGES - WRITERS, last_id)
        seen = before + after
        for writer in range(WRITERS):
            of_writer = [payload for payload in seen if payload.startswith(f"{writer}:")]
            assert of_writer == [f"{writer}:{number}" for number in range(MESSAGES)]
    finally:
        cluster.stop()


def _ask(port: int, path: str, body: object = None) -> Any:
    data = b"" if body is None else json.dumps(body).encode()
    with urllib.request.urlopen(f"http://127.0.0.1:{port}/v1/groups/{path}", data=data, timeout=60) as answer:
        return json.load(answer)


def test_what_a_worker_has_fetched_stays_its_own_when_the_leader_is_killed(tmp_path: Path) -> None:
    """Others get the rest meanwhile, from any node, and nothing comes twice."""
    cluster = Cluster(tmp_path / "cluster", free_port())
    web = {f"n{place}": cluster.port + 199 + place for place in (1, 2, 3)}
    try:
        assert cluster.start().code == 0
        for payload in "abc":
            _publish(cluster.port + 200, payload)
        leader, _ = cluster.roles()
        one, other = [port for node, port in web.items() if node != leader["node"]]
        (first,) = _ask(web[leader["node"]], "billing/fetch?filter=a&wait=20&ack_timeout_s=300")["messages"]
        os.kill(leader["pid"], signal.SIGKILL)
        rest = _ask(one, "billing/fetch?max=9&wait=20")["messages"]
        assert [row["payload"] for row in (first, *rest)] == ["a", "b", "c"]
        told = _ask(other, "billing/settle", {"ack": [row["delivery"] for row in (first, *rest)]})
        assert told == {"confirmed": 3, "before": 0}
        assert _ask(one, "billing/fetch?wait=1") == {"messages": []}
    finally:
        cluster.stop()


@needs("curl", "jq")
def test_the_worker_in_the_documents_bills_each_order_once(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path / "cluster", free_port())
    page = (Path(__file__).parents[2] / "docs" / "http-api.md").read_text()
    (script,) = [one for one in re.findall(r"```sh\n(.*?)```", page, re.DOTALL) if "bill.sh" in one]
    web = f"127.0.0.1:{cluster.port + 200}"
    (tmp_path / "bill.sh").write_text(f"read -r order; test $order != bad && curl -sfd $order {web}/v1/topics/bills\n")
    workers: list[subprocess.Popen[bytes]] = []
    orders = [f"order-{number}" for number in range(6)]
    try:
        assert cluster.start().code == 0
        script = script.replace("127.0.0.1:7620", web)
        for _ in range(2):
            command = ["sh", "-c", script]
            workers.append(subprocess.Popen(command, cwd=tmp_path, stdout=subprocess.DEVNULL, start_new_session=True))
        with lanyinglog.sync.connect(cluster.server) as client:
            client.publish_many("orders.eu", [f"{order}\n".encode() for order in ["bad", *orders]])
            bills: list[str] = []
            with client.subscribe("bills") as messages:
                while len(bills) < len(orders):
                    bills += [bill.payload.decode() for bill in messages.next_batch(60)]
            deadline = time.monotonic() + 20
            while (group := client.ask("group_info", group="billing"))["acked"] < len(orders):
                assert time.monotonic() < deadline, group
        assert sorted(bills) == orders
        assert group["failed"] + group["held"] == 1
    finally:
        for worker in workers:
            os.killpg(worker.pid, signal.SIGKILL)
            worker.wait()
        cluster.stop()


def _status(port: int, token: str) -> int:
    request = urllib.request.Request(f"http://127.0.0.1:{port}/v1/rights", headers={"Authorization": f"Bearer {token}"})
    try:
        with urllib.request.urlopen(request, timeout=60) as answer:
            return int(answer.status)
    except urllib.error.HTTPError as error:
        return error.code


def test_a_revoked_token_is_cut_off_at_every_node(tmp_path: Path) -> None:
    """``access/test_authenticator.py`` shows in virtual time that this takes less than a second."""
    cluster = Cluster(tmp_path / "cluster", free_port())
    key, server = str(tmp_path / "web.pem"), ("--server", cluster.server)
    web = [cluster.port + 200 + place for place in range(3)]
    try:
        assert cluster.start().code == 0
        assert run("key", "add", "web", "--subscribe", "user.{sub}.>", "--file", key, *server).code == 0
        assert run("key", "add", "web", "--file", key + "2", *server).code == 2, "it would void all tokens"
        wrong = run("key", "add", "x", "--life", "1x", *server)
        assert wrong.code == 2 and "as in 7d" in wrong.err and "Traceback" not in wrong.err
        token = run("token", key, "anna", *server).out.decode().strip()
        until(lambda: [_status(port, token) for port in web] == [200] * 3)  # followers learn of the key a little later
        streams = [
            urllib.request.urlopen(f"http://127.0.0.1:{port}/v1/stream?filter=user.anna.%3E&token={token}", timeout=60)
            for port in web
        ]
        assert run("key", "revoke", "web", "--user", "anna", *server).code == 0
        for one in streams:
            with one:
                assert b"the token was revoked" in one.read()  # which returns when the node ends the stream
        assert [_status(port, token) for port in web] == [401] * 3
    finally:
        cluster.stop()
