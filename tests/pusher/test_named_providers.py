"""Named providers and imports, with a pusher in this process and a log in memory. No test here needs a request."""

import json
import time
from contextlib import asynccontextmanager
from functools import partial
from types import SimpleNamespace

import pytest
import trio
from click.testing import CliRunner
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec
from gateway.push_port import bearer, push_port

import lanyinglog
from lanyinglog.cli.commands import device_import
from lanyinglog.cli.commands.providers import provider
from lanyinglog.client.push import imports
from lanyinglog.errors import BadRequest, Unavailable
from lanyinglog.push import names
from lanyinglog.push.notifications.profiles import DEVICES_MAX
from lanyinglog.pusher import providers
from lanyinglog.pusher.meters import Meters
from lanyinglog.pusher.process import serve
from lanyinglog.pusher.provider_file import ProviderEntry, editing_providers
from lanyinglog.pusher.settings import PusherSettings

pytestmark = pytest.mark.trio
WAIT_S = 60
TOKEN = "ab" * 32


@pytest.fixture
def pushing(tmp_path, monkeypatch):
    """Starts a pusher whose providers ``buyer`` and ``seller`` are consoles."""
    monkeypatch.setattr(providers, "FILE_CHECK_S", 0.02)
    monkeypatch.setattr(providers, "LOG_CHECK_S", 0.1)
    (tmp_path / "pusher.toml").touch()
    with editing_providers(tmp_path) as entries:
        entries |= dict.fromkeys(("buyer", "seller"), ProviderEntry({}, kind="console"))

    @asynccontextmanager
    async def start(components=("planner", "providers")):
        async with push_port() as port, trio.open_nursery() as tasks:
            connect, meters = partial(lanyinglog.connect, port.service.client), Meters("test", time.time)
            settings = PusherSettings(directory=tmp_path, name="test")
            tasks.start_soon(partial(serve, settings, port.client, connect, meters, components=components))

            async def run(command, *arguments):
                line = [*map(str, arguments), "--server", str(port.service.client), "--format", "json"]
                invoke = partial(CliRunner().invoke, command, line, standalone_mode=False)
                return (await trio.to_thread.run_sync(invoke)).output

            with trio.fail_after(WAIT_S):
                await until_kind(port.client, "seller", "console")
                yield SimpleNamespace(port=port, client=port.client, push=port.client.push, run=run, meters=meters)
            tasks.cancel_scope.cancel()

    return start


async def until_kind(client, name, kind):
    while (await client.push.providers()).get(name) != kind:  # noqa: ASYNC110 - announcements have no other feed
        await trio.sleep(0.02)


async def receipts(client, user, count, **options):
    async with client.subscribe(names.RECEIPTS_TOPIC, start="new") as messages:
        await client.notify(user, "Hello", wake_after=0, **options)
        found = [(await anext(messages)).json() for _ in range(count)]
    return sorted((one["status"], one.get("provider") or one["reason"]) for one in found)


async def test_the_same_token_at_two_apps_is_two_devices_and_a_notification_may_name_one(pushing):
    async with pushing() as rig:
        for user, name, token in [("anna", "buyer", TOKEN), ("anna", "seller", TOKEN), ("bob", "buyer", "other")]:
            await rig.push.register(user, name, token, wait=WAIT_S)
        assert await receipts(rig.client, "anna", 2) == [("sent", "buyer"), ("sent", "seller")]
        assert await receipts(rig.client, "anna", 1, providers=["seller"]) == [("sent", "seller")]
        skipped = ("skipped", "the user has no usable device of seller")
        assert await receipts(rig.client, "bob", 1, providers=["seller"]) == [skipped]
        await rig.push.register("bob", "seller", TOKEN.upper(), wait=WAIT_S)
        assert [device.provider for device in await rig.push.devices("anna")] == ["buyer"]
        for wrong in ([], "seller", ["Seller"]):
            with pytest.raises(BadRequest, match="providers must be a list of one or more names"):
                await rig.client.notify("anna", "Hello", providers=wrong)


async def test_a_name_changes_its_kind_only_on_request_which_voids_its_devices(pushing, tmp_path):
    key = ec.generate_private_key(ec.SECP256R1())
    form = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    (tmp_path / "key.p8").write_bytes(key.private_bytes(*form))
    config = ("--config", tmp_path / "pusher.toml")
    apns = ("add", "apns", "--key", tmp_path / "key.p8", "--key-id", "K" * 10, "--team", "T" * 10, "--app", "a.b")
    apns += ("--url", "https://127.0.0.1:1", *config)
    async with pushing() as rig:
        await rig.push.register("anna", "seller", "no-token-of-apple", wait=WAIT_S)
        assert "fcm is a kind of provider" in await rig.run(provider, *apns, "--name", "fcm")
        assert "belongs to the kind console" in await rig.run(provider, *apns, "--name", "seller")
        await rig.run(provider, "remove", "seller", *config)
        assert "belongs to the kind console" in await rig.run(provider, *apns, "--name", "seller")
        await rig.run(provider, *apns, "--name", "seller", "--replace")
        await until_kind(rig.client, "seller", "apns")
        with pytest.raises(BadRequest, match="an APNs token is"):
            await rig.push.register("anna", "seller", "no-token-of-apple")
        assert await receipts(rig.client, "anna", 1) == [("failed", "seller")]
        await rig.push.prefer("anna", wait=WAIT_S)  # the planner applies a user's commands in order
        assert await rig.push.devices("anna") == []

        with editing_providers(tmp_path) as entries:  # as on a machine that was left out
            entries["seller"] = ProviderEntry({}, kind="console")
        report = rig.meters.get("component", "providers.json of test").report
        while report.problem is None or "apns in the cluster" not in report.problem.detail:  # noqa: ASYNC110
            await trio.sleep(0.02)


