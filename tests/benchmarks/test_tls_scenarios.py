"""The scenarios with TLS do what they count, on real nodes with a tiny load."""

from __future__ import annotations

import math
from collections.abc import Iterator
from contextlib import closing
from itertools import islice

import pytest

import lanyinglog.sync
from benchmarks.harness.http_client import HttpConnection
from benchmarks.processes import BenchmarkError, process_group
from benchmarks.scenarios import http
from benchmarks.system import TOPIC, KeyedLoad
from benchmarks.systems.lanyinglog import TlsCluster


class PatientCluster(TlsCluster):
    def start(self, name: str, *more: str) -> None:
        super().start(name, *more, "--election-timeout", "5s")


@pytest.fixture(scope="module")
def cluster() -> Iterator[TlsCluster]:
    with process_group() as group:
        started = PatientCluster(group)
        started.start_all()
        yield started


def test_a_keyed_load_reaches_each_of_its_topics_in_turn() -> None:
    assert len({topic for topic, *_ in KeyedLoad([b""], 1_000, 1_000).messages()}) == 1_000


def test_a_keyed_load_is_stored_as_it_was_made(cluster: TlsCluster) -> None:
    load = KeyedLoad([b"a", b"b"], 30, 10)
    assert cluster.publish_keyed(load).acknowledged == 30
    with (
        lanyinglog.sync.connect(cluster.servers, tls=cluster.tls) as client,
        client.subscribe(f"{TOPIC}.*", start="first") as messages,
    ):
        assert [(one.topic, one.payload, one.key, one.headers) for one in islice(messages, 30)] == list(load.messages())


@pytest.mark.parametrize("label", http.STEPS)
def test_each_kind_of_request_is_answered(cluster: TlsCluster, label: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(http, "CONNECTIONS", 1)  # a node that stalls may refuse requests that have waited for others
    monkeypatch.setattr(http, "WARM_UP", 1)
    assert http.measure(cluster, http.STEPS[label], math.inf, steps_max=2)["requests/s"] > 0


def test_a_refused_request_is_not_counted(cluster: TlsCluster) -> None:
    with closing(HttpConnection(cluster.http_target(jobs=0))) as connection, pytest.raises(BenchmarkError, match="403"):
        connection.post("/v1/topics/other", b"x")
    assert connection.answered == 0
