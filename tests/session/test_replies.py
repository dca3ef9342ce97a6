"""A client without full rights reads replies only by their exact topic."""

import pytest
from session.harness import FIRST, PLENTY, batch, fill
from session.tls_node import secured
from support.access.room_members import is_allowed, rights
from support.memory_service import MemoryLogService

from lanyinglog.access.rights import ALL, NO_RIGHTS
from lanyinglog.format.topics import matcher
from lanyinglog.log.filter_set import NARROW_MAX, FilterSet
from lanyinglog.machine.tokens.key import Key
from lanyinglog.session import authorize
from lanyinglog.wire.replies import Acked
from lanyinglog.wire.requests import Subscribe

REPLY = "_reply.5f0c"
WIDEST = {"publish": (">",), "subscribe": (">", "_reply.>"), "groups": (">",), "admin": True}


@pytest.mark.parametrize("filters", [[">"], ["*.*"], ["*.5f0c"], [">", "a"], ["*.>", "_reply.other"]])
def test_a_leading_wildcard_matches_no_reply(filters):
    assert [matcher(filters)(topic) for topic in (REPLY, "_own.5f0c")] == [False, True]
    assert matcher([*filters, "_reply.*"])(REPLY) and matcher([*filters, REPLY])(REPLY)


def test_a_wide_set_of_filters_still_reads_the_replies_that_it_names():
    filters = FilterSet()
    filters.add([REPLY, *(f"t{number}" for number in range(NARROW_MAX))])
    assert matcher(filters.for_reads)(REPLY)


def test_the_exact_topic_needs_no_right_and_no_right_allows_a_wildcard():
    assert is_allowed(rights("anna", Key("public")).check_subscribe, [REPLY])
    assert not is_allowed(NO_RIGHTS.check_subscribe, [REPLY])
    widest = rights("anna", Key("public", **WIDEST))
    for pattern in ("_reply.*", "_reply.>", f"{REPLY}.>"):
        assert not is_allowed(widest.check_subscribe, [pattern])
        assert not is_allowed(widest.check_group, "spies", [pattern])
        assert is_allowed(ALL.check_subscribe, [pattern])


def test_neither_a_fate_nor_a_delayed_batch_reveals_the_topic():
    widest, row = rights("anna", Key("public", **WIDEST)), {"topic": REPLY, "key": "k"}
    assert authorize.seen_message(widest, row)["topic"] is None
    assert authorize.seen_by(widest, "delayed", {"rows": [row]})["rows"][0]["topic"] == "_reply.>"


@pytest.mark.trio
async def test_a_subscriber_to_everything_gets_neither_stored_nor_new_replies(tmp_path):
    service = MemoryLogService()
    fill(service, [batch(1, [REPLY, "a"], producer=2)])
    async with secured(tmp_path, service) as node:
        await node.rule("cert:spy", **WIDEST)
        spy, admin, responder = await node.client("spy"), await node.client("admin"), await node.client("spy")
        assert [row["topic"] for row in (await spy.do("topics"))["rows"]] == ["$sys.access", "a"]
        await spy.send(Subscribe(("_reply.*",), FIRST, PLENTY, PLENTY), 2)
        assert "name the exact topic" in (await spy.expect_error("forbidden", 2)).message
        everything, replies = await spy.subscribe(">"), await admin.subscribe("_reply.>")
        assert [message.topic for message in await everything.messages(1)] == ["a"]
        await responder.publish(batch(1, [REPLY, "b"]), 1, Acked)
        assert [message.topic for message in await everything.until(service.last_seq)] == ["b"]
        assert [message.topic for message in await replies.messages(2)] == [REPLY, REPLY]
