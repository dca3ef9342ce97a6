"""Decimals, UUIDs, dates and times become text in JSON, without losing a digit."""

import json
import sqlite3
from contextlib import closing
from datetime import UTC, date, datetime, time
from decimal import Decimal
from uuid import UUID

import pytest

from lanyinglog import Change, outbox

TEXTS = {
    Decimal("19.90"): "19.90",
    Decimal("1E+2"): "100",
    Decimal("0E-8"): "0.00000000",
    Decimal("1E+999999"): "1E+999999",
    time(8, 30): "08:30:00",
    Decimal("1234567890123456789012345678901234567890.01"): "1234567890123456789012345678901234567890.01",
    UUID(int=1): "00000000-0000-0000-0000-000000000001",
    date(2026, 1, 2): "2026-01-02",
    datetime(2026, 1, 2, 3, 4, 5, 678901, UTC): "2026-01-02T03:04:05.678901+00:00",
    datetime(2026, 1, 2): "2026-01-02T00:00:00",
}


def test_rows_messages_and_notifications_take_them_also_in_the_outbox():
    given, expected = {"all": list(TEXTS)}, {"all": list(TEXTS.values())}
    with closing(sqlite3.connect(":memory:")) as database:
        database.execute("CREATE TABLE lanyinglog_outbox (topic, notify_user, payload, headers)")
        outbox.insert(database, "orders", given)
        outbox.notify(database, "anna", "Paid", data=given)
        message, notification = (
            json.loads(row[0]) for row in database.execute("SELECT payload FROM lanyinglog_outbox")
        )
    assert message == notification["data"] == json.loads(Change.put("t", "k", given).payload) == expected


@pytest.mark.parametrize("text", ["NaN", "sNaN", "-Infinity"])
def test_a_decimal_that_is_no_number_is_refused(text):
    with pytest.raises(TypeError, match="not a finite number"):
        Change.put("t", "k", [Decimal(text)])
