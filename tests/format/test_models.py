"""An application's own types as payloads."""

import enum
from dataclasses import dataclass, make_dataclass
from datetime import UTC, date, time
from decimal import Decimal
from typing import Annotated, Any, Generic, Literal, NewType, TypeVar

import msgspec
import pydantic
import pytest
from pydantic import AliasChoices, AliasPath, BaseModel, Field, SecretStr, create_model
from typing_extensions import TypeAliasType

import lanyinglog
from lanyinglog.format.content import JSON, TEXT, encode_payload
from lanyinglog.models.encoding import to_builtins
from lanyinglog.models.sets import map_sets


class Size(enum.Enum):
    LARGE = "large"


class Dish(enum.StrEnum):
    TEA = "tea"


class Opening(time, enum.Enum):
    EARLY = 6, 0, 0, 0, UTC


@dataclass
class Order:
    size: Size
    price: Decimal


class Stock(msgspec.Struct, rename="camel"):
    cups_left: int


class Invoice(pydantic.BaseModel, strict=True):
    due_on: date = pydantic.Field(alias="dueOn")


@dataclass
class Folder:
    invoices: list[Invoice]


@dataclass
class Labels(dict):
    ignored: int = 0


INVOICE = Invoice(dueOn=date(2030, 1, 2))


def message_of(payload):
    return lanyinglog.Message(7, 0, "t", None, {}, payload)


@pytest.mark.parametrize(
    ("value", "kind", "payload"),
    [
        (Size.LARGE, Size, b'"large"'),
        (Order(Size.LARGE, Decimal("4.10")), Order, b'{"size":"large","price":"4.10"}'),
        (Stock(3), Stock, b'{"cupsLeft":3}'),
        (INVOICE, Invoice, b'{"dueOn":"2030-01-02"}'),
        (Folder([INVOICE]), Folder, b'{"invoices":[{"dueOn":"2030-01-02"}]}'),
        ({"tea": [Stock(3)]}, dict[str, list[Stock]], b'{"tea":[{"cupsLeft":3}]}'),
    ],
)
def test_a_model_is_json_and_comes_back_with_its_type(value, kind, payload):
    assert encode_payload(value, None) == (payload, {"content-type": JSON})
    assert message_of(payload).json(kind) == value


@pytest.mark.parametrize(
    ("value", "payload", "content_type"),
    [
        (Dish.TEA, b"tea", TEXT),
        ([Dish.TEA], b'["tea"]', JSON),
        ([Opening.EARLY], b'["06:00:00+00:00"]', JSON),
        (Labels(), b"{}", JSON),
    ],
)
def test_a_model_that_is_also_an_ordinary_value_is_encoded_as_that(value, payload, content_type):
    assert encode_payload(value, None) == (payload, {"content-type": content_type})


@pytest.mark.parametrize("payload", [b"tea", b'"tea"'])
def test_an_enum_of_text_is_read_from_text_or_json(payload):
    assert message_of(payload).json(Dish) is Dish.TEA


@pytest.mark.parametrize(
    ("kind", "payload", "cause"),
    [
        (Order, b'{"size":"large"}', "price"),
        (Stock, b'{"cupsLeft":"3"}', "cupsLeft"),
        (Stock, b"\xff", "malformed"),
        (Invoice, b'{"dueOn":5}', "dueOn"),
        (Folder, b'{"invoices":[{}]}', "dueOn"),
        (Dish, b"soup", "soup"),
    ],
)
def test_an_invalid_payload_names_its_message_and_the_cause(kind, payload, cause):
    with pytest.raises(ValueError, match=f"(?s)message 7 is not a valid {kind.__name__}: .*{cause}"):
        message_of(payload).json(kind)


@pytest.mark.parametrize("value", [Order, Invoice, Stock(object()), Stock(float("nan")), lanyinglog.DELETE])
def test_classes_our_own_values_and_fields_that_json_lacks_are_refused(value):
    with pytest.raises(TypeError, match=r"^payload (must be|can't be encoded)"):
        encode_payload(value, None)


def read_back(value, kind):
    return message_of(encode_payload(value, None)[0]).json(kind)


def test_a_model_is_read_as_it_has_been_rebuilt():
    class Note(BaseModel):
        pass

    assert message_of(b'{"more":1}').json(Note).model_extra is None
    Note.model_config["extra"] = "allow"
    Note.model_rebuild(force=True)
    assert message_of(b'{"more":1}').json(Note).model_extra == {"more": 1}


# -------------------------------------------------------------------------------------------------------------- aliases
T = TypeVar("T")


def cups_with(base=BaseModel, **aliases):
    return create_model("Cups", __base__=base, cup_count=(int, Field(1, **aliases)))


