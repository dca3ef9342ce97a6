"""The table of verbs: what it lets through, and that a log does each of its rows as it says."""

from __future__ import annotations

import inspect
from typing import Any
from unittest.mock import Mock

import pytest
from simulator.memory_store import MemoryDisk, MemoryStore

from lanyinglog.access.authenticator import Authenticator
from lanyinglog.errors import BadRequest, ProtocolError, UnsupportedVersion
from lanyinglog.limits import Limits
from lanyinglog.log.service import LogService
from lanyinglog.log.status import NodeEnvironment
from lanyinglog.session import authorize
from lanyinglog.session.context import StoredContext
from lanyinglog.wire.base import FEATURES
from lanyinglog.wire.connection import Connection, ConnectionRole
from lanyinglog.wire.operations import OPERATIONS, InLog, Operation, Right, operation
from lanyinglog.wire.replies import ConnectionLimits, Welcome
from lanyinglog.wire.requests import Hello, OperationRequest

ROW = {"topic": "t", "messages": 1, "bytes": 1, "last_seq": 1, "last_timestamp": 1}


@pytest.mark.parametrize("row", OPERATIONS.values(), ids=OPERATIONS)
def test_each_verb_is_done_with_the_arguments_of_its_row(row: Operation) -> None:
    service = LogService(
        "main", driver=Mock(), store=MemoryStore(MemoryDisk()), environment=NodeEnvironment("n1:1", "n1:2")
    )
    handlers = StoredContext(service, Authenticator(service, "shop"), "n1", "shop", Limits()).operations
    assert handlers.keys() == OPERATIONS.keys()
    parameters = inspect.signature(handlers[row.verb]).parameters.values()
    if any(one.kind is one.VAR_KEYWORD for one in parameters):
        return  # it takes whatever the row allows
    names = {one.name: one.default is not one.empty for one in parameters}
    if row.with_rights:
        del names["rights"], names["reader"]
    assert names == {name: value.or_null for name, value in row.takes.items()}


@pytest.mark.parametrize(
    ("logs", "argument"), [(InLog.OF_GROUP, "group"), (InLog.OF_FILTER, "filter"), (InLog.OF_ID, "id")]
)
def test_a_verb_requires_the_argument_that_chooses_its_log(logs: InLog, argument: str) -> None:
    chosen = [row for row in OPERATIONS.values() if row.logs is logs]
    assert chosen and not any(row.takes[argument].or_null for row in chosen)


def test_each_verb_about_a_group_goes_to_the_log_of_that_group() -> None:
    assert {row.logs for row in OPERATIONS.values() if "group" in row.takes} == {InLog.OF_GROUP}


def test_each_verb_that_any_client_may_ask_has_its_result_filtered() -> None:
    assert authorize._VIEWS.keys() == {verb for verb, row in OPERATIONS.items() if row.right is Right.SUBSCRIBE}


GOOD: dict[str, tuple[str, dict[str, Any]]] = {
    "nothing where nothing is needed": ("log_info", {}),
    "null for no limit": ("log_set", {"age_s": None}),
    "the least": ("log_set", {"bytes": 1 << 20}),
    "the longest name": ("member_remove", {"node": "é" * 127}),
}
BAD: dict[str, tuple[str, dict[str, Any], str]] = {
    "another argument": ("log_set", {"age": 5}, "log_set takes age_s, bytes, messages, but not 'age'"),
    "an argument where there is none": ("log_compact", {"x": 1}, "takes no arguments, but not 'x'"),
    "a missing one": ("member_add", {"node": "n4"}, "peer must be a text of at most 255 bytes, not None"),
    "too little": ("log_set", {"bytes": 5}, "bytes must be 1048576 to "),
    "a flag for a number": ("log_set", {"messages": True}, "messages must be 1 to "),
    "a name that is too long": ("member_remove", {"node": "é" * 128}, "at most 255 bytes"),
}


@pytest.mark.parametrize(("verb", "arguments"), GOOD.values(), ids=GOOD)
def test_arguments_within_their_bounds_are_taken(verb: str, arguments: dict[str, Any]) -> None:
    operation(verb).check(arguments)


@pytest.mark.parametrize(("verb", "arguments", "wording"), BAD.values(), ids=BAD)
def test_an_argument_out_of_bounds_is_refused_with_what_it_may_be(
    verb: str, arguments: dict[str, Any], wording: str
) -> None:
    with pytest.raises(BadRequest) as caught:
        operation(verb).check(arguments)
    assert wording in caught.value.message


def test_a_verb_that_there_is_not_is_refused_with_those_that_there_are() -> None:
    with pytest.raises(BadRequest, match="has no operation 'sing', only topics, tables, log_info"):
        operation("sing")


@pytest.mark.parametrize(
    "answer",
    [
        {}, {"rows": [], "more": None}, {"rows": {}, "more": True}, {"rows": [[]], "more": True},
        {"rows": [ROW, {}], "more": False}, {"rows": [ROW | {"bytes": True}], "more": False},
        {"rows": [ROW | {"bytes": -1}], "more": False}, {"rows": [ROW | {"topic": 1}], "more": False},
    ],
    ids=repr,
)  # fmt: skip
def test_an_answer_that_lacks_something_is_not_believed(answer: dict[str, Any]) -> None:
    with pytest.raises(ProtocolError):
        operation("topics").check_answer(answer)


def test_an_answer_may_have_more_than_this_version_knows() -> None:
    operation("topics").check_answer({"rows": [ROW | {"new": 1}], "more": False, "new": 2})


def test_nothing_is_said_that_the_other_side_has_not_named() -> None:
    for features in (("linearizable",), ("linearizable", "ask", "a later one")):
        client, node = Connection(ConnectionRole.CLIENT), Connection(ConnectionRole.NODE)
        list(node.receive(client.send(Hello(), 0)))
        list(client.receive(node.send(Welcome(1, "n1", "c", None, ConnectionLimits(), features), 0)))
        assert node.features == FEATURES
        if "ask" in features:
            client.send(OperationRequest("log_info"), 1)
        else:
            with pytest.raises(UnsupportedVersion, match="without the frame 'ask'"):
                client.send(OperationRequest("log_info"), 1)
