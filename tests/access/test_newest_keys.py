"""A process that lags catches up before it refuses a client, at a bounded cost to the leader."""

import pytest
import trio
from gateway.web_port import asked, request, served
from session.harness import CLUSTER, Client, batch, open_sessions, socket_pair
from support.memory_service import MemoryLogService
from support.session.tokens import PRIVATE, PUBLIC

from lanyinglog.access import newest_keys, tokens
from lanyinglog.access.authenticator import Authenticator
from lanyinglog.errors import BadToken
from lanyinglog.session.requests import serve_session
from lanyinglog.wire.replies import Acked
from lanyinglog.wire.requests import Publish

pytestmark = pytest.mark.trio


class Follower(MemoryLogService):
    """It learns of the key's ``added`` rights only when it asks its leader."""

    leader_client = "127.0.0.1:1"
    added = None
    requests = 0
    answer_s = 0.0

    def lease(self):
        return None

    async def set_key(self, **rights):
        await Authenticator(self, CLUSTER).key_set("web", public=PUBLIC, **rights)

    async def newest_seq(self):
        self.requests += 1
        await trio.sleep(self.answer_s)
        added, self.added = self.added, None
        if added is not None:
            await self.set_key(**added)
        return self.last_seq


def token(cluster=CLUSTER):
    return tokens.sign(PRIVATE, key="web", cluster=cluster, user="anna", life_s=600)


async def refuse(authenticator):
    with pytest.raises(BadToken):
        await authenticator.admit_by_newest("nonsense")


async def test_bad_tokens_share_requests_at_a_bounded_rate(autojump_clock):
    follower = Follower()
    authenticator = Authenticator(follower, CLUSTER)
    async with trio.open_nursery() as clients:
        for _ in range(200):
            clients.start_soon(refuse, authenticator)
            await trio.sleep(newest_keys.INTERVAL_S_MIN / 20)
    assert 10 <= follower.requests <= 12


@pytest.mark.parametrize(
    ("leader", "waits_s"), [(None, 0), ("127.0.0.1:1", newest_keys.WAIT_S_MAX)], ids=["none", "mute"]
)
async def test_without_a_leader_bad_tokens_are_refused_promptly(autojump_clock, leader, waits_s):
    follower = Follower()
    follower.leader_client, follower.answer_s = leader, 60
    authenticator = Authenticator(follower, CLUSTER)
    for _ in range(10):
        await refuse(authenticator)
    assert trio.current_time() == waits_s


async def test_a_new_key_is_admitted_and_a_new_right_ends_the_connection_in_place_of_a_refusal(in_virtual_time):
    follower = Follower()
    follower.added = {"publish": ["a"]}
    async with open_sessions(follower) as node:
        ours, theirs = socket_pair()
        node.nursery.start_soon(serve_session, theirs, node.context)
        client = Client(ours)
        await client.hello(token())
        await client.send(Publish(batch(1, "b")), 1)
        await client.send(Publish(batch(1, "a")), 2)
        await client.expect_error("forbidden", 1)
        await client.expect(Acked, 2)
        follower.added = {"publish": ["a", "b"]}
        await client.send(Publish(batch(2, "b")), 3)
        assert "reconnect" in (await client.expect_error("bad_token", 0)).message


@pytest.mark.parametrize("has_key", [False, True], ids=["a new key", "a new right"])
@pytest.mark.parametrize(
    ("line", "body", "content_type"),
    [
        ("GET /v1/count?filter=b", b"", "text/plain"),
        ("POST /v1/messages", b'{"topic": "b", "payload": "x"}', "application/json"),
        (
            "POST /v1/messages",
            b'{"topic": "a", "payload": "x"}\n{"topic": "b", "payload": "x"}',
            "application/x-ndjson",
        ),
    ],
    ids=["read", "publish", "upload"],
)
async def test_a_request_has_what_was_just_added(in_virtual_time, has_key, line, body, content_type):
    follower = Follower()
    if has_key:
        await follower.set_key(publish=["a"])
    follower.added = {"publish": ["a", "b"], "subscribe": ["b"]}
    async with served(follower) as address:
        sent = request(line, body, f"Authorization: Bearer {token('twin')}", f"Content-Type: {content_type}")
        status, answer = await asked(address, sent)
        assert status == 200, answer
