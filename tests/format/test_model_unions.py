"""A union in a pydantic model. Its value is renamed for one member before pydantic selects one."""

import itertools
import json
import tracemalloc
from collections import deque
from enum import Enum
from typing import Annotated, Any, Literal
from uuid import UUID, uuid4

import pydantic
import pytest
from hypothesis import given
from hypothesis import strategies as st
from pydantic import AliasChoices, BaseModel, Field
from typing_extensions import TypedDict

from lanyinglog.format.content import as_json, encode_payload


class Cups(BaseModel, extra="forbid"):
    cup_count: int = Field(1, serialization_alias="cupCount")


def read(payload, kind):
    return as_json(payload, 1, kind)


def read_back(value, kind):
    payload, _ = encode_payload(value, None)
    return read(payload, kind)


@pytest.mark.parametrize("discriminator", [None, "tag"])
@pytest.mark.parametrize("unknown", [None, {}])
@pytest.mark.parametrize("extra", ["ignore", "allow", "forbid"])
def test_unknown_keys_do_not_outweigh_the_tag_of_a_union(extra, unknown, discriminator):
    class Created(BaseModel):
        tag: Literal["created"] = "created"
        id: int
        name: str = Field("", serialization_alias="Name")

    class Changed(BaseModel, extra=extra):
        tag: Literal["changed"] = "changed"
        order_id: int = Field(0, serialization_alias="id")
        title: str = Field("", serialization_alias="Name")
        before: Cups = Field(Cups(), serialization_alias="Before")
        after: Cups = Field(Cups(), serialization_alias="After")

    class Envelope(BaseModel):
        event: Created | Changed = Field(discriminator=discriminator)

    event = {"tag": "created", "id": 5, "Name": "tea", "Before": unknown, "After": unknown}
    assert read(json.dumps({"event": event}).encode(), Envelope).event == Created(id=5, name="tea")


@pytest.mark.parametrize("count", [1, 10, 1_000])
@pytest.mark.parametrize(("kind", "default"), [(list[str], []), (Literal["tea"], "tea"), (Cups, Cups())])
def test_no_number_of_nulls_outweighs_the_tag_of_a_union(kind, default, count):
    class NewLine(BaseModel):
        detail: kind = Field(default, serialization_alias="Detail")

    class ChangedLine(BaseModel):
        detail: kind | None = Field(None, serialization_alias="Detail")

    class Created(BaseModel):
        tag: Literal["created"]
        lines: list[NewLine]

    class Changed(BaseModel):
        tag: Literal["changed"]
        lines: list[ChangedLine]

    class Envelope(BaseModel):
        event: Changed | Created

    payload = json.dumps({"event": {"tag": "created", "lines": [{"Detail": None}] * count}}).encode()
    assert read(payload, Envelope).event == Created(tag="created", lines=[NewLine()] * count)


@pytest.mark.parametrize("extra", ["ignore", "allow", "forbid"])
@pytest.mark.parametrize("unknown_keys", [{}, {"before": 1, "after": 2, "reason": 3}])
@pytest.mark.parametrize("other_status", [Literal["refunded"], Literal["refunded"] | Literal["voided"]])
@pytest.mark.parametrize(
    ("status_type", "stored"),
    [
        (Literal["paid"] | None, "paid"),
        (Annotated[Literal["paid"], pydantic.AfterValidator(str)], "paid"),
        (Annotated[Literal["paid"], pydantic.BeforeValidator(str.lower)], "PAID"),
    ],
)
def test_the_alias_of_a_mismatching_member_takes_no_key(status_type, stored, other_status, unknown_keys, extra):
    numbers = itertools.count()

    class Paid(BaseModel):
        status: status_type
        id: int = 0
        number: int = Field(default_factory=lambda: next(numbers))

    class Refunded(BaseModel, extra=extra):
        status: other_status
        order_id: int = Field(serialization_alias="id")
        before: int = 0
        after: int = 0
        reason: int = 0

    class Envelope(BaseModel):
        event: Refunded | Paid

    payload = json.dumps({"event": {"status": stored, "id": 5, **unknown_keys}}).encode()
    assert read(payload, Envelope).event == Paid(status="paid", id=5, number=0)


def test_a_validator_may_repair_the_tag_of_a_member():
    class Paid(BaseModel, extra="forbid"):
        status: Literal["paid"]
        id: int
        name: str = Field("", serialization_alias="Name")

        @pydantic.model_validator(mode="before")
        @classmethod
        def lower_status(cls, fields):
            return fields | {"status": fields["status"].lower()}

    class Refund(BaseModel):
        order_id: int = Field(serialization_alias="id")
        amount: int

    class Envelope(BaseModel):
        event: Paid | Refund

    payload = b'{"event":{"status":"PAID","id":5,"Name":"tea"}}'
    assert read(payload, Envelope).event == Paid(status="paid", id=5, name="tea")


