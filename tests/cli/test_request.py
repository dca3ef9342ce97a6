"""``request``, and ``publish --json`` with arrays and with objects as payloads."""

from __future__ import annotations

import json
from concurrent.futures import ThreadPoolExecutor

import pytest
from client.loopback import loopback
from support.cli_process import run

from lanyinglog import sync
from lanyinglog.errors import BadBatch
from lanyinglog.format.json_files import ARRAY_BYTES_MAX, JsonFile

ROWS = [{"payload": {"id": 1}, "key": "a"}, {"payload": "text"}]


def read(content: bytes) -> list[bytes]:
    file = JsonFile("")
    return [parsed.payload for _, parsed in [*file.feed(content.split(b"\n")), *file.end()]]


@pytest.mark.parametrize(
    "text",
    [
        json.dumps(ROWS),
        "\n" + json.dumps(ROWS, indent=2).replace("\n", "\r\n"),
        "\n".join(map(json.dumps, ROWS)),
    ],
)
def test_an_array_and_lines_give_the_same_messages(text: str) -> None:
    assert read(text.encode()) == [b'{"id":1}', b"text"]


@pytest.mark.parametrize(
    ("content", "why"),
    [
        (b'\n[\n{"payload": "x"},\n]', "invalid or incomplete at line 4"),
        (b'[{"payload": "x"}]\n[{"payload": "y"}]', "a file is one array"),
        (b'[{"payload": "x"}, {"id": 1}]', "element 2 of the array is not a message"),
        (b'[{"payload": "\xe9"}]', "not UTF-8"),
        pytest.param(b"[" * 100_000, "can't be read", id="deep"),
        pytest.param(b"[" + b" " * ARRAY_BYTES_MAX, "may have 8 MiB", id="large"),
    ],
)
def test_a_bad_array_is_explained(content: bytes, why: str) -> None:
    with pytest.raises(BadBatch, match=why):
        read(content)


def test_an_array_is_published_and_a_request_prints_its_reply() -> None:
    with loopback() as cluster, sync.connect(cluster.servers) as client, ThreadPoolExecutor(1) as pool:
        server = "--server", cluster.servers[0]
        assert run("publish", "ask", "--json", "-", *server, stdin=json.dumps(ROWS).encode()).code == 0
        asking = pool.submit(run, "request", "ask", "-5", "--format", "raw", *server)
        with client.subscribe("ask") as messages:
            first, _, request = (next(messages) for _ in range(3))
        client.reply(request, {"asked": request.text})
        assert (first.json(), first.headers) == ({"id": 1}, {"content-type": "application/json"})
        assert (asking.result().code, asking.result().out) == (0, b'{"asked":"-5"}\n')
