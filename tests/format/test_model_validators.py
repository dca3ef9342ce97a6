"""Models with validators and serializers, none of which a read may run more often than pydantic does."""

import itertools
import json
from datetime import timedelta
from decimal import Decimal
from enum import Enum
from typing import Annotated, Literal

import pydantic
import pytest
from pydantic import BaseModel, Field
from pydantic_core import PydanticCustomError
from typing_extensions import TypedDict

from lanyinglog.format.content import as_json, encode_payload


def read(document, kind):
    return as_json(json.dumps(document).encode(), 1, kind)


def read_back(value):
    payload, _ = encode_payload(value, None)
    return as_json(payload, 1, type(value))


def envelope_of(kind):
    return pydantic.create_model("Envelope", event=(kind, ...))


class Remark(BaseModel):
    """Its validator could read any key, so only pydantic knows whether it takes a value."""

    text: str

    @pydantic.model_validator(mode="before")
    @classmethod
    def unchanged(cls, given):
        return given


class Order(BaseModel):
    id: int
    cups: int = Field(1, serialization_alias="Cups")


class Payment(BaseModel):
    """It writes an `Order`'s key for another field."""

    order_id: int = Field(serialization_alias="id")


def refusing_repeats(seen, error=ValueError):
    def check(value):
        if value in seen:
            raise error("repeated id")
        seen.add(value)
        return value

    return pydantic.AfterValidator(check)


@pytest.mark.parametrize("error", [ValueError, RuntimeError])
@pytest.mark.parametrize("default", [..., 1])
@pytest.mark.parametrize("define", [pydantic.dataclasses.dataclass, None])
def test_a_validator_with_state_does_not_prevent_renaming(define, default, error):
    class Unique(BaseModel if define is None else object):
        id: Annotated[int, refusing_repeats(set(), error)]
        cups: int = Field(default, serialization_alias="Cups")

    if define is not None:
        Unique = define(Unique)

    class Count(BaseModel):
        left: int = Field(serialization_alias="Left")

    envelope = envelope_of(Count | Unique)
    event = read({"event": {"id": 1, "Cups": 5}}, envelope).event
    assert (type(event), event.id, event.cups) == (Unique, 1, 5)
    with pytest.raises(error, match="repeated id"):
        read({"event": {"id": 1, "Cups": 5}}, envelope)


@pytest.mark.parametrize("other", [Payment, Remark])
def test_the_enclosing_model_is_validated_once(other):
    numbers = itertools.count()

    class Envelope(BaseModel):
        number: int = Field(default_factory=lambda: next(numbers))
        event: other | Order

    assert [read({"event": {"id": 1, "Cups": 5}}, Envelope).number for _ in range(3)] == [0, 1, 2]


@pytest.mark.parametrize("extra", ["ignore", "allow", "forbid"])
def test_a_union_that_a_validator_may_decide_is_read_as_stored_with_one_warning(extra, caplog):
    class Unwrapping(Remark, extra=extra):
        @pydantic.model_validator(mode="before")
        @classmethod
        def from_order(cls, given):
            return {"text": str(given["Cups"])}

    class Delivery(Order):  # the warning is given once for each class
        pass

    envelope = envelope_of(Unwrapping | Delivery)
    for _ in range(2):
        assert read({"event": {"id": 1, "Cups": 5}}, envelope).event.text == "5"
    (warning,) = caplog.messages
    assert warning.startswith("Delivery.cups does not read the value that is stored under 'Cups'")


@pytest.mark.parametrize("extra", ["allow", "forbid"])
def test_a_key_that_a_validator_needs_is_not_removed(extra):
    class Counted(BaseModel, extra=extra):
        id: int
        cups: int = Field(serialization_alias="Cups")

        @pydantic.model_validator(mode="before")
        @classmethod
        def from_written_key(cls, given):
            return {"id": given["id"], "cups": given.get("Cups")}

    class Reference(BaseModel):
        id: int

    event = read({"event": {"id": 1, "Cups": 5}}, envelope_of(Counted | Reference)).event
    assert (type(event), event.cups) == (Counted, 5)


