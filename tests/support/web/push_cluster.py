"""A cluster with a pusher, for browsers."""

from __future__ import annotations

import json
import re
import shlex
from collections.abc import Iterator
from contextlib import ExitStack, chdir
from typing import Any

import pytest
import trio
from web.node import ROOT

import lanyinglog.sync
from lanyinglog.client.push.providers import web_push_key
from support.browser import WAIT_S_MAX
from support.cli_process import Cluster, run
from support.ports import free_port

GUIDE = ROOT / "docs" / "browsers-and-phones.md"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """A cluster that is set up for Web Push. Its directory has the key ``web.pem``."""
    cluster = Cluster(tmp_path_factory.mktemp("push") / "my-cluster", free_port(), with_pusher=True)
    with ExitStack() as stack:
        stack.callback(cluster.stop)
        assert cluster.start().code == 0
        assert run("provider", "add", "console", "--dir", str(cluster.directory)).code == 0  # for `PHONE`
        assert add_web_push(cluster).code == 0
        assert from_guide(cluster, "key add").code == 0
        trio.run(wait_for_pusher, cluster)
        yield cluster


async def wait_for_pusher(cluster: Cluster, provider: str = "webpush") -> None:
    """A page waits only 5 s for a pusher that has never been used."""
    async with lanyinglog.connect(cluster.server) as client:
        with trio.fail_after(WAIT_S_MAX):
            while not await web_push_key(client, provider):  # noqa: ASYNC110 - it polls
                await trio.sleep(0.1)


def add_web_push(cluster: Cluster, *more: str) -> Any:
    return run("provider", "add", "webpush", "--service", "127.0.0.1", *more, "--dir", str(cluster.directory))


def from_guide(cluster: Cluster, beginning: str, *more: str) -> Any:
    """Runs the command of `GUIDE` that has this ``beginning``, in the cluster's directory."""
    line = re.search(rf"lanyinglog ({beginning} [^#)\n]*)", GUIDE.read_text())[1]
    with chdir(cluster.directory):
        return run(*shlex.split(line), *more, "--dir", str(cluster.directory))


def origin_of(cluster: Cluster) -> str:
    return f"http://127.0.0.1:{cluster.port + 200}"


def wait_for_receipt(cluster: Cluster, id: str, status: str) -> dict[str, Any]:
    with lanyinglog.sync.connect(cluster.server) as client, client.subscribe("$push.receipts") as messages:
        while batch := messages.next_batch(WAIT_S_MAX):
            for receipt in (json.loads(message.payload) for message in batch):
                if (receipt["id"], receipt["status"]) == (id, status):
                    return receipt
    raise AssertionError(f"{id} has no receipt that says {status}")
