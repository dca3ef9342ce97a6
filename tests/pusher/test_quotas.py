"""Vendor categories, vendors' templates and daily quotas, from the client through a pusher to the makers' mocks."""

import json
import time
from functools import partial

import pytest
import trio
from mock_providers import WECHAT_APP
from support.pusher.sender_rig import rig, running  # noqa: F401 - fixtures
from support.waiting import until_in_trio

from lanyinglog.client.push.status import read_status
from lanyinglog.diagnostics.push_checks import check_reports
from lanyinglog.errors import BadRequest
from lanyinglog.push.addresses import LOOPBACK
from lanyinglog.pusher.meters import Meters
from lanyinglog.pusher.metrics import _MeterCollector
from lanyinglog.pusher.process import serve
from lanyinglog.pusher.provider_file import ProviderEntry, editing_providers
from lanyinglog.pusher.settings import PusherSettings

pytestmark = pytest.mark.trio
LONG = {"ttl": 3 * 86_400, "wake_after": 0}
ORDERS = {"xiaomi": {"channel_id": 1042}, "vivo": {"category": "ORDER"}}


@pytest.fixture
def makers(rig):  # noqa: F811
    return rig


def held(meters, name):
    return meters.get("provider", name).total.counts["held"]


async def explained(client, user, id, word):
    while word not in (why := str(await client.push.why(user, id))):  # noqa: ASYNC110 - `why` has no change feed
        await trio.sleep(0.01)
    return why


async def test_a_spent_quota_holds_marketing_over_a_restart_while_orders_pass(makers):
    mock, directory = makers.mock, makers.directory / "senders"
    mock.write_pusher_settings(directory, ["xiaomi"])
    settings = PusherSettings(allow_networks=LOOPBACK, ca_file=mock.ca_file, directory=directory)
    mock.spend_quota("xiaomi", renews_in_s=3_600)
    async with makers.pushing(components=["planner", "clock"]) as client:
        await client.push.set_category("orders", vendor=ORDERS)
        ids = []
        for _ in range(2):
            meters = Meters("test", time.time)
            async with makers.connect() as own, trio.open_nursery() as pusher:
                pusher.start_soon(partial(serve, settings, own, makers.connect, meters, components=["providers"]))
                await makers.register("anna", "xiaomi")
                ids.append(await client.notify("anna", "Sale", category="offers", **LONG))
                await until_in_trio(partial(held, meters, "xiaomi"))
                order = await client.notify("anna", "On its way", category="orders", **LONG)
                await explained(client, "anna", order, "sent to 1 device")
                await meters.write(client)
                pusher.cancel_scope.cancel()
        assert mock.counts() == {"xiaomi": {"200001": 1, "sent": 2}}
        assert mock.records()[-1]["payload"]["extra.channel_id"] == "1042"
        assert "UTC: 200001 the daily quota is spent" in await explained(client, "anna", ids[1], "held for xiaomi")
        [status] = await read_status(client, "provider")
        findings = list(check_reports([status]))
        assert status.problem is None and all(one.ok for one in findings) and "xiaomi holds offers" in str(findings)

        await client.push.set_category("offers", vendor=ORDERS)  # other settings end the hold at once
        makers.start_pusher(directory, makers.meters, ["providers"])
        for id in ids:
            await explained(client, "anna", id, "sent to 1 device")
        assert not (await read_status(client, "provider"))[0].quotas


async def test_a_held_broadcast_is_no_outage_and_follows_when_the_quota_is_renewed(makers):
    makers.mock.spend_quota("vivo", renews_in_s=1)
    users = [f"user{number}" for number in range(25)]
    async with makers.pushing("vivo"):
        await makers.broadcast("vivo", users)
        await until_in_trio(lambda: held(makers.meters, "vivo") >= len(users))
        assert makers.problem("vivo") is None
        makers.mock.renew_quota("vivo")
        receipts = await makers.receipts(len(users))
        assert sorted((one["user"], one["status"]) for one in receipts) == [(one, "sent") for one in sorted(users)]


