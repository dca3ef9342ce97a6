"""A client's subscriptions share their pings, and still notice a frozen node and a dead connection. Virtual time."""

import pytest
import trio

from lanyinglog.client.network.link_quality import Link
from lanyinglog.client.shared_pings import SharedPings
from lanyinglog.client.timing import Timing
from lanyinglog.net.address import Address

pytestmark = pytest.mark.trio
TICK_S = 0.151


class Conn:
    """A connection whose pings are answered at once while it `answers`."""

    def __init__(self, port=1):
        self.address = Address("127.0.0.1", port)
        self.heard_at = trio.current_time()
        self.link = Link(trio.current_time)
        self.answers = self.waits = True
        self.pinged_at = []
        self.ended = None

    async def ping(self, within_s):
        self.pinged_at.append(trio.current_time())
        if self.answers and self.waits:
            self.heard_at = trio.current_time()
        return True

    async def abandon(self, reason, *, is_silent):
        self.ended = trio.current_time(), reason


def watch(nursery, conns):
    pings = SharedPings(Timing())
    for conn in conns:
        pings.add(nursery, conn, lambda conn=conn: conn.waits)
    return pings


@pytest.mark.parametrize("count", [1, 10, 200, 2_000])
async def test_an_idle_subscription_adds_one_ping_in_30_s_to_the_nodes_stream(count, nursery, autojump_clock):
    conns = [Conn() for _ in range(count)]
    watch(nursery, conns)
    await trio.sleep(60.1)
    times = [at for conn in conns for at in conn.pinged_at]
    assert len(times) <= 60 / 0.6 + 2 * count
    assert max(map(times.count, set(times))) <= 2 + count / 200, "no bursts"
    assert all(conn.pinged_at and conn.ended is None for conn in conns)


@pytest.mark.parametrize("count", [1, 2, 500])
async def test_a_frozen_node_is_noticed_by_all_its_subscriptions_in_1_2_s(count, nursery, autojump_clock):
    conns, elsewhere = [Conn() for _ in range(count)], Conn(port=2)
    watch(nursery, [*conns, elsewhere])
    await trio.sleep(10)
    heard_at = max(conn.heard_at for conn in conns)
    for conn in conns:
        conn.answers = False
    await trio.sleep(5)
    assert all(1.2 <= conn.ended[0] - heard_at <= 1.2 + TICK_S for conn in conns)
    assert conns[0].ended[1] == "127.0.0.1:1 was silent for 1.2 s" and elsewhere.ended is None


@pytest.mark.parametrize("count", [2, 500])
@pytest.mark.parametrize("is_busy", [False, True], ids=["beside idle ones", "beside a busy one"])
async def test_one_dead_connection_is_noticed_in_32_s_and_spares_the_others(count, is_busy, nursery, autojump_clock):
    *others, dead = conns = [Conn() for _ in range(count)]
    dead.answers = False
    watch(nursery, conns)
    for _ in range(320):
        await trio.sleep(0.1)
        if is_busy:
            others[0].heard_at = trio.current_time()
    assert dead.ended is not None and all(conn.ended is None for conn in others)
    assert not (is_busy and others[0].pinged_at)


async def test_a_subscription_that_is_not_read_is_neither_pinged_nor_given_up(nursery, autojump_clock):
    conn = Conn()
    conn.answers = conn.waits = False
    watch(nursery, [conn])
    await trio.sleep(100.1)
    assert (conn.pinged_at, conn.ended) == ([], None)
    conn.waits, since = True, trio.current_time()
    await trio.sleep(5)
    assert 1.2 <= conn.ended[0] - since <= 1.2 + TICK_S


async def test_closing_the_client_wakes_every_reader_that_is_still_watched(autojump_clock):
    gone, *conns = [Conn() for _ in range(3)]
    async with trio.open_nursery() as tasks:
        watch(tasks, [gone, *conns]).remove(gone)
        await trio.sleep(1)
        tasks.cancel_scope.cancel()
    assert gone.ended is None and [conn.ended[1] for conn in conns] == ["the client was closed"] * 2
