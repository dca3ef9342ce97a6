"""Remote backup: chooses a node and downloads a copy of its files."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from lanyinglog.client.network.connection import Channel, NodeConnection
from lanyinglog.client.network.discovery import Servers
from lanyinglog.client.network.failures import ConnectionLost
from lanyinglog.client.network.watcher import Watcher
from lanyinglog.client.requests.calls import ask_each
from lanyinglog.errors import BadRequest, ConfigError, LanyingError, ProtocolError, Unavailable
from lanyinglog.net.address import Address
from lanyinglog.tasks.racing import race
from lanyinglog.wire.backup import Backup, BackupEnd, BackupPart
from lanyinglog.wire.replies import Error

SILENCE_S = 30.0
"""Timeout for a node that sends nothing, not even a pong. Generous, because restarting a backup is expensive."""


@dataclass(frozen=True, slots=True)
class BackupSource:
    """The node to back up, and the commit index that its copy must reach.

    If no leader answered, ``commit`` is only the highest that the other nodes know.
    """

    node: str
    address: Address
    commit: int
    leader_answered: bool


async def choose_source(servers: Servers, *, node: str | None, timeout: float) -> BackupSource:
    """Chooses ``node`` if given, otherwise an up-to-date follower, to spare the leader.

    Raises `Unavailable` or `ConfigError`.
    """

    async def address_of(_: Servers, conn: Channel) -> Address:
        return conn.address

    answers, silent_ones = await ask_each(servers, address_of, timeout, is_brief=True)
    if silent_ones and node not in (None, *(status["node"] for status, _ in answers)):  # it may be outside the quorum
        answers, _ = await ask_each(servers, address_of, timeout)
    statuses = [status for status, _ in answers]
    if all(status.get("edge") for status in statuses):
        raise ConfigError(f"{statuses[0]['node']} is an edge, which stores nothing: give a node's address in --server")
    wanted = [answer for answer in answers if node in (None, answer[0]["node"])]
    if not wanted:
        if any(node in status.get("peers", ()) for status in statuses):
            silent = Unavailable(f"{node} does not answer")
            silent.advice = "start it, or take the backup from another node"
            raise silent
        raise ConfigError(f"--node {node}: the cluster has no such node")
    best, address = max(
        wanted,
        key=lambda answer: (
            not answer[0].get("damaged"),
            not answer[0].get("catch_up") and answer[0].get("leader") is not None,
            answer[0]["role"] == "follower",
            answer[0].get("commit", 0),
        ),
    )
    commit = max(status.get("commit", 0) for status in statuses)
    return BackupSource(best["node"], address, commit, any(status["role"] == "leader" for status in statuses))


async def download(servers: Servers, source: BackupSource, write: Callable[[str, bytes], None]) -> int:
    """Calls ``write(file_name, chunk)`` for each chunk of the backup, and returns the backup's commit index.

    The backup is complete only if this returns normally.
    """
    conn = None
    try:
        conn = await servers.open(source.address)
        receive = partial(_receive, conn, Backup(source.commit, servers.log), write)
        watcher = Watcher(servers, conn, None, is_reply_due=lambda: True, silence_s=SILENCE_S)
        return int(await race(receive, watcher.run))
    except BadRequest:
        raise
    except (ConnectionLost, LanyingError) as error:
        kind, why = (type(error), error.message) if isinstance(error, LanyingError) else (Unavailable, error)
        failure = kind(f"backup of {source.node} failed: {why}")
        failure.advice = "try again, or take the backup from another node with --node"
        raise failure from error
    finally:
        if conn is not None:
            await conn.aclose()


async def _receive(conn: NodeConnection, asked: Backup, write: Callable[[str, bytes], None]) -> int:
    request, received = conn.new_request(), 0
    await conn.send(asked, request)
    while True:
        for other, reply in await conn.receive():
            if other != request:
                continue
            if isinstance(reply, Error):
                raise reply.exception()
            if isinstance(reply, BackupPart):
                write(reply.file, reply.content)
                received += len(reply.content)
            elif isinstance(reply, BackupEnd) and reply.bytes == received:
                return reply.commit
            else:
                raise ProtocolError(f"an unexpected {reply.NAME} came after {received} bytes")