async def test_why_and_the_metrics_show_a_held_broadcast_and_new_settings_end_the_hold(makers):
    makers.mock.spend_quota("oppo", renews_in_s=3_600)
    async with makers.pushing("oppo") as client:
        makers.start_pusher(makers.directory, Meters("other", time.time), ["limiter", "broadcaster"])
        await makers.register("anna", "oppo")
        await client.audiences.add("all", ["anna"])
        id = await client.broadcasts.send("all", "Sale", category="offers")
        assert "held for oppo until" in await explained(client, "anna", id, "33 the daily quota is spent")
        await until_in_trio(lambda: makers.meters.get("provider", "oppo").quotas)
        samples = [one for metric in _MeterCollector(makers.meters).collect() for one in metric.samples]
        spent = [one.labels for one in samples if one.name == "lanyinglog_push_quota_spent"]
        assert spent == [{"kind": "provider", "name": "oppo", "category": "offers"}]
        makers.mock.renew_quota("oppo")
        makers.set("oppo", makers.mock.settings("oppo", plain=True))
        assert (await makers.receipts(1))[0]["status"] == "sent"


async def test_one_devices_quota_holds_nobody_else_and_a_short_ttl_expires(makers):
    async with makers.pushing("meizu") as client:
        makers.mock.answer("meizu", "token.110011", await makers.register("anna", "meizu"), retry_after=3_600)
        await makers.register("bob", "meizu")
        id = await client.notify("anna", "Sale", category="offers", **LONG)
        await explained(client, "anna", id, "the device's daily quota")
        await client.notify("bob", "Sale", category="offers", **LONG)
        await client.notify("anna", "Flash sale", category="offers", ttl=600, wake_after=0)
        assert {one["user"]: one["status"] for one in await makers.receipts(2)} == {"bob": "sent", "anna": "expired"}
        assert not makers.meters.get("provider", "meizu").quotas


async def test_each_provider_gets_its_own_category_and_template(makers):
    kinds = ["xiaomi", "fcm", "huawei"]
    async with makers.pushing(*kinds) as client:
        with editing_providers(makers.directory) as entries:
            entries["seller"] = ProviderEntry(makers.mock.settings("oppo"), kind="oppo")
        for provider in [*kinds, "seller"]:
            await makers.register("anna", provider)
        while not await client.table("push.setup").get("provider-kind.seller"):  # noqa: ASYNC110
            await trio.sleep(0.01)
        with pytest.raises(BadRequest, match="seller has no vendor setting channel: it has category, channel_id"):
            await client.push.set_category("orders", vendor={"seller": {"channel": "1"}})
        vendor = {"oppo": {"category": "IM", "notify_level": 2}, "seller": {"category": "ORDER"}}
        vendor |= {"fcm": {"channel_id": "orders"}, "huawei": {"category": "EXPRESS"}}
        await client.push.set_category("orders", vendor=vendor)
        texts = {"en": {"title": "{order} by {day}"}, "zh": {"title": "订单 {order}", "body": "{day} 送达"}}
        await client.templates.set("shipped", texts, vendor_ids={"xiaomi": "P1", "seller": "P2"})
        args = {"order": 42, "day": '"&', "unused": "x"}
        await client.notify("anna", template="shipped", args=args, category="orders", wake_after=0)
        assert {one["status"] for one in await makers.receipts(4)} == {"sent"}
    sent = {one["provider"]: one["payload"] for one in makers.mock.records()}
    assert sent["xiaomi"]["extra.template_id"] == "P1"
    assert json.loads(sent["xiaomi"]["extra.template_param"]) == {"order": "42", "day": '"&'}
    assert {name: value for name, value in sent["oppo"].items() if name.startswith(("private", "cat", "notify_l"))} == {
        "category": "ORDER",
        "notify_level": 2,
        "private_msg_template_id": "P2",
        "private_title_parameters": {"order": "42"},
        "private_content_parameters": {"day": '"&'},
    }
    assert sent["fcm"]["android"]["notification"]["channel_id"] == "orders"
    assert sent["huawei"]["payload"]["notification"]["category"] == "EXPRESS"


async def test_wechat_skips_without_a_template_or_consent_and_keeps_the_device(makers):
    async with makers.pushing("wechat") as client:
        await makers.register("anna", "wechat")
        await client.templates.set("paid", {"zh": {"title": "{thing1}"}}, vendor_ids={"wechat": WECHAT_APP["template"]})
        await explained(client, "anna", await client.notify("anna", "Plain", **LONG), "--vendor-id wechat=ID")
        assert makers.mock.logins() == 0
        makers.mock.answer("wechat", "43101", times=1)
        notify = partial(client.notify, "anna", template="paid", args={"thing1": 42}, url="/pages/order", **LONG)
        await explained(client, "anna", await notify(), "has not agreed")
        id = await notify()
        assert [one["status"] for one in await makers.receipts(3)] == ["skipped", "skipped", "sent"]
    assert makers.mock.records()[-1]["id"] == id
    assert not makers.meters.get("provider", "wechat").total.counts["failed"]
