"""Producers send every batch twice, and some a third time after a pause, with the same producer id and number (P4).

They also send a batch again when they are in doubt, perhaps to another leader. They use the wire protocol themselves,
so no client is between them and the log.

Anomalies:

- **duplicate**: a batch is stored once for each time it was sent.
- **changed-answer**: the repetition is answered with other numbers than the first try, or its producer is forgotten.
- **lost-write**: the repetition is answered as a duplicate, and the batch is not there.
"""

from __future__ import annotations

from collections import deque

import trio

from lanyinglog.client.logs import Logs
from lanyinglog.client.network.connection import NodeConnection
from lanyinglog.client.network.discovery import Servers
from lanyinglog.client.network.failures import ConnectionLost
from lanyinglog.client.timing import Timing
from lanyinglog.errors import LanyingError, Outcome, OutcomeUnknown
from lanyinglog.format.batch import encode_batch, encode_in_parts
from lanyinglog.machine.producers import WINDOW
from lanyinglog.net.address import parse_address
from lanyinglog.wire.replies import Acked
from lanyinglog.wire.requests import Publish
from suite.client_session import OPERATION_S_MAX, Session

WRITES = True
WORKERS = 6
LANES = 1
TIMEOUT_S = 2.0
TRUSTING = 0.3
"""How often a producer believes a definite error, and does not try again."""
RESTS = 0.03
"""How often a worker pauses and then repeats one of its last batches, perhaps to another leader."""
REST_S = (1.0, 8.0)

Stored = tuple[Publish, int, int]
"""An acknowledged batch, the id of its first message, and its number of messages."""


async def run(session: Session) -> None:
    """Sends one batch after the other. The next number is used only once the batch before is stored."""
    addresses = [parse_address("server", server) for server in session.all_nodes.values()]
    servers = Servers(addresses, log="main", timing=Timing())
    if session.log != servers.log:
        servers = Logs(servers).servers(session.log)
    producer, number = session.rng.randbytes(16), 0
    links: list[NodeConnection] = []
    stored: deque[Stored] = deque(maxlen=WINDOW)
    try:
        while await session.pace():
            if stored and session.rng.random() < RESTS:
                await session.sleep(session.rng.uniform(*REST_S))
                await _repeat(session, servers, links, session.rng.choice(stored))
            number += 1
            one = await _publish(session, servers, links, producer, number)
            if one is None:
                producer, number = session.rng.randbytes(16), 0
                stored.clear()
            else:
                stored.append(one)
                await _repeat(session, servers, links, one)
    finally:
        await _close(links)


async def _publish(
    session: Session, servers: Servers, links: list[NodeConnection], producer: bytes, number: int
) -> Stored | None:
    """Sends one batch until it is stored. None if it was refused or its outcome is unknown; then a new id is needed."""
    count = session.rng.choice((1, 1, 2, 5))
    first, messages = session.next_messages(count)
    topic = messages[0][0]
    run = encode_in_parts(topic, [payload for _, payload in messages])
    publish = Publish(encode_batch(producer, number, [run]), session.log)
    began = session.now()
    unanswered = 0
    problem: LanyingError = OutcomeUnknown("no answer in time")
    with trio.move_on_after(OPERATION_S_MAX):
        while True:
            unanswered += 1  # counted now, in case the time limit interrupts this try
            try:
                acked = await _send(servers, links, publish)
            except ConnectionLost:
                await _close(links)
                continue
            except LanyingError as error:
                problem = error
                unanswered -= error.outcome is Outcome.DEFINITE
                if not unanswered and session.rng.random() < TRUSTING:
                    break  # it believes the node: this batch will never be stored (P7)
                await _close(links)
                await trio.sleep(0.05)
                continue
            session.published(began, first, count, acked.first_seq, acked.timestamp, dup=acked.duplicate)
            return publish, first, count
    if unanswered:
        problem = OutcomeUnknown("some try had no answer")
    session.publish_failed(began, first, count, problem)
    return None


async def _send(servers: Servers, links: list[NodeConnection], publish: Publish) -> Acked:
    """Tries once at the leader. `ConnectionLost` also if the leader is silent, because the batch may then be stored."""
    if not links:
        links.append(await servers.open_leader())
    with trio.move_on_after(TIMEOUT_S):
        reply = await links[0].ask(publish)
        assert isinstance(reply, Acked)
        return reply
    servers.nodes.leader = None
    raise ConnectionLost("silent")


async def _repeat(session: Session, servers: Servers, links: list[NodeConnection], one: Stored) -> None:
    """Sends a stored batch once more to the current leader. The answer must be the same; no answer says nothing."""
    publish, first, count = one
    began = session.now()
    try:
        with trio.fail_after(OPERATION_S_MAX):
            reply = await _send(servers, links, publish)
    except (ConnectionLost, trio.TooSlowError):
        await _close(links)
    except LanyingError as error:
        session.publish_failed(began, first, count, error, again=True)
        await _close(links)
    else:
        session.published(began, first, count, reply.first_seq, reply.timestamp, again=True, dup=reply.duplicate)


async def _close(links: list[NodeConnection]) -> None:
    with trio.CancelScope(shield=True):
        while links:
            await links.pop().aclose()