def test_a_validator_may_copy_the_tag_from_the_envelope():
    class Created(BaseModel):
        tag: Literal["created"]
        id: int = 0
        name: str = ""

    class Deleted(BaseModel, extra="allow"):
        tag: Literal["deleted"] = "deleted"
        order_id: int = Field(0, serialization_alias="id")

    class Envelope(BaseModel):
        event: Deleted | Created = Field(discriminator="tag")

        @pydantic.model_validator(mode="before")
        @classmethod
        def copy_tag(cls, fields):
            return {"event": fields["event"] | {"tag": fields["tag"]}}

    payload = b'{"tag":"created","event":{"id":5,"name":"tea"}}'
    assert read(payload, Envelope).event == Created(tag="created", id=5, name="tea")


@pytest.mark.parametrize("extra", ["allow", "forbid"])
@pytest.mark.parametrize("union", ["none", "tagged", "untagged", "nested"])
def test_an_alias_stays_only_for_a_member_that_could_read_it(union, extra):
    class Address(BaseModel, extra="allow"):
        id: int

    class Created(BaseModel, extra=extra):
        tag: Literal["created"] = "created"
        number: int = Field(serialization_alias="id")
        address: Address

    class Deleted(BaseModel):
        tag: Literal["deleted"]
        id: int

    kinds = {
        "none": Created,
        "tagged": Deleted | Created,
        "untagged": Cups | Created,
        "nested": Annotated[Deleted | Created, Field(discriminator="tag")] | str,
    }

    class Envelope(BaseModel):
        id: int
        event: kinds[union]

    envelope = Envelope(id=1, event=Created(number=2, address=Address(id=3, floor=4)))
    assert read_back(envelope, Envelope) == envelope


@pytest.mark.parametrize("extra", ["allow", "forbid"])
def test_unknown_keys_do_not_outweigh_a_missing_field(extra):
    class Sale(BaseModel):
        id: int = 0

    class Refund(BaseModel, extra=extra):
        sale_id: int = Field(serialization_alias="id")
        amount: int
        currency: str
        reason: str

    class Envelope(BaseModel):
        events: list[Refund] | list[Sale]

    payload = b'{"events":[{"id":5,"amount":3,"currency":"EUR"}]}'
    assert read(payload, Envelope).events == [Sale(id=5)]


@pytest.mark.parametrize("other", [str, Cups, list[Cups]])
def test_an_optional_key_of_a_typed_dict_is_no_missing_field(other):
    class Trace(TypedDict, total=False):
        span: str

    class Sale(BaseModel):
        sale_id: int = Field(0, serialization_alias="saleId")
        trace: Trace

    class Envelope(BaseModel):
        event: other | Sale

    envelope = Envelope(event=Sale(sale_id=5, trace={}))
    assert read_back(envelope, Envelope) == envelope


def test_a_field_that_needs_no_key_of_its_own_is_not_missing():
    @pydantic.dataclasses.dataclass
    class Line:
        cups: int
        total: int = Field(init=False, exclude=True)

        def __post_init__(self):
            self.total = 2 * self.cups

    class Sale(BaseModel):
        id: int
        key: int = Field(validation_alias=AliasChoices("key", "id"), exclude=True)
        till_id: int = Field(0, serialization_alias="tillId")
        line: Line

    class Envelope(BaseModel):
        event: Cups | Sale

    envelope = Envelope(event=Sale(id=1, till_id=5, line=Line(cups=1)))
    assert read_back(envelope, Envelope) == envelope


def test_a_member_loses_if_a_field_that_it_always_writes_is_absent():
    @pydantic.dataclasses.dataclass
    class Line:
        cups: int = Field(serialization_alias="count")
        total: int = Field(init=False)

        def __post_init__(self):
            self.total = 2 * self.cups

    class Stock(BaseModel):
        count: int
        note: str = ""
        shelf: int = 0

    class Envelope(BaseModel):
        event: Line | Stock

    assert read(b'{"event":{"count":3}}', Envelope).event == Stock(count=3)


@pytest.mark.parametrize("count", [1, 10, 1_000])
def test_the_length_of_a_list_does_not_select_the_member(count):
    class Line(BaseModel):
        id: int
        key: int = Field(validation_alias=AliasChoices("key", "id"))

    class Sale(BaseModel):
        till_id: int = Field(0, serialization_alias="tillId")
        lines: list[Line]

    class Envelope(BaseModel):
        event: Sale | Cups

    payload = json.dumps({"event": {"tillId": 5, "lines": [{"id": 1}] * count}}).encode()
    assert read(payload, Envelope).event == Sale(till_id=5, lines=[Line(id=1)] * count)


