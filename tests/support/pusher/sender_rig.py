"""A running sender, with a node and a provider's mock."""

import json
import time
from contextlib import asynccontextmanager
from functools import partial

import pytest
import trio
from gateway.web_port import served
from mock_providers import MockProviders

import lanyinglog
from lanyinglog.format.notifications import Notification, notification_id
from lanyinglog.push import names
from lanyinglog.push.addresses import LOOPBACK
from lanyinglog.push.notifications.send_jobs import SendJob, Target
from lanyinglog.push.sending import outcomes as send_outcomes
from lanyinglog.push.sending import pacing as send_control
from lanyinglog.pusher import providers, sender
from lanyinglog.pusher.meters import Meters
from lanyinglog.pusher.process import serve
from lanyinglog.pusher.provider_file import ProviderEntry, editing_providers
from lanyinglog.pusher.settings import PusherSettings
from support.memory_service import MemoryLease, MemoryLogService
from support.prerequisites import require

WAIT_S = 60


@pytest.fixture(scope="module")
def running(tmp_path_factory):
    require("Node.js")  # for the mocks of the providers
    with MockProviders(tmp_path_factory.mktemp("mock")) as mock:
        yield mock


@pytest.fixture
def rig(running, tmp_path, monkeypatch):
    for module, name in [
        (send_outcomes, "BACKOFF_S_MIN"),
        (send_control, "PROBE_S_MIN"),
        (sender, "STORAGE_RETRY_S"),
        (providers, "FILE_CHECK_S"),
    ]:
        monkeypatch.setattr(module, name, 0.02)
    monkeypatch.setattr(send_control, "PROBE_S_MAX", 0.1)
    monkeypatch.setattr(send_outcomes, "HALT_BACKOFF_S_MAX", 0.1)
    monkeypatch.setattr(providers, "LOG_CHECK_S", 0.1)
    running.reset()
    return Rig(running, tmp_path)


class Rig:
    def __init__(self, mock, directory):
        self.mock, self.directory = mock, directory
        self.meters = Meters("test", time.time)

    @asynccontextmanager
    async def pushing(self, *kinds, components=("planner", "clock", "providers")):
        if kinds:
            self.mock.write_pusher_settings(self.directory, kinds)
        service = MemoryLogService()
        service.led = MemoryLease()
        async with served(service, within_s=2 * WAIT_S):
            self.connect = partial(lanyinglog.connect, service.client)
            async with self.connect() as self.client, trio.open_nursery() as self.tasks:
                self.start_pusher(self.directory, self.meters, components)
                yield self.client
                self.tasks.cancel_scope.cancel()

    def start_pusher(self, directory, meters, components):
        settings = PusherSettings(allow_networks=LOOPBACK, ca_file=self.mock.ca_file, directory=directory)
        self.tasks.start_soon(partial(serve, settings, self.client, self.connect, meters, components=components))

    def set(self, name, settings):
        with editing_providers(self.directory) as entries:
            entries[name] = ProviderEntry(settings)

    async def register(self, user, provider):
        token, keys = self.mock.device(provider, user)
        subscription = {"endpoint": token, "keys": keys} if keys else token
        await self.client.push.register(user, provider, subscription, wait=WAIT_S)
        return token

    async def broadcast(self, provider, users):
        """Publishes the bulk job that a broadcast to ``users`` would."""
        async with trio.open_nursery() as tasks:
            for user in users:
                tasks.start_soon(self.register, user, provider)
        targets = tuple([Target.of(user, (await self.client.push.devices(user))[0]) for user in users])
        job = SendJob(notification_id(time.time_ns()), Notification("Sale"), provider, targets, broadcast=True)
        await self.client.publish(*job.message()[:2])

    async def receipts(self, count, topic=names.RECEIPTS_TOPIC):
        async with self.client.subscribe(topic) as messages:
            return [json.loads((await anext(messages)).payload) for _ in range(count)]

    def problem(self, name):
        return self.meters.get("provider", name).report.problem