def test_a_discriminator_decides_beside_any_validator(caplog):
    class Opened(Remark, extra="allow"):
        tag: Literal["opened"]

    class Closed(Order):
        tag: Literal["closed"]
        id: Annotated[int, pydantic.AfterValidator(abs)]

    union = Annotated[Opened | Closed, Field(discriminator="tag")]
    value = envelope_of(union)(event=Closed(tag="closed", id=1, cups=5))
    assert read_back(value) == value
    assert caplog.messages == []


@pytest.mark.parametrize("tag", [{}, {"tag": "new"}, {"tag": "known"}])
def test_an_enclosing_validator_may_supply_another_tag(tag):
    class Known(Order):
        tag: Literal["known"] = "known"

    class Other(BaseModel, extra="allow"):
        tag: Literal["other"] = "other"

    union = Annotated[Known | Other, Field(discriminator="tag")]
    envelope = envelope_of(Annotated[union, pydantic.BeforeValidator(lambda given: given | {"tag": "other"})])
    assert read({"event": {"id": 1, "Cups": 5} | tag}, envelope).event == Other(id=1, Cups=5)


class Constructed(BaseModel):
    text: str

    def __init__(self, **fields):
        super().__init__(**fields)


@pytest.mark.parametrize("other", [Remark, Constructed, Annotated[str, pydantic.BeforeValidator(lambda text: text)]])
@pytest.mark.parametrize(("kind", "event"), [(Payment, {"order_id": 1}), (list[Payment], [{"order_id": 1}])])
def test_a_required_field_is_renamed_beside_a_validator_that_may_convert(kind, event, other):
    value = envelope_of(other | kind)(event=event)
    assert read_back(value) == value


class Price(BaseModel):
    cents: int = 5

    def model_post_init(self, context):
        self.cents *= 100


class Retry(BaseModel):
    count: int = 3


class Off(BaseModel):
    pass


@pytest.mark.parametrize("names", [["first"], ["first", "second"]])
@pytest.mark.parametrize("has_factory", [False, True])
@pytest.mark.parametrize(("kind", "new_default"), [(Price, Price), (Retry | Off, Off)])
def test_a_default_comes_back_although_validation_would_change_it(kind, new_default, has_factory, names):
    default = {"default_factory": new_default} if has_factory else {"default": new_default()}
    fields = {name: (kind, Field(**default, serialization_alias=name.title())) for name in names}
    value = pydantic.create_model("Settings", **fields)()
    assert read_back(value) == value


class Colour(Enum):
    RED = "red"


class Login(BaseModel):
    timeout: Annotated[timedelta, pydantic.PlainSerializer(lambda span: span.seconds * 1000)] = timedelta(seconds=30)

    @pydantic.computed_field
    def is_slow(self) -> bool:
        return self.timeout.seconds > 10


class LongRetry(Retry):
    delay: int = 9


@pytest.mark.parametrize(
    ("kind", "default"),
    [
        (Colour | str, Colour.RED),
        (Retry, LongRetry()),
        (str, ", "),
        (Annotated[int, Field(gt=0)], 0),
        (Login, Login()),
        (list[str], ()),
        (Decimal, 0.1),
        (bytes, b"tea"),
        (Annotated[list[str], Field(min_length=1)], []),
        (Annotated[list[str], pydantic.PlainSerializer(",".join)], []),
        (Annotated[timedelta, pydantic.PlainSerializer(lambda span: span.seconds * 1000)], timedelta(seconds=30)),
    ],
)
@pytest.mark.parametrize("has_factory", [False, True])
def test_a_default_comes_back_although_its_type_would_convert_it(has_factory, kind, default):
    source = {"default_factory": lambda: default} if has_factory else {"default": default}

    class Settings(BaseModel, str_strip_whitespace=True, ser_json_bytes="base64"):
        setting: kind = Field(**source, serialization_alias="Setting")

    document = {"Setting": stored_form(Settings()), "unknown": 1}
    assert repr(read(document, Settings)) == repr(Settings())


