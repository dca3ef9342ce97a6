"""A client without full rights reads a reply topic only with its secret, or with a right that names it."""

import pytest
from session.harness import FIRST, PLENTY, batch, fill
from session.tls_node import secured
from support.access.room_members import is_allowed, rights
from support.memory_service import MemoryLogService

from lanyinglog.access.rights import ALL, NO_RIGHTS
from lanyinglog.errors import Forbidden
from lanyinglog.format.reply_topics import new_reply_filters
from lanyinglog.format.topics import covers, matcher, topic_token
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


def test_a_secret_opens_only_its_own_topic():
    (topic, secret), (other, _) = new_reply_filters(), new_reply_filters()
    anna = rights("anna", Key("public"))
    assert is_allowed(anna.check_subscribe, [topic, secret])
    assert not is_allowed(NO_RIGHTS.check_subscribe, [topic, secret])
    for filters in ([topic], [secret], [other, secret], [topic, secret, other], [topic, secret, "orders"]):
        assert not is_allowed(anna.check_subscribe, filters)


def test_a_responder_needs_no_wider_right_and_no_users_name_gives_a_clients_topic():
    topic, _ = new_reply_filters()
    name = topic.removeprefix("_reply.")
    assert covers("_reply.*", topic) and topic_token(name) != name


@pytest.mark.parametrize(
    ("right", "claim", "asked", "expected"),
    [
        ("_reply.{sub}", None, "_reply.anna", True),
        ("_reply.{sub}", None, "_reply.ben", False),
        ("_reply.{sub}", (">",), "_reply.anna", True),
        ("_reply.{sub}", (), "_reply.anna", False),
        ("_reply.{sub}.>", None, "_reply.anna.*", True),
        ("_reply.{sub}.>", ("_reply.anna.phone",), "_reply.anna.phone", True),
        ("_reply.*.{sub}", None, "_reply.phone.anna", True),
        ("_reply.*", None, "_reply.anna", False),
        ("_reply.*.>", None, "_reply.anna.phone", False),
        ("*.{sub}", None, "_reply.anna", False),
        ("_reply.>", ("_reply.ben",), "_reply.ben", False),
        (">", ("_reply.ben",), "_reply.ben", False),
    ],
)
def test_only_a_right_of_the_key_that_names_a_reply_topic_reads_it(right, claim, asked, expected):
    anna = rights("anna", Key("public", subscribe=(right,)), subscribe=claim)
    assert is_allowed(anna.check_subscribe, [asked]) == expected


def test_the_refusal_names_the_steps_for_an_older_client():
    with pytest.raises(Forbidden, match=r"Upgrade the client .* _reply\.\{sub\}, .* /v1/request"):
        rights("anna", Key("public")).check_subscribe([REPLY])


def test_a_right_to_all_replies_reads_none():
    widest = rights("anna", Key("public", **WIDEST))
    for pattern in (REPLY, "_reply.*", "_reply.>", f"{REPLY}.>"):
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
        assert "a permission that names it" in (await spy.expect_error("forbidden", 2)).message
        everything, replies = await spy.subscribe(">"), await admin.subscribe("_reply.>")
        assert [message.topic for message in await everything.messages(1)] == ["a"]
        await responder.publish(batch(1, [REPLY, "b"]), 1, Acked)
        assert [message.topic for message in await everything.until(service.last_seq)] == ["b"]
        assert [message.topic for message in await replies.messages(2)] == [REPLY, REPLY]
