"""What the gateway stores for a deletion, and what it refuses. `cli/test_http_deletions.py` has the effects."""

import json

import pytest
from gateway.web_port import asked, request
from support.gateway.several_logs import LINES, running

pytestmark = pytest.mark.trio
DELETION = {"topic": "chat.7", "seq": 1, "delete": True}


async def test_a_deletion_gets_no_trace_context():
    trace = f"traceparent: 00-{32 * '1'}-{16 * '2'}-01"
    async with running() as cluster:
        cluster.put("chat.7")
        assert (await asked(cluster.address, request("DELETE /v1/topics/chat.7/messages/1", b"", trace)))[0] == 200
        assert (await cluster.post("messages", [DELETION], trace))[0] == 200
        _, page = await cluster.get("messages?filter=$sys.deleted.chat.7")
    assert [(message["payload"], bool(message.get("headers"))) for message in page["messages"]] == 2 * [("1", False)]


@pytest.mark.parametrize(
    "change",
    [
        {"seq": 0},
        {"seq": "1"},
        {"seq": True},
        {"seq": 2**64},
        {"delete": False},
        {"payload": "x"},
        {"topic": "chat.*"},
        {"topic": "$table.t"},
    ],
    ids=str,
)
async def test_a_malformed_deletion_fails_its_batch(change):
    async with running() as cluster:
        cluster.put("chat.7")
        status, problem = await cluster.post("messages", [{"topic": "a", "payload": "x"}, DELETION | change])
        assert (status, problem["detail"][:10], cluster.main.last_seq) == (400, "message 2:", 1)


@pytest.mark.parametrize(
    "sent",
    [
        pytest.param(request("DELETE /v1/topics/$dead.billing/messages/1"), id="reserved topic"),
        pytest.param(request("DELETE /v1/topics/chat.7/messages/1", b"", 'If-Match: "1"'), id="condition"),
        pytest.param(request(f"DELETE /v1/topics/chat.7/messages/{2**64}"), id="huge seq"),
        pytest.param(request("POST /v1/messages?delay=10m", json.dumps(DELETION).encode()), id="delayed"),
        pytest.param(request("POST /v1/messages", json.dumps(DELETION).encode(), LINES), id="stream"),
    ],
)
async def test_a_request_that_cannot_delete_is_refused(sent):
    async with running() as cluster:
        cluster.put("chat.7")
        assert ((await asked(cluster.address, sent))[0], cluster.main.last_seq) == (400, 1)
