"""A feature in the manner of `features`: a counter that `transact` changes, rows that expire, and a roster."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from decimal import Decimal

from acceptance.assertions import require
from acceptance.production.deployment import Deployment, wait_until
from lanyinglog import Row, sync


def holds(deployment: Deployment) -> Iterator[Callable[[], None]]:
    """Each hold gets the next number and expires. A member leaves a room with a token that may only read."""
    client, numbers = deployment.client, list[int]()
    deployment.run("table set holds --max-age 1s --yes")
    deployment.add_key("club", "--subscribe club.{room}")
    client.rooms.replace("chess", ["ida", "max"])
    deployment.send(deployment.token("club", "ida"), "POST", "/v1/rooms/chess/leave")
    require(list(client.rooms.members("chess")) == ["max"], "a member could not leave")

    def hold(last: Row | None, batch: sync.BatchBuilder) -> int:
        number = int(last.value) + 1 if last else 0
        batch.put("counters", "holds", str(number))
        batch.put("holds", str(number), {"price": Decimal("19.90")})
        return number

    yield lambda: numbers.append(client.transact("counters", "holds", hold))
    require(numbers == list(range(len(numbers))), f"holds got the numbers {numbers}")
    wait_until(lambda: [f"the hold {row.key} has not expired" for row in client.table("holds").scan()])
