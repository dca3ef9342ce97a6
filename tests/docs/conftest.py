"""Starts one real node in a process of its own, or follows a guide."""

import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
from support.docs.guide import Guide
from support.manual import ROOT
from support.ports import free_port


@pytest.fixture(autouse=True)
def _tomcat_directory(tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch) -> None:
    """Spring Boot leaves a folder in the system's temporary directory otherwise, also in a test of a release."""
    monkeypatch.setenv("SERVER_TOMCAT_BASEDIR", str(tmp_path_factory.getbasetemp() / "tomcat"))


@pytest.fixture(scope="session")
def site(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The built manual."""
    output = tmp_path_factory.mktemp("site")
    subprocess.run([sys.executable, ROOT / "docs", "--build-only", "--output", output], check=True)
    return output


@pytest.fixture
def guide(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Guide]:
    """For a test with ``@follows(PAGE)``."""
    monkeypatch.chdir(tmp_path)
    with ExitStack() as stack:
        yield Guide(request.param, stack)


@pytest.fixture
def node_port(tmp_path: Path) -> Iterator[int]:
    """The client port of a node that is a cluster by itself, and leads it."""
    port = free_port(nodes=1)
    arguments = ["--id", "n1", "--data", str(tmp_path), "--client-listen", f"127.0.0.1:{port}"]
    arguments += ["--peer-listen", f"127.0.0.1:{port + 100}"]
    command = [sys.executable, "-m", "lanyinglog", "node", *arguments]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as process:
        assert process.stderr is not None
        for line in process.stderr:
            if '"ready"' in line:
                break
        from lanyinglog import sync

        with sync.connect(f"127.0.0.1:{port}", timeout=20) as client:
            while not any(row["role"] == "leader" for row in client.status()):
                pass
        yield port
        process.terminate()
        process.stderr.read()
