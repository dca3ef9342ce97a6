"""The example shop sells and serves each cup once, with TLS and the fewest rights, although the leader is killed.

It runs the files of docs/examples/tea_shop unchanged, on a cluster from ``init``, with the rights that the manual gives
them. Customers order more than there is, send each request twice, and follow their orders as the page does.
"""

from __future__ import annotations

import json
import re
import shlex
import socket
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import Any
from uuid import uuid4

import mock_providers
import psutil
import requests

from acceptance.assertions import Skipped, require
from acceptance.cluster import end_all
from acceptance.installation import WAIT_S_MAX
from acceptance.production.deployment import Deployment, wait_until
from acceptance.scale import Scale
from lanyinglog import sync

SHOP = Path(__file__).resolve().parents[3] / "docs" / "examples" / "tea_shop"
CUSTOMERS_AT_ONCE = 24
WEB_PROCESSES = 3


def run(scale: Scale) -> dict[str, Any]:
    if mock_providers.NODE is None:  # a `Deployment` starts them
        raise Skipped("needs Node.js")
    cups = scale.pick(2_000, 200)
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="lanyinglog-check-")))
        customers = ThreadPoolExecutor(CUSTOMERS_AT_ONCE)
        stack.callback(customers.shutdown, cancel_futures=True)
        deployment = Deployment(directory, stack)
        client = deployment.client
        environment = _with_fewest_rights(deployment)
        _require_tests_stay_away(client, environment)
        client.table("tea.stock").increment("oolong", cups)
        url = _start_shop(environment, stack)
        visits = [customers.submit(_visit, url) for _ in range(cups + CUSTOMERS_AT_ONCE)]
        visits[cups // 4].result()
        end_all(deployment.family(client.log_info()["node"]))
        unfinished = sum(not visit.done() for visit in visits)
        require(unfinished > 0, "the sale was over before the leader was killed")
        orders = [visit.result() for visit in visits if visit.result() is not None]
        _require_books_agree(client, orders, cups)
    return {"orders": len(orders), "sold_out": len(visits) - len(orders), "visits_after_the_kill": unfinished}


def _with_fewest_rights(deployment: Deployment) -> dict[str, str]:
    """Issues the shop's certificate, restricts it by the manual's command, and returns the shop's variables."""
    manual = (SHOP.parents[1] / "production.md").read_text().replace("\\\n", "")
    [rights] = re.findall(r"^lanyinglog key add cert:tea (.*)", manual, re.MULTILINE)
    deployment.run("cert issue tea --dir", deployment.files)
    deployment.run("key add cert:tea", *shlex.split(rights))
    environment = deployment.environment | {
        "LANYINGLOG_TLS_CERT": str(deployment.files / "tea.pem"),
        "LANYINGLOG_TLS_KEY": str(deployment.files / "tea.key"),
        "PYTHONDONTWRITEBYTECODE": "1",
    }
    refused = _run_module("lanyinglog publish coffee.placed x", environment)
    require("may not" in refused.stderr, f"the shop's certificate is not restricted: {refused.stderr}")
    return environment


def _run_module(line: str, environment: dict[str, str]) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", *line.split()]
    return subprocess.run(command, cwd=SHOP, env=environment, capture_output=True, text=True, timeout=WAIT_S_MAX)


def _require_tests_stay_away(client: sync.Client, environment: dict[str, str]) -> None:
    """Runs the shop's own tests with the variables of production."""
    line = "pytest -p lanyinglog.pytest_plugin -p no:cacheprovider -c /dev/null --rootdir ."
    tests = _run_module(line, environment | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"})
    require(tests.returncode == 0, f"the shop's tests fail: {tests.stdout}{tests.stderr}")
    counter = client.table("tea.counters").get("orders", linearizable=True)
    require(counter is None, "the shop's tests have ordered in production")


def _start_shop(environment: dict[str, str], stack: ExitStack) -> str:
    """Starts the web application and its worker, and returns the URL."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        for line in (
            f"uvicorn shop:app --workers {WEB_PROCESSES} --fd {listener.fileno()} --log-level warning",
            "lanyinglog work kitchen tea.placed.* kitchen:cook --concurrency 8",
        ):
            command = [sys.executable, "-m", *line.split()]
            process = subprocess.Popen(command, cwd=SHOP, env=environment, pass_fds=[listener.fileno()])
            stack.callback(_kill_with_children, process)
        return f"http://127.0.0.1:{listener.getsockname()[1]}"


def _kill_with_children(process: subprocess.Popen[bytes]) -> None:
    parent = psutil.Process(process.pid)
    end_all([parent, *parent.children(recursive=True)])
    process.wait()


def _visit(shop_url: str) -> dict[str, Any] | None:
    """Orders one cup, and waits for it. Returns the order, or None if the tea is sold out."""
    url = f"{shop_url}/orders/{uuid4()}"
    first, again = [requests.put(url, json={"tea": "oolong", "cups": 1}, timeout=WAIT_S_MAX) for _ in range(2)]
    if first.status_code == again.status_code == 409:
        return None
    require(first.ok and again.ok, f"an order got {first.text}, and then {again.text}")
    placed = first.json()
    require(again.json()["number"] == placed["number"], f"a repeated request got another number than {placed}")
    stream = requests.get(f"{url}/events", timeout=WAIT_S_MAX).text
    events = [json.loads(event) for event in stream.split("data: ")[1:]]
    require(events == [placed, placed | {"state": "ready"}], f"the page of {placed} got {stream}")
    return events[-1]


def _require_books_agree(client: sync.Client, orders: list[dict[str, Any]], cups: int) -> None:
    require(len(orders) == cups, f"{len(orders)} of {cups} cups were sold")
    require(len({order["number"] for order in orders}) == cups, "two orders have the same number")
    wait_until(lambda: client.ask("group_info", group="kitchen")["held"] and "the kitchen still holds jobs")
    rows = {row.key: row.json() for row in client.table("tea.orders").scan(linearizable=True)}
    require(rows == {order["id"]: order for order in orders}, "the rows differ from what the customers were told")
    left = client.table("tea.stock").get("oolong").json()
    served = client.table("tea.counters").get("cups served").json()
    require((left, served) == (0, cups), f"of {cups} cups, {left} are left and {served} were served")
    for topics in ("tea.placed.*", "tea.ready.*"):
        with client.subscribe(topics, until="last") as messages:
            ids = [message.json()["id"] for message in messages]
        require(sorted(ids) == sorted(rows), f"{topics} has {len(ids)} messages for {cups} orders")
