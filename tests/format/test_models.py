"""An application's own types as payloads."""

import base64
import enum
import itertools
import json
from collections.abc import MutableSequence, Sequence
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, time
from decimal import Decimal
from typing import Annotated, Any, Generic, Literal, NamedTuple, TypeVar

import msgspec
import pydantic
import pytest
from pydantic import AliasChoices, AliasPath, BaseModel, Field
from typing_extensions import TypedDict

import lanyinglog
from lanyinglog.format.content import JSON, TEXT, encode_payload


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


class Cups(BaseModel, extra="forbid"):
    cup_count: int = Field(1, serialization_alias="cupCount")


class Pots(BaseModel):
    pot_count: int = Field(1, validation_alias=AliasChoices("pots", "kettles"))


class Aliased(BaseModel):
    id: int = Field(1, alias="orderId")


class Shifted(BaseModel):
    a: int = Field(0, serialization_alias="b")
    b: int = Field(0, serialization_alias="c")


class RequiredShifted(Shifted):
    a: int = Field(serialization_alias="b")


class Paths(BaseModel):
    last: str = Field("", validation_alias=AliasPath("names", -1))
    second: str = Field("", validation_alias=AliasPath("names", 1))
    first: str = Field("", validation_alias=AliasPath("names", 0))
    user: str = Field("", validation_alias=AliasPath("user", "name"))


class StrictDate(BaseModel, strict=True, defer_build=True):
    due_on: date = Field(serialization_alias="fällig")


class OwnInit(Cups):
    def __init__(self, **fields):
        super().__init__(**fields)


class OwnRenaming(Cups):
    @pydantic.model_validator(mode="before")
    @classmethod
    def rename(cls, given):
        return {"cup_count": given["cupCount"]}


class LenientRenaming(Cups, extra="ignore"):
    @pydantic.model_validator(mode="before")
    @classmethod
    def rename(cls, given):
        return {"cup_count": given.get("cupCount", 1)}


class Paid(BaseModel):
    kind: Literal["paid"] = Field("paid", serialization_alias="type")
    price: int = Field(0, serialization_alias="amount")


class Refunded(BaseModel):
    kind: Literal["refunded"] = Field("refunded", serialization_alias="type")
    refund: int = Field(0, serialization_alias="amount")


@pydantic.dataclasses.dataclass
class Tray:
    cup_count: int = Field(1, serialization_alias="cupCount")


@pydantic.dataclasses.dataclass
class Tags:
    names: Annotated[list[str], pydantic.BeforeValidator(lambda text: text.split())]


@dataclass
class Delivery:
    item: Pots | Cups


@dataclass
class Shelf:
    tray: Tray


class Pair(NamedTuple):
    pots: Pots
    cups: Cups


class Tree(Cups):
    child: "Tree | Branch | None" = None


class Branch(Pots):
    child: "Tree | Branch | None" = None


class Timeout(BaseModel):
    seconds: Annotated[float, pydantic.AfterValidator(lambda ms: ms / 1_000)] = Field(30, validation_alias="ms")


class FirstItem(BaseModel):
    items: list[str] = []
    first: str = Field("", validation_alias=AliasPath("items", 0))


T = TypeVar("T")


@pydantic.dataclasses.dataclass
class Box(Generic[T]):
    content: T
    cup_count: int = Field(1, alias="cupCount")


class Event(BaseModel):
    type: str | None = Field(None, validation_alias="event_type")


class Login(BaseModel):
    password: pydantic.SecretStr = Field(pydantic.SecretStr("guest"), validation_alias="pw")
    token: pydantic.SecretStr = Field(default_factory=lambda: pydantic.SecretStr("none"), validation_alias="t")


