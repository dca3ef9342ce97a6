"""Fields that only the application's code could tell from their defaults. They are read as pydantic reads them."""

from datetime import datetime, timedelta, timezone
from enum import Enum
from typing import Annotated, Any, Literal, NotRequired

import pydantic
import pytest
from pydantic import AliasChoices, BaseModel, Field
from typing_extensions import TypedDict

from lanyinglog.format.content import as_json, encode_payload


def read_back(value, kind=None):
    payload, _ = encode_payload(value, None)
    return as_json(payload, 1, kind or type(value))


def job_with(hook, calls, **aliases):
    """A model whose ``hook`` converts the default of `seconds`, so that validating a stored default would change it."""

    def in_milliseconds(seconds):
        calls.append(hook)
        return 1_000 * seconds

    class Plain(BaseModel):
        factor: int = 1_000
        seconds: int = Field(30, **aliases)

    class WithSerializer(Plain):
        @pydantic.field_serializer("seconds")
        def write(self, seconds):
            calls.append(hook)
            return self.factor * seconds

    class WithModelValidator(Plain):
        @pydantic.model_validator(mode="after")
        def convert(self):
            self.seconds = in_milliseconds(self.seconds)
            return self

    class WithPostInit(Plain):
        def model_post_init(self, context):
            self.seconds = in_milliseconds(self.seconds)

    class WithValidatedDefault(Plain, validate_default=True):
        @pydantic.field_validator("seconds")
        @classmethod
        def convert(cls, seconds, info):
            calls.append(hook)
            return info.data["factor"] * seconds

    class WithDependentFactory(Plain):
        seconds: Annotated[int, pydantic.AfterValidator(in_milliseconds)] = Field(
            default_factory=lambda fields: fields["factor"], **aliases
        )

    return {
        "serializer": WithSerializer,
        "model validator": WithModelValidator,
        "post_init": WithPostInit,
        "validated default": WithValidatedDefault,
        "factory": WithDependentFactory,
    }[hook]


HOOKS = ["serializer", "model validator", "post_init", "validated default", "factory"]


@pytest.mark.parametrize("hook", HOOKS)
def test_a_converted_default_comes_back_and_no_code_runs_more_often(hook):
    calls = []
    job = job_with(hook, calls, serialization_alias="Seconds")
    published = job()
    payload, _ = encode_payload(published, None)
    calls.clear()
    job.model_validate_json(payload)
    by_pydantic = calls.copy()
    calls.clear()
    assert as_json(payload, 1, job) == published
    assert calls == by_pydantic


@pytest.mark.parametrize("hook", HOOKS)
def test_a_value_that_stays_unread_gives_one_warning(hook, caplog):
    job = job_with(hook, [], serialization_alias="Seconds")
    for _ in range(2):
        assert read_back(job(seconds=5)) == job()
    (warning,) = caplog.messages
    assert warning.startswith(f"{job.__name__}.seconds does not read the value that is stored under 'Seconds'")


@pytest.mark.parametrize("hook", HOOKS)
def test_the_remedy_of_the_warning_reads_the_value(hook, caplog):
    job = job_with(hook, [], serialization_alias="Seconds", validation_alias=AliasChoices("Seconds", "seconds"))
    assert as_json(b'{"Seconds":5}', 1, job) == job(seconds=5)
    assert caplog.messages == []


@pytest.mark.parametrize("has_before_validator", [False, True])
@pytest.mark.parametrize("hook", HOOKS)
def test_all_values_move_beside_a_required_one(hook, has_before_validator, caplog):
    class Job(job_with(hook, [], serialization_alias="Seconds")):
        job_id: int = Field(serialization_alias="jobId")
        if has_before_validator:
            unchanged = pydantic.model_validator(mode="before")(staticmethod(lambda given: given))

    assert as_json(b'{"jobId":1,"Seconds":5}', 1, Job) == Job(job_id=1, seconds=5)
    assert caplog.messages == []


@pytest.mark.parametrize(
    ("kind", "default"),
    [
        (Any, (1, 2)),
        (int, "5"),
        (datetime, datetime(2027, 1, 5, tzinfo=timezone(timedelta(hours=8), "Hefei"))),
        (dict[str, Any], {"days": {"Monday", "Friday", "Sunday"}}),
    ],
)
@pytest.mark.parametrize("has_factory", [False, True])
def test_a_default_keeps_what_json_does_not_show(has_factory, kind, default, caplog):
    source = {"default_factory": lambda: default} if has_factory else {"default": default}
    settings = pydantic.create_model("Settings", setting=(kind, Field(**source, serialization_alias="Setting")))
    payload = settings().model_dump_json(by_alias=True, warnings=False).encode()
    assert repr(as_json(payload, 1, settings)) == repr(settings())
    assert caplog.messages == []


