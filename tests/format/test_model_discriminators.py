"""A discriminator on the union that is read, or on a list's item."""

from dataclasses import dataclass
from typing import Annotated, Literal

import msgspec
import pytest
from pydantic import BaseModel, Discriminator, Field, Tag

from lanyinglog.format.content import as_json, encode_payload


class Sale(BaseModel):
    type: str = "sale.made"
    cents: int


class Refund(Sale):
    pass


def family(event):
    return event["type"].split(".")[0]


Event = Annotated[Annotated[Sale, Tag("sale")] | Annotated[Refund, Tag("refund")], Discriminator(family)]
REFUND = Refund(type="refund.made", cents=500)


def read_back(value, kind):
    payload, _ = encode_payload(value, None)
    return as_json(payload, 1, kind)


def test_a_discriminator_function_selects_the_member():
    assert read_back(REFUND, Event) == REFUND


@pytest.mark.parametrize("other", [{"cents": 1}, {"type": "gift.made", "cents": 1}], ids=["no tag", "unknown tag"])
def test_an_item_that_the_discriminator_refuses_is_read_without_it(other):
    assert read_back([REFUND, other], list[Event]) == [REFUND, Sale(**other)]


def test_a_payload_that_no_member_reads_is_invalid():
    with pytest.raises(ValueError, match="cents"):
        read_back({"type": "refund.made"}, Event)


def test_the_bytes_of_a_dataclass_come_back():
    @dataclass
    class Scan:
        kind: Literal["scan"]
        image: bytes

    @dataclass
    class Note:
        kind: Literal["note"]

    scan = Scan("scan", b"\xff\xfe\x00")
    assert read_back(scan, Annotated[Note | Scan, Field(discriminator="kind")]) == scan


def test_a_union_that_pydantic_cannot_build_is_read_without_its_discriminator():
    class Opened(msgspec.Struct, tag=True):
        pass

    class Closed(msgspec.Struct, tag=True):
        pass

    assert read_back(Closed(), Annotated[Opened | Closed, Field(discriminator="type")]) == Closed()