@pytest.mark.parametrize("extra", ["allow", "forbid"])
def test_the_alias_of_a_mismatching_member_takes_no_key_at_any_depth(extra):
    class Sale(BaseModel):
        id: int = 0

    class Refund(BaseModel, extra=extra):
        sale_id: int = Field(serialization_alias="id")
        amount: int
        currency: str
        reason: str

        @pydantic.model_validator(mode="before")
        @classmethod
        def accept(cls, fields):
            return fields

    class Sales(BaseModel):
        by_till: dict[str, list[Sale]]

    class Refunds(BaseModel):
        by_till: dict[str, list[Refund | str]]

    class Envelope(BaseModel):
        event: Refunds | Sales

    payload = b'{"event":{"by_till":{"a":[{"id":5,"amount":3,"currency":"EUR"}]}}}'
    assert read(payload, Envelope).event == Sales(by_till={"a": [Sale(id=5)]})


def test_no_key_stays_for_a_member_that_lacks_a_required_field():
    class Details(BaseModel, extra="allow"):
        pass

    class Created(BaseModel, extra="forbid"):
        number: int = Field(serialization_alias="id")
        details: Details

    class Deleted(BaseModel):
        id: int
        reason: str

    class Envelope(BaseModel):
        event: Created | Deleted

    envelope = Envelope(event=Created(number=2, details=Details(floor=1)))
    assert read_back(envelope, Envelope) == envelope


@pytest.mark.parametrize("extra", ["allow", "forbid"])
@pytest.mark.parametrize("amount", [2.5, -1, "all", None])
def test_a_member_that_pydantic_refuses_takes_no_key(amount, extra):
    class Refund(BaseModel, extra=extra):
        sale_id: int = Field(serialization_alias="id")
        amount: int = Field(ge=0)

    class Sale(BaseModel):
        id: int = 0
        amount: float | str | None
        note: str = ""

    class Envelope(BaseModel):
        event: Refund | Sale

    payload = json.dumps({"event": {"id": 5, "amount": amount}}).encode()
    assert read(payload, Envelope).event == Sale(id=5, amount=amount)


def test_the_memory_for_an_invalid_recursive_union_does_not_double_with_each_level():
    class Node(BaseModel, extra="forbid"):
        size: int = Field(0, validation_alias="Size", ge=0)
        child: "Node | int" = Field(0, validation_alias="Child")

    node = {"size": -1, "child": 0}
    for _ in range(20):
        node = {"size": 1, "child": node}
    tracemalloc.start()
    try:
        with pytest.raises(ValueError, match="validation error"):
            read(json.dumps(node).encode(), Node)
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < 5_000_000


@pytest.mark.parametrize("extra", ["allow", "forbid"])
@pytest.mark.parametrize("rule", ["order", "function"])
def test_the_rule_of_a_union_outweighs_a_closer_member(rule, extra):
    class Refund(BaseModel, extra=extra):
        sale_id: int = Field(serialization_alias="id")
        amount: int

    class Sale(BaseModel):
        id: int = 0
        amount: int = Field(ge=0)
        note: str = ""

    def tag_of(event):
        amount = event["amount"] if isinstance(event, dict) else event.amount
        return "refund" if amount < 0 else "sale"

    tagged = Annotated[Refund, pydantic.Tag("refund")] | Annotated[Sale, pydantic.Tag("sale")]
    kinds = {
        "order": Annotated[Sale | Refund, Field(union_mode="left_to_right")],
        "function": Annotated[tagged, pydantic.Discriminator(tag_of)],
    }

    class Envelope(BaseModel):
        event: kinds[rule]

    assert read(b'{"event":{"id":5,"amount":2}}', Envelope).event == Sale(id=5, amount=2)


def test_a_discriminator_function_gets_the_validated_value():
    class Refund(BaseModel):
        sale_id: int = Field(serialization_alias="id")
        reason: str = ""

    class Sale(BaseModel):
        id: int = 0
        tag: str = "sale"
        note: str = ""

    def tag_of(event):
        fields = dict(event)
        return fields.get("tag", "refund" if "sale_id" in fields else "sale")

    def add_tag(event):
        if isinstance(event, dict) and "type" in event:
            return event | {"tag": event["type"]}
        return event

    tagged = Annotated[Refund, pydantic.Tag("refund")] | Annotated[Sale, pydantic.Tag("sale")]

    class Envelope(BaseModel):
        event: Annotated[tagged, pydantic.Discriminator(tag_of), pydantic.BeforeValidator(add_tag)]

    assert read(b'{"event":{"type":"sale","id":5}}', Envelope).event == Sale(id=5)


