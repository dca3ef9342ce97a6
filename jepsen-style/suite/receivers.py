"""The receivers of the workload `push`: mock providers and a webhook, on loopback."""

from __future__ import annotations

import json
import threading
import time
from contextlib import ExitStack, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from operator import itemgetter
from pathlib import Path

from mock_providers import MockProviders

from lanyinglog import sync
from lanyinglog.push import names
from lanyinglog.push.broadcasts.report import BroadcastState
from lanyinglog.push.notifications.profiles import profile_of
from lanyinglog.push.notifications.registrations import registration_batch
from lanyinglog.push.timers import due_at
from lanyinglog.pusher.provider_file import ProviderEntry, editing_providers
from suite import push_setup
from suite.history import Recorder

_GONE = {"fcm": "UNREGISTERED", "webpush": "410", "xiaomi": "bad_regids"}


class WebhookReceiver(ThreadingHTTPServer):
    request_queue_size = 128

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _WebhookHandler)
        self.url = f"http://127.0.0.1:{self.server_port}/"
        self.seqs: list[int] = []
        self.refusals = 0.0
        """How many of the next requests get a 503."""

    def __enter__(self) -> WebhookReceiver:
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self.shutdown()
        self.server_close()


class _WebhookHandler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    server: WebhookReceiver

    def handle(self) -> None:
        with suppress(ConnectionError, ValueError):  # the pusher was killed in the middle of a request
            super().handle()

    def do_POST(self) -> None:
        seq = json.loads(self.rfile.read(int(self.headers["content-length"])))["seq"]
        if self.server.refusals > 0:
            self.server.refusals -= 1
            self.send_error(503)
            return
        self.server.seqs.append(seq)
        self.send_response(204)
        self.end_headers()

    def log_message(self, *_: object) -> None:
        pass


class Receivers:
    """Starts them, and writes a pusher's settings into ``directory``. ``undo`` gets what ends them."""

    def __init__(self, directory: Path, undo: ExitStack) -> None:
        self.mock = undo.enter_context(MockProviders(directory))
        (directory / "seller").mkdir(exist_ok=True)
        self.sellers_mock = undo.enter_context(MockProviders(directory / "seller"))
        self.webhook = undo.enter_context(WebhookReceiver())
        self.mock.write_pusher_settings(directory, ["webpush", push_setup.VENDOR])
        with editing_providers(directory) as entries:
            entries["buyer"] = ProviderEntry(self.mock.settings("fcm"), kind="fcm")
            entries["seller"] = ProviderEntry(self.sellers_mock.settings("fcm", plain=True), kind="fcm")
        self._users: dict[tuple[str, str], str] = {}  # by provider, and the name in the token

    def register(self, client: sync.Client) -> None:
        """Adds the categories, devices, audience and webhook of `push_setup`."""
        for category in push_setup.CATEGORIES:
            client.push.set_category(category, cap=f"{push_setup.CAP}/week")
        client.push.set_category(push_setup.ORDERS, vendor={push_setup.VENDOR: {"channel_id": "1042"}})
        batch = []
        for number, user in enumerate(push_setup.USERS):
            for provider, kind in push_setup.KINDS.items():
                name = push_setup.device_name(user, provider)
                self._users[provider, name] = user
                token, keys = self.mock.device(kind, name)
                given = {"endpoint": token, "keys": keys} if keys else token
                batch += registration_batch(user, provider, given, zone=None, random=user)[1]
            if number % 100 == 99:
                client.publish_batch(sorted(batch, key=itemgetter(0)))  # few runs
                batch = []
        client.audiences.add(push_setup.AUDIENCE, push_setup.MEMBERS)
        client.webhooks.add(push_setup.WEBHOOK, self.webhook.url, push_setup.WEBHOOK_TOPICS, backoff=[1] * 9)

    def token_for(self, user: str, provider: str) -> str:
        """The token of a device beyond those of `push_setup`."""
        self._users[provider, user] = user
        return self.mock.device(provider, user)[0]

    def uninstall(self, user: str, provider: str) -> None:
        """From now on the provider says that this device is gone."""
        mock, kind = self.sellers_mock if provider == "seller" else self.mock, push_setup.KINDS[provider]
        mock.answer(kind, _GONE[kind], mock.device(kind, push_setup.device_name(user, provider))[0])

    def delivered(self) -> int:
        """The pushes and webhooks that have arrived, without repetitions."""
        records = (*self.mock.records(), *self.sellers_mock.records())
        pushes = {(record["id"], record["token"]) for record in records if record["answer"] == "sent"}
        return len(pushes) + len(set(self.webhook.seqs))

    def record(self, recorder: Recorder, *, renewed_at: float) -> None:
        """Writes what they got into a history. The vendor's quota was renewed at ``renewed_at``."""
        for mock, app in ((self.mock, "buyer"), (self.sellers_mock, "seller")):
            for one in mock.records():
                if one["answer"] in ("sent", "goaway"):
                    provider = app if one["provider"] == "fcm" else one["provider"]
                    push = {"id": one["id"], "user": self._users[provider, one["token"].partition(".")[0]]}
                    recorder.write({"f": "push", **push, "provider": provider, "renewed": one["time"] > renewed_at})
        for seq in self.webhook.seqs:
            recorder.write({"f": "webhook", "seq": seq})


def registrations_left(client: sync.Client) -> str:
    rows = client.table(names.USERS_TABLE).get_many(map(names.profile_key, push_setup.USERS), linearizable=False)
    devices = sum(len(profile_of(row).devices) for row in rows.values())
    left = len(push_setup.USERS) * len(push_setup.PROVIDERS) - devices
    return f"{left} devices are not registered" if left else ""


def work_left(client: sync.Client, *, within_s: float) -> str:
    """What the pushers have to do ``within_s``. Work moves between groups and timers, so the log must not grow."""
    seq = client.newest_seq()
    for row in client.ask("groups")["rows"]:
        if names.is_pushers_group(row["group"], row["filters"]) and (row["behind"] or row["held"] or row["failed"]):
            return f"the group {row['group']} is {row['why']}"
    for table in (names.WAKEUPS_TABLE, names.TIMERS_TABLE):
        first = next(client.table(table).scan(min_seq=seq, linearizable=False), None)
        if first is not None and due_at(first.key) < time.time() + within_s:
            return f"the timer {first.key} has not fired"
    for one in client.broadcasts.list():
        if one.state is not BroadcastState.DONE:
            return f"the broadcast {one.id} is {one.state}"
    return "" if client.newest_seq() == seq else "the log still grows"
