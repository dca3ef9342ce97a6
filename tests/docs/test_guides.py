"""The examples of the guides that have no test file of their own, each on a new node with a pusher."""

import ast
import asyncio
import json
import os
import re
import shlex
import socket
import subprocess
import sys
import textwrap
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest
import requests
from standardwebhooks import Webhook
from support.browser import Browser
from support.manual import ROOT, blocks
from support.ports import free_port
from support.prerequisites import needs
from support.waiting import until

import lanyinglog
import lanyinglog.sync
from lanyinglog.cli.local.temporary import TemporaryCluster, temporary_cluster
from lanyinglog.net.address import MQTT_PORT_OFFSET

WAIT_S = 60
TESTED_HERE = "broadcasts faq mqtt notifications presence rich-notifications tokens webhooks zones"
TESTED_ELSEWHERE = {
    "client/test_conditions.py": "conditions",
    "client/test_docs.py": "history logs python-client retention slow-links tables",
    "client/test_worker.py": "consumer-groups delayed-messages",
    "cli/test_provider_commands.py": "providers",
    "cli/test_work.py": "failing-jobs",
    "docs/test_application_guides.py": "deleting-messages",
    "docs/test_operator_guides.py": "erasure",
    "docs/test_production.py": "production",
    "docs/test_security.py": "tls",
    "docs/test_tutorial.py": "rooms tutorial",
    "docs/test_web_applications.py": "testing web-frameworks",
    "outbox/test_outbox.py": "outbox record",
}
WITH_A_CLIENT = """
import asyncio, lanyinglog
async def main():
    async with lanyinglog.connect(**lanyinglog.from_environment()) as client:
{}
asyncio.run(main())
"""


@pytest.fixture
def cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[TemporaryCluster]:
    with temporary_cluster(pusher=True) as running:
        monkeypatch.chdir(tmp_path)
        monkeypatch.setenv("LANYINGLOG_SERVER", running.servers)
        yield running


@pytest.fixture
def client(cluster: TemporaryCluster) -> Iterator[lanyinglog.sync.Client]:
    with lanyinglog.sync.connect(cluster.servers, timeout=WAIT_S) as connected:
        yield connected


def shell(cluster: TemporaryCluster, script: str) -> str:
    """Runs ``script``, which must succeed, and returns its output."""
    process = cluster.spawn(["sh", "-ec", script], stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True)
    output, _ = process.communicate(timeout=2 * WAIT_S)
    assert process.returncode == 0, script
    return output


def run_program(cluster: TemporaryCluster, program: str) -> dict[str, Any]:
    """Returns the names that the program has defined."""
    names: dict[str, Any] = {}
    exec(program.replace("127.0.0.1:7420", cluster.servers), names)
    return names


def run_connected(cluster: TemporaryCluster, fragment: str) -> dict[str, Any]:
    """Runs lines that use ``await`` and an async ``client``, and returns the names that they have defined."""
    names: dict[str, Any] = {"lanyinglog": lanyinglog}

    async def main() -> None:
        async with lanyinglog.connect(cluster.servers, timeout=WAIT_S) as client:
            names["client"] = client
            await eval(compile(fragment, "a guide", "exec", flags=ast.PyCF_ALLOW_TOP_LEVEL_AWAIT), names)

    asyncio.run(main())
    return names


def titles(client: lanyinglog.sync.Client, user: str, **options: Any) -> list[str]:
    return [entry.notification.title for entry in client.push.inbox(user, **options)]


def test_each_guide_with_python_has_a_test():
    docs = ROOT / "docs"
    guides = [*docs.glob("*.md"), *docs.glob("reference/*.md")]
    names = [str(page.relative_to(docs)) for page in guides]
    tested = " ".join([TESTED_HERE, *TESTED_ELSEWHERE.values()]).split()
    assert {name for name in names if blocks(name)} == {f"{name}.md" for name in tested}
    assert all((ROOT / "tests" / file).exists() for file in TESTED_ELSEWHERE)


def test_the_answers_of_the_faq_work(cluster, client):
    for block in blocks("faq.md"):
        exec(block, {"client": client})
    assert client.count("orders.new") == 1

    with client.work("billing", "orders.>"):
        pass
    refusal = "the group 'billing' has max_deliver = 10, not 5"
    with pytest.raises(lanyinglog.BadRequest, match=refusal), client.work("billing", max_deliver=5):
        pass
    (change_group,) = re.findall(r"`(lanyinglog group set .*?)`", (ROOT / "docs" / "faq.md").read_text())
    shell(cluster, change_group)
    with client.work("billing", max_deliver=5) as jobs:
        assert jobs.next_job(WAIT_S).json() == {"id": 42}


def test_the_equivalents_of_celery_work(cluster, client):
    page = (ROOT / "docs" / "comparison.md").read_text()
    publish, publish_later = re.findall(r"\| `(client\.publish\w*\(.*\))` \|", page)
    (work,) = re.findall(r"`(lanyinglog work billing .*?)`", page)
    (retry,) = re.findall(r"`(job\.fail\(.*?)`", page)
    exec(f"{publish}\n{publish_later}", {"client": client})
    assert len(client.delayed()) == 1
    Path("shop.py").write_text(f"def bill(job):\n    {retry}\n    print(job.json(), flush=True)\n")
    assert cluster.spawn(work, stdout=subprocess.PIPE).stdout.readline() == b"{'id': 42}\n"


