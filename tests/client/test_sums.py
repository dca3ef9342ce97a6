"""A stored increment tells its own sum or `SumUnknown`, and no error that invites a repetition."""

import pytest

from lanyinglog import Ack, Row, RowPage
from lanyinglog.client.tables.sums import read_sum
from lanyinglog.errors import NotSent, SumUnknown

pytestmark = pytest.mark.trio
ACK = Ack(seq=7, timestamp=70)


@pytest.mark.parametrize(
    "rows",
    [
        pytest.param([], id="trimmed"),
        pytest.param([Row("tea", b"5", 8, 71, {})], id="the row of another message"),
        pytest.param([Row("tea", b"5", 7, 99, {})], id="another put after a restore"),
    ],
)
async def test_no_other_value_is_taken_for_the_sum(rows):
    async def read(asked):
        return RowPage(rows, 9)

    with pytest.raises(SumUnknown, match="is stored"):
        await read_sum(read, "stock", "tea", ACK)


async def test_a_failed_read_does_not_look_like_a_failed_increment():
    async def read(asked):
        raise NotSent("no node answered")

    with pytest.raises(SumUnknown, match="no node answered"):
        await read_sum(read, "stock", "tea", ACK)
