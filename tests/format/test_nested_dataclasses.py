"""A pydantic dataclass inside another type. Released programs rely on how msgspec reads it."""

import threading
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from decimal import Decimal
from typing import Annotated, Any, Generic, Literal, NamedTuple, TypedDict, TypeVar

import msgspec
import pydantic
import pytest
from pydantic import AfterValidator, Field, PlainSerializer

from lanyinglog.format.content import as_json, encode_payload

T = TypeVar("T")
Cents = Annotated[int, AfterValidator(lambda euros: 100 * euros)]


class Stock(msgspec.Struct):
    cups: int


class Page(TypedDict, Generic[T]):
    item: T


class Numbered(NamedTuple, Generic[T]):
    number: int
    item: T


def sort_in_place(items):
    items.sort()
    return items


def read(payload, kind):
    return as_json(payload, 1, kind)


def bill_with(detail_type):
    @pydantic.dataclasses.dataclass(config=pydantic.ConfigDict(arbitrary_types_allowed=True))
    class Bill:
        cents: Cents
        detail: detail_type
        table: Annotated[int, Field(alias="tableId")] = 0

    return Bill


CONTAINERS = {
    "list": (lambda item: list[item], b" [ %s ] "),
    "optional": (lambda item: item | None, b" %s "),
    "optional items": (lambda item: Sequence[item | None], b"[null , %s]"),
    "union": (lambda item: item | list[item] | int, b"[%s]"),
    "union of containers": (lambda item: list[item] | Mapping[int, item], b'{"1": %s}'),
    "tuple": (lambda item: tuple[msgspec.Raw, item, Any], b"[[1,  2], %s, 1.50]"),
    "constrained": (lambda item: Annotated[list[item], msgspec.Meta(min_length=1, title="bills")], b"[%s]"),
    "generic typed dict": (lambda item: Page[item], b'{"item": %s}'),
    "generic named tuple": (lambda item: Numbered[item], b"[1, %s]"),
}
DETAILS = {
    "serializer that changes its argument": (Annotated[list[int], PlainSerializer(sort_in_place)], b"[2,1]"),
    "struct": (Stock, b'{"cups":3}'),
    "long decimal": (Decimal, b"1234567890.123456789012"),
    "raw": (msgspec.Raw, b'{"a":  1.50}'),
    "invalid text under an unknown key": (int, b'1, "unknown": "\xff"'),
    "huge number under an unknown key": (int, b'1, "unknown": ' + b"9" * 5_000),
    "deep nesting under an unknown key": (int, b'1, "unknown": ' + b"[" * 600 + b"1.50" + b"]" * 600),
}


@pytest.mark.parametrize("alias", [b"", b', "tableId": 0', b', "tableId": null'])
@pytest.mark.parametrize("detail", DETAILS)
@pytest.mark.parametrize("container", CONTAINERS)
def test_what_msgspec_reads_correctly_is_read_the_same(container, detail, alias):
    type_around, text_around = CONTAINERS[container]
    detail_type, stored = DETAILS[detail]
    kind = type_around(bill_with(detail_type))
    payload = text_around % (b'{"cents": 500, "detail": %s%s}' % (stored, alias))
    assert read(payload, kind) == msgspec.json.decode(payload, type=kind)


@pytest.mark.parametrize("detail", ["serializer that changes its argument", "struct", "long decimal"])
@pytest.mark.parametrize("container", CONTAINERS)
def test_a_used_alias_changes_no_other_field(container, detail):
    type_around, text_around = CONTAINERS[container]
    detail_type, stored = DETAILS[detail]
    kind = type_around(bill_with(detail_type))
    payload = text_around % (b'{"cents": 500, "detail": %s, "tableId": 7}' % stored)
    assert read(payload, kind) == msgspec.json.decode(payload.replace(b"tableId", b"table"), type=kind)