def row(user, token, **more):
    return {"user": user, "provider": "buyer", "token": token, **more}


async def test_an_import_can_be_repeated_and_undoes_nothing_that_apps_have_done(pushing, monkeypatch):
    monkeypatch.setattr(imports, "BATCH_DEVICES", 2)
    async with pushing() as rig:
        push = rig.push
        await push.register("bob", "buyer", "shared", zone="UTC", wait=WAIT_S)
        rows = [row("anna", "shared"), row("bob", "old", zone="Asia/Tokyo")]
        rows += [row(f"user{at}", f"t{at}", zone="Asia/Shanghai", language="zh_cn") for at in range(9)]
        with pytest.raises(BadRequest, match="device 12: its device token is also listed for 'bob'"):
            await push.import_devices([*rows, row("carl", "old")])
        with pytest.raises(
            BadRequest, match="device 12: its device token is also listed with a different value of zone"
        ):
            await push.import_devices([*rows, row("bob", "old", zone="UTC")])
        assert await push.import_devices([row("user8", "t8"), *rows]) == (10, 1)
        [device] = await push.devices("user8")
        assert (device.language, (await push.preferences("user8")).zone) == ("zh-CN", "Asia/Shanghai")
        assert (await push.devices("anna"), (await push.preferences("bob")).zone) == ([], "UTC")
        assert await receipts(rig.client, "user8", 1) == [("sent", "buyer")]

        await push.unregister("user8", device.id, wait=WAIT_S)
        assert await push.import_devices(rows) == (0, 11)
        assert await push.devices("user8") == []
        assert await push.import_devices(rows[:1], overwrite=True) == (1, 0)
        assert [one.token for one in await push.devices("bob")] == ["old"]

        await push.register("dora", "buyer", "live", wait=WAIT_S)
        await push.import_devices([row("dora", f"stale{at}") for at in range(DEVICES_MAX + 1)])
        assert [one.token for one in await push.devices("dora")][:2] == ["live", "stale2"]


async def test_an_app_that_registers_during_an_import_keeps_its_device(pushing, monkeypatch):
    without_owner = imports._without_owner

    async def overtaken(client, devices):
        found = await without_owner(client, devices)
        if len(found) == 2:
            await client.push.register("bob", "buyer", "phone", wait=WAIT_S)
        return found

    monkeypatch.setattr(imports, "_without_owner", overtaken)
    async with pushing() as rig:
        assert await rig.push.import_devices([row("anna", "phone"), row("anna", "tablet")]) == (1, 1)
        assert [[one.token for one in await rig.push.devices(user)] for user in ("anna", "bob")] == [
            ["tablet"],
            ["phone"],
        ]


async def test_an_import_stays_only_a_few_batches_ahead_of_the_planner(pushing, monkeypatch):
    monkeypatch.setattr(imports, "BATCH_DEVICES", 2)
    monkeypatch.setattr(imports, "APPLY_S", 0.05)
    async with pushing(["providers"]) as rig:
        with pytest.raises(Unavailable, match="no pusher has stored"):
            await rig.push.import_devices([row(f"user{at}", f"t{at}") for at in range(20)])
        assert len((await rig.client.table(names.TOKENS_TABLE).page()).rows) == 2 * imports.BATCHES_AHEAD


async def test_the_command_and_the_route_import_devices(pushing, tmp_path, monkeypatch):
    monkeypatch.setattr(device_import, "SLICE_DEVICES", 2)
    monkeypatch.setattr(device_import, "PROGRESS_S", 0)
    (file := tmp_path / "devices.csv").write_text("user;token\na;1\nb;2\nc;3\nd;1\ne;\nf;4\n")
    async with pushing() as rig:
        command = partial(rig.run, device_import.import_devices, file, "--provider", "buyer")
        assert "line 5: line 2 has the same token" in await command()
        assert await rig.push.devices("b") == []
        lines = [json.loads(line) for line in (await command("--skip-invalid")).splitlines()]
        assert {"progress": "imported", "devices": 1, "total": 3} in lines
        assert {"imported": 3, "known": 0, "skipped": 3} in lines
        assert [user for user in "abcdef" if await rig.push.devices(user)] == ["b", "c", "f"]

        body = {"devices": [row("b", "2"), row("g", "5")]}
        assert (await rig.port.ask("POST devices/import", body, bearer("anna")))[0] == 403
        assert await rig.port.ok("POST devices/import", body, bearer("root", "admin")) == {"imported": 1, "known": 1}
        status, problem = await rig.port.ask("POST devices/import", {"devices": [{}]}, bearer("root", "admin"))
        assert (status, problem["detail"][:16]) == (400, "device 1: a user")