@pytest.mark.parametrize(
    "aliases",
    [
        {"alias": "cupCount"},
        {"validation_alias": "cups"},
        {"validation_alias": AliasPath("order", "cups")},
        {"serialization_alias": "cupCount", "validation_alias": AliasChoices("cups", "cupCount")},
    ],
    ids=str,
)
def test_a_field_is_read_by_its_alias_or_its_name(aliases):
    kind = cups_with(**aliases)
    assert read_back(kind.model_construct(cup_count=12), kind).cup_count == 12
    assert message_of(b'[{"cup_count":12}]').json(list[kind])[0].cup_count == 12


@pytest.mark.parametrize(
    "around",
    [
        lambda kind: kind,
        lambda kind: list[kind | None],
        lambda kind: create_model("Outer", inner=(dict[str, kind], {})),
        lambda kind: msgspec.defstruct("Outer", [("inner", kind)]),
    ],
    ids=["alone", "list", "model", "struct"],
)
def test_a_serialization_alias_that_is_not_read_back_is_refused(around):
    with pytest.raises(TypeError, match=r"cup_count .* use alias='cupCount'"):
        message_of(b"{}").json(around(cups_with(serialization_alias="cupCount")))


def test_a_class_with_its_own_constructor_is_read_by_name_only_if_it_says_so():
    class Constructed(BaseModel):
        def __init__(self, **fields):
            super().__init__(**fields)

    class ByName(Constructed, validate_by_name=True):
        pass

    message = message_of(b'{"cup_count":12}')
    assert message.json(cups_with(ByName, validation_alias="cups")).cup_count == 12
    with pytest.raises(TypeError, match="cup_count"):
        message.json(cups_with(Constructed, validation_alias="cups"))


@pydantic.dataclasses.dataclass
class Tray(Generic[T]):
    content: T
    cup_count: int = Field(1, alias="cupCount", gt=0)


ORDER = Order(Size.LARGE, Decimal("4.10"))
TRAY = Tray(ORDER, cupCount=12)


@pytest.mark.parametrize("kind", [list[Tray[Order]], list[Tray[Order] | Stock], list[Tray[Order]] | Order], ids=str)
def test_a_pydantic_dataclass_in_a_list_keeps_its_aliases_and_limits(kind):
    assert read_back([TRAY], kind) == [TRAY]
    with pytest.raises(ValueError, match="greater than 0"):
        read_back([{"content": ORDER, "cupCount": -5}], kind)


def test_a_pydantic_dataclass_is_not_left_to_msgspec():
    with pytest.raises(TypeError, match="make it a BaseModel"):
        read_back([TRAY, ORDER], tuple[Tray[Order], Order])


# --------------------------------------------------------------------------------------------------------------- unions
class Sale(BaseModel):
    cents: int


class Refund(Sale):
    pass


class Tipped(Sale):
    tip: int = 0


class Shipped(Sale):
    carrier: str


class Unpriced(BaseModel):
    cents: int | None


class Envelope(BaseModel, Generic[T]):
    content: T


@dataclass
class Sent(Generic[T]):
    items: list[T]


@dataclass
class Returned(Generic[T]):
    items: list[T]


class Paid(Sale):
    kind: Literal["paid"] = "paid"


class Repaid(Sale):
    kind: Literal["repaid"] = "repaid"


class Tree(BaseModel):
    child: "Tree | None"


class Branch(BaseModel):
    child: "Branch | None"


class Opened(msgspec.Struct, tag=True):
    pass


class Closed(msgspec.Struct, tag=True):
    pass


@pytest.mark.parametrize(
    "kind",
    [
        Sale | Refund,
        Tipped | Sale,
        Unpriced | Sale,
        Envelope[Sale] | Envelope[Refund],
        Sent[Order] | Returned[Order],
        list[Sale] | list[Refund],
        Tree | Branch,
        Envelope[list[Sale | Refund]],
        Envelope[TypeAliasType("Event", Sale | Refund)],
    ],
    ids=str,
)
def test_a_union_is_refused_if_a_member_could_take_the_payload_of_another(kind):
    with pytest.raises(TypeError, match="give each a tag"):
        message_of(b"{}").json(kind)