def envelope_of(kind):
    till_id = Field(0, serialization_alias="tillId")
    return pydantic.create_model("Envelope", till_id=(int, till_id), events=(list[kind], ...))


@pytest.mark.parametrize("extra", ["ignore", "allow", "forbid"])
@pytest.mark.parametrize("is_refund_first", [False, True])
@pytest.mark.parametrize("unknown_keys", [{}, {"channel": "web"}])
def test_the_choice_of_pydantic_stands_if_another_member_writes_the_same(unknown_keys, is_refund_first, extra):
    class Refund(BaseModel, extra=extra):
        sale_id: int = Field(serialization_alias="id")
        amount: int
        reason: str = ""

    class Sale(BaseModel):
        id: int = 0
        amount: int
        note: str = ""
        shelf: int = 0

    envelope = envelope_of(Refund | Sale if is_refund_first else Sale | Refund)
    events = [{"id": 5, "amount": 2, **unknown_keys}]
    value = read(json.dumps({"tillId": 7, "events": events}).encode(), envelope)
    assert value.till_id == 7
    assert value.events == [Sale(id=5, amount=2)]


def test_a_member_does_not_replace_one_whose_key_it_would_lose():
    class Refund(BaseModel):
        sale_id: int = Field(serialization_alias="saleId")
        reason: str = Field(serialization_alias="Reason")

    class Sale(BaseModel):
        amount: int

    payload = b'{"events":[{"amount":2,"saleId":5,"Reason":"cold"}]}'
    assert read(payload, envelope_of(Refund | Sale)).events == [Sale(amount=2)]


@pytest.mark.parametrize("reader", ["extras", "validator", "dict"])
def test_a_member_that_reads_keys_without_a_field_is_not_replaced(reader):
    class Refund(BaseModel):
        sale_id: int = Field(serialization_alias="id")

    class WithExtras(BaseModel, extra="allow"):
        pass

    class WithValidator(BaseModel):
        number: int = 0

        @pydantic.model_validator(mode="before")
        @classmethod
        def from_id(cls, fields):
            return {"number": fields["id"]}

    kind = {"extras": WithExtras, "validator": WithValidator, "dict": dict[str, Any]}[reader]
    expected = pydantic.TypeAdapter(kind).validate_python({"id": 5})
    assert read(b'{"events":[{"id":5}]}', envelope_of(Refund | kind)).events == [expected]


@pytest.mark.parametrize("written_key", ["name", "Name"])
def test_a_moved_default_does_not_make_another_member_valid(written_key):
    class Customer(BaseModel):
        name: str = Field(serialization_alias=written_key)

    class Guest(BaseModel):
        name: str = Field("", serialization_alias="Name")

    assert read(b'{"events":[{"Name":""}]}', envelope_of(Customer | Guest)).events == [Guest()]


@pytest.mark.parametrize("written_key", ["name", "Name"])
@pytest.mark.parametrize("wrapper", [None, pydantic.BeforeValidator(dict)])
def test_a_moved_default_does_not_make_an_earlier_member_with_fewer_fields_valid(wrapper, written_key):
    class Customer(BaseModel):
        name: str = Field(serialization_alias=written_key)

    class Guest(BaseModel):
        name: str = Field("", serialization_alias="Name")
        table: int

    envelope = envelope_of(Annotated[Customer | Guest, Field(union_mode="left_to_right"), wrapper])
    assert read(b'{"events":[{"Name":"","table":3}]}', envelope).events == [Guest(table=3)]


@pytest.mark.parametrize("link_type", [str, pydantic.HttpUrl])
def test_another_member_is_selected_before_a_moved_value_is_lost(link_type):
    class Customer(BaseModel):
        name: str = Field(serialization_alias="Name")
        link: link_type

    class Guest(BaseModel):
        name: str = Field("", serialization_alias="Name")
        link: link_type

    payload = b'{"events":[{"Name":"Li","link":"http://tea.example/"}]}'
    assert read(payload, envelope_of(Customer | Guest)).events == [Customer(name="Li", link="http://tea.example/")]


@pytest.mark.parametrize("depth", [10, 100, 190])
def test_a_document_may_be_as_deep_as_pydantic_allows(depth):
    class Leaf(BaseModel):
        user_id: int = Field(0, serialization_alias="userId")

    class Node(BaseModel):
        child: "Node | Leaf"

    node = read(b'{"child":' * depth + b'{"userId":0}' + b"}" * depth, Node)
    for _ in range(depth):
        node = node.child
    assert node == Leaf()


