"""The ``login`` commands, and their logins at the MQTT ports of a real cluster."""

from __future__ import annotations

import ssl
from functools import partial

import pytest
import trio
from support.cli.mqtt_ports import WebSocketStream, authority, cluster  # noqa: F401
from support.cli_process import run
from support.format.password_hashes import ARGON2, PBKDF2, SHA512
from support.mqtt_client import PacketClient

import lanyinglog
from lanyinglog.access.tokens import new_key
from lanyinglog.mqtt.protocol.packets import V5, ConnackPacket, ConnectPacket, ReasonCode
from lanyinglog.net.address import MQTT_PORT_OFFSET, PAGES_PORT_OFFSET, WEB_PORT_OFFSET


@pytest.fixture
def cli(cluster, tmp_path):  # noqa: F811
    """Runs a command. The key ``devices`` has no logins at first."""
    with lanyinglog.sync.connect(cluster.server) as client:
        client.ask("key_set", key="devices", public=new_key()[1], publish=["tele.{sub}.>"])
        client.ask("key_revoke", key="devices")
    return lambda *words, **options: run(*words, "--server", cluster.server, **options)


@pytest.mark.trio
async def test_logins_work_over_all_transports_until_they_are_removed(cli, cluster, authority, tmp_path):  # noqa: F811
    (tmp_path / "passwd").write_text(f"old:{SHA512}\nplug 1:{PBKDF2}\nnew:{ARGON2}\n")
    imported = cli("login", "import", str(tmp_path / "passwd"), "--key", "devices")
    assert imported.rows == [{"key": "devices", "imported": 3, "replaced": 0}] and "plug%201" in imported.err
    generated = cli("login", "add", "made", "--key", "devices").rows[0]["password"]
    assert cli("login", "add", "own", "--key", "devices", "--password-stdin", stdin=b"my own\r\n").code == 0
    assert cli("status", "--wait", "30s").code == 0
    dial = partial(trio.open_tcp_stream, "127.0.0.1")
    context = ssl.create_default_context(cafile=authority.file)
    secured = trio.SSLStream(await dial(cluster.port + PAGES_PORT_OFFSET), context, server_hostname="localhost")
    logins = {
        ("old", "secret"): secured,
        ("new", "pässword"): await WebSocketStream(await dial(cluster.port + WEB_PORT_OFFSET + 1)).open(),
        ("own", "my own"): await dial(cluster.port + MQTT_PORT_OFFSET + 1),
        ("made", generated): await dial(cluster.port + MQTT_PORT_OFFSET + 2),
    }
    for (name, password), stream in logins.items():
        client = PacketClient(stream)
        await client.send(ConnectPacket(name, V5, True, 0, name, password.encode()))
        assert (await client.expect(ConnackPacket)).reason == 0
        assert [await client.publish(f"tele/{one}/x") for one in (name, "x")] == [0, ReasonCode.NOT_AUTHORIZED]
    assert cli("login", "remove", "made").code == 0
    assert await client.closed_with() == ReasonCode.NOT_AUTHORIZED
    async with lanyinglog.connect(cluster.server) as admin:
        await admin.push.forget("old", wait=0)
    listed = {row["name"]: (row["cost"], row["imported"]) for row in cli("login", "list").rows}
    assert listed == {"new": ("low", "argon2id"), "own": ("high", None), "plug 1": ("low", "pbkdf2")}


def test_the_commands_show_the_topics_and_destroy_no_login_unasked(cli):
    added = cli("login", "add", "a@b.c", "--key", "devices", "--format", "table")
    assert len(added.out.strip()) == 24 and "tele/a%40b%2Ec/#" in added.err
    assert "--replace" in cli("login", "add", "a@b.c", "--key", "devices").err
    assert "--yes" in cli("key", "revoke", "devices").err
    assert cli("key", "revoke", "devices", "--yes").rows == [{"key": "devices", "removed_logins": 1}]
