"""Planted defects in the HTTP API. Only seeds with HTTP can catch them."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from lanyinglog.errors import NotSent, OutcomeUnknown
from lanyinglog.gateway.routing.request import Request
from lanyinglog.gateway.storing.own_writes import OwnWrites
from lanyinglog.gateway.writes import publish
from lanyinglog.machine.failures import Failure
from simulator.defects import Change, defect


@defect("a node answers a POST before its own readers can have the message", caught_by=["read your writes"])
def answers_before_it_shows() -> Sequence[Change]:
    async def wrote(self: OwnWrites, log: str, last_seq: int) -> None: ...

    return [(OwnWrites, "wrote", wrote)]


@defect("a repeated POST counts as another one", caught_by=["P4 once"])
def forgets_the_idempotency_key() -> Sequence[Change]:
    return [(Request, "idempotency_key", None)]


@defect("a node says that nothing is stored, although the leader may have the message", caught_by=["P7 true outcomes"])
def denies_what_it_sent() -> Sequence[Change]:
    original = publish.store_items

    async def denies(*arguments: Any) -> Any:
        try:
            return await original(*arguments)
        except OutcomeUnknown as error:
            raise NotSent(error.message) from error

    return [(publish, "store_items", denies)]


@defect(
    "a message fetched over HTTP is delivered to others at once", caught_by=["no redelivery once settled", "one holder"]
)
def fetched_is_free() -> Sequence[Change]:
    original = Failure.fetched

    def fetched(cls: type[Failure], deliveries: int, mark: int, wall_ns: int, timeout_s: int) -> Failure:
        return original(deliveries, mark, wall_ns, 0)

    return [(Failure, "fetched", classmethod(fetched))]