@pytest.mark.parametrize("extra", ["ignore", "forbid"])
def test_a_member_keeps_its_key_if_a_validator_outside_supplies_its_field(extra):
    class Refund(BaseModel, extra=extra):
        sale_id: int = Field(serialization_alias="id")

    class Sale(BaseModel):
        id: int
        till: int

    class Envelope(BaseModel):
        event: Refund | Sale

        @pydantic.model_validator(mode="before")
        @classmethod
        def copy_till(cls, fields):
            return {"event": fields["event"] | {"till": fields["till"]}}

    class Copying(Envelope):
        event: Refund | Sale = Field(union_mode="left_to_right")

    for envelope in (Envelope, Copying):
        assert read(b'{"till":1,"event":{"id":5}}', envelope).event == Sale(id=5, till=1)


@pytest.mark.parametrize(
    "other",
    [str, Literal["all"], Enum("Size", "small"), list[Cups], deque[int], dict[str, list[int]], pydantic.PostgresDsn],
)
@pytest.mark.parametrize("wrapper", [None, pydantic.BeforeValidator(lambda value: value)])
def test_a_member_of_another_shape_costs_no_second_validation(other, wrapper):
    seen = []

    class Sale(BaseModel):
        lines: Cups = Field(serialization_alias="Lines")

        def model_post_init(self, context):
            seen.append(self.lines)

    envelope = envelope_of(Annotated[other | Sale, wrapper])
    read(b'{"events":[{"Lines":{"cupCount":2}}]}', envelope)
    assert seen == [Cups(cup_count=2)]


class Stripping(BaseModel):
    """A base class whose validator and aliases all members of a union share."""

    user_name: str = Field("", serialization_alias="userName")

    @pydantic.model_validator(mode="before")
    @classmethod
    def strip_keys(cls, fields):
        return {key.strip(): value for key, value in fields.items()}


@pytest.mark.parametrize("union", ["discriminated", "colliding", "tagged", "fewer fields", "more fields"])
def test_a_clear_choice_runs_a_validator_no_more_often_than_pydantic_does(union):
    seen = []

    class Sale(Stripping):
        tag: Literal["sale"] = "sale"
        cup_count: int = Field(1, serialization_alias="cups")
        link: pydantic.HttpUrl | None = None

        def model_post_init(self, context):
            seen.append(type(self))

    class Refund(Stripping):
        tag: Literal["refund"]

    class Stock(Refund):
        cups: int

    class Delivery(Sale):
        address: str = ""

    kinds = {
        "discriminated": Annotated[Sale | Refund, Field(discriminator="tag")],
        "colliding": Annotated[Sale | Stock, Field(discriminator="tag")],
        "tagged": Sale | Refund,
        "fewer fields": Sale | Stripping,
        "more fields": Sale | Delivery,
    }
    envelope = envelope_of(kinds[union])
    payload = b'{"events":[{"userName":"Li","tag":"sale","cups":2,"link":"http://tea.example/"}]}'
    expected = envelope.model_validate_json(payload)
    by_pydantic = seen.copy()
    seen.clear()
    assert read(payload, envelope) == expected
    assert seen == by_pydantic


def sale_that_calls(hook, record):
    """A model that has ``record`` called in one of the ways in which pydantic runs an application's code."""

    def passing(value):
        record()
        return value

    class Sale(BaseModel):
        id: int
        amount: Any
        note: str = ""

    class WithValidator(Sale):
        id: Annotated[int, pydantic.AfterValidator(passing)]

    class WithModelValidator(Sale):
        check = pydantic.model_validator(mode="before")(staticmethod(passing))

    class WithFactory(Sale):
        note: str = Field(default_factory=lambda: passing(""))

    class WithPostInit(Sale):
        def model_post_init(self, context):
            record()

    class WithConstructor(Sale):
        def __init__(self, **fields):
            super().__init__(**passing(fields))

    class Amount(Enum):
        MANY = 0

        @classmethod
        def _missing_(cls, value):
            return passing(cls.MANY)

    class WithEnum(Sale):
        amount: Amount

    return {
        "validator": WithValidator,
        "model validator": WithModelValidator,
        "factory": WithFactory,
        "post_init": WithPostInit,
        "constructor": WithConstructor,
        "enum": WithEnum,
    }[hook]