@pytest.mark.parametrize(
    ("kind", "default"),
    [
        (Annotated[timedelta, pydantic.PlainSerializer(lambda span: span.seconds * 1000)], timedelta(seconds=30)),
        (Annotated[str, pydantic.AfterValidator(lambda name: f"app.{name}")], "main"),
    ],
)
def test_a_validated_default_is_not_converted_again(kind, default):
    class Settings(BaseModel, validate_default=True):
        setting: kind = Field(default, serialization_alias="Setting")

    assert read_back(Settings()) == Settings()


def test_a_validated_default_from_a_factory_is_not_replaced_by_its_mask():
    class Account(BaseModel, validate_default=True):
        token: str = Field(default_factory=lambda: "secret", serialization_alias="Token")

        @pydantic.field_serializer("token")
        def masked(self, token):
            return "***"

    assert read_back(Account()).token == "secret"


def test_a_read_does_not_let_a_serializer_change_the_default():
    class Audited(BaseModel):
        tags: list[str] = Field([], serialization_alias="Tags")

        @pydantic.field_serializer("tags")
        def with_audit(self, tags):
            tags.append("audit")
            return tags

    read({"Tags": ["tea"]}, Audited)
    assert Audited().tags == []


def test_the_factory_of_an_id_is_called_only_for_the_first_payload():
    numbers = itertools.count(1)

    class Ticket(BaseModel):
        id: int = Field(default_factory=lambda: next(numbers), serialization_alias="Id")

    assert [read({"Id": id}, Ticket).id for id in (1, 2, 7, 1)] == [1, 2, 7, 1]
    assert Ticket().id == 2


@pytest.mark.parametrize("stored", list(itertools.permutations(["Admin", "Guest", "User"])))
def test_a_set_is_the_default_in_any_order(stored):
    class Access(BaseModel, str_to_lower=True):
        roles: set[str] = Field({"Admin", "Guest", "User"}, serialization_alias="Roles")

    assert read({"Roles": stored}, Access) == Access()


@pytest.mark.parametrize(("stored", "value"), [(1, {"count": 1}), ("many", {})])
def test_a_field_that_is_omitted_on_an_error_has_no_default(stored, value):
    class Counts(TypedDict, total=False):
        count: Annotated[pydantic.OnErrorOmit[int], Field(serialization_alias="Count")]

    assert read({"event": {"Count": stored}}, envelope_of(Counts)).event == value


def test_a_default_comes_back_although_a_method_writes_it_in_another_unit():
    class Job(BaseModel):
        timeout: timedelta = Field(timedelta(seconds=30), serialization_alias="timeoutMs")

        @pydantic.field_serializer("timeout")
        def in_milliseconds(self, timeout, info):
            assert info.field_name == "timeout"
            return timeout.seconds * 1000

    assert read_back(Job()) == Job()


def stored_form(settings):
    return settings.model_dump(mode="json", round_trip=True, warnings=False)["setting"]


def test_a_value_that_a_serializer_may_have_written_is_not_renamed_for_another_member():
    class Legacy(Remark):
        @pydantic.model_serializer
        def as_id(self):
            return {"id": int(self.text)}

    with pytest.raises(ValueError, match="Field required"):
        read_back(envelope_of(Payment | Legacy)(event=Legacy(text="1")))


def test_a_refused_value_does_not_change_the_member_of_its_neighbour():
    class Legacy(BaseModel):
        number: int = Field(serialization_alias="id")

        @pydantic.model_validator(mode="before")
        @classmethod
        def from_written_key(cls, given):
            return {"number": given.get("id")}

    class Tip(BaseModel):
        amount: int = Field(serialization_alias="Amount")

    events = read({"event": [{"id": 1}, {"Amount": 2}]}, envelope_of(list[Payment | Legacy | Tip])).event
    assert [type(event) for event in events] == [Legacy, Tip]


