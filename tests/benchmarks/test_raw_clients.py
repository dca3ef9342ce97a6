"""The raw clients store and read what they claim to, on real nodes."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing

import pytest
from support.prerequisites import needs

from benchmarks.harness.background import in_background
from benchmarks.processes import BenchmarkError
from benchmarks.raw_clients import InboxRead, user_topic
from benchmarks.system import Cluster
from benchmarks.systems import ALL

NATS = pytest.param("nats-always", marks=needs("nats-server", "libnats", "a C compiler"))


@pytest.fixture(scope="module", params=["lanyinglog", NATS])
def cluster(request: pytest.FixtureRequest) -> Iterator[Cluster]:
    with ALL[request.param].running() as running:
        yield running


def test_an_inbox_has_its_own_messages_however_it_is_read(cluster: Cluster) -> None:
    with closing(cluster.topic_client()) as client:
        assert client.load([range(50), range(50), [7, 8]]) == 102
        client.publish(user_topic(7))
    for how in InboxRead:
        with closing(cluster.topic_client()) as client:
            assert [client.read_inbox(user_topic(user), how) for user in (7, 8, 9)] == [4, 3, 2]


def test_idle_clients_join(cluster: Cluster) -> None:
    with cluster.idle_groups(3, 60) as groups:
        assert groups == 3
    with cluster.idle_subscribers(10, 60) as subscribers:
        assert subscribers == 10


def test_only_a_row_that_was_put_can_be_read(cluster: Cluster) -> None:
    with closing(cluster.table_client()) as client:
        assert client.put([range(10), [3]]) == 11
        client.get(range(10))
        with pytest.raises(BenchmarkError, match=r"missing|404"):
            client.get([10])


def test_a_background_load_returns_its_result_or_fails_the_measurement() -> None:
    with in_background(lambda: 7) as result:
        assert result() == 7
    with pytest.raises(BenchmarkError, match="background"), in_background(lambda: 1 / 0) as result:
        result()
