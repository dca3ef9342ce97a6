"""SQLModel's table classes, whose constructor validates nothing."""

from datetime import UTC, datetime
from decimal import Decimal
from uuid import UUID, uuid4

import pytest
from pydantic import model_validator
from sqlmodel import Field, Relationship, Session, SQLModel, create_engine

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


def read_back(value, kind):
    payload, _ = encode_payload(value, None)
    return as_json(payload, 1, kind)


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


def test_a_number_in_a_text_field_becomes_text():
    assert read_back({"id": 1, "name": 12345}, Account).name == "12345"


def test_a_partial_update_sets_only_the_fields_of_its_payload():
    assert read_back({"id": 1, "name": "Li"}, Account).model_dump(exclude_unset=True) == {"id": 1, "name": "Li"}


def test_a_row_that_was_read_can_be_stored():
    order = new_order("4.10")
    engine = create_engine("sqlite://")
    SQLModel.metadata.create_all(engine)
    with Session(engine) as session:
        session.add(read_back(order, Order))
        session.commit()
        assert session.get(Order, 1).customer == order.customer
    engine.dispose()
