"""A backend adds, mutes and removes the members of rooms, while those subscribe and publish on TCP and MQTT.

A change is a batch of its own, or comes before or after a message of its room in one batch. Each user has a connection
of each protocol, at any node or edge (`suite.room_users`), and uses a room as soon as a change has returned.
Anomalies:

- **room-leak**: a user got a message, and was no member from its seq until then.
- **room-missed**: a member's subscription went past a message of its room.
- **room-refused**: a user was forbidden a right that it had from before its request until the refusal.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial

import trio

import lanyinglog
from lanyinglog.access.tokens import new_key
from lanyinglog.errors import LanyingError
from lanyinglog.format.rooms import addition, removal
from lanyinglog.format.tables import Change
from suite.client_session import OPERATION_S_MAX, Session
from suite.lasting_tokens import TOKEN_LIFE_S, lasting_token
from suite.message_ids import ROOMS, SPEAKER, room_number
from suite.mqtt_device import RETRY_S
from suite.room_users import LOBBY, MqttUser, RoomUser, School, TcpUser

USERS = ("anna", "anna:7b", "李娜", "b.c")
PROTOCOLS = (TcpUser, MqttUser)
WRITES = True
WORKERS = 1
LANES = len(ROOMS) * (1 + len(USERS) * len(PROTOCOLS))
"""The backend and each connection have a lane for each room."""
PAUSE_S = (0.02, 0.12)
CHANGES = 0.25
"""The share of the backend's batches that change a membership."""
ROLES: Sequence[Sequence[str | None]] = ([None], [None], [""], [SPEAKER], [None, SPEAKER])
"""The roles that a user gets in a row. None removes it. After the last pair, a process may lag behind both changes."""
KEY = "rooms"
RIGHTS = {"subscribe": ["suite.room.{room}.>"], "publish": [f"suite.room.{{room:{SPEAKER}}}.chat"]}


async def run(session: Session) -> Callable[[], Awaitable[None]] | None:
    """Works until the run stops. Returns what lets all users catch up after healing."""
    backend, *others = (
        {room_number(one.lane): one for one in session.lanes[at : at + len(ROOMS)]}
        for at in range(0, LANES, len(ROOMS))
    )
    school = School()
    async with lanyinglog.connect(session.server_list(), timeout=OPERATION_S_MAX) as client:
        if (private := await _set_up(session, client, school)) is None:
            return None
        token_of = partial(lasting_token, private, key=KEY)
        users = [kind(school, others.pop(), name, token_of(user=name)) for name in USERS for kind in PROTOCOLS]
        async with trio.open_nursery() as serving:
            for user in users:
                serving.start_soon(user.run)
            async with trio.open_nursery() as writing:
                for lane in backend.values():
                    writing.start_soon(_administer, lane, client, school, users)
            serving.cancel_scope.cancel()
    return partial(_finish, backend[LOBBY], users)


async def _set_up(session: Session, client: lanyinglog.Client, school: School) -> str | None:
    """Sets the key, and puts everybody into the lobby. Returns the private key, or None if the run has stopped."""
    private, public = new_key()
    while not session.stopping:
        with suppress(LanyingError):
            await client.ask("key_set", key=KEY, public=public, life_s=TOKEN_LIFE_S, **RIGHTS)
            acks = await client.publish_batch([one for name in USERS for one in addition(ROOMS[LOBBY], name, SPEAKER)])
            school.acked_seq = acks[-1].seq
            return private
        await session.sleep(RETRY_S)
    return None


async def _administer(lane: Session, client: lanyinglog.Client, school: School, users: Sequence[RoomUser]) -> None:
    """Publishes in the lane's room, and changes its members. The checker reads the changes from the log."""
    rng, room = lane.rng, room_number(lane.lane)

    async def write(changes: list[Change]) -> None:
        message_at = rng.choice((None, 0, len(changes))) if changes else 0
        school.acked_seq = max(await _write(lane, client, changes, message_at), school.acked_seq)

    while not lane.stopping:
        if room == LOBBY or rng.random() >= CHANGES:
            await write([])
        else:
            name = rng.choice(USERS)
            for role in rng.choice(ROLES):
                await write(removal(ROOMS[room], name) if role is None else addition(ROOMS[room], name, role))
            for user in users:
                if user.name == name:
                    user.use_soon(room)
        await lane.sleep(rng.uniform(*PAUSE_S))


async def _write(lane: Session, client: lanyinglog.Client, changes: list[Change], message_at: int | None) -> int:
    """Stores ``changes``, and a message at this position among them. Returns the last seq, or 0 after an error."""
    if message_at is None:
        with suppress(LanyingError):
            return (await client.publish_batch(changes))[-1].seq
        return 0
    (first, message), began = lane.next_messages(1), lane.now()
    try:
        acks = await client.publish_batch([*changes[:message_at], *message, *changes[message_at:]])
    except LanyingError as error:
        lane.publish_failed(began, first, 1, error)
        return 0
    lane.published(began, first, 1, acks[message_at].seq, acks[message_at].timestamp)
    return acks[-1].seq


async def _finish(lobby: Session, users: Sequence[RoomUser]) -> None:
    """Publishes in the lobby until every connection has a message from after healing, and so has passed all before."""
    first = lobby.next_id
    async with lanyinglog.connect(lobby.server_list(), timeout=OPERATION_S_MAX) as client, trio.open_nursery() as tasks:
        for user in users:
            tasks.start_soon(user.run)
        while (slowest := min(user.newest_ids.get(lobby.lane, 0) for user in users)) < first:
            lobby.counters.marks["lobby"] = slowest
            with trio.CancelScope(shield=True):  # or the history might lack a message of the log
                await _write(lobby, client, [], 0)
            await trio.sleep(RETRY_S)
        tasks.cancel_scope.cancel()