@pytest.mark.parametrize(
    ("days", "order", "is_default"), [("[1,2]", "[1,2]", True), ("[2,1]", "[1,2]", True), ("[1,2]", "[2,1]", False)]
)
def test_only_a_set_in_a_default_may_have_another_order(days, order, is_default):
    default = {"days": {1, 2}, "order": [1, 2]}
    settings = pydantic.create_model("Settings", plan=(Any, Field(default, serialization_alias="Plan")))
    payload = f'{{"Plan":{{"days":{days},"order":{order}}}}}'.encode()
    assert (as_json(payload, 1, settings).plan == default) is is_default


def test_a_key_that_another_field_reads_stays_with_that_field(caplog):
    class Shifted(BaseModel):
        a: int = Field(0, serialization_alias="b")
        b: int = Field(0, serialization_alias="c")

    assert read_back(Shifted(a=1, b=2)) == Shifted(b=1)
    assert sorted(warning.split()[0] for warning in caplog.messages) == ["Shifted.a", "Shifted.b"]


def test_a_value_that_two_members_may_have_written_stays(caplog):
    class Sale(BaseModel):
        id: int = 0

    class Refund(BaseModel):
        sale_id: int = Field(0, serialization_alias="id")

    envelope = pydantic.create_model("Envelope", event=(Refund | Sale, ...))
    assert read_back(envelope(event=Refund(sale_id=5))).event == Sale(id=5)
    assert [warning.split()[0] for warning in caplog.messages] == ["Refund.sale_id"]


@pytest.mark.parametrize("discriminator", [None, "kind"])
def test_a_renamed_tag_selects_its_member_beside_a_validator(discriminator, caplog):
    class Paid(BaseModel):
        kind: Literal["paid"] = Field("paid", serialization_alias="type")
        cents: Annotated[int, pydantic.AfterValidator(abs)] = 0

    class Refunded(Paid):
        kind: Literal["refunded"] = Field("refunded", serialization_alias="type")

    envelope = pydantic.create_model("Envelope", event=(Paid | Refunded, Field(discriminator=discriminator)))
    assert read_back(envelope(event=Refunded())).event == Refunded()
    assert caplog.messages == []


@pytest.mark.parametrize("has_slots", [False, True])
def test_a_nested_dataclass_is_built_once_and_keeps_its_values(has_slots):
    built = []

    @pydantic.dataclasses.dataclass(slots=has_slots)
    class Bill:
        cents: Annotated[int, pydantic.AfterValidator(lambda euros: 100 * euros)] = Field(alias="Cents")
        tags: list[str] = Field(default_factory=list, alias="Tags")

        def __post_init__(self):
            built.append(self.cents)

    bills = [Bill(Cents=5, Tags=["tea"])]
    assert read_back(bills, list[Bill]) == bills
    assert built == [500, 500]


def test_a_nested_dataclass_keeps_a_default_that_its_serializer_converts(caplog):
    @pydantic.dataclasses.dataclass
    class Job:
        seconds: Annotated[int, pydantic.PlainSerializer(lambda seconds: 1_000 * seconds)] = Field(30, alias="ms")

    assert read_back([Job()], list[Job]) == [Job()]
    assert [warning.split()[0] for warning in caplog.messages] == ["Job.seconds"]


def test_the_payload_of_another_type_stays_refused():
    class Order(BaseModel):
        id: int = Field(validation_alias="order_id")

    assert read_back(Order(order_id=1)).id == 1
    with pytest.raises(ValueError, match="order_id"):
        as_json(b'{"id":1,"amount":5}', 1, Order)


class Address(BaseModel):
    city: str = Field("", validation_alias="City")


class Buyer(BaseModel):
    id: int = Field(validation_alias="user_id")


def from_milliseconds(milliseconds):
    return timedelta(seconds=milliseconds / 1_000)


