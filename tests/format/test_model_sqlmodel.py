"""SQLModel's table classes, whose constructor validates nothing, and whose values a commit expires."""

import json
from datetime import UTC, datetime
from decimal import Decimal
from uuid import UUID, uuid4

import pytest
from pydantic import BaseModel, field_serializer, field_validator
from sqlalchemy import Column, Integer, text
from sqlmodel import Field, Relationship, Session, SQLModel, create_engine

from lanyinglog import outbox
from lanyinglog.format.content import as_json, encode_payload


class Order(SQLModel, table=True):
    id: int | None = Field(default=None, primary_key=True)
    customer: UUID
    paid_at: datetime
    price: Decimal = Field(ge=0)
    items: list["Item"] = Relationship()  # the name of a method of dict


class Item(SQLModel, table=True):
    id: int | None = Field(default=None, primary_key=True)
    order_id: int = Field(foreign_key="order.id")


class Payment(SQLModel, table=True):
    model_config = {"validate_assignment": True}
    id: int = Field(primary_key=True)
    price: Decimal

    @field_serializer("price")
    def to_cents(self, price):
        return int(price * 100)

    @field_validator("price", mode="before")
    @classmethod
    def from_cents(cls, price):
        return Decimal(price) / 100 if isinstance(price, int) else price


class Ticket(SQLModel, table=True):
    id: int | None = Field(default=None, primary_key=True)
    status: str
    version: int = Field(default=1, sa_column=Column(Integer, onupdate=text("version + 1")))


class Placed(BaseModel):
    orders: list[Order]


@pytest.fixture
def session():
    engine = create_engine("sqlite://")
    SQLModel.metadata.create_all(engine)
    with Session(engine) as session:
        yield session
    engine.dispose()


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


def test_a_validator_undoes_its_serializer():
    assert read_back(Payment(id=1, price=Decimal("4.10")), Payment).price == Decimal("4.10")


@pytest.mark.parametrize("payload", [{}, [1], new_order("-1")], ids=["empty", "no object", "beyond a limit"])
def test_a_payload_that_is_no_such_row_is_invalid(payload):
    with pytest.raises(ValueError, match="not a valid Order"):
        read_back(payload, Order)


def test_a_row_that_was_read_can_be_stored(session):
    order = new_order("4.10", id=7)
    session.add(read_back(order, Order))
    session.commit()
    assert session.get(Order, 7).customer == order.customer


@pytest.mark.parametrize("around", [lambda row: row, lambda row: {"order": row}, lambda row: Placed(orders=[row])])
def test_a_committed_row_is_refused_until_it_is_refreshed(session, around):
    session.add(order := new_order("4.10"))
    payload = around(order)
    session.commit()
    with pytest.raises(TypeError, match=r"Order lacks id, .*session\.refresh"):
        encode_payload(payload, None)
    session.refresh(order)
    assert str(order.customer).encode() in encode_payload(payload, None)[0]


def test_the_outbox_stores_a_new_row_with_its_id(session):
    session.execute(text("CREATE TABLE lanyinglog_outbox (topic, payload, payload_bytes, headers)"))
    session.add(order := new_order("4.10"))
    outbox.insert(session, "orders", order)
    stored = session.execute(text("SELECT payload_bytes FROM lanyinglog_outbox")).scalar_one()
    assert json.loads(stored)["id"] == 1


@pytest.mark.parametrize("around", [lambda row: row, lambda row: {"tickets": [row]}], ids=["alone", "nested"])
def test_the_outbox_stores_a_changed_row_with_the_values_that_the_database_sets(session, around):
    session.execute(text("CREATE TABLE lanyinglog_outbox (topic, payload, payload_bytes, headers)"))
    session.add(ticket := Ticket(status="open"))
    session.flush()
    ticket.status = "closed"
    outbox.insert(session, "tickets", around(ticket))
    stored = session.execute(text("SELECT coalesce(payload, payload_bytes) FROM lanyinglog_outbox")).scalar_one()
    assert json.loads(stored) == around({"id": 1, "status": "closed", "version": 2})