@pytest.mark.parametrize(
    ("first", "second", "kind"),
    [
        (Sale(cents=1), Shipped(cents=1, carrier="post"), Sale | Shipped),
        (Sale(cents=1), Shipped(cents=1, carrier="post"), Shipped | Sale),
        (Paid(cents=1), Repaid(cents=1), Paid | Repaid),
        (Paid(cents=1), Repaid(cents=1), TypeAliasType("Event", Paid | Repaid)),
        (Envelope(content=Sale(cents=1)), Envelope(content=INVOICE), Envelope[Sale] | Envelope[Invoice]),
        (Sent([ORDER]), Sent([Stock(3)]), Sent[Order] | Sent[Stock]),
        (Sent([ORDER]), Returned([Stock(3)]), Sent[Order] | Returned[Stock]),
        (Opened(), Closed(), Opened | Closed),
        (ORDER, INVOICE, Order | Invoice | Stock | None),
    ],
)
def test_members_that_differ_in_a_tag_a_type_or_a_required_field_come_back(first, second, kind):
    assert [read_back(first, kind), read_back(second, kind)] == [first, second]
    assert read_back([second, first], list[kind]) == [second, first]


def test_a_discriminator_selects_among_members_with_the_same_fields():
    members = Annotated[Sale, pydantic.Tag("sale")] | Annotated[Refund, pydantic.Tag("refund")]
    kind = Annotated[members, pydantic.Discriminator(lambda event: "refund" if event["cents"] < 0 else "sale")]
    assert read_back([Refund(cents=-1), Sale(cents=1)], list[kind]) == [Refund(cents=-1), Sale(cents=1)]


def test_a_payload_without_the_tag_of_its_discriminator_is_invalid():
    with pytest.raises(ValueError, match="kind"):
        read_back(Sale(cents=1), Annotated[Paid | Repaid, Field(discriminator="kind")])


def test_the_bytes_of_a_dataclass_come_back_through_a_discriminator():
    @dataclass
    class Scan:
        kind: Literal["scan"]
        image: bytes

    scan = Scan("scan", b"\xff\xfe\x00")
    assert read_back(scan, Annotated[Paid | Scan, Field(discriminator="kind")]) == scan


# -------------------------------------------------------------------------------------------------------------- secrets
class Birthday(pydantic.Secret[date]):
    def _display(self):
        return "****/**/**"


Revealed = Annotated[SecretStr, pydantic.PlainSerializer(SecretStr.get_secret_value, when_used="json")]


@pytest.mark.parametrize(
    ("kind", "given"),
    [
        (SecretStr, "tea"),
        (list[pydantic.SecretBytes], [b"tea"]),
        (Any, {"code": SecretStr("tea")}),
        (Birthday, date(2000, 1, 2)),
        (pydantic.Json[list[SecretStr]], '["tea"]'),
    ],
)
def test_a_secret_that_would_be_stored_as_asterisks_is_refused(kind, given):
    with pytest.raises(TypeError, match="a secret in Login"):
        encode_payload([create_model("Login", code=(kind, ...))(code=given)], None)


@pytest.mark.parametrize(
    ("kind", "given", "stored"),
    [
        (Revealed, "tea", b'{"code":"tea"}'),
        (Annotated[SecretStr, Field(exclude=True)], "tea", b"{}"),
        (SecretStr, "", b'{"code":""}'),
        (str, "**********", b'{"code":"**********"}'),
        (tuple[Revealed, str], ("tea", "************4242"), b'{"code":["tea","************4242"]}'),
    ],
)
def test_a_secret_that_is_revealed_or_excluded_and_other_asterisks_are_stored(kind, given, stored):
    assert encode_payload(create_model("Login", code=(kind, ...))(code=given), None)[0] == stored


def with_amount(name, kind):
    return make_dataclass(name, [("amount", kind)])


@pytest.mark.parametrize(
    ("first", "second"),
    [
        (float, int),
        (Decimal, int),
        (str, date),
        (str, Dish),
        (Any, int),
        (NewType("Cents", int), float),
        (list[float], tuple[int, ...]),
        (set[str], list[date]),
        (dict[str, float], Sale),
        (float | None, int),
    ],
    ids=str,
)
def test_the_members_of_a_union_are_compared_by_their_json_types(first, second):
    with pytest.raises(TypeError, match="give each a tag"):
        message_of(b"{}").json(with_amount("Deposit", first) | with_amount("Withdrawal", second))


@pytest.mark.parametrize(
    ("first", "second"), [(1, "1"), (1, True), (1, [1]), (next(iter(Size)), next(iter(Dish))), ({"a": 1}, [1])], ids=str
)
def test_members_whose_fields_have_different_json_types_come_back(first, second):
    deposit, withdrawal = with_amount("Deposit", type(first)), with_amount("Withdrawal", type(second))
    both = [deposit(first), withdrawal(second)]
    assert read_back(both, list[deposit | withdrawal]) == both


def test_a_field_may_be_a_union_of_values_with_one_json_type():
    model = create_model("Reading", value=int | float, at=date | str, series=list[int] | list[float])
    reading = model(value=1.5, at="noon", series=[1])
    assert read_back(reading, model) == reading