CUPS = Cups(cup_count=5)
POTS = Pots(pots=5)
ROUND_TRIPS = {
    "serialization alias": (CUPS, Cups),
    "validation alias": (POTS, Pots),
    "alias that is another field's name": (RequiredShifted(a=1, b=2), RequiredShifted),
    "paths": (Paths(names=["a", "b", "c"], user={"name": "d"}), Paths),
    "default that a validator would change": (Timeout(), Timeout),
    "default whose path leads into another field": (FirstItem(), FirstItem),
    "default that is a secret": (Login(), Login),
    "generic pydantic dataclass": (Box(CUPS, cupCount=3), Box[Cups]),
    "strict": (StrictDate(due_on=date(2030, 1, 2)), StrictDate),
    "own __init__": (OwnInit(cup_count=5), OwnInit),
    "validator that expects the written key": (OwnRenaming(cupCount=5), OwnRenaming),
    "validator that looks for the written key": (LenientRenaming(cupCount=5), LenientRenaming),
    "root model": (pydantic.RootModel[list[Cups]]([CUPS]), pydantic.RootModel[list[Cups]]),
    "sequence": ([CUPS], Sequence[Cups]),
    "dict whose key looks like an alias": ({"cupCount": CUPS}, dict[str, Cups]),
    "named tuple": ([Pair(POTS, CUPS)], list[Pair]),
    "optional": ([CUPS, None], list[Cups | None]),
    "union": ([CUPS, POTS, 3, None], list[Pots | Cups | int | None]),
    "union of lists": ([CUPS], list[Pots] | list[Cups]),
    "tagged union": (Refunded(refund=5), Annotated[Paid | Refunded, Field(discriminator="kind")]),
    "union in a dataclass": (Delivery(CUPS), Delivery),
    "pydantic dataclass": ([Tray(5), None], list[Tray | None]),
    "pydantic dataclass in a dataclass": (Shelf(Tray(5)), Shelf),
}


def read_back(value, kind):
    return message_of(encode_payload(value, None)[0]).json(kind)


@pytest.mark.parametrize("is_field", [False, True], ids=["alone", "as a field"])
@pytest.mark.parametrize("case", ROUND_TRIPS)
def test_a_published_value_comes_back_equal(case, is_field):
    value, kind = ROUND_TRIPS[case]
    if is_field:
        kind = pydantic.create_model("Outer", default=(kind, ...))
        value = kind.model_construct(default=value)
    assert read_back(value, kind) == value


def test_a_value_is_kept_although_its_default_factory_has_just_made_the_same():
    class Numbered(BaseModel):
        id: Annotated[int, pydantic.AfterValidator(abs)] = Field(
            default_factory=itertools.count(1).__next__, serialization_alias="orderId"
        )

    assert read_back(Numbered(id=1), Numbered).id == 1


def test_a_generated_secret_does_not_become_its_mask():
    numbers = itertools.count()

    class Session(BaseModel):
        token: pydantic.SecretStr = Field(
            default_factory=lambda: pydantic.SecretStr(str(next(numbers))), serialization_alias="t"
        )
        spares: list[pydantic.SecretStr] = Field(
            default_factory=lambda: [pydantic.SecretStr(str(next(numbers)))], serialization_alias="s"
        )

    class Database(BaseModel):
        user: str = "shop"
        password: pydantic.SecretStr = Field(default_factory=lambda: pydantic.SecretStr(str(next(numbers))), repr=False)

    class Settings(BaseModel):
        database: Database = Field(default_factory=Database, serialization_alias="d")

    assert read_back(Settings(), Settings).database.password.get_secret_value().isdigit()
    session = read_back(Session(), Session)
    assert session.token.get_secret_value().isdigit()
    assert session.spares[0].get_secret_value().isdigit()


def test_a_deep_recursive_union_comes_back_equal():
    tree = None
    for cups in range(8):
        tree = Tree(cup_count=cups, child=tree)
    assert read_back(tree, Tree) == tree


