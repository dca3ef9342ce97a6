"""Messages are kept, expire or are purged, while an operator has the nodes compact them without a pause.

Each batch spreads over topics of all three lifetimes. Readers replay parts of the log at any node. After healing, the
log is compacted once more, and read whole at each node.

Anomalies:

- **lost-write**: a read went past a message that was neither purged nor expired.
- **inconsistent-read**: a message was read with another seq or timestamp than it was acknowledged or read with before.
- **garbled-message**: a reader got a message that is not, byte for byte, one that was sent.
- **aborted-read**: a reader got a message whose publish had definitely failed.
- **resurrected**: after healing, a node served a message that was purged or had expired.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from itertools import count

import trio

import lanyinglog
from lanyinglog.errors import LanyingError
from suite import liveness
from suite.checkers.lifetimes import KEPT, PURGED
from suite.client_session import OPERATION_S_MAX, Session
from suite.history import EVERY_TOPIC
from suite.message_ids import NAMES, TOPICS

WRITES = True
WORKERS = 1
LANES = 32
SIZES = (1, 1, 2, 3, 6)
ALL_TOPICS = "suite.>"
AGES_S = (2, 6)
"""Each change of the age moves the watermark at once."""
OPERATOR_S = (0.1, 1.0)
READERS = 3
"""Several, because each waits for a while at a node that is down."""
STRETCH = 3_000
_subscriptions = count(1)


async def run(session: Session) -> Callable[[], Awaitable[None]]:
    """Publishes, purges, compacts and reads, until the run stops."""
    async with (
        lanyinglog.connect(session.server_list(), timeout=OPERATION_S_MAX) as client,
        trio.open_nursery() as tasks,
    ):
        tasks.start_soon(_operate, session, client)
        for _ in range(READERS):
            tasks.start_soon(_replay, session)
        for lane in session.lanes:
            tasks.start_soon(_publish, lane, client)
    return partial(_read_everywhere, session)


async def _publish(session: Session, client: lanyinglog.Client) -> None:
    while await session.pace():
        await session.publish(client, session.rng.choice(SIZES))


async def _operate(session: Session, client: lanyinglog.Client) -> None:
    """The topics that don't expire get their rules first, because the rule for all topics covers them."""
    unruled = [*KEPT, *PURGED]
    while not session.stopping:
        with suppress(LanyingError):  # expected during faults
            while unruled:
                await client.set_retention(topics=NAMES[unruled[-1]], age_s=None)
                unruled.pop()
            await client.set_retention(topics=ALL_TOPICS, age_s=session.rng.randint(*AGES_S))
            await _purge(session, client, session.rng.choice(PURGED))
            await client.ask("log_compact")
        await session.sleep(session.rng.uniform(*OPERATOR_S))


async def _purge(session: Session, client: lanyinglog.Client, topic: int) -> None:
    line = {"f": "purge", "w": session.lane, "topic": topic, "t0": session.now(), "r": "info"}
    try:
        await client.purge(NAMES[topic])
        line["r"] = "ok"
    finally:
        session.record(line | {"t1": session.now()})


async def _replay(session: Session) -> None:
    while not session.stopping:
        server = session.rng.choice(list(session.servers.values()))
        topic = session.rng.choice((EVERY_TOPIC, session.rng.randrange(TOPICS)))
        with trio.move_on_after(OPERATION_S_MAX), suppress(LanyingError):  # expected during faults
            async with lanyinglog.connect(server, timeout=OPERATION_S_MAX) as client:
                newest = max(1, await client.newest_seq())
                start = session.rng.randint(1, newest)
                await _read(session, client, topic, range(start, min(newest, start + STRETCH) + 1))
        await session.sleep(0.3)


async def _read(session: Session, client: lanyinglog.Client, topic: int, seqs: range) -> None:
    pattern = ALL_TOPICS
    if topic != EVERY_TOPIC:
        pattern = NAMES[topic]
    began, after = session.now(), seqs.start - 1
    async with client.subscribe(pattern, start=seqs.start, until=seqs[-1], skip_expired=True) as subscription:
        record = partial(session.polled, began, subscription=next(_subscriptions), topic=topic)
        server = ""
        async for batch in subscription.batches():
            through, server = subscription.next_seq - 1, str(subscription.server)
            record(batch, server=server, after=after, through=through)
            after = session.counters.marks[f"read at {server}"] = through
        if after < seqs[-1]:  # the subscription has ended, so it claims that nothing else matches
            record([], server=server, after=after, through=seqs[-1])


async def _read_everywhere(session: Session) -> None:
    """Stops the watermark and compacts. Then it reads the whole log at each node, once all have applied that."""
    async with lanyinglog.connect(session.server_list(), timeout=OPERATION_S_MAX) as client:
        info = await client.set_retention(topics=ALL_TOPICS, age_s=None)
        await client.ask("log_compact")
        last_seq = (await client.publish("end", b"")).seq
    for server in session.servers.values():
        async with (
            lanyinglog.connect(server, timeout=liveness.WAIT_S_MAX) as client,
            client.subscribe("end", start=last_seq, until=last_seq, skip_expired=True) as subscription,
        ):
            await anext(subscription)
    first_seq = next(rule["first_seq"] for rule in info["rules"] if rule["topics"] == ALL_TOPICS)
    session.record({"f": "expired", "w": session.lane, "seq": first_seq - 1, "t1": session.now()})
    for server in session.servers.values():
        async with lanyinglog.connect(server, timeout=liveness.WAIT_S_MAX) as client:
            await _read(session, client, EVERY_TOPIC, range(1, last_seq + 1))
