"""SQLModel's table classes, whose constructor validates nothing."""

from datetime import UTC, datetime
from decimal import Decimal
from enum import Enum
from pathlib import Path
from uuid import UUID, uuid4

import pytest
from pydantic import UUID4, BaseModel, HttpUrl, NaiveDatetime, PositiveInt, model_validator
from sqlmodel import JSON, AutoString, Field, Relationship, Session, SQLModel, create_engine

from lanyinglog.format.content import as_json, encode_payload


class Order(SQLModel, table=True):
    id: int = Field(default=None, primary_key=True)
    customer: UUID
    paid_at: datetime
    price: Decimal
    items: list["Item"] = Relationship()


class Item(SQLModel, table=True):
    id: int | None = Field(default=None, primary_key=True)
    order_id: int = Field(foreign_key="order.id")


class Account(SQLModel, table=True):
    id: int = Field(primary_key=True)
    password: str = Field(exclude=True)
    name: str = Field(max_length=3)
    status: str = "new"
    balance: Decimal = Field(default=Decimal(0), decimal_places=2, alias="balanceEur")

    @model_validator(mode="after")
    def strip_name(self):
        self.name = self.name.strip()
        return self


class Carrier(Enum):
    POST = "post"


class Shipment(SQLModel, table=True):
    id: UUID4 | None = Field(default=None, primary_key=True)
    carrier: Carrier
    sent_at: NaiveDatetime | None
    boxes: PositiveInt | None


class Address(BaseModel):
    city: str


class Customer(SQLModel, table=True):
    id: int = Field(primary_key=True)
    address: Address = Field(sa_type=JSON)
    devices: list[UUID] = Field(sa_type=JSON)
    tags: set[str] = Field(sa_type=JSON)
    website: HttpUrl = Field(sa_type=AutoString)
    photo: Path


def read_back(value, kind):
    payload, _ = encode_payload(value, None)
    return as_json(payload, 1, kind)


def stored(row):
    """The values of ``row`` after a database has stored it."""
    engine = create_engine("sqlite://")
    SQLModel.metadata.create_all(engine)
    try:
        with Session(engine) as session:
            session.add(row)
            session.commit()
            return {name: getattr(row, name) for name in type(row).model_fields}
    finally:
        engine.dispose()


def new_order(price, **more):
    return Order(customer=uuid4(), paid_at=datetime(2026, 5, 1, tzinfo=UTC), price=Decimal(price), **more)


@pytest.mark.parametrize("id", [7, None])
def test_a_row_comes_back_with_its_own_types(id):
    order = new_order("4.10", id=id)
    assert read_back(order, Order).model_dump() == order.model_dump()


def test_the_amounts_of_a_list_of_rows_add_up():
    first, second = read_back([new_order("4.10"), new_order("2.00")], list[Order])
    assert first.price + second.price == Decimal("6.10")


@pytest.mark.parametrize("payload", [{"price": "much"}, [1]])
def test_a_payload_that_is_no_such_row_is_invalid(payload):
    with pytest.raises(ValueError, match="not a valid Order"):
        read_back(payload, Order)


def test_a_row_is_read_although_it_lacks_fields_or_exceeds_their_limits():
    account = read_back(Account(password="secret", name=" Anna", status=None, balanceEur=Decimal("4.879")), Account)
    assert (account.id, account.password, account.name, account.status) == (None, None, "Anna", None)
    assert account.balance == Decimal("4.879")


def test_an_optional_field_is_converted_without_its_limits():
    id = uuid4()
    shipment = read_back({"id": str(id), "carrier": "post", "sent_at": "2026-05-01T08:00", "boxes": "0"}, Shipment)
    assert (shipment.id, shipment.carrier, shipment.boxes) == (id, Carrier.POST, 0)
    assert shipment.sent_at == datetime.fromisoformat("2026-05-01T08:00")


def test_a_number_in_a_text_field_is_left_to_the_database():
    assert read_back({"id": 1, "name": "Li", "status": 12345}, Account).status == 12345


def test_a_partial_update_sets_only_the_fields_of_its_payload():
    assert read_back({"id": 1, "name": "Li"}, Account).model_dump(exclude_unset=True) == {"id": 1, "name": "Li"}


def test_a_row_that_was_read_can_be_stored():
    order = new_order("4.10")
    assert stored(read_back(order, Order))["customer"] == order.customer


def test_the_values_of_json_and_text_columns_stay_as_the_database_takes_them():
    customer = {
        "id": 1,
        "address": {"city": "Bonn"},
        "devices": [str(uuid4())],
        "tags": ["new"],
        "website": "https://shop.example",
        "photo": "photos/1.png",
    }
    assert stored(read_back(customer, Customer)) == customer