def test_a_key_that_holds_a_default_stays_for_an_enclosing_validator():
    class Place(BaseModel):
        city: str = "Hefei"

    class Note(BaseModel, extra="forbid"):
        note: Annotated[str, pydantic.BeforeValidator(str.strip)] = Field("", serialization_alias="Note")

    lower_keys = pydantic.BeforeValidator(lambda given: {key.lower(): value for key, value in given.items()})
    assert read({"event": {"Note": ""}}, envelope_of(Annotated[Place | Note, lower_keys])).event == Note()


def test_a_value_that_a_validator_converts_stays_with_its_member():
    class Tagged(BaseModel):
        tags: Annotated[list[str], pydantic.BeforeValidator(str.split)]

    class Note(BaseModel):
        text: str = Field(serialization_alias="tags")

    assert read({"event": {"tags": "hot tea"}}, envelope_of(Note | Tagged)).event.tags == ["hot", "tea"]


def test_a_member_that_its_validator_refuses_takes_no_value_from_a_later_one():
    class Large(Order):
        def model_post_init(self, context):
            assert self.cups > 1

    class Shipment(BaseModel):
        id: int
        Cups: int
        city: str

    union = Annotated[Large | Shipment, Field(union_mode="left_to_right")]
    value = envelope_of(union)(event=Shipment(id=1, Cups=5, city="Hefei"))
    assert read_back(value) == value


@pytest.mark.parametrize("other", [Decimal, tuple[()]])
def test_a_member_of_another_shape_is_no_reason_to_lose_a_value(other):
    class Checked(Order):
        id: Annotated[int, pydantic.AfterValidator(abs)]

    value = envelope_of(other | Checked)(event=Checked(id=1, cups=5))
    assert read_back(value) == value


def assert_runs_code_as_pydantic_does(event, kind, calls):
    envelope = envelope_of(kind)
    expected = envelope.model_validate_json(json.dumps({"event": event}))
    by_pydantic = calls.copy()
    calls.clear()
    assert read({"event": event}, envelope) == expected
    assert calls == by_pydantic != []


@pytest.mark.parametrize("default", [..., 1])
@pytest.mark.parametrize("key", ["Cups", "count"])
@pytest.mark.parametrize("unknown", [{}, {"till": 2}])
def test_a_member_that_renames_its_own_keys_is_validated_once(unknown, key, default):
    calls = []

    class Renaming(BaseModel):
        cups: int = Field(default, serialization_alias="Cups")

        @pydantic.model_validator(mode="before")
        @classmethod
        def from_stored_key(cls, given):
            calls.append(given)
            return {"cups": given[key]}

    class Stock(BaseModel):
        left: int = Field(serialization_alias=key)

    assert_runs_code_as_pydantic_does({key: 5} | unknown, Stock | Renaming | Remark, calls)


@pytest.mark.parametrize(("kind", "stored"), [(int, "7"), (Decimal, 2.5), (pydantic.AwareDatetime, 1_800_000_000)])
def test_a_value_that_pydantic_converts_is_validated_once(kind, stored):
    calls = []

    class Sale(BaseModel):
        amount: Annotated[kind, pydantic.AfterValidator(calls.append)]

    class Refund(BaseModel):
        refunded: float = Field(serialization_alias="amount")

    assert_runs_code_as_pydantic_does({"amount": stored}, Refund | Sale, calls)


def test_a_union_in_embedded_json_is_validated_once():
    calls = []

    class Sale(BaseModel):
        id: Annotated[int, pydantic.AfterValidator(calls.append)]

    class Refund(BaseModel):
        sale_id: int = Field(serialization_alias="id")

    assert_runs_code_as_pydantic_does('{"id":5}', pydantic.Json[Refund | Sale], calls)


@pytest.mark.parametrize("error", [ValueError("repeated"), KeyError("repeated"), PydanticCustomError("id", "repeated")])
def test_a_value_that_its_validator_refuses_does_not_become_another_member(error):
    class Sale(BaseModel):
        id: int

        def model_post_init(self, context):
            raise error

    class Refund(BaseModel):
        sale_id: int = Field(serialization_alias="id")

    envelope = envelope_of(Refund | Sale)
    with pytest.raises((ValueError, KeyError), match="repeated"):
        read({"event": {"id": 1}}, envelope)


