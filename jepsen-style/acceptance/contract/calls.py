"""The scenarios in which a call does what it says, or raises. They need no fault of the network.

A call that must raise is also made without its mistake. Otherwise a driver that fails for any reason would pass.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Awaitable, Callable
from datetime import UTC, datetime, timedelta
from functools import partial

from acceptance.assertions import require
from acceptance.contract.backend import ADMIN_KEY, BACKEND_KEY
from acceptance.contract.cell import Cell
from acceptance.contract.driver import FAILING, Line
from lanyinglog.format.notifications import NOTIFY_TOPIC

ROW = "count"
"""The key of the row that a driver reads and writes."""
MESSAGES, COUNT_LIMIT = 250, 100
SUBSCRIPTIONS = 10
"""A client that lets its publish race with its subscription can win a few times."""


async def _require_row(cell: Cell, expected: str | None) -> None:
    row = await cell.backend.client.table(cell.name).get(ROW, linearizable=True)
    text = row and row.text
    require(text == expected, f"the row is {text!r} instead of {expected!r}")


async def _connect_as_admin(cell: Cell) -> None:
    cell.set_token(cell.backend.token(cell.user, key=ADMIN_KEY))
    await cell.connect()


def _require_key_reused(error: Line) -> None:
    require(error.get("code") == "key_reused", f"a used key has failed with {error}")
    require(error.get("definite") is True, f"the error is not definite: {error}")


async def _reuse_key(cell: Cell, op: str, **target: str) -> None:
    """Has ``op`` store "tea" under a key. It must then refuse other content, and recognise a retry."""
    once = {"key": cell.name, **target}
    first = await cell.do(op, **once, text="tea")
    require(not first["duplicate"], "the first publish is called a duplicate")
    await cell.do("close")
    await cell.connect()  # the log must remember the key, and not the client
    error = await cell.error_of(op, **once, text="coffee")
    _require_key_reused(error)
    require(bool(re.search(rf"\b{first['seq']}\b", error["message"])), f"{error} does not name seq {first['seq']}")
    repeated = await cell.do(op, **once, text="tea")
    require(repeated == {"seq": first["seq"], "duplicate": True}, f"{first} was repeated as {repeated}")


async def reused_key(cell: Cell) -> None:
    await cell.connect()
    await _reuse_key(cell, "publish_once", topic=cell.name)
    await cell.require_stored(cell.name, ["tea"])


async def _share_keys(cell: Cell, route: str, publish_once: Callable[..., Awaitable[Line]]) -> None:
    """The client and ``publish_once``, which takes another ``route``, must each recognise what the other has stored.

    Headers count as content, and some clients give text a ``content-type``. So that route copies the client's headers.
    """
    topic = f"{cell.name}.{route}"
    for key in (topic, f"{topic} 订单 café 100%"):
        first = await cell.do("publish_once", key=f"{key}-1", topic=topic, text="tea")
        headers = dict((await cell.backend.client.history(topic)).messages[0].headers)
        repeated = await publish_once(f"{key}-1", topic, "tea", headers)
        require(repeated == first | {"duplicate": True}, f"{route} has repeated the client's {first} as {repeated}")

        first = await publish_once(f"{key}-2", topic, "tea", headers)
        _require_key_reused(await cell.error_of("publish_once", key=f"{key}-2", topic=topic, text="coffee"))
        repeated = await cell.do("publish_once", key=f"{key}-2", topic=topic, text="tea")
        require(repeated == first | {"duplicate": True}, f"the client has repeated {first} of {route} as {repeated}")
    await cell.require_stored(topic, ["tea"] * 4)


async def backend_key(cell: Cell) -> None:
    """All backends are one user, with or without a token."""
    token = cell.backend.token(cell.user, key=BACKEND_KEY)
    cell.set_token(token)
    await cell.connect()
    await _share_keys(cell, "tcp", cell.backend.publish_once)
    await _share_keys(cell, "http", partial(cell.backend.post_once, token))


async def end_user_key(cell: Cell) -> None:
    await cell.connect()
    await _share_keys(cell, "http", partial(cell.backend.post_once, cell.backend.token(cell.user)))


async def reused_notify_key(cell: Cell) -> None:
    await _connect_as_admin(cell)
    await _reuse_key(cell, "notify_once", user=cell.user)
    async with cell.backend.client.subscribe(NOTIFY_TOPIC, until="last") as messages:
        titles = [message.json()["title"] async for message in messages if message.key == cell.user.encode()]
    require(titles == ["tea"], f"the user has the notifications {titles}")


async def reused_timer_key(cell: Cell) -> None:
    await cell.connect()
    client, timer = cell.backend.client, {"key": cell.name, "topic": cell.name}
    id = await cell.do("schedule_once", **timer, text="tea")
    _require_key_reused(await cell.error_of("schedule_once", **timer, text="coffee"))
    repeated = await cell.do("schedule_once", **timer, text="tea")
    pending = [delayed.id for delayed in await client.delayed(cell.name)]
    require(pending == [id] == [repeated], f"{id} was repeated as {repeated}, and {pending} are pending")
    await client.cancel_delayed(id)
    _require_key_reused(await cell.error_of("schedule_once", **timer, text="tea"))


async def kept_headers(cell: Cell) -> None:
    table = cell.backend.client.table(cell.name)
    await table.put(ROW, "1", headers={"owner": "anna"})
    await cell.connect()
    await cell.do("update", table=cell.name)
    await _require_row(cell, "2")
    row = await table.get(ROW, linearizable=True)
    require(row.headers.get("owner") == "anna", f"the update has left the headers {row.headers}")


async def kept_role(cell: Cell) -> None:
    rooms = cell.backend.client.rooms
    await rooms.add(cell.name, "anna", role="teacher")
    await _connect_as_admin(cell)
    await cell.do("add_members", room=cell.name, users=["anna", "ben"])
    roles = await rooms.members(cell.name)
    require(roles == {"anna": "teacher", "ben": ""}, f"the members are {roles}")


async def kept_rules(cell: Cell) -> None:
    push = cell.backend.client.push
    await push.set_strict_categories(False)
    before = await push.set_category(cell.user, cap="1/day", quiet="22:00-08:00", zone="Asia/Tokyo", opt_in=True)
    await _connect_as_admin(cell)
    await cell.do("set_cap", category=cell.user, cap="2/day")
    (after,) = (category.to_json() for category in await push.categories() if category.name == cell.user)
    require(after == before.to_json() | {"cap": "2/day"}, f"a new cap has turned {before.to_json()} into {after}")


async def missing_result(cell: Cell) -> None:
    await cell.connect()
    await cell.do("update_to", table=cell.name, text="tea")
    await cell.error_of("update_to", table=cell.name, text=None)
    await _require_row(cell, "tea")


async def missing_seq(cell: Cell) -> None:
    """The program takes its condition from a row that does not exist."""
    await cell.connect()
    await cell.error_of("put_if_unchanged", table=cell.name, text="tea")
    await _require_row(cell, None)
    await cell.backend.client.table(cell.name).put(ROW, "coffee")
    await cell.do("put_if_unchanged", table=cell.name, text="tea")
    await _require_row(cell, "tea")


def _tomorrow() -> tuple[datetime, str]:
    """A time in whole seconds, and how it is written without its zone."""
    at = datetime.now(UTC).replace(microsecond=0) + timedelta(days=1)
    return at, at.replace(tzinfo=None).isoformat()


async def zoneless_timer(cell: Cell) -> None:
    at, without_zone = _tomorrow()
    await cell.connect()
    await cell.error_of("publish_at", topic=cell.name, text="coffee", at=without_zone)
    await cell.do("publish_at", topic=cell.name, text="tea", at=at.isoformat())
    due = [delayed.due / 1e9 for delayed in await cell.backend.client.delayed(cell.name)]
    require(due == [at.timestamp()], f"messages are due at {due} instead of {at.timestamp()}")


async def zoneless_broadcast(cell: Cell) -> None:
    at, without_zone = _tomorrow()
    await cell.backend.client.audiences.add(cell.user, ["anna"])
    await _connect_as_admin(cell)
    await cell.error_of("broadcast_at", audience=cell.user, text="coffee", at=without_zone)
    await cell.do("broadcast_at", audience=cell.user, text="tea", at=at.isoformat())

    async def is_scheduled() -> bool:
        broadcasts = await cell.backend.client.broadcasts.list()
        return [broadcast.at for broadcast in broadcasts if broadcast.audience == cell.user] == [at.timestamp()]

    await cell.eventually(is_scheduled, f"the audience does not have one broadcast at {at}")


async def zoneless_quiet(cell: Cell) -> None:
    async def zones() -> list[str]:
        return [known.zone for known in await cell.backend.client.push.categories() if known.name == cell.user]

    await _connect_as_admin(cell)
    await cell.error_of("set_quiet", category=cell.user, quiet="22:00-08:00")
    require(await zones() == [], "the refused call has set the category")
    await cell.do("set_quiet", category=cell.user, quiet="22:00-08:00", zone="Asia/Tokyo")
    require(await zones() == ["Asia/Tokyo"], "the category does not have its zone")


async def _replace_audience_wrongly(cell: Cell, users: object) -> None:
    await _connect_as_admin(cell)
    await cell.do("replace_audience", audience=cell.user, users=["anna"])
    await cell.error_of("replace_audience", audience=cell.user, users=users)
    page = await cell.backend.client.audiences.members(cell.user)
    require(list(page.users) == ["anna"], f"the audience has {page.users}")


async def empty_audience(cell: Cell) -> None:
    await _replace_audience_wrongly(cell, [])


async def text_for_list(cell: Cell) -> None:
    await _replace_audience_wrongly(cell, "ben")


async def nested_value(cell: Cell) -> None:
    await cell.connect()
    await cell.error_of("publish_price", topic=cell.name, price="NaN")
    await cell.do("publish_price", topic=cell.name, price="2.5")
    orders = [message.json() for message in (await cell.backend.client.history(cell.name)).messages]
    require(orders == [{"lines": [{"price": 2.5}]}], f"{cell.name} has {orders}")


async def unknown_option(cell: Cell) -> None:
    await cell.connect()
    await cell.error_of("publish", topic=cell.name, text="coffee", options={"kye": "7"})
    await cell.do("publish", topic=cell.name, text="tea", options={"key": "7"})
    await cell.require_stored(cell.name, ["tea"])


async def exact_count(cell: Cell) -> None:
    await cell.backend.client.publish_many(cell.name, ["tea"] * MESSAGES)
    await cell.connect()
    count = await cell.do("count", topic=cell.name)
    require(count == MESSAGES, f"it has counted {count} of {MESSAGES} messages")
    count = await cell.do("count", topic=cell.name, limit=COUNT_LIMIT)
    require(count == COUNT_LIMIT, f"it has counted {count} with a limit of {COUNT_LIMIT}")


async def wrong_deletion(cell: Cell) -> None:
    """A deletion with the seq of another topic fails, and the calls around it do not."""
    kept, deleted = await cell.backend.client.publish_many(cell.name, ["tea", "coffee"])
    await cell.connect()
    _, error, _ = await asyncio.gather(
        cell.do("delete_message", topic=cell.name, seq=deleted.seq),
        cell.error_of("delete_message", topic=f"{cell.name}.other", seq=kept.seq),
        cell.do("publish", topic=cell.name, text="milk"),
    )
    require(error.get("code") == "bad_batch" and error.get("definite") is True, f"it has failed with {error}")
    await cell.do("delete_message", topic=cell.name, seq=deleted.seq)  # it is gone, which is no error
    await cell.require_stored(cell.name, ["tea", "milk"])


async def failed_transaction(cell: Cell) -> None:
    """The code after a handler's transaction runs only if that has succeeded."""
    await cell.connect()
    for prefix in ("", FAILING):
        await cell.add(prefix)
        await cell.do("run_job", name=cell.name)
    require(cell.received == cell.added, f"the handler got {cell.received} instead of {cell.added}")
    await cell.require_stored(f"{cell.name}.done", cell.added[:1])
    await cell.require_stored(f"{cell.name}.after", cell.added[:1])


async def failed_block(cell: Cell) -> None:
    """A publisher's block flushes after an exception, and lets that out."""
    await cell.connect()
    error = await cell.error_of("fail_in_block", topic=cell.name, text="tea", message="the till is broken")
    require("the till is broken" in error["message"], f"the block has replaced the program's exception by {error}")
    await cell.require_stored(cell.name, ["tea"])


async def own_message(cell: Cell) -> None:
    """A subscription at ``new`` begins with what its client publishes next, and with nothing older."""
    await cell.connect()
    for number in range(SUBSCRIPTIONS):
        text = f"tea{number}"
        received = await cell.do("subscribe_and_publish", topic=cell.name, text=text)
        require(received == text, f"the subscription has begun with {received!r} instead of {text!r}")
