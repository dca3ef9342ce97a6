"""Defects in the creation and removal of logs. Their names begin with ``logs_`` (`Defect.run`)."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from lanyinglog.format.routes import Routes
from lanyinglog.log.routes.admin import RoutesAdmin
from lanyinglog.machine.logs import LogTable
from lanyinglog.node.logs import supervisor as log_supervisor
from simulator.defects import Change, defect


@defect("main stores a topic that is routed to another log", caught_by=["a topic has one log"])
def logs_main_takes_any_topic() -> Sequence[Change]:
    return [(Routes, "refusal", lambda self, log, topics: None)]


@defect(
    "a message between the search of main and the creation of a log goes unnoticed", caught_by=["a topic has one log"]
)
def logs_race_goes_unnoticed() -> Sequence[Change]:
    return [(LogTable, "_note_stored", lambda self, topics, timestamp, is_due: None)]


@defect("main is searched only before a creation is announced", caught_by=["a topic has one log"])
def logs_search_comes_too_early() -> Sequence[Change]:
    check = RoutesAdmin._check_unused

    async def once(self: RoutesAdmin, filters: Sequence[str], *, purges: bool = False) -> None:
        if not any(one.filters == tuple(filters) for one in self._driver.core.applier.machine.logs._announced.values()):
            await check(self, filters, purges=purges)

    return [(RoutesAdmin, "_check_unused", once)]


@defect("a log is created although a delayed message for it waits in main", caught_by=["a topic has one log"])
def logs_delayed_are_overlooked() -> Sequence[Change]:
    async def empty(self: RoutesAdmin, key: bytes) -> bytes:
        return b""

    return [(RoutesAdmin, "_delayed_batch", empty)]


@defect("a late retry of a removal removes a newer log of the same name", caught_by=["only the named log is removed"])
def logs_removed_by_name() -> Sequence[Change]:
    remove = RoutesAdmin.log_remove

    async def by_name(self: RoutesAdmin, name: str, id: str | None = None) -> dict[str, Any]:
        return await remove(self, name)

    return [(RoutesAdmin, "log_remove", by_name)]


@defect("a node deletes each directory that its routes do not name", caught_by=["directories are kept"])
def logs_unknown_are_deleted() -> Sequence[Change]:
    steps = log_supervisor.next_steps

    def deleting(node: str, routes: Routes, removed: Any, **others: Any) -> Any:
        unknown = set(others["directories"].values()) - {route.id for route in routes}
        return steps(node, routes, unknown, **others)

    return [(log_supervisor, "next_steps", deleting)]


@defect("a log starts on any directory of its name", caught_by=["a process has its own directory"])
def logs_directory_by_name() -> Sequence[Change]:
    steps = log_supervisor.next_steps

    def by_name(node: str, routes: Routes, removed: Any, **others: Any) -> Any:
        ids = {route.name: route.id for route in routes if node in route.nodes}
        others["directories"] = {name: ids.get(name, id) for name, id in others["directories"].items()}
        return steps(node, routes, removed, **others)

    return [(log_supervisor, "next_steps", by_name)]
