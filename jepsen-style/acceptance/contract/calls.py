"""The scenarios in which a call does what it says, or raises. They need no fault of the network.

A call that must raise is also made without its mistake. Otherwise a driver that fails for any reason would pass.
"""

from __future__ import annotations

import re

from acceptance.assertions import require
from acceptance.contract.backend import ADMIN_KEY
from acceptance.contract.cell import Cell
from acceptance.contract.driver import FAILING

ROW = "count"
"""The key of the row that a driver reads and writes."""
MESSAGES, COUNT_LIMIT = 250, 100
SUBSCRIPTIONS = 10
"""A client that lets its publish race with its subscription can win a few times."""


async def _require_stored(cell: Cell, topic: str, expected: list[str]) -> None:
    stored = await cell.backend.stored(topic)
    require(stored == expected, f"{topic} has {stored} instead of {expected}")


async def _require_row(cell: Cell, expected: str | None) -> None:
    row = await cell.backend.client.table(cell.name).get(ROW, linearizable=True)
    text = row and row.text
    require(text == expected, f"the row is {text!r} instead of {expected!r}")


async def _connect_as_admin(cell: Cell) -> None:
    cell.set_token(cell.backend.token(cell.user, key=ADMIN_KEY))
    await cell.connect()


async def reused_key(cell: Cell) -> None:
    await cell.connect()
    once = {"key": cell.name, "topic": cell.name}
    first = await cell.do("publish_once", **once, text="tea")
    require(not first["duplicate"], "the first publish is called a duplicate")
    await cell.do("close")
    await cell.connect()  # the log must remember the key, and not the client
    error = await cell.error_of("publish_once", **once, text="coffee")
    require(error.get("code") == "key_reused", f"other content under the key has failed with {error}")
    require(error.get("definite") is True, f"the error is not definite: {error}")
    require(bool(re.search(rf"\b{first['seq']}\b", error["message"])), f"{error} does not name seq {first['seq']}")
    repeated = await cell.do("publish_once", **once, text="tea")
    require(repeated == {"seq": first["seq"], "duplicate": True}, f"{first} was repeated as {repeated}")
    await _require_stored(cell, cell.name, ["tea"])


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
    await push.set_strict_categories(False)  # or the opt-in would turn them on for all cells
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


async def unknown_option(cell: Cell) -> None:
    await cell.connect()
    await cell.error_of("publish", topic=cell.name, text="coffee", options={"kye": "7"})
    await cell.do("publish", topic=cell.name, text="tea", options={"key": "7"})
    await _require_stored(cell, cell.name, ["tea"])


async def exact_count(cell: Cell) -> None:
    await cell.backend.client.publish_many(cell.name, ["tea"] * MESSAGES)
    await cell.connect()
    count = await cell.do("count", topic=cell.name)
    require(count == MESSAGES, f"it has counted {count} of {MESSAGES} messages")
    count = await cell.do("count", topic=cell.name, limit=COUNT_LIMIT)
    require(count == COUNT_LIMIT, f"it has counted {count} with a limit of {COUNT_LIMIT}")


async def failed_transaction(cell: Cell) -> None:
    """The code after a handler's transaction runs only if that has succeeded."""
    await cell.connect()
    for prefix in ("", FAILING):
        await cell.add(prefix)
        await cell.do("run_job", name=cell.name)
    require(cell.received == cell.added, f"the handler got {cell.received} instead of {cell.added}")
    await _require_stored(cell, f"{cell.name}.done", cell.added[:1])
    await _require_stored(cell, f"{cell.name}.after", cell.added[:1])


async def failed_block(cell: Cell) -> None:
    """A publisher's block flushes after an exception, and lets that out."""
    await cell.connect()
    error = await cell.error_of("fail_in_block", topic=cell.name, text="tea", message="the till is broken")
    require("the till is broken" in error["message"], f"the block has replaced the program's exception by {error}")
    await _require_stored(cell, cell.name, ["tea"])


async def own_message(cell: Cell) -> None:
    """A subscription at ``new`` begins with what its client publishes next, and with nothing older."""
    await cell.connect()
    for number in range(SUBSCRIPTIONS):
        text = f"tea{number}"
        received = await cell.do("subscribe_and_publish", topic=cell.name, text=text)
        require(received == text, f"the subscription has begun with {received!r} instead of {text!r}")