@pytest.mark.parametrize(
    ("kind", "aliases", "payload"),
    [
        (Annotated[str, pydantic.AfterValidator(str.lower)], {"validation_alias": "state"}, b'{"field":200}'),
        (
            Annotated[timedelta, pydantic.BeforeValidator(from_milliseconds)],
            {"validation_alias": "ms"},
            b'{"field":"a"}',
        ),
        (Address, {"validation_alias": "address"}, b'{"field":"text"}'),
        (Buyer, {"validation_alias": "created_by"}, b'{"field":{"id":"U12"}}'),
        (Annotated[str, pydantic.AfterValidator(str.upper)], {"serialization_alias": "F"}, b'{"F":5,"other":1}'),
        (bool, {"validation_alias": "_admin", "exclude": True}, b'{"field":true}'),
        (str, {"validation_alias": "type"}, b'{"field":"text","City":"Hefei"}'),
        (str, {"serialization_alias": "_id"}, b'{"_id":{"$oid":"a"},"other":2}'),
    ],
)
def test_a_key_of_another_program_that_matches_by_chance_is_ignored(kind, aliases, payload):
    model = pydantic.create_model("Event", __base__=Address, field=(kind | None, Field(None, **aliases)))
    assert as_json(payload, 1, model).field is None


def test_a_validator_that_fails_on_a_renamed_value_raises_a_value_error():
    class Job(BaseModel):
        span: Annotated[timedelta, pydantic.BeforeValidator(from_milliseconds)] = Field(validation_alias="ms")

    with pytest.raises(ValueError, match="a validator has failed with TypeError"):
        read_back(Job(ms=5))


def test_a_validator_that_refuses_the_default_of_an_unread_field_gives_the_warning(caplog):
    class Contact(BaseModel):
        email: str | None = Field(None, serialization_alias="Email")

        def model_post_init(self, context):
            if self.email is None:
                raise ValueError("no address")

    with pytest.raises(ValueError, match="no address"):
        read_back(Contact(email="li@example.org"))
    assert [warning.split()[0] for warning in caplog.messages] == ["Contact.email"]


def test_a_stored_time_is_not_replaced_by_a_later_result_of_its_factory():
    now = 100

    class Event(BaseModel):
        at: float = Field(default_factory=lambda: now, serialization_alias="At")

    event = Event()
    assert read_back(event).at == 100
    now = 101
    assert read_back(event).at == 100


def test_a_payload_that_is_too_deep_to_rename_gives_the_warning(caplog):
    class Node(BaseModel):
        size: int = Field(0, serialization_alias="Size")
        children: "list[Node | str]" = []

    payload = b'{"Size":1,"children":[' * 95 + b"]}" * 95
    assert as_json(payload, 1, Node).size == 0
    assert [warning.split()[0] for warning in caplog.messages] == ["Node.size"]


def test_a_name_stays_inside_an_object_of_another_program():
    customer = pydantic.create_model("Customer", address=(Address, ...))
    assert as_json(b'{"address":{"city":"Hefei"}}', 1, customer).address.city == "Hefei"
    assert as_json(b'{"address":{"city":"Hefei"},"other":1}', 1, customer).address.city == ""


def test_a_name_stays_among_the_extra_keys_of_another_program():
    class Note(Address, extra="allow"):
        pass

    assert as_json(b'{"city":"","other":1}', 1, Note).model_extra == {"city": "", "other": 1}


def test_a_field_that_the_publisher_has_added_changes_no_other_field():
    class Order(BaseModel):
        tea: Annotated[str, pydantic.AfterValidator(str.lower)] = Field("", serialization_alias="Tea")

    assert as_json(b'{"Tea":"oolong","added":1}', 1, Order).tea == "oolong"


def test_a_field_warns_once_in_whatever_type_it_is_read(caplog):
    job = job_with("serializer", [], serialization_alias="Seconds")
    for kind in (pydantic.RootModel[list[job]], list[job], Annotated[list[job], {"unhashable": True}]):
        as_json(b'[{"Seconds":5}]', 1, kind)
    assert len(caplog.messages) == 1


