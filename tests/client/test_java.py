"""The Java client passes its own tests, and works with real nodes. ``jepsen-style check java_client`` goes further."""

from __future__ import annotations

import os
import signal
from collections.abc import Iterator
from pathlib import Path

import jwt
import pytest
from acceptance.assertions import Skipped
from acceptance.java_programs import (
    JUNIT,
    KEYS,
    Library,
    code_of,
    java,
    output_of,
    workload,
    write_manual_program,
    write_tokens,
)
from support.cli_process import Cluster, run
from support.java_build import built_library
from support.ports import free_port
from support.prerequisites import needs

from lanyinglog.net.address import WEB_PORT_OFFSET


@pytest.fixture(scope="module")
def library(tmp_path_factory: pytest.TempPathFactory) -> Library:
    return built_library(tmp_path_factory.mktemp("java"))


@pytest.fixture(scope="module")
def cluster(library: Library, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    cluster = Cluster(tmp_path_factory.mktemp("java") / "cluster", free_port(), with_pusher=True)
    try:
        assert cluster.start().code == 0
        yield cluster
    finally:
        cluster.stop()


@pytest.fixture(scope="module")
def variables(cluster: Cluster) -> dict[str, str]:
    directory, at = cluster.directory.parent, {"LANYINGLOG_SERVER": cluster.server, "LANYINGLOG_TIMEOUT": "60"}
    for key, rights in KEYS.items():
        file = str(directory / f"{key}.pem")
        assert run("key", "add", key, *rights.split(), "--file", file, environment=at).code == 0
    assert run("log", "create", "log1", "--topics", "log1.>", environment=at).code == 0
    claims = jwt.decode(run("token", file, "shop", environment=at).out.strip(), options={"verify_signature": False})
    urls = ",".join(f"http://127.0.0.1:{cluster.port + WEB_PORT_OFFSET + node}" for node in range(3))
    return write_tokens(directory, claims["aud"]) | {"NODES": urls}


def test_the_jar_is_small_and_has_the_version_in_the_manual(library: Library) -> None:
    assert library.jar.stat().st_size <= 150_000
    assert f"<version>{library.jar.stem.rpartition('-')[2]}<" in code_of("java-client.md", "xml")[0]


@needs("Java", "Maven")
def test_without_the_packages_of_maven_the_build_is_skipped(tmp_path: Path) -> None:
    with pytest.raises(Skipped, match="the packages of Maven"):
        Library(tmp_path / "java").build("--offline", f"-Dmaven.repo.local={tmp_path / 'empty'}", "package")


def test_the_program_of_the_manual_runs(library: Library, cluster: Cluster, tmp_path: Path) -> None:
    source = write_manual_program(tmp_path, f"http://127.0.0.1:{cluster.port + WEB_PORT_OFFSET}")
    assert "one tea" in output_of(library.compile(source, tmp_path))


def test_every_call_works_with_tokens_and_two_logs(library: Library, variables: dict[str, str]) -> None:
    assert "OK (" in output_of(java(library.classpath, JUNIT, "lanyinglog.ClusterIT"), variables)


def test_messages_and_transfers_take_effect_once_although_the_leader_dies(
    library: Library, cluster: Cluster, variables: dict[str, str]
) -> None:
    rows = run("status", "--wait", "60", environment={"LANYINGLOG_SERVER": cluster.server}).rows
    leader = next(row["pid"] for row in rows if row.get("role") == "leader")  # the rows of main come first
    with workload(library, variables) as programs:
        programs.publish(500, lambda: os.kill(leader, signal.SIGKILL))
        assert programs.check() == {"messages": 500, "transfers": 10, "tokens": 1}