@pytest.mark.parametrize(
    ("payload", "kind", "value"),
    [
        (b"{}", Cups, Cups()),
        (b"[{}]", list[Tray], [Tray(1)]),
        (b'{"cup_count":5}', Cups, CUPS),
        (b'[{"cup_count":5}]', list[Tray], [Tray(5)]),
        (b'{"kettles":5,"pot_count":2}', Pots, POTS),
        (b'{"a":1,"b":2}', Shifted, Shifted(a=1, b=2)),
        (b'{"b":1}', Shifted, Shifted(b=1)),
        (b'{"user":{"name":"d"}}', Paths, Paths(user={"name": "d"})),
        (b'{"user":{"id":1}}', Paths, Paths()),
        (b'[{"names":["a"],"more":1}]', list[Tags], [Tags("a")]),
        (b'{"type":{"a":1}}', Event, Event()),
        (b'{"type":3}', Event, Event()),
        (b'{"type":3,"more":1}', Event, Event()),
        (b'{"type":"paid"}', Event, Event(event_type="paid")),
        (b'{"type":"of something else","more":1}', Event, Event()),
        (b'{"id":5}', Aliased, Aliased()),
        (b'{"id":"of something else"}', Aliased, Aliased()),
        (b'[{"names":["a","b"]}]', list[Tags], [Tags("a b")]),
        (b'{"pots":5}', Aliased | Pots, POTS),
        (b'{"cupsLeft":3,"more":1}', Pots | Order | Stock, Stock(3)),
        (b'{"invoices":[]}', Order | Folder, Folder([])),
        (b"{}", Cups | Pots, Cups()),
        (b"{}", Pots | Cups, Pots()),
        (b'"{\\"cupCount\\":5}"', pydantic.RootModel[pydantic.Json[Cups]], CUPS),
    ],
)
def test_a_field_gets_its_default_only_if_the_payload_lacks_it(payload, kind, value):
    found = message_of(payload).json(kind)
    assert getattr(found, "root", found) == value


@pytest.mark.parametrize("kind", [Paid, Paid | Refunded])
def test_an_invalid_value_is_not_replaced_by_the_default(kind):
    with pytest.raises(ValueError, match="price"):
        message_of(b'{"amount":"much"}').json(kind)


@pytest.mark.parametrize(
    ("kind", "given", "stored", "warnings"),
    [
        (pydantic.SecretStr, "tea", b'"**********"', 1),
        (list[pydantic.SecretBytes], [b"tea"], b'["**********"]', 1),
        (pydantic.SecretStr | None, None, b"null", 0),
        (str, "**********", b'"**********"', 0),
        (Annotated[pydantic.SecretStr, pydantic.PlainSerializer(lambda secret: "shown")], "tea", b'"shown"', 0),
    ],
)
def test_a_masked_secret_gives_one_warning(caplog, kind, given, stored, warnings):
    login = pydantic.create_model("Login", password=(kind, ...))(password=given)
    for _ in range(3):
        assert encode_payload(login, None)[0] == b'{"password":%s}' % stored
    assert caplog.text.count("a secret in Login") == warnings


def test_asterisks_in_a_text_evaluate_no_computed_field(caplog):
    class Payment(BaseModel):
        card: str

        @pydantic.computed_field
        def share(self) -> float:
            raise ZeroDivisionError

    assert encode_payload(Payment(card="************4242"), None)[0] == b'{"card":"************4242"}'
    assert not caplog.text


@pytest.mark.parametrize(
    "payload",
    [
        b'[{"cents":100,"orders":[],"tip":0}]',
        b'[{"cents":100,"orders":[]}]',
        b'[{"cents":100}]',
        b'[{"cents":100,"orders":[],"removed":1}]',
        b'[{"cents":100,"orders":[],"guestId":1}]',
        b'[{"cents":100,"orders":[],"guest":{}}]',
        b'[{"cents":100,"orders":[],"tip":0,"added":1}]',
        b'[{"cents":100,"orders":[{"size":"large","price":"1","added":1}]}]',
    ],
)
def test_a_field_that_only_the_producer_or_the_reader_has_changes_no_other_field(payload):
    @pydantic.dataclasses.dataclass
    class Guest:
        number: Annotated[int, Field(alias="guestId")] = 0
        allergies: list[str] = Field(default_factory=list)

    @pydantic.dataclasses.dataclass
    class Bill:
        cents: Annotated[int, pydantic.AfterValidator(lambda euros: 100 * euros)]
        orders: list[Order] = Field(default_factory=list)
        tip: int = 0
        guest: Guest | None = None
        note: str = Field("", exclude=True)

    [bill] = message_of(payload).json(list[Bill])
    assert bill.cents == 100
    assert isinstance(bill.orders, list)
    assert bill.guest in (None, Guest())