def test_a_published_value_under_an_alias_is_not_converted_again():
    @pydantic.dataclasses.dataclass
    class Bill:
        tip: Cents = Field(0, alias="tipAmount")

    payload, _ = encode_payload([Bill(tipAmount=5)], None)
    assert read(payload, list[Bill])[0].tip == 500


def test_a_value_that_needs_its_validator_stays_unread_with_a_warning(caplog):
    @pydantic.dataclasses.dataclass
    class Bill:
        cents: Cents = Field(0, validation_alias="euros")

    assert read(b'[{"euros":5}]', list[Bill])[0].cents == 0
    assert [warning.split()[0] for warning in caplog.messages] == ["Bill.cents"]


@pytest.mark.parametrize("table", [b"7", b'"7"'])
def test_a_standard_subclass_keeps_its_class_and_its_fields(table):
    @dataclass
    class Tipped(bill_with(int)):
        tip: int = 0

    [bill] = read(b'[{"cents":0,"detail":1,"tableId":%s,"tip":2}]' % table, list[Tipped])
    assert (type(bill), bill.table, bill.tip) == (Tipped, 7, 2)


@pytest.mark.parametrize("key", ["größe/cm", r"gr\u00f6\u00dfe/cm", r"gr\u00F6\u00DFe/cm", r"größe\/cm"])
def test_an_alias_is_found_however_it_is_escaped(key):
    @pydantic.dataclasses.dataclass
    class Cup:
        size: int = Field(0, serialization_alias="größe/cm")

    payload = f'{{"{key}":9}}'.encode()
    assert read(payload, Cup) == read(payload, Cup | None) == Cup(9)


@pytest.mark.parametrize("is_nested", [False, True])
@pytest.mark.parametrize("optional", [str | None, Any, Literal["tea", None]])
def test_null_under_an_alias_gives_the_default_unless_the_field_allows_none(optional, is_nested):
    @pydantic.dataclasses.dataclass
    class Order:
        lines: list[int] = Field(default_factory=list, serialization_alias="Lines")
        dish: optional = Field("tea", serialization_alias="Dish")

    kind = Order | None if is_nested else Order
    assert read(b'{"Lines":null,"Dish":null}', kind) == Order([], None)
    with pytest.raises(ValueError, match="lines"):
        read(b'{"Lines":"many"}', kind)


def test_a_default_that_its_validator_keeps_changes_no_other_field():
    @pydantic.dataclasses.dataclass
    class Bill:
        cents: Cents
        tip: Cents = Field(0, validation_alias="Tip")

    assert read(b'[{"cents":500,"Tip":0}]', list[Bill])[0].cents == 500


def test_a_value_that_cannot_be_copied_is_given_to_no_serializer():
    @pydantic.dataclasses.dataclass
    class Bill:
        lines: Annotated[list[int], AfterValidator(list), PlainSerializer(sort_in_place)]

        def __post_init__(self):
            self.lock = threading.Lock()

    assert read(b'[{"lines":[2,1]}]', list[Bill])[0].lines == [2, 1]


def test_two_fields_with_one_alias_keep_their_defaults():
    @pydantic.dataclasses.dataclass
    class Pair:
        first: int = Field(0, alias="both")
        second: str = Field("tea", alias="both")

    assert read(b'[{"both":"tea"}]', list[Pair]) == [Pair()]


def test_a_field_with_a_constant_default_leaves_its_class_to_msgspec():
    @pydantic.dataclasses.dataclass
    class Cup:
        size: int = Field(0, ge=0)

    with pytest.raises(ValueError, match="Expected `int`, got `str`"):
        read(b'[{"size":"3"}]', list[Cup])


def test_an_alias_that_another_program_uses_for_something_else_is_ignored():
    [bill] = read(b'[{"cents":500,"detail":1,"tableId":{"room":2},"other":1}]', list[bill_with(int)])
    assert (bill.cents, bill.table) == (500, 0)
