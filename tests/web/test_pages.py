"""How each feature of a page recovers, and which connections an idle page keeps, in virtual time."""

from __future__ import annotations

import json

import pytest
from client.loopback import loopback
from support.client.scripted_nodes import WELCOME, item, node, push
from support.encoded_runs import encode_columns
from web.node import needs_node, start
from web.virtual_clock import VirtualClock
from wire import examples

from lanyinglog.format.batch import parse_batch
from lanyinglog.wire.codec import to_frame
from lanyinglog.wire.history import CountReply, CountRequest, HistoryReply, HistoryRequest, PageEnd
from lanyinglog.wire.presence import PresenceUpdate, WatchPresence
from lanyinglog.wire.replies import Acked, Subscribed
from lanyinglog.wire.requests import Hello, Publish, Subscribe
from lanyinglog.wire.tables import RowsReply, RowsScan

pytestmark = needs_node
STREAMS = ["subscription", "unread subscription", "presence", "watch", "inbox"]
CALLS = ["history", "count", "publish", "publishOnce", "notifications"]
FAULTS = ["offline", "online before the network", "offline without errors", "wake", "expired token", "restarted node"]


class Site:
    """A node that gives each new subscription one message, and each new watcher of presence one user."""

    def __init__(self, clock):
        self.clock = clock
        self.requests = []
        replies = {
            Hello: WELCOME,
            Publish: Acked(1, 1, 0),
            RowsScan: RowsReply([], 0),
            CountRequest: CountReply((0,), 0),
            HistoryRequest: HistoryReply(examples.push(0, 0, ()), 0, PageEnd.FULL),
        }

        def answer(request, message):
            self.requests.append(message)
            return [to_frame(replies[type(message)], request)]

        streams = {Subscribe: self._subscribe, WatchPresence: self._watch_presence}
        self.address = clock.serve(node(dict.fromkeys(replies, answer) | streams))

    def _subscribe(self, request, message):
        self.requests.append(message)
        seq = message.start.value or 1
        frames = [to_frame(Subscribed(seq, seq), request)]
        if message.credit_messages:
            run = encode_columns(message.filters[0], [b"x"], keys=[b"k"])
            frames.append(push(seq - 1, seq, item(seq, 1, run))(request))
        return frames

    def _watch_presence(self, request, _):
        return [to_frame(PresenceUpdate(([f"user {len(self.requests)}"], []), 1, False, True), request)]

    def run(self, *case):
        program = start("pages.mjs", self.address, *case, clock=self.clock)
        try:
            return json.loads(program.communicate(timeout=60)[0])
        finally:
            program.kill()


@pytest.fixture
def site():
    with loopback() as cluster:
        yield Site(VirtualClock(cluster.serve))


@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("feature", STREAMS + CALLS)
def test_each_feature_works_within_two_seconds_of_the_end_of_a_fault(site, feature, fault):
    assert -0.01 < site.run("recover", feature, fault) < 2


def test_a_page_that_is_offline_does_not_earn_the_browsers_penalty_for_failed_websockets(site):
    assert site.run("offline dials", "cached token") == 3


@pytest.mark.parametrize("feature", ["subscription", "unread subscription", "inbox"])
@pytest.mark.parametrize(("how", "kind"), [("revoked", "unauthorized"), ("signed out", "no_token")])
def test_an_ended_session_shows_in_the_state_until_the_next_sign_in(site, feature, how, kind):
    assert site.run("end session", feature, how) == [f"unauthorized {kind}", None]


@pytest.mark.parametrize(
    ("fault", "expected"),
    [
        ("down at first", ["connecting", "connecting unreachable", "connected"]),
        ("expired token", ["connecting", "connected", "reconnecting", "connected"]),
        ("lost connection", ["connecting", "connected", "reconnecting", "connected"]),
        ("restarted node", ["connecting", "connected", "reconnecting", "reconnecting unreachable", "connected"]),
    ],
)
def test_only_a_failed_attempt_to_connect_is_an_error_of_the_page(site, fault, expected):
    shown, names = site.run("shown states", fault)
    assert shown == expected
    assert names == [state for state in expected if " " not in state], "onState hears only of a new name"


def test_a_page_without_crypto_subtle_derives_the_same_producer_id(site):
    site.clock = None
    assert site.run("plain HTTP") == "sent"
    secure, plain = (parse_batch(request.batch) for request in site.requests if isinstance(request, Publish))
    assert plain.producer == secure.producer


def test_a_sign_in_shows_in_the_state_although_no_call_is_waiting(site):
    assert site.run("sign in again") == ["unauthorized no_token", "connected"]


@pytest.mark.parametrize("how", ["unreachable", "down"])
def test_an_outage_of_the_login_ends_no_session(site, how):
    assert site.run("end session", "subscription", how) == ["reconnecting no_token", None]


@pytest.mark.parametrize("platform", ["page", "Node.js"])
def test_an_unread_subscription_keeps_its_buffer_and_downloads_nothing_when_it_reconnects(site, platform):
    assert site.run("read late", platform) == [[1, 2], 0]
    has_credit = [request.credit_bytes > 0 for request in site.requests if isinstance(request, Subscribe)]
    assert has_credit == [True, False, False, False, True]


def test_a_subscription_that_has_failed_does_not_reconnect(site):
    assert site.run("paused") == ["unavailable", 0]


def test_node_does_not_stay_to_reconnect_an_unread_subscription(site):
    site.clock = None
    assert site.run("abandon", "Node.js") == "ended"


@pytest.mark.parametrize(("platform", "closed_s"), [("page", 0), ("Node.js", 3)])
def test_a_subscription_that_has_reconnected_unread_lets_node_end(site, platform, closed_s):
    assert site.run("stay unread", platform) == closed_s


def test_an_idle_page_keeps_two_connections_and_its_producer_id(site):
    assert site.run("idle", "closeIdle") == ["/ws", "inbox"]
    first, _named, last = (parse_batch(request.batch) for request in site.requests if isinstance(request, Publish))
    assert (last.producer, last.number) == (first.producer, first.number + 1)


@pytest.mark.parametrize(
    ("option", "intervals", "dials"),
    [("default", [40, 90, 60], 1), ("closeIdle", [25, 3, 27], 1), ("closeIdle", [40, 90, 60], 4)],
)
def test_only_the_option_closes_the_connection_of_an_idle_publisher(site, option, intervals, dials):
    assert site.run("publish after", json.dumps(intervals), option) == dials