@pytest.mark.parametrize("is_used_twice", [False, True])
@pytest.mark.parametrize("hook", ["validator", "model validator", "factory", "post_init", "constructor", "enum"])
def test_a_value_that_needs_no_renaming_runs_code_as_often_as_pydantic_does(hook, is_used_twice):
    calls = []
    sale = sale_that_calls(hook, lambda: calls.append(hook))

    class Refund(BaseModel):
        sale_id: int = Field(serialization_alias="id")
        amount: int

    envelope = envelope_of(Refund | sale)
    if is_used_twice:  # the union then has only a reference to the member's schema
        envelope = pydantic.create_model("Envelope", __base__=envelope, first=(sale | None, None))
    payload = b'{"events":[{"id":5,"amount":2}]}'
    expected = envelope.model_validate_json(payload)
    by_pydantic = calls.copy()
    calls.clear()
    assert read(payload, envelope) == expected
    assert calls == by_pydantic != []


def test_a_validator_outside_that_renames_keys_costs_no_second_validation():
    seen = []

    class Sale(BaseModel):
        sale_id: int = Field(serialization_alias="id")
        note: str = ""

        def model_post_init(self, context):
            seen.append(self.sale_id)

    class Refund(BaseModel):
        refund_id: int = Field(serialization_alias="id")

    from_written_key = pydantic.BeforeValidator(lambda event: {"sale_id": event["id"]})
    (event,) = read(b'{"events":[{"id":5}]}', envelope_of(Annotated[Sale | Refund, from_written_key])).events
    assert seen == [event.sale_id] == [5]


@pytest.mark.parametrize("writer", ["serializer", "computed field"])
def test_a_key_that_a_member_only_writes_is_not_lost(writer):
    class Sale(BaseModel):
        id: int

    class WithSerializer(Sale):
        @pydantic.model_serializer(mode="wrap")
        def add_total(self, serialize):
            return serialize(self) | {"total": 2}

    class WithComputedField(Sale):
        @pydantic.computed_field
        def total(self) -> int:
            return 2

    class Refund(BaseModel):
        sale_id: int = Field(serialization_alias="id")
        total: int

    kind = {"serializer": WithSerializer, "computed field": WithComputedField}[writer]
    assert read(b'{"events":[{"id":5,"total":2}]}', envelope_of(Refund | kind)).events == [kind(id=5)]


@pytest.mark.parametrize("extra", ["ignore", "allow", "forbid"])
def test_a_validator_outside_may_select_a_member_that_ignores_a_key(extra):
    class Refund(BaseModel, extra=extra):
        sale_id: int = Field(serialization_alias="id")
        reason: str = ""

    class Sale(BaseModel):
        id: int

    envelope = envelope_of(Annotated[Refund | Sale, pydantic.BeforeValidator(Sale.model_validate)])
    assert read(b'{"events":[{"id":5,"reason":"cold"}]}', envelope).events == [Sale(id=5)]


def test_a_refused_member_is_renamed_although_its_tag_is_still_in_the_envelope():
    class Signup(BaseModel, extra="forbid"):
        tag: Literal["signup"] = "signup"
        user_id: int = Field(0, serialization_alias="userId")

    class Payment(BaseModel, extra="forbid"):
        tag: Literal["payment"] = "payment"
        amount: int

    class Envelope(BaseModel):
        event: Signup | Payment = Field(discriminator="tag")

        @pydantic.model_validator(mode="before")
        @classmethod
        def copy_tag(cls, fields):
            return {"event": fields["event"] | {"tag": fields["tag"]}}

    assert read(b'{"tag":"signup","event":{"userId":5}}', Envelope).event == Signup(user_id=5)


@pytest.mark.parametrize("default", [..., 0])
def test_a_member_whose_validator_reads_its_written_key_stays_selected(default):
    class Guest(BaseModel):
        user_id: int = Field(default, serialization_alias="userId")

    class Owner(BaseModel):
        user_id: int = Field(default, serialization_alias="userId")

        @pydantic.model_validator(mode="before")
        @classmethod
        def from_written_key(cls, fields):
            return {"user_id": fields["userId"]}

    assert read(b'{"events":[{"userId":1}]}', envelope_of(Guest | Owner)).events == [Owner(userId=1)]


def test_a_dict_of_models_does_not_read_the_key_of_a_number():
    envelope = envelope_of(Annotated[dict[str, Cups] | Cups, pydantic.BeforeValidator(dict)])
    assert read(b'{"events":[{"cupCount":2}]}', envelope).events == [Cups(cup_count=2)]


