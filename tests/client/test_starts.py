"""Starts that would skip messages are refused: a seq beyond the end of the log, and a time without a zone."""

from datetime import datetime

import pytest

import lanyinglog.sync
from lanyinglog.errors import BadRequest, Rewound

NO_ZONE = datetime(2026, 5, 1, 12)


def test_a_start_beyond_the_end_is_rewound_and_the_next_seq_is_not(cluster):
    with lanyinglog.sync.connect(cluster.servers) as client:
        client.publish_many("a", [b"1", b"2"])
        with pytest.raises(Rewound, match="beyond the end") as raised, client.subscribe("a", start=4):
            pass
        assert (raised.value.seen, raised.value.shared) == (3, 0)
        with client.subscribe("a", start=3) as messages:
            client.publish("a", b"3")
            assert next(messages).seq == 3


def test_a_subscription_that_finds_a_shorter_log_is_rewound_once_and_goes_on(three):
    leader, follower, _ = three.nodes
    with lanyinglog.sync.connect(follower.address) as client:
        client.publish_many("a", [b"1"])
        client.publish_many("a", [b"2", b"3"])
        with client.subscribe("a") as messages:
            assert [next(messages).seq for _ in range(3)] == [1, 2, 3]
            for node in three.nodes:
                node.stays_at = 1
            for proxy in three.proxies:
                three.do(proxy.cut)
            with pytest.raises(Rewound):
                next(messages)
            assert next(messages).seq == leader.last_seq


@pytest.mark.parametrize(
    "call",
    [
        lambda client: client.subscribe("a", start=NO_ZONE),
        lambda client: client.subscribe("a", until=NO_ZONE),
        lambda client: client.work("g", "a", start=NO_ZONE),
        lambda client: client.seek_group("g", NO_ZONE),
    ],
    ids=["start", "until", "work", "seek_group"],
)
def test_a_time_without_a_zone_is_refused(cluster, call):
    with lanyinglog.sync.connect(cluster.servers) as client, pytest.raises(BadRequest, match="has no time zone"):
        call(client)
