"""The topics of deletions: which filters match them, and which log and rule they have. And names without escapes."""

import pytest

from lanyinglog.errors import BadRequest, BadTopic
from lanyinglog.format.deletions import deletion
from lanyinglog.format.retention_rules import Rules, TopicRule
from lanyinglog.format.routes import LogRoute, Routes
from lanyinglog.format.topics import check_filter, check_published, check_topic, covers, escaped_spellings, matcher


@pytest.mark.parametrize(
    ("pattern", "topic", "matches"),
    [
        ("$sys.deleted.chat.*", "chat.7", True),
        ("$sys.deleted.>", "chat.7", True),
        ("$sys.deleted.chat.8", "chat.7", False),
        (">", "chat.7", False),
        ("$sys.>", "chat.7", False),
        ("$sys.*.chat.7", "chat.7", False),
        ("$sys.deleted.>", "_reply.7", False),
        ("$sys.deleted.>", "$dead.billing", False),
        ("$sys.deleted._reply.*", "_reply.7", True),
    ],
)
def test_only_a_filter_for_deletions_matches_one(pattern, topic, matches):
    assert matcher([pattern, "orders.*"])(f"$sys.deleted.{topic}") is matches


def test_a_permission_for_the_system_topics_covers_no_deletion():
    assert covers("$sys.>", "$sys.access") and not covers("$sys.>", "$sys.deleted.chat.7")


def test_the_longest_topic_has_deletions_and_no_longer_one():
    longest = deletion("x" * 255, 1).topic
    assert check_topic(longest) == check_filter(longest) == longest
    with pytest.raises(BadTopic, match="256 bytes"):
        check_filter(longest + "x")
    with pytest.raises(BadTopic, match="reserved"):
        check_published(longest)


@pytest.mark.parametrize(
    ("topic", "seq", "error"),
    [
        ("$table.prices", 1, BadTopic),
        ("$dead.billing", 1, BadTopic),
        ("chat.*", 1, BadTopic),
        ("chat", 0, BadRequest),
        ("chat", "1", TypeError),
        ("chat", True, TypeError),
    ],
)
def test_what_is_no_message_of_a_client_is_refused(topic, seq, error):
    with pytest.raises(error):
        deletion(topic, seq)


def test_a_deletion_has_the_log_and_the_rule_of_its_topic():
    routes = Routes([LogRoute(f"chat.{part}", "ab", ("chat.*",), part, 4) for part in range(4)])
    rules = Rules([TopicRule("chat.>", 60, watermark=7), TopicRule("$sys.>", 60, watermark=9)])
    for topic in (f"chat.{number}" for number in range(9)):
        deletions = deletion(topic, 1).topic
        assert (routes.log_of(deletions),) == routes.logs_of([deletions]) == (routes.log_of(topic),)
        assert rules.watermark_of(deletions) == rules.expiry([deletions]).floor == 7


@pytest.mark.parametrize(
    ("typed", "meant"),
    [
        ("user.anna@example.com.>", "user.anna%40example%2Ecom.>"),
        ("user.anna.b.>", "user.anna%2Eb.>"),
        ("room.数学.李娜", "room.%E6%95%B0%E5%AD%A6.%E6%9D%8E%E5%A8%9C"),
        ("*.a b", "*.a%20b"),
    ],
)
def test_the_escaped_spellings_of_a_filter_have_the_one_that_was_meant(typed, meant):
    assert meant in escaped_spellings(typed) and typed not in escaped_spellings(typed)