def test_a_move_that_changes_no_value_does_not_make_another_member_valid():
    class Ticket(BaseModel):
        row: int = Field(serialization_alias="line")

    class Place(BaseModel):
        row: int = Field(0, serialization_alias="rank")
        seat: int = Field(serialization_alias="line")
        number: int = Field(0, serialization_alias="seat")

    envelope = envelope_of(Annotated[Ticket | Place, Field(union_mode="left_to_right")])
    value = envelope(events=[Place(seat=0)])
    assert read_back(value, envelope) == value


def test_a_member_whose_constructor_reads_its_written_keys_stays_selected():
    class Visit(BaseModel):
        user_id: int = Field(serialization_alias="userId")

    class Order(Visit):
        order_id: int = Field(serialization_alias="orderId")

        def __init__(self, **fields):
            super().__init__(user_id=fields["userId"], order_id=fields["orderId"])

    payload = b'{"events":[{"userId":1,"orderId":2}]}'
    assert read(payload, envelope_of(Visit | Order)).events == [Order(userId=1, orderId=2)]


def test_a_removed_key_does_not_make_another_member_valid():
    class Counter(BaseModel):
        items: int = 0

    class Order(BaseModel, extra="forbid"):
        lines: list[str] = Field(serialization_alias="items")

        def __init__(self, **fields):
            super().__init__(lines=fields["items"])

    envelope = envelope_of(Annotated[Counter | Order, Field(union_mode="left_to_right")])
    assert read(b'{"events":[{"items":["tea"]}]}', envelope).events == [Order(items=["tea"])]


def test_a_refused_value_is_renamed_although_another_member_has_a_validator():
    class Opened(Stripping):
        tag: Literal["opened"]

    class Closed(BaseModel):
        tag: Literal["closed"]
        order_id: int = Field(serialization_alias="orderId")

    payload = b'{"events":[{"tag":"closed","orderId":5}]}'
    assert read(payload, envelope_of(Opened | Closed)).events == [Closed(tag="closed", order_id=5)]


@pytest.mark.parametrize("extra", ["ignore", "allow", "forbid"])
def test_a_key_that_two_fields_write_goes_only_to_the_field_that_reads_it(extra):
    class Order(BaseModel, extra=extra):
        old_id: int = Field(0, serialization_alias="id")
        id: int

    assert read_back(Order(id=5), Order) == Order(id=5)


def test_an_excluded_field_takes_no_key_that_another_field_writes():
    class User(BaseModel):
        password: str = Field("", validation_alias="pw", exclude=True)
        digest: str = Field("", alias="password")

    assert read_back(User(password="hash"), User) == User(password="hash")


@pytest.mark.parametrize("foreign", [{}, {"channel": "web"}, {"time": "2027-01-04T08:00:00+00:00"}])
def test_a_validator_that_refuses_a_repeated_id_refuses_only_that(foreign):
    seen = set()

    class Order(BaseModel):
        id: int
        tea: str
        time: pydantic.AwareDatetime | None = None
        note: str = Field("", serialization_alias="Note")

        def model_post_init(self, context):
            if self.id in seen:
                raise ValueError("repeated id")
            seen.add(self.id)

    class Refund(BaseModel):
        id: int
        reason: str = Field(serialization_alias="Note")

    class Remark(BaseModel):
        Note: str
        stars: int = Field(0, le=0, validation_alias="id")

    envelope = envelope_of(Order | Refund | Remark)
    payload = json.dumps({"events": [{"id": 1, "tea": "oolong", "Note": ""} | foreign]}).encode()
    assert [type(event) for event in read(payload, envelope).events] == [Order]
    with pytest.raises(ValueError, match="repeated id"):
        read(payload, envelope)


def test_an_invalid_value_does_not_become_a_member_that_keeps_less_of_it():
    class Order(BaseModel):
        cups: int = Field(ge=0)
        note: str = Field("", serialization_alias="Note")

    class Remark(BaseModel):
        text: str = Field(serialization_alias="Note")

    with pytest.raises(ValueError, match="greater than or equal to 0"):
        read(b'{"events":[{"cups":-1,"Note":"hot"}]}', envelope_of(Order | Remark))


@pytest.mark.parametrize("id_type", [list[str], dict[str, str]])
def test_a_member_of_another_shape_does_not_keep_a_value_from_its_writer(id_type):
    class Sale(BaseModel):
        id: id_type
        link: pydantic.HttpUrl | None = None

    class Refund(BaseModel):
        reference: str | int = Field("", serialization_alias="id")

    envelope = envelope_of(Sale | Refund)
    value = envelope(events=[Refund(reference="R-7")])
    assert read_back(value, envelope) == value