@pytest.mark.parametrize("mode", ["smart", "left_to_right"])
@pytest.mark.parametrize("extra", ["ignore", "allow"])
def test_a_member_that_its_validator_refuses_adds_no_key_to_another(extra, mode):
    class Known(Order):
        def model_post_init(self, context):
            assert self.id > 0

    class Unknown(BaseModel, extra=extra):
        id: int
        cups: str = "none"

    envelope = envelope_of(Annotated[Known | Unknown, Field(union_mode=mode)])
    document = {"event": {"id": -1, "Cups": 5}}
    assert read(document, envelope) == envelope.model_validate(document)


@pytest.mark.parametrize("error", [ValueError, RuntimeError])
def test_a_value_that_a_converting_validator_refuses_is_not_renamed_for_another_member(error):
    class Legacy(BaseModel):
        count: int

        @pydantic.model_validator(mode="before")
        @classmethod
        def refuse(cls, given):
            raise error("repeated id")

    with pytest.raises(error, match="repeated id"):
        read({"event": {"id": 1}}, envelope_of(Payment | Legacy))


def test_a_refused_value_is_not_renamed_if_another_member_would_then_get_it():
    class Sms(BaseModel):
        body: str

    class Email(BaseModel):
        body: str = Field(serialization_alias="Body")

    with pytest.raises(ValueError, match="Field required"):
        read_back(envelope_of(Sms | Email)(event=Email(body="hi")))


@pytest.mark.parametrize("error", [ValueError, RuntimeError])
def test_a_second_refusal_does_not_hide_the_first(error):
    class Envelope(BaseModel):
        id: Annotated[int, refusing_repeats(set(), error)]
        event: Remark | Payment

    with pytest.raises(ValueError, match=r"order_id\s+Field required") as refusal:
        read({"id": 1, "event": {"id": 1}}, Envelope)
    assert isinstance(refusal.value.__cause__, pydantic.ValidationError)


def only(operator):
    def check(given):
        assert given["operator"] == operator
        return given

    return pydantic.BeforeValidator(check)


class Term(BaseModel):
    operator: str
    term_id: int = Field(0, serialization_alias="termId")
    inner: "Annotated[Term, only('and')] | Annotated[Term, only('or')] | Annotated[Term, only('not')] | None" = None


class Node(BaseModel):
    operator: str
    term_id: int = Field(0, serialization_alias="termId")
    inner: "And | Or | Not | None" = None

    def __init__(self, **fields):
        assert type(self) is Node or fields["operator"] == type(self).__name__.lower()
        super().__init__(**fields)


class And(Node):
    pass


class Or(Node):
    pass


class Not(Node):
    pass


@pytest.mark.parametrize("kind", [Term, Node])
def test_a_recursive_union_that_validators_decide_is_not_searched_whole(kind):
    document = None
    for _ in range(25):  # 3**25 combinations
        document = {"operator": "not", "termId": 0, "inner": document}
    expected = kind.model_validate(document)
    assert read(document, kind) == expected


def test_a_moved_tag_does_not_fill_the_optional_field_of_another_member():
    Kind = Enum("Kind", {"OPENED": "opened"})

    class Opened(BaseModel):
        event_type: Literal[Kind.OPENED] = Field(Kind.OPENED, serialization_alias="eventType")

    class Other(BaseModel):
        event_type: str = "other"

    value = envelope_of(Opened | Other)(event=Opened())
    assert read_back(value) == value


def test_an_object_that_is_the_default_is_not_validated():
    calls = []

    class Address(BaseModel):
        city: str

        def model_post_init(self, context):
            calls.append(self.city)

    class Customer(BaseModel):
        address: Address = Field(Address(city="Hefei"), serialization_alias="Address")

    assert read_back(Customer()) == Customer()
    assert calls == ["Hefei"]
