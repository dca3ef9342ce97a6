"""What the leader gives to a pusher of an earlier release, which a worker with such an id stands for."""

import json
import re
import secrets
from contextlib import asynccontextmanager
from unittest.mock import patch

import pytest
import trio
from gateway.push_port import push_port

import lanyinglog
from lanyinglog.client.consumer import worker_connection
from lanyinglog.diagnostics.push_checks import check_releases
from lanyinglog.format.notifications import Notification, compact_json
from lanyinglog.push import names
from lanyinglog.push.broadcasts.broadcast import Broadcast
from lanyinglog.push.notifications.commands import CommandType, command
from lanyinglog.push.notifications.profiles import Device, Preferences, Profile
from lanyinglog.push.notifications.registrations import registration_batch
from lanyinglog.push.notifications.send_jobs import SendJob, Target
from lanyinglog.push.notifications.wakes import Wake
from lanyinglog.push.older_pushers import is_new_message, is_new_row
from lanyinglog.session.groups import older_pushers

ID = "0" * 16
PLAIN = Notification("Hello", "body", "/", {"badge": 1}, "orders", "key", 60, 0)
DEVICE = Device("0" * 32, "fcm", "token", {}, 1, 1.0)


def test_what_the_earlier_release_could_do_is_not_kept_from_it():
    job = SendJob(ID, PLAIN, "fcm", (Target.of("anna", DEVICE),), True, 1, 2, True, True, "all")
    broadcast = Broadcast.of("all", ["A", "B"], best_time=True, top=0.5)
    wake = Wake(ID, PLAIN, ("anna",), True, 1, "note", True, True, "all")
    messages = [
        PLAIN.message_for("anna"),
        ("$push.notify", b'{"user": "anna", "title": "Hello", "order": 42}'),
        ("$push.notify", b"["),
        registration_batch("anna", "apns", "aB" * 32, zone="UTC", random="r")[1][-1],
        job.message(),
        broadcast.message(),
        (names.WAKE_TOPIC, compact_json(wake.to_json())),
    ]
    assert [one for one in messages if is_new_message(one[0], one[1])] == []
    assert not is_new_row(names.USERS_TABLE, compact_json(Profile(devices={DEVICE.id: DEVICE}).to_json()))
    assert not is_new_row(names.SETUP_TABLE, compact_json(broadcast.to_json()))
    assert is_new_row(names.SETUP_TABLE, compact_json(broadcast.to_json() | {"later": 1}))


def test_a_name_in_another_script_waits_for_a_new_pusher_and_spoils_no_profile_for_an_older_one():
    messages = [
        lanyinglog.notification("anna", "Hello", category="作业"),
        command(CommandType.PREFER, "anna", choices={"off": ["作业"]}),
        command(CommandType.PREFER, "anna", choices={"consent": {"作业": False}}),
        Broadcast.of("三年级", "A").message(),
        SendJob(ID, PLAIN, "fcm", (Target.of("anna", DEVICE),), audience="三年级").message(),
    ]
    assert all(is_new_message(one[0], one[1]) for one in messages)
    profile = Profile(Preferences(off=("offers", "u8--x", 15 * "级"), consent={"作业": False}))
    stored = profile.to_json()["preferences"]
    assert all(re.fullmatch("[A-Za-z0-9_-]{1,64}", name) for name in (*stored["off"], *stored["consent"]))
    assert Profile.from_json(profile.to_json()) == profile


@pytest.mark.parametrize("field", [{"providers": ["fcm"]}, {"badge": 0}])
def test_a_newer_field_is_found_at_each_stage_and_has_a_title_that_the_earlier_release_refuses(field):
    new = Notification("Hello", **field)
    messages = [
        new.message_for("anna"),
        command(CommandType.WAKE, "anna", id=ID, notification=new.to_json()),
        (names.WAKE_TOPIC, compact_json(Wake(ID, new, ("anna",)).to_json())),
        SendJob(ID, new, "fcm", ()).message(),
        Broadcast.of("all", "Hello", **field).message(),
    ]
    assert all(is_new_message(one[0], one[1]) for one in messages)
    published = json.loads(messages[0][1])
    assert not isinstance(published["title"], str) and Notification.from_json(published) == new


@asynccontextmanager
async def planner(client, *, is_older):
    with patch.object(
        worker_connection, "new_worker_id", secrets.token_hex if is_older else worker_connection.new_worker_id
    ):
        jobs = client.work(names.PLANNER_GROUP, names.PLANNER_FILTERS, mode="key_shared", hold=True, max_deliver=0)
    async with jobs:
        yield jobs


async def take(jobs, count):
    taken = []
    for _ in range(count):
        with await anext(jobs) as job:
            fields = json.loads(job.payload)
            taken.append((fields["user"], fields.get("title") or fields["type"]))
    await jobs.flush()
    return taken


@pytest.mark.trio
async def test_new_fields_wait_in_order_for_a_new_pusher_and_other_users_do_not(monkeypatch):
    monkeypatch.setattr(older_pushers, "RETRY_MS", 50)
    async with push_port() as port, planner(port.client, is_older=True) as older:
        client = port.client
        profile = {"preferences": {"later": 1}, "devices": []}
        await client.table(names.USERS_TABLE).put(names.profile_key("carl"), compact_json(profile))
        await client.publish_batch(
            [
                lanyinglog.notification("anna", "before"),
                command(CommandType.PREFER, "anna", choices={"later": 1}),
                lanyinglog.notification("anna", "after"),
                command(CommandType.PREFER, "carl", choices={"zone": "UTC"}),
                lanyinglog.notification("bob", "plain"),
            ]
        )
        with trio.fail_after(60):
            assert sorted(await take(older, 2)) == [("anna", "before"), ("bob", "plain")]
            async with planner(client, is_older=False) as newer:
                waited = sorted(await take(newer, 3), key=lambda pair: pair[0])
                assert waited == [("anna", "prefer"), ("anna", "after"), ("carl", "prefer")]
                await client.publish_batch([lanyinglog.notification(f"user{at}", "plain") for at in range(20)])
                assert len(await take(newer, 20)) == 20
                [finding] = check_releases((await client.ask("group_info", group=names.PLANNER_GROUP))["workers"])
                assert "an earlier release runs the pusher that connects from 127.0.0.1:" in str(finding)
            await client.notify("anna", "alone again")
            assert await take(older, 1) == [("anna", "alone again")]