@needs("Chromium")
def test_the_dashboard_guides_token_lists_clients_as_the_empty_view_says(cluster, tmp_path):
    opening, admin = blocks("dashboard.md", "sh")
    add_key, _ = opening.splitlines()  # the second line starts a browser, at a reverse proxy
    shell(cluster, add_key)
    with Browser(tmp_path / "browser", f"{cluster.web}/#/clients") as page:
        page.wait("document.querySelector('#admin-token code')?.checkVisibility()")
        shown = page.value("document.querySelector('#admin-token code').textContent")
        assert shlex.split(shown) == [*shlex.split(admin.splitlines()[0]), "--server", cluster.servers]
        *_, token = shell(cluster, admin).split()
        page.open(f"{cluster.web}/#token={token}")
        page.wait("document.querySelector('#nodes tr') !== null")
        page.run("location.hash = '#/clients'")
        page.wait("document.querySelector('#clients tr') !== null")
        assert page.value("document.querySelector('#admin-token').hidden")


def test_notifications_reach_the_inbox_and_are_confirmed(cluster, client, capsys):
    program, sending, withdrawing, devices, inbox = blocks("notifications.md")
    run_program(cluster, program)
    sent = run_connected(cluster, sending)
    until(lambda: sent["id"] in [entry.id for entry in client.push.inbox("anna")])
    withdrawn = run_connected(cluster, withdrawing)["id"]
    until(lambda: client.push.why("ben", withdrawn).summary, lambda summary: summary.startswith("withdrawn at"))
    assert client.push.inbox("ben") == []
    run_connected(cluster, devices)
    assert " fcm " in capsys.readouterr().out
    assert client.push.devices("anna") == []
    run_connected(cluster, inbox)
    assert "Your order is on its way" in capsys.readouterr().out


def test_rich_notifications_are_accepted_and_counted(cluster, client):
    program, unread, silent, overrides = blocks("rich-notifications.md")
    run_program(cluster, program)
    until(lambda: titles(client, "anna"))
    assert run_connected(cluster, unread)["unread"] == 1
    until(lambda: not titles(client, "anna", unread=True))
    run_connected(cluster, silent)
    run_connected(cluster, overrides)
    until(lambda: titles(client, "anna", unread=True) == ["Your courier is here"])


def test_a_broadcast_reaches_its_audience(cluster, client):
    shell(cluster, blocks("broadcasts.md", "sh")[0])
    (program,) = blocks("broadcasts.md")
    run_program(cluster, program)
    until(lambda: set(titles(client, "bob")) == {"Half price today", "Tea for two"})


def test_a_signed_token_reads_what_its_user_is_told(cluster, client):
    shell(cluster, blocks("tokens.md", "sh")[0])
    signing, telling = blocks("tokens.md")
    headers = {"authorization": f"Bearer {run_program(cluster, signing)['token']}"}
    run_program(cluster, telling)["tell"](client, "anna", "hello")
    page = requests.get(f"{cluster.web}/v1/messages?filter=user.anna.inbox&from=first", headers=headers, timeout=WAIT_S)
    assert [message["payload"] for message in page.json()["messages"]] == ["hello"]


def test_presence_tells_who_comes(cluster):
    token = shell(cluster, "lanyinglog key add chat --subscribe 'room.>' >&2; lanyinglog token chat.pem anna").strip()
    (fragment,) = blocks("presence.md")

    program = WITH_A_CLIENT.format(textwrap.indent(fragment, " " * 8))
    watcher = cluster.spawn([sys.executable, "-uc", program], stdout=subprocess.PIPE, text=True)
    assert "anna" not in watcher.stdout.readline()
    stream = f"{cluster.web}/v1/stream?filter=room.7b.>"
    with requests.get(stream, headers={"authorization": f"Bearer {token}"}, stream=True, timeout=WAIT_S):
        assert watcher.stdout.readline() == "anna is here\n"


def test_paho_gets_its_own_message(cluster):
    (program,) = blocks("mqtt.md")
    port = int(cluster.servers.rpartition(":")[2]) + MQTT_PORT_OFFSET
    process = cluster.spawn([sys.executable, "-uc", program.replace("7820", str(port))], stdout=subprocess.PIPE)
    assert process.stdout.readline() == b"orders/eu b'17 lots'\n"


def test_the_receiver_verifies_a_webhook(cluster):
    port = free_port(nodes=1)
    add, send, *_ = blocks("webhooks.md", "sh")
    receiver, _ = blocks("webhooks.md")
    secret = json.loads(shell(cluster, add.replace("8000", str(port))))["secret"]
    command = [sys.executable, "-uc", receiver.replace("8000", str(port))]
    process = cluster.spawn(command, env=os.environ | {"WEBHOOK_SECRET": secret}, stdout=subprocess.PIPE, text=True)

    def is_listening() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    until(is_listening)
    shell(cluster, send)
    assert any(line.endswith("orders.eu {'order': 42}\n") for line in process.stdout)


def test_verifying_without_a_library_agrees_with_the_library():
    _, source = blocks("webhooks.md")
    names: dict[str, Any] = {}
    exec(source, names)
    secret, now = "whsec_c2VjcmV0", datetime.now(UTC)
    headers = {
        "webhook-id": "m1",
        "webhook-timestamp": str(int(now.timestamp())),
        "webhook-signature": Webhook(secret).sign("m1", now, "{}"),
    }
    assert names["is_authentic"](secret, headers, b"{}")
    assert not names["is_authentic"](secret, headers, b"[]")


def test_a_client_with_a_zone_connects(cluster):
    (expression,) = blocks("zones.md")
    connect = expression.strip().replace("log1:7420,log2:7420", cluster.servers)
    assert run_connected(cluster, f"async with {connect} as near:\n    ack = await near.publish('t', 'x')")["ack"].seq
