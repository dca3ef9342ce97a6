"""Changing the rules of a category, against real sessions over logs in memory."""

from functools import partial

import anyio
import pytest
from support.client.table_scenarios import go

import lanyinglog.sync
from lanyinglog.errors import BadRequest
from lanyinglog.push.names import SETUP_TABLE, category_key

NIGHT = "22:00-08:00"


@pytest.fixture
def client(cluster):
    with lanyinglog.sync.connect(cluster.servers) as connected:
        yield connected


def test_concurrent_changes_of_different_rules_all_hold(cluster, backend):
    vendor = {"vivo": {"category": "IM"}, "fcm": {"channel_id": "offers"}}
    changes = [{"cap": "2/day"}, {"opt_in": True}, {"zone": "Asia/Tokyo"}]
    changes += [{"vendor": {provider: settings}} for provider, settings in vendor.items()]

    async def main(client, _):
        await client.push.set_strict_categories(False)
        async with anyio.create_task_group() as tasks:
            for rules in changes:
                tasks.start_soon(partial(client.push.set_category, "offers", **rules))
        (found,) = await client.push.categories()
        assert (str(found.cap), found.opt_in, found.zone, found.vendor) == ("2/day", True, "Asia/Tokyo", vendor)

    go(backend, cluster, main)


def test_quiet_hours_need_a_zone_that_somebody_has_chosen(client):
    client.push.set_category("offers", cap="2/day")
    with pytest.raises(BadRequest, match="need a zone"):
        client.push.set_category("offers", quiet=NIGHT)
    client.push.set_category("offers", zone="Asia/Tokyo")
    assert client.push.set_category("offers", quiet=NIGHT).zone == "Asia/Tokyo"
    with pytest.raises(BadRequest, match="need a zone"):
        client.push.set_category("offers", zone=None)


def test_stored_quiet_hours_without_a_zone_keep_utc(client):
    client.table(SETUP_TABLE).put(category_key("news"), b'{"name": "news", "quiet": ["22:00", "08:00"]}')
    changed = client.push.set_category("news", cap="2/day")
    assert (str(changed.quiet), changed.zone) == (NIGHT, "UTC")


@pytest.mark.parametrize("is_strict", [False, True])
def test_an_opt_in_waits_for_the_choice_of_strictness_and_keeps_it(client, is_strict):
    with pytest.raises(BadRequest, match=r"category strict on.*category strict off"):
        client.push.set_category("offers", opt_in=True, cap="2/day")
    assert (client.push.categories(), client.push.has_strict_categories()) == ([], False)
    client.push.set_strict_categories(is_strict)
    assert client.push.set_category("offers", opt_in=True).opt_in
    assert client.push.has_strict_categories() == is_strict


def test_a_stored_opt_in_can_be_set_again_without_that_choice(client):
    client.table(SETUP_TABLE).put(category_key("offers"), b'{"name": "offers", "opt_in": true}')
    assert client.push.set_category("offers", opt_in=True, cap="2/day").opt_in
    assert not client.push.has_strict_categories()
