"""A streamed backup comes from the node that suits best, and counts only when all of it has come."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

import pytest

from lanyinglog.client import backup
from lanyinglog.client.network.failures import ConnectionLost
from lanyinglog.errors import Busy, ConfigError, ProtocolError, Unavailable
from lanyinglog.net.address import Address
from lanyinglog.wire.backup import BackupEnd, BackupPart
from lanyinglog.wire.replies import Error

HERE = Address("127.0.0.1", 1)
LEADER = {"node": "n1", "role": "leader", "leader": "n1", "commit": 90, "peers": {"n2": {}, "n3": {}}}
FOLLOWER = {"node": "n2", "role": "follower", "leader": "n1", "commit": 89}


def _choose(monkeypatch: pytest.MonkeyPatch, *statuses: dict[str, Any], node: str | None = None) -> backup.BackupSource:
    async def ask_each(*_: object, **__: object) -> object:
        return [(status, HERE) for status in statuses], {}

    monkeypatch.setattr(backup, "ask_each", ask_each)
    return asyncio.run(backup.choose_source(None, node=node, timeout=1))  # type: ignore[arg-type]


@pytest.mark.parametrize(
    ("trouble", "chosen"),
    [({}, "n2"), ({"damaged": [5]}, "n1"), ({"catch_up": "a"}, "n1"), ({"leader": None}, "n1")],
)
def test_a_sound_follower_is_preferred(trouble: dict[str, Any], chosen: str, monkeypatch: pytest.MonkeyPatch) -> None:
    assert _choose(monkeypatch, LEADER, FOLLOWER | trouble) == backup.BackupSource(
        chosen, HERE, 90, leader_answered=True
    )


def test_it_is_noted_if_no_leader_says_what_is_committed(monkeypatch: pytest.MonkeyPatch) -> None:
    assert not _choose(monkeypatch, FOLLOWER).leader_answered


@pytest.mark.parametrize(
    ("node", "error", "wording"),
    [
        ("n3", Unavailable, "does not answer"),
        ("n4", ConfigError, "no such"),
    ],
)
def test_a_named_node_that_can_not_serve_is_not_replaced(
    node: str, error: type[Exception], wording: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    with pytest.raises(error, match=wording):
        _choose(monkeypatch, LEADER, FOLLOWER, node=node)


@pytest.mark.parametrize(
    ("last", "error"),
    [(ConnectionLost("it closed"), Unavailable), (BackupEnd(90, 4), ProtocolError), (Error.of(Busy("full")), Busy)],
    ids=["killed node", "missing bytes", "refusal"],
)
def test_a_stream_without_its_end_is_an_error(last: object, error: type[Exception]) -> None:
    replies = [last, BackupPart("data.mdb", b"abc")]

    async def receive() -> list[tuple[int, object]]:
        reply = replies.pop()
        if isinstance(reply, Exception):
            raise reply
        return [(1, reply)]

    async def nothing(*_: object) -> None: ...

    async def open_conn(_: Address) -> object:
        return SimpleNamespace(new_request=lambda: 1, send=nothing, aclose=nothing, receive=receive)

    servers: Any = SimpleNamespace(log="main", open=open_conn)
    watcher = SimpleNamespace(run=asyncio.Event().wait)
    with patch.object(backup, "Watcher", return_value=watcher), pytest.raises(error, match="backup of n2 failed"):
        asyncio.run(
            backup.download(servers, backup.BackupSource("n2", HERE, 90, leader_answered=True), lambda *_: None)
        )