class Cups(BaseModel):
    cups: int

    @pydantic.computed_field
    def total(self) -> int:
        return 4 * self.cups


class StrictCups(Cups, extra="forbid"):
    pass


class OpenCups(Cups, extra="allow"):
    pass


class NotedCups(Cups):
    note: pydantic.Json[list[int]]


class RenamedCups(Cups):
    subtotal: int = Field(0, validation_alias=AliasChoices("subtotal", "total"))


class BuiltCups(Cups):
    def __init__(self, cups):
        super().__init__(cups=cups)


@pytest.mark.parametrize(
    ("value", "stored"),
    [
        (Cups(cups=2), b'{"cups":2,"total":8}'),
        (Envelope[Cups](content=Cups(cups=2)), b'{"content":{"cups":2,"total":8}}'),
        (StrictCups(cups=2), b'{"cups":2}'),
        (Envelope[StrictCups](content=StrictCups(cups=2)), b'{"content":{"cups":2}}'),
        (OpenCups(cups=2), b'{"cups":2}'),
        (NotedCups(cups=2, note="[1]"), b'{"cups":2,"note":"[1]"}'),
        (RenamedCups(cups=2), b'{"cups":2,"subtotal":0}'),
        (BuiltCups(2), b'{"cups":2}'),
    ],
    ids=repr,
)
def test_computed_fields_are_stored_unless_the_model_could_not_be_read_back(value, stored):
    assert encode_payload(value, None)[0] == stored
    assert read_back(value, type(value)) == value


@pytest.mark.parametrize("content", [Cups(cups=2), StrictCups(cups=2), NotedCups(cups=2, note="[1]")], ids=repr)
def test_a_model_in_a_field_of_any_type_is_written_as_it_is_alone(content):
    assert encode_payload(Envelope(content=content), None)[0] == b'{"content":%s}' % encode_payload(content, None)[0]


def test_a_deferred_model_is_completed_before_it_is_inspected():
    class Late(StrictCups, defer_build=True):
        pass

    assert encode_payload(Late.model_construct(cups=2), None)[0] == b'{"cups":2}'


def test_a_tagged_member_is_told_from_a_catch_all():
    other = create_model("Other", kind=str, cents=int)
    events = [Paid(cents=1), other(kind="gift", cents=1)]
    assert read_back(events, list[Paid | other]) == events


def test_a_union_is_refused_if_a_computed_field_completes_another_member():
    with pytest.raises(TypeError, match="give each a tag"):
        message_of(b"{}").json(Cups | create_model("Bill", cups=int, total=float))
    with pytest.raises(TypeError, match="give each a tag"):
        message_of(b"{}").json(create_model("Bill", cups=int, total=(int, 0)) | RenamedCups)
    labelled = create_model("Labelled", cups=int, total=str)
    assert read_back(Cups(cups=2), Cups | labelled) == Cups(cups=2)


@pytest.mark.parametrize("number", [float("inf"), float("-inf"), float("nan")])
@pytest.mark.parametrize("kind", [Any, dict, dict[str, Any], dict[str, float]], ids=str)
def test_a_number_that_json_lacks_is_refused_in_any_field(kind, number):
    with pytest.raises(TypeError, match="can't be encoded as JSON"):
        encode_payload(Envelope[kind](content={"credit": number}), None)


@pytest.mark.parametrize(("when", "written"), [("always", None), ("always", "unlimited"), ("json", "unlimited")])
def test_an_infinity_that_a_serializer_converts_is_stored(when, written):
    kind = Annotated[float, pydantic.PlainSerializer(lambda _: written, when_used=when)]
    limit = create_model("Limit", credit=kind, note=(Any, None))(credit=float("inf"))
    assert msgspec.json.decode(encode_payload(limit, None)[0]) == {"credit": written, "note": None}


@pytest.mark.filterwarnings("error")
def test_a_publish_does_not_warn_of_deprecated_fields():
    class Old(BaseModel):
        sizes: set[str] = Field(deprecated="use cups")

        @pydantic.computed_field(deprecated="use total")
        def price(self) -> int:
            return 4

    old = Envelope[Old](content=Old(sizes={"large"}))
    assert encode_payload(old, None)[0] == b'{"content":{"sizes":["large"],"price":4}}'
    assert map_sets(old, to_builtins(old), tuple) == {"content": {"sizes": ("large",), "price": 4}}


@pytest.mark.parametrize("kind", [bytes, pydantic.Base64Bytes])
def test_bytes_beside_a_model_are_read_from_base64(kind):
    assert message_of(b'[{"cents":1},"//4A"]').json(tuple[Sale, kind]) == (Sale(cents=1), b"\xff\xfe\x00")