def test_post_init_may_link_a_child_to_its_parent():
    @pydantic.dataclasses.dataclass
    class Line:
        bill: Any = Field(None, exclude=True)

    @pydantic.dataclasses.dataclass
    class Bill:
        cents: Annotated[int, pydantic.AfterValidator(lambda euros: 100 * euros)]
        lines: list[Line]
        tags: list[str] = Field(default_factory=list)
        tip: int = Field(default_factory=lambda bill: bill["cents"] // 10)

        def __post_init__(self):
            for line in self.lines:
                line.bill = self

    [bill] = message_of(b'[{"cents":100,"lines":[{}]}]').json(list[Bill])
    assert bill.lines[0].bill is bill
    assert (bill.cents, bill.tags, bill.tip) == (100, [], 10)


@pytest.mark.parametrize("extra", [Field(), Field(alias="note"), pydantic.PlainSerializer(str)])
@pytest.mark.parametrize(
    "payload",
    [
        b'[{"cents":100,"tables":[2,1]}]',
        b'[{"cents":100,"paid_at":"2027-01-05T14:02:00.120+00:00"}]',
        b'[{"cents":100,"tip":1.5}]',
        b'[{"cents":100,"guest":" anna "}]',
    ],
)
def test_a_value_that_would_be_written_otherwise_changes_no_other_field(payload, extra):
    @pydantic.dataclasses.dataclass
    class Bill:
        cents: Annotated[int, pydantic.AfterValidator(lambda euros: 100 * euros)]
        tables: set[int] = Field(default_factory=set)
        paid_at: datetime | None = None
        tip: Decimal = Decimal(0)
        guest: str = ""
        remark: Annotated[str, extra] = ""

        def __post_init__(self):
            self.guest = self.guest.strip()

    [bill] = message_of(payload).json(list[Bill])
    assert bill.cents == 100


@pytest.mark.parametrize("body", [{"tea": 1}, [1], "oolong", "123"])
def test_a_json_field_of_a_nested_dataclass_keeps_its_stored_value(body):
    @pydantic.dataclasses.dataclass
    class Event:
        body: pydantic.Json[Any]
        attempt: int = Field(1)

    [event] = message_of(json.dumps([{"body": body, "attempt": 1}]).encode()).json(list[Event])
    assert event.body == body


@pytest.mark.parametrize("is_in_union", [False, True])
@pytest.mark.parametrize("body", [{"tea": 1}, [1], "oolong"])
def test_a_json_field_keeps_its_stored_value_beside_an_alias_and_bytes(body, is_in_union):
    @pydantic.dataclasses.dataclass
    class Event:
        body: pydantic.Json[Any]
        photo: bytes
        attempt: int = Field(1, serialization_alias="try")

    payload = json.dumps([{"body": body, "photo": "dGVh", "attempt": 2}]).encode()
    [event] = message_of(payload).json(list[Event | int] if is_in_union else list[Event])
    assert (event.body, event.photo, event.attempt) == (body, b"tea", 2)


@pytest.mark.parametrize("photo", [b"tea", b"\xff\xd8\xff"])
@pytest.mark.parametrize("body", [{"tea": 1}, "123"])
def test_a_nested_dataclass_reads_base64_and_stored_values_of_another_program(photo, body):
    @pydantic.dataclasses.dataclass
    class Event:
        photos: dict[str, bytes]
        body: pydantic.Json[Any]
        paid: Annotated[int, pydantic.PlainSerializer(str)]
        attempt: Annotated[int, Field(serialization_alias="try")] = 1

    stored = {"photos": {"try": base64.b64encode(photo).decode()}, "body": body, "paid": 5, "attempt": 2, "added": 1}
    [event] = message_of(json.dumps([stored]).encode()).json(list[Event])
    assert (event.photos, event.body, event.paid, event.attempt) == ({"try": photo}, body, 5, 2)


@pytest.mark.parametrize("photo", [b"tea", b"dGVh"])
def test_published_bytes_of_a_nested_dataclass_come_back_in_the_documented_ways(photo):
    @pydantic.dataclasses.dataclass
    class Plain:
        photo: bytes

    @pydantic.dataclasses.dataclass
    class Encoded:
        photo: pydantic.Base64Bytes

    assert read_back([Plain(photo)], pydantic.RootModel[list[Plain]]).root == [Plain(photo)]
    assert read_back([Encoded(base64.b64encode(photo))], list[Encoded])[0].photo == photo


def test_bytes_do_not_hide_a_published_alias():
    @pydantic.dataclasses.dataclass
    class Guest:
        number: Annotated[int, Field(serialization_alias="guestId")] = 0

    @pydantic.dataclasses.dataclass
    class Visit:
        photo: bytes
        guests: dict[datetime, list[Guest]]

    visits = [Visit(b"", {datetime(2027, 1, 5, tzinfo=UTC): [Guest(7)]})]
    assert read_back(visits, list[Visit]) == visits


@pydantic.dataclasses.dataclass
class Photo:
    data: bytes


@pydantic.dataclasses.dataclass
class Caption:
    data: str


@pytest.mark.parametrize(
    ("payload", "kind", "expected"),
    [
        (b'{"data":"/9j/"}', Photo | list[Photo], Photo(b"\xff\xd8\xff")),
        (b'[{"data":"/9j/"}]', Photo | list[Photo], [Photo(b"\xff\xd8\xff")]),
        (b'[{"data":"dGVh"},1]', list[Photo | int], [Photo(b"tea"), 1]),
        (b'[{"data":"test"}]', list[Photo] | list[Caption], [Caption("test")]),
    ],
)
def test_a_union_reads_base64_unless_another_member_fits_exactly(payload, kind, expected):
    assert message_of(payload).json(kind) == expected


@pytest.mark.parametrize("reply", [None, {"postId": 7}])
def test_aliases_at_any_depth_leave_base64_decoded(reply):
    @pydantic.dataclasses.dataclass
    class Reply:
        post_id: int = Field(0, alias="postId")

    @pydantic.dataclasses.dataclass
    class Post:
        photos: Sequence[bytes]
        reply_to: Annotated[Reply | None, Field(alias="replyTo")] = None

    [post] = message_of(json.dumps([{"photos": ["/9j/"], "replyTo": reply}]).encode()).json(list[Post])
    assert (post.photos, post.reply_to) == ([b"\xff\xd8\xff"], reply and Reply(**reply))


def test_a_decimal_that_is_stored_as_a_number_keeps_its_digits():
    @pydantic.dataclasses.dataclass
    class Trade:
        price: Decimal
        extra: Any = Field(None)
        venue: str = Field("", alias="venueId")

    price = "0.12345678901234567890"
    payload = f'[{{"price":{price},"extra":1.5}},1.5]'.encode()
    trade, other = message_of(payload).json(list[Trade | Decimal])
    assert (str(trade.price), trade.extra, other) == (price, 1.5, Decimal("1.5"))
    assert message_of(payload).json(tuple[Trade, Any]) == (trade, 1.5)
    assert message_of(payload).json(list[Trade | float] | dict[str, Any]) == [trade, 1.5]
    assert message_of(payload).json(MutableSequence[Trade | float]) == [trade, 1.5]


@pytest.mark.parametrize("alias", ["", ',"venueId":"x"'])
@pytest.mark.parametrize("serializer", [str, "{:.2f}".format, "${}".format, lambda price: round(float(price), 2)])
def test_a_stored_number_keeps_its_digits_beside_a_serializer_and_an_alias(serializer, alias):
    @pydantic.dataclasses.dataclass
    class Trade:
        price: Annotated[Decimal, pydantic.PlainSerializer(lambda price: serializer(price))]
        fees: list[Decimal | bool]
        venue: str = Field("", alias="venueId")

    price = "1234567890.123456789012"
    [trade] = message_of(f'[{{"price":{price},"fees":[1.50]{alias}}}]'.encode()).json(list[Trade])
    assert (str(trade.price), str(trade.fees[0])) == (price, "1.50")
    assert trade.venue == ("x" if alias else "")


@pytest.mark.parametrize(("default", "value"), [("0", 0), ({"tea": 1}, {}), ([1, 2], [1])])
def test_an_aliased_value_is_not_replaced_by_a_similar_default(default, value):
    @pydantic.dataclasses.dataclass
    class Note:
        content: Any = Field(default_factory=lambda: default, alias="body")

    assert read_back([Note(body=value)], list[Note])[0].content == value


@pytest.mark.parametrize("has_two_forms", [False, True])
def test_a_published_default_under_an_alias_changes_no_field(has_two_forms):
    @pydantic.dataclasses.dataclass
    class Bill:
        cents: Annotated[int, pydantic.AfterValidator(lambda euros: 100 * euros)]
        photo: (bytes if has_two_forms else str) | None = None
        lines: Sequence[int] = Field((), alias="billLines")

    assert read_back([Bill(5)], list[Bill]) == [Bill(5)]


def test_a_required_alias_leaves_published_bytes_and_json_to_pydantic():
    @pydantic.dataclasses.dataclass
    class Upload:
        file_name: Annotated[str, Field(alias="fileName")]
        data: bytes
        details: pydantic.Json[Any]

    uploads = [Upload(fileName="a", data=b"test", details='{"tea":1}')]
    assert read_back(uploads, list[Upload]) == uploads


@pytest.mark.parametrize("stored", ['"feeAmount":0', '"feeAmount":"0"', '"Note":null'])
def test_a_stored_default_under_an_alias_changes_no_other_field(stored):
    @pydantic.dataclasses.dataclass
    class Bill:
        cents: Annotated[int, pydantic.AfterValidator(lambda euros: 100 * euros)]
        fee: Decimal = Field(Decimal("0.00"), alias="feeAmount")
        note: str | None = Field(None, validation_alias="Note")

    assert message_of(f'[{{"cents":500,{stored}}}]'.encode()).json(list[Bill])[0].cents == 500


def test_an_unknown_key_does_not_run_post_init_again():
    built = []

    @pydantic.dataclasses.dataclass
    class Bill:
        lines: Sequence[int]

        def __post_init__(self):
            built.append(self.lines)

    message_of(b'[{"lines":[1],"added":1}]').json(list[Bill])
    assert built == [[1]]


def test_a_key_that_only_msgspec_reads_is_kept_beside_a_serializer():
    class Sizes(TypedDict, total=False):
        cups: Annotated[int, Field(alias="cupCount")]

    @pydantic.dataclasses.dataclass
    class Bill:
        sizes: Sizes
        cents: Annotated[int, pydantic.PlainSerializer(str)]

    assert message_of(b'[{"sizes":{"cups":1},"cents":5}]').json(list[Bill])[0].sizes == {"cups": 1}


def test_a_root_model_undoes_a_serializer_whose_output_differs_each_time():
    nonces = itertools.count(100)

    @pydantic.dataclasses.dataclass
    class Pupil:
        name: Annotated[
            str,
            pydantic.BeforeValidator(lambda text: text.split(":", 1)[-1]),
            pydantic.PlainSerializer(lambda name: f"{next(nonces)}:{name}"),
        ]

    assert read_back([Pupil("anna")], pydantic.RootModel[list[Pupil]]).root == [Pupil("anna")]


@pytest.mark.parametrize("kind", [bytes, str])
def test_a_name_is_not_taken_for_the_alias_of_another_field(kind):
    @pydantic.dataclasses.dataclass
    class Record:
        id: Annotated[int, Field(alias="_id")] = 0
        external: Annotated[int, Field(alias="id")] = 0
        photo: kind | None = None

    [record] = message_of(b'[{"id":1,"external":2,"added":3}]').json(list[Record])
    assert (record.id, record.external) == (1, 2)


def test_a_validator_does_not_run_because_it_would_restore_the_length_of_a_text():
    @pydantic.dataclasses.dataclass
    class Contact:
        phone: Annotated[
            str,
            pydantic.AfterValidator(lambda number: "+49" + number),
            pydantic.PlainSerializer(lambda number: number.replace(" ", "")),
        ]

    assert message_of(b'[{"phone":"+49 30 123 456"}]').json(list[Contact])[0].phone == "+49 30 123 456"


def test_an_invalid_payload_is_a_value_error_although_a_validator_fails_on_it():
    @pydantic.dataclasses.dataclass
    class Guest:
        name: Annotated[str, pydantic.BeforeValidator(lambda name: name.strip())]
        visits: int = Field(0)

    with pytest.raises(ValueError, match="Expected `str`, got `null`"):
        message_of(b'[{"name":null}]').json(list[Guest])


@pytest.mark.parametrize("validator", [str.lower, lambda text: text[-4:]])
def test_a_validator_that_does_not_decrypt_leaves_encrypted_text_alone(validator):
    nonces = itertools.count(100)

    @pydantic.dataclasses.dataclass
    class Pupil:
        email: Annotated[
            str, pydantic.AfterValidator(validator), pydantic.PlainSerializer(lambda email: f"KEY{next(nonces)}{email}")
        ]

    assert read_back([Pupil("anna")], list[Pupil])[0].email == "KEY100anna"


@pytest.mark.parametrize("field_spec", [Field(), Field(alias="userId")])
def test_a_deferred_dataclass_is_read_like_any_other(field_spec):
    @pydantic.dataclasses.dataclass(config=pydantic.ConfigDict(defer_build=True))
    class Visit:
        user_id: Annotated[int, field_spec] = 0

    payload = json.dumps([{field_spec.alias or "user_id": 2}]).encode()
    assert message_of(payload).json(list[Visit])[0].user_id == 2


def test_msgspec_reads_a_deferred_dataclass_that_pydantic_cannot_build():
    @pydantic.dataclasses.dataclass(config=pydantic.ConfigDict(defer_build=True))
    class Shop:
        stock: Stock
        floors: int = Field(1)

    [shop] = message_of(b'[{"stock":{"cupsLeft":3},"floors":2}]').json(list[Shop])
    assert (shop.stock, shop.floors) == (Stock(3), 2)


def test_a_stored_number_stays_a_decimal_in_a_union_with_text():
    @pydantic.dataclasses.dataclass
    class Reading:
        value: str | Decimal = Field(alias="V")

    assert message_of(b'[{"V":1.5}]').json(list[Reading])[0].value == Decimal("1.5")


def test_a_field_without_validation_keeps_its_type_beside_an_alias():
    @pydantic.dataclasses.dataclass
    class Visit:
        at: pydantic.SkipValidation[datetime]
        guest: int = Field(0, alias="guestId")

    [visit] = message_of(b'[{"at":"2027-01-05T00:00:00+00:00","guestId":7}]').json(list[Visit])
    assert (visit.at, visit.guest) == (datetime(2027, 1, 5, tzinfo=UTC), 7)


def test_an_aliased_number_is_not_replaced_by_a_default_that_is_written_as_text():
    @pydantic.dataclasses.dataclass
    class Trade:
        order_id: int | str = Field("", alias="orderId")
        price: Decimal = Field(Decimal(0), alias="unitPrice")

    assert read_back([Trade(orderId=42)], list[Trade]) == [Trade(orderId=42)]
    assert message_of(b'[{"unitPrice":19.99}]').json(list[Trade])[0].price == Decimal("19.99")


def test_a_union_takes_a_dataclass_that_cannot_be_written():
    @pydantic.dataclasses.dataclass
    class Lazy:
        count: int = Field(default_factory=int)
        total: int = field(init=False, repr=False)

    assert message_of(b'[{"count":1}]').json(Lazy | list[Lazy])[0].count == 1


def test_a_dataclass_in_a_union_leaves_the_other_members_to_msgspec():
    assert repr(message_of(b"[5]").json(list[Photo | float | int])) == "[5]"
    assert message_of(b'{"data":""}').json(Photo | Any) == {"data": ""}


def test_classes_with_the_same_field_names_keep_their_own_aliases():
    @pydantic.dataclasses.dataclass
    class Buyer:
        id: int = Field(0, alias="buyerId")

    @pydantic.dataclasses.dataclass
    class Seller:
        id: int = Field(0, alias="sellerId")

    @pydantic.dataclasses.dataclass
    class Sale:
        buyer: Buyer
        seller: Seller
        receipt: bytes = b""

    [sale] = message_of(b'[{"buyer":{"buyerId":1,"sellerId":2},"seller":{"buyerId":1}}]').json(list[Sale])
    assert (sale.buyer.id, sale.seller.id) == (1, 0)


def test_the_alias_of_another_class_leaves_base64_decoded():
    @pydantic.dataclasses.dataclass
    class Post:
        photo: bytes
        cups: Cups

    [post] = message_of(b'[{"photo":"dGVh","cups":{"cupCount":5},"cupCount":1}]').json(list[Post])
    assert (post.photo, post.cups) == (b"tea", CUPS)


def test_a_union_does_not_take_plain_text_for_the_value_of_a_json_field():
    @pydantic.dataclasses.dataclass
    class Event:
        body: pydantic.Json[Any]
        attempt: int = Field(1, alias="try")

    @pydantic.dataclasses.dataclass
    class Note:
        body: str

    assert message_of(b'[{"body":"hello"}]').json(list[Event] | list[Note]) == [Note("hello")]


def test_reading_a_nested_dataclass_runs_no_computed_field():
    @pydantic.dataclasses.dataclass
    class Basket:
        total: int
        count: int = Field(0, alias="n")

        @pydantic.computed_field
        @property
        def mean(self) -> float:
            return self.total / self.count

    [basket] = message_of(b'[{"total":6,"n":2}]').json(list[Basket])
    assert basket.mean == 3


def test_a_required_field_that_is_never_written_leaves_the_others_readable():
    @pydantic.dataclasses.dataclass
    class Login:
        user: str
        password: str = Field(exclude=True)

    [login] = message_of(b'[{"user":"anna"}]').json(list[Login])
    assert login.user == "anna"


def test_post_init_may_use_the_default_of_a_missing_field():
    @pydantic.dataclasses.dataclass
    class Menu:
        dishes: list[str] = Field(default_factory=list)

        def __post_init__(self):
            self.dishes.sort()

    assert message_of(b"[{}]").json(list[Menu]) == [Menu()]


def test_an_alias_does_not_count_as_a_field_that_only_the_producer_has():
    @pydantic.dataclasses.dataclass
    class Customer:
        zip_code: Annotated[str | None, Field(validation_alias="zipCode")] = None

    assert message_of(b'[{"zipCode":"1"}]').json(list[Customer])[0].zip_code == "1"


@pytest.mark.parametrize("extra", ["ignore", "forbid"])
@pytest.mark.parametrize("kind", [str, Annotated[str, pydantic.BeforeValidator(str)], pydantic.Json[Any]])
def test_a_null_that_a_field_does_not_allow_gives_only_that_field_its_default(kind, extra):
    class Bill(BaseModel, extra=extra):
        table: int = Field(0, validation_alias="Table")
        note: kind = Field("none", serialization_alias="Note")
        tip: int = 0

    assert message_of(b'{"table":5,"Note":null}').json(Bill) == Bill(Table=5)


def test_a_union_prefers_the_member_that_keeps_a_null():
    class Unknown(BaseModel):
        count: int | None = Field(0, serialization_alias="cupCount")
        tip: int = 0

    message = message_of(b'{"cupCount":null}')
    assert message.json(Cups | Unknown) == Unknown(count=None)


def test_a_model_is_read_as_it_has_been_rebuilt():
    class Note(BaseModel):
        pass

    assert message_of(b'{"more":1}').json(Note).model_extra is None
    Note.model_config["extra"] = "allow"
    Note.model_rebuild(force=True)
    assert message_of(b'{"more":1}').json(Note).model_extra == {"more": 1}


def test_a_type_may_be_nested_deeply():
    kind = Cups
    for level in range(100):
        kind = pydantic.create_model(f"Level{level}", inner=(kind | None, None))
    assert message_of(b'{"inner":null}').json(kind) == kind()


def test_a_validator_that_fails_on_the_payload_of_another_member_does_not_fail_the_union():
    assert read_back(POTS, OwnRenaming | Pots) == POTS


def test_bytes_come_back_beside_a_union_in_a_dataclass():
    @dataclass
    class Shipment:
        item: Pots | Cups
        label: bytes

    assert read_back(Shipment(CUPS, b"\xfb\xff\xfe"), Shipment) == Shipment(CUPS, b"\xfb\xff\xfe")
