"""Under an idempotency key, equal values are the same content, whatever the order within a set or a dict."""

import inspect
import pickle
from dataclasses import dataclass
from typing import Any

import msgspec
import pydantic
import pytest
from support.mqtt_machine import MqttMachine

import lanyinglog
import lanyinglog.sync
from lanyinglog.client.producer.standalone import batch_once
from lanyinglog.client.threads import wrappers
from lanyinglog.client.threads.callers_code import read_any, reader_for
from lanyinglog.errors import KeyReused
from lanyinglog.format.batch import encode_batch
from lanyinglog.format.content import JSON, encode_payload, serialized
from lanyinglog.format.levels import ALIASES_SINCE
from lanyinglog.format.tables import Change
from lanyinglog.machine.commands import batch_command
from lanyinglog.push.broadcasts.broadcast import Broadcast

ONE_ORDER, OTHER_ORDER = (0, 8), (8, 0)
"""They collide in a small set, which then has them in the order of their insertion."""


@dataclass
class Plain:
    tags: Any


class Renamed(msgspec.Struct, rename="upper"):
    tags: Any


class AsArray(msgspec.Struct, array_like=True, tag=True):
    tags: Any


class Aliased(pydantic.BaseModel):
    tags: Any = pydantic.Field(serialization_alias="Tags")


class Frozen(pydantic.BaseModel, frozen=True):
    tags: Any


def in_broadcast(tags):
    return Broadcast.of("shoppers", "Hi", data=read_any({"order": Plain(tags)})).message()


MESSAGES = {
    "dataclass": lambda tags: ("a", Plain(tags)),
    "struct": lambda tags: ("a", Renamed(tags)),
    "struct as array": lambda tags: ("a", AsArray(tags)),
    "pydantic": lambda tags: ("a", Aliased(tags=tags)),
    "root model": lambda tags: ("a", pydantic.RootModel[Any](tags)),
    "nested": lambda tags: ("a", {1: [Plain(({"x": Aliased(tags=Plain(tags))},))]}),
    "blocking client": lambda tags: ("a", serialized(Plain(tags))),
    "put": lambda tags: Change.put("t", "k", Plain(tags)),
    "notification": lambda tags: lanyinglog.notification("anna", "Hi", data={"order": Plain(tags)}),
    "broadcast": in_broadcast,
}


def send(log, message, *, has_alias=True):
    batch = batch_once("order-7", [message], identified_by=None)
    alias = batch.alias if has_alias else None
    return log.apply(*batch_command(encode_batch(batch.producer, 1, batch.runs), batch.idempotency_key, alias))


@pytest.fixture
def log():
    return MqttMachine(ALIASES_SINCE)


@pytest.mark.parametrize("way", MESSAGES)
@pytest.mark.parametrize("orders", [(ONE_ORDER, OTHER_ORDER), (OTHER_ORDER, ONE_ORDER)])
def test_the_order_of_a_set_does_not_count(log, way, orders):
    first, second = map(set, orders)
    assert list(first) != list(second)
    assert not send(log, MESSAGES[way](first)).duplicate
    assert send(log, MESSAGES[way](second)).duplicate
    assert isinstance(send(log, MESSAGES[way]({0, 9})), KeyReused)


@pytest.mark.parametrize("way", MESSAGES)
def test_the_order_of_a_list_counts(log, way):
    send(log, MESSAGES[way](list(ONE_ORDER)))
    assert isinstance(send(log, MESSAGES[way](list(OTHER_ORDER))), KeyReused)


def test_a_set_may_have_models_and_items_that_cannot_be_compared(log):
    for order, is_duplicate in [(OTHER_ORDER, False), (ONE_ORDER, True)]:
        assert send(log, ("a", Plain({None, "x", Frozen(tags=frozenset(order))}))).duplicate == is_duplicate


def test_the_order_of_a_dict_does_not_count(log):
    send(log, ("a", {"b": 1, "a": {"d": 2, "c": 3}}))
    assert send(log, ("a", {"a": {"d": 2, "c": 3}, "b": 1})).duplicate


@pytest.mark.parametrize("aliases", [(False, True), (True, False)], ids=["stored by it", "repeated by it"])
def test_a_client_that_does_not_sort_is_recognised(log, aliases):
    message = ("a", Plain(set(OTHER_ORDER)))
    assert [send(log, message, has_alias=has_alias).duplicate for has_alias in aliases] == [False, True]


def test_the_payload_and_the_producer_are_those_of_the_unsorted_bytes():
    value = {"b": Plain(set(OTHER_ORDER)), "a": 1}
    as_bytes = ("a", encode_payload(value, None)[0], None, {"content-type": JSON})
    of_value, of_bytes = (batch_once("k", [message], identified_by=None) for message in (("a", value), as_bytes))
    assert (of_value.producer, of_value.runs) == (of_bytes.producer, of_bytes.runs)
    assert of_bytes.alias is None


def test_the_blocking_client_passes_a_put_on_as_it_is():
    change = Change.put("t", "k", {"price": 3})
    assert reader_for("messages")([change])[0] is change


def test_a_put_can_be_pickled_although_its_value_cannot():
    @dataclass
    class Local:
        price: int

    change = Change.put("t", "k", Local(3))
    assert pickle.loads(pickle.dumps(change)) == change


def test_each_payload_and_iterable_of_a_blocking_call_is_read_in_the_callers_thread():
    classes = [lanyinglog.sync.Client, wrappers.BlockingWrapper]
    for kind in classes:  # the list grows by the subclasses of each
        classes += kind.__subclasses__()
    methods = [one for kind in classes for _, one in inspect.getmembers(kind, inspect.isfunction)]
    forwarded = [one for one in methods if one.__code__.co_filename == wrappers.__file__]
    parameters = {item for one in forwarded for item in one.__annotations__.items() if item[0] != "return"}
    special = {(name, kind) for name, kind in parameters if kind == "Payload" or "Iterable[" in str(kind)}
    assert len(special) > 8
    assert {(name, kind) for name, kind in parameters if reader_for(name) is not read_any} == special