@pytest.mark.parametrize(
    ("kind", "aliases", "unknown"),
    [
        (int, {"validation_alias": "Rank"}, ""),
        (int, {"serialization_alias": "rank"}, ""),
        (Annotated[int, pydantic.AfterValidator(abs)] | None, {"serialization_alias": "rank"}, ""),
        (Annotated[int, pydantic.BeforeValidator(lambda rank: int(rank))], {"serialization_alias": "rank"}, ""),
        (Annotated[int, pydantic.AfterValidator(abs)], {"serialization_alias": "rank"}, ""),
        (Annotated[int, pydantic.AfterValidator(abs)], {"serialization_alias": "rank"}, ',"other":1'),
    ],
)
@pytest.mark.parametrize("has_twin", [False, True])
def test_an_invalid_value_does_not_select_another_member(has_twin, kind, aliases, unknown):
    class Reference(BaseModel):
        id: int

    name = "rank" if "validation_alias" in aliases else "priority"
    order = pydantic.create_model("Order", __base__=Reference, tea=(str, ...), **{name: (kind, Field(0, **aliases))})
    twin = pydantic.create_model("Twin", __base__=order) if has_twin else order
    envelope = pydantic.create_model("Envelope", event=(order | twin | Reference, ...))
    payload = f'{{"event":{{"id":1,"tea":"oolong","rank":"high"}}{unknown}}}'.encode()
    assert as_json(payload, 1, envelope).event == order(id=1, tea="oolong")


def test_an_invalid_value_changes_nothing_for_other_fields_and_objects():
    seen = []

    class Job(BaseModel):
        priority: int = Field(0, validation_alias="Priority")
        retries: int

        @pydantic.field_validator("retries")
        @classmethod
        def note_priority(cls, retries, info):
            seen.append(info.data["priority"])
            return retries

    as_json(b'[{"priority":"high","retries":2},{"priority":7,"retries":2}]', 1, pydantic.RootModel[list[Job]])
    assert seen == [0, 7]


def test_a_member_that_refuses_the_payload_gives_no_warning(caplog):
    class Sale(BaseModel):
        amount: int = Field(validation_alias="Amount")

    class Refund(BaseModel):
        amount: int
        reason: str

    refund = Refund(amount=1, reason="cold")
    assert read_back(refund, Sale | Refund) == refund
    assert caplog.messages == []


@pytest.mark.parametrize(
    ("name", "aliases"), [("rank", {"validation_alias": "Rank"}), ("level", {"serialization_alias": "rank"})]
)
def test_an_invalid_value_under_an_optional_key_does_not_select_another_typed_dict(name, aliases):
    class Reference(TypedDict):
        id: int

    order = TypedDict("Order", {"id": int, "tea": str, name: NotRequired[Annotated[int, Field(**aliases)]]})
    envelope = pydantic.create_model("Envelope", event=(order | Reference, ...))
    assert as_json(b'{"event":{"id":1,"tea":"oolong","rank":"high"}}', 1, envelope).event == {"id": 1, "tea": "oolong"}


@pytest.mark.parametrize("new_value", [5, "tea"])
def test_members_that_differ_only_in_a_type_come_back_equal(new_value):
    class Number(BaseModel):
        new_value: int = Field(0, serialization_alias="newValue")

    class Text(BaseModel):
        new_value: str = Field("", serialization_alias="newValue")

    published = pydantic.create_model("Envelope", event=(Number | Text, ...))(event={"new_value": new_value})
    assert read_back(published) == published


@pytest.mark.parametrize("given", [{}, {"Size": "large"}])
def test_the_setting_for_enum_values_is_no_validator(given):
    size_type = Enum("Size", {"SMALL": "small", "LARGE": "large"})

    class Cup(BaseModel, use_enum_values=True):
        size: size_type = Field(size_type.SMALL, validation_alias="Size")

    published = Cup(**given)
    assert read_back(published) == published


def test_a_renamed_key_does_not_make_an_earlier_member_valid():
    class Count(BaseModel):
        items: int = Field(0, serialization_alias="Items")

    class Order(BaseModel):
        items: list[int] = Field(default_factory=lambda: [1], validation_alias="Items")

    published = pydantic.create_model("Envelope", event=(Count | Order, Field(union_mode="left_to_right")))(
        event=Order()
    )
    assert read_back(published) == published


@pytest.mark.parametrize("is_required_by_other", [False, True])
def test_the_default_of_a_factory_keeps_its_value_and_its_member_on_later_days(is_required_by_other):
    today = 4

    def day():
        return Field(default_factory=lambda: today, serialization_alias="Day")

    other_day = Field(serialization_alias="Day") if is_required_by_other else day()
    other = pydantic.create_model("Other", day=(int, other_day), room=(int, 0))
    visit = pydantic.create_model("Visit", day=(int, day()), room=(int if is_required_by_other else str, ...))
    envelope = pydantic.create_model("Envelope", event=(other | visit, ...))
    room = 1 if is_required_by_other else "hall"
    first = envelope(event=visit(room=room))
    assert read_back(first) == first
    today = 5
    second = envelope(event=visit(room=room))
    assert read_back(second) == second
    assert read_back(first).event.day == 4