@pytest.mark.parametrize("extra", ["ignore", "allow"])
def test_unknown_keys_cost_no_second_validation(extra):
    seen = []

    class Customer(BaseModel):
        name: str

    class Sale(BaseModel, extra=extra):
        id: Annotated[int, pydantic.AfterValidator(seen.append)]
        customer: Customer | None = None
        note: str = ""

    class Refund(BaseModel):
        sale_id: int = Field(serialization_alias="id")
        customer: Customer | None = None

    payload = b'{"events":[{"id":1,"till":2,"customer":{"name":"Li","vip":true}}]}'
    assert [type(event) for event in read(payload, envelope_of(Refund | Sale)).events] == [Sale]
    assert seen == [1]


def test_a_move_does_not_fill_the_field_of_a_member_whose_own_key_does_not_fit():
    class Remark(BaseModel):
        note: str = Field(serialization_alias="tags")

    class Order(BaseModel):
        tags: list[str]
        note: str = Field("", serialization_alias="Note")

    envelope = envelope_of(Annotated[Remark | Order, Field(union_mode="left_to_right")])
    value = envelope(events=[Order(tags=["hot"])])
    assert read_back(value, envelope) == value


def test_a_moved_default_does_not_fill_the_optional_field_of_another_member():
    Status = Enum("Status", {"NEW": "new"})

    class Order(BaseModel):
        order_status: Status = Field(Status.NEW, serialization_alias="orderStatus")

    class Note(BaseModel):
        order_status: str = ""

    envelope = envelope_of(Order | Note)
    value = envelope(events=[Order()])
    assert read_back(value, envelope) == value


def test_a_member_with_another_tag_costs_no_second_validation():
    seen = []

    class Order(BaseModel):
        kind: Literal["order"] = Field("order", serialization_alias="type")
        id: Annotated[int, pydantic.AfterValidator(seen.append)]
        note: str = Field("", serialization_alias="Note")

    class Remark(BaseModel):
        kind: Literal["remark"] = Field("remark", serialization_alias="type")
        note: str = Field(serialization_alias="id")

    read(b'{"events":[{"type":"order","id":1,"Note":""}]}', envelope_of(Order | Remark))
    assert seen == [1]


def test_a_random_id_is_no_reason_to_select_a_base_class():
    class Ping(BaseModel):
        id: UUID = Field(default_factory=uuid4)

    class Login(Ping):
        user_name: str = Field(serialization_alias="userName")

    class Visit(Ping):
        user_name: str = Field("", serialization_alias="userName")
        page_count: int = Field(0, serialization_alias="pageCount")

    envelope = envelope_of(Ping | Login | Visit)
    value = envelope(events=[Visit(page_count=2)])
    assert read_back(value, envelope) == value


def test_an_enum_with_its_own_lookup_may_read_an_object():
    class Colour(Enum):
        RED = "r"

        @classmethod
        def _missing_(cls, value):
            return cls(value["code"])

    class Paint(BaseModel, extra="forbid"):
        colour: Colour
        id: int

    class Other(BaseModel, extra="forbid"):
        colour: dict
        other_id: int = Field(0, serialization_alias="id")

    envelope = envelope_of(Paint | Other)
    payload = b'{"events":[{"colour":{"code":"r"},"id":5}]}'
    assert read(payload, envelope) == envelope.model_validate_json(payload)


@st.composite
def models(draw):
    """Few names and keys, so that one member often writes what another reads."""
    names = draw(st.lists(st.sampled_from("abc"), min_size=1, unique=True))
    keys = draw(st.permutations([*names, *"xy"]))
    if draw(st.booleans()):
        keys = draw(st.permutations("abcxy"))
    fields = {}
    for name, key in zip(names, keys, strict=False):
        default = draw(st.sampled_from([0, ...]))
        fields[name] = (int, Field(default, serialization_alias=key))
    extra = draw(st.sampled_from(["ignore", "allow", "forbid"]))
    return pydantic.create_model("Member", __config__={"extra": extra}, **fields)


@given(
    members=st.tuples(models(), models()),
    mode=st.sampled_from(["smart", "left_to_right"]),
    wrapper=st.sampled_from([None, pydantic.BeforeValidator(dict)]),
    number=st.integers(0, 1),
)
def test_what_pydantic_reads_back_equal_without_renaming_still_comes_back_equal(members, mode, wrapper, number):
    envelope = envelope_of(Annotated[members[0] | members[1], Field(union_mode=mode), wrapper])
    for member in members:
        event = member(**dict.fromkeys(member.model_fields, number))
        payload = json.dumps({"events": [event.model_dump(by_alias=True)]}).encode()
        try:
            (without_renaming,) = envelope.model_validate_json(payload).events
        except pydantic.ValidationError:
            continue
        if without_renaming == event:
            assert read(payload, envelope).events == [event]