def test_an_invalid_value_beside_an_unknown_key_needs_no_second_validation():
    seen = []

    class Order(BaseModel):
        id: Annotated[int, pydantic.AfterValidator(seen.append)]
        rank: Annotated[int, pydantic.AfterValidator(abs)] = Field(0, serialization_alias="Rank")

    assert as_json(b'{"id":1,"Rank":"high","other":1}', 1, Order).rank == 0
    assert seen == [1]


def test_a_key_that_matches_by_chance_selects_no_other_member():
    class Order(BaseModel):
        tea: str
        rank: Annotated[int, pydantic.AfterValidator(abs)] = Field(0, serialization_alias="Rank")

    class Remark(BaseModel):
        rank: str = Field("", serialization_alias="Rank")

    envelope = pydantic.create_model("Envelope", event=(Order | Remark, ...))
    assert as_json(b'{"event":{"tea":"oolong","Rank":"high","other":1}}', 1, envelope).event == Order(tea="oolong")


@pytest.mark.parametrize("has_name", [False, True])
@pytest.mark.parametrize("has_factory", [False, True])
def test_a_default_does_not_select_a_member_with_more_nested_fields(has_factory, has_name):
    default = {"attempts": 1, "delay": 5}
    source = {"default_factory": lambda: default} if has_factory else {"default": default}

    class Retry(BaseModel):
        attempts: int = 1
        delay: int = 5

    class Raw(BaseModel):
        options: dict[str, int] = Field(**source, serialization_alias="Options")
        if has_name:
            name: str = "raw"

    class Typed(BaseModel):
        options: Retry = Field(default_factory=Retry, serialization_alias="Options")

    published = pydantic.create_model("Envelope", event=(Raw | Typed, ...))(event=Raw())
    assert read_back(published) == published


def test_a_shared_tag_does_not_make_a_stricter_member_valid():
    class Ping(BaseModel):
        kind: Literal["ping"] = Field("ping", serialization_alias="Kind")

    class CountedPing(Ping, extra="forbid"):
        hops: int = 0

    published = pydantic.create_model("Envelope", event=(CountedPing | Ping, ...))(event=Ping())
    assert read_back(published) == published


@pytest.mark.parametrize(("cups_type", "source"), [(int, {"default_factory": lambda: 1}), (Literal[1], {"default": 1})])
def test_a_default_does_not_complete_a_member_whose_tag_pydantic_ignores(cups_type, source):
    class Order(BaseModel):
        cups: cups_type = Field(**source, serialization_alias="Cups")
        code: str = Field("order", serialization_alias="Type")

    class Refund(BaseModel):
        cups: int
        kind: Literal["refund"] = Field("refund", serialization_alias="Type")

    published = pydantic.create_model("Envelope", event=(Refund | Order, ...))(event=Order())
    assert read_back(published) == published


def test_a_tag_that_stays_unread_in_an_inner_union_gives_the_warning(caplog):
    class Start(BaseModel):
        kind: Literal["start"] = Field("start", serialization_alias="Kind")

    class Stop(BaseModel):
        kind: Literal["stop"] = Field("stop", serialization_alias="Kind")

    job = pydantic.create_model("Job", command=(Start | Stop, ...))
    timed = pydantic.create_model("Timed", __base__=job, at=(int, 0))
    read_back(pydantic.create_model("Envelope", event=(job | timed, ...))(event=job(command=Stop())))
    assert [warning.split()[0] for warning in caplog.messages] == ["Stop.kind"]


def test_the_default_of_a_factory_keeps_the_key_for_which_another_member_is_refused():
    class Order(BaseModel):
        cups: int = Field(default_factory=lambda: 1, serialization_alias="Cups")
        code: str = Field("order", serialization_alias="Type")

    class Refund(BaseModel):
        kind: Literal["refund"] = Field("refund", serialization_alias="Type")
        cups: int = Field(10, alias="Cups", ge=10)

    envelope = pydantic.create_model("Envelope", event=(Refund | Order, Field(union_mode="left_to_right")))
    assert read_back(envelope(event=Order())).event == Order()
