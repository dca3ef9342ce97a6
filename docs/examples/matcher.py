"""A matcher keeps an order book in memory, and the log is its record (docs/record.md).

    python docs/examples/matcher.py NAME [SERVER [MARKET]]

Start two. One is active, and the other takes over if that is killed, frozen or cut off. Orders come on MARKET.orders:

    lanyinglog publish market.orders '{"trader": "ada", "side": "buy", "lots": 3, "price": 8215}'

Each gets one message on MARKET.results, and each of its fills one on MARKET.fills.
"""

from __future__ import annotations

import math
import sys
from typing import Annotated, Literal

import anyio
import msgspec

import lanyinglog

RESTING_MAX = 1_000
"""So many orders take about 110 KiB, and the row of the snapshot holds 256 KiB."""
SNAPSHOT_EVERY = 100


# ------------------------------------------------------------------------------------------------------------- matching
class Order(msgspec.Struct, forbid_unknown_fields=True):
    """Its limits keep its fills and their notifications within one transaction."""

    trader: Annotated[str, msgspec.Meta(pattern=r"\A[a-z0-9]{1,32}\Z")]
    side: Literal["buy", "sell"]
    lots: Annotated[int, msgspec.Meta(ge=1, le=100)]
    price: Annotated[int, msgspec.Meta(ge=1, le=10**9)]
    """In cents. Whole numbers add up, and fractions would not."""


class Book(msgspec.Struct):
    """The state after the order ``seq``. It depends on nothing but the orders, so a replay gives the same book."""

    seq: int = 0
    first_seq: int = 1
    """The seq of the market's first order."""
    orders: int = 0
    resting: list[Order] = []

    def match(self, message: lanyinglog.Message | lanyinglog.Job) -> tuple[str, list[dict]]:
        """Enters an order, and returns its status and its fills. A bad order is declined, and raises nothing."""
        if not self.orders:
            self.first_seq = message.seq
        self.seq = message.seq
        self.orders += 1
        try:
            order = msgspec.json.decode(message.payload, type=Order)
        except ValueError:
            return "declined", []
        fills = []
        while order.lots and (offer := self._best_offer(order)):
            lots = min(order.lots, offer.lots)
            order.lots -= lots
            offer.lots -= lots
            traders = {order.side: order.trader, offer.side: offer.trader}
            fills.append({"buyer": traders["buy"], "seller": traders["sell"], "lots": lots, "price": offer.price})
            self.resting = [other for other in self.resting if other.lots]
        if not order.lots:
            return "filled", fills
        if len(self.resting) == RESTING_MAX:
            return "cancelled", fills
        self.resting.append(order)
        return "resting", fills

    def _best_offer(self, order: Order) -> Order | None:
        """The oldest order of the other side at the best price, if ``order`` accepts that price."""
        if order.side == "buy":
            asks = [ask for ask in self.resting if ask.side == "sell" and ask.price <= order.price]
            return min(asks, key=lambda ask: ask.price, default=None)
        bids = [bid for bid in self.resting if bid.side == "buy" and bid.price >= order.price]
        return max(bids, key=lambda bid: bid.price, default=None)


# ---------------------------------------------------------------------------------------------------------- the service
async def book_before(client: lanyinglog.Client, market: str, job: lanyinglog.Job) -> Book:
    """Rebuilds the book from the snapshot and the orders that follow it.

    The replay starts at the first order that it needs, because retention may have removed what comes before that.
    """
    snapshot = await client.table(market).get("snapshot")
    replay_from = await client.table(market).get("replay-from")
    if snapshot is None and replay_from is None and job.previous_seq is None:  # a new market
        return Book()
    book = msgspec.json.decode(snapshot.value, type=Book) if snapshot else Book()
    if book.seq == job.previous_seq:
        return book
    start = book.seq + 1
    if book.seq >= job.seq:  # as after a seek back
        book, start = Book(), book.first_seq
    elif replay_from is not None:
        start = max(start, int(replay_from.text))
    if start < job.seq:
        async with client.subscribe(f"{market}.orders", start=start, until=job.seq - 1) as orders:
            async for order in orders:
                book.match(order)
    return book


async def run_matcher(client: lanyinglog.Client, market: str, name: str) -> None:
    book = Book()
    options = {"mode": "exclusive", "max_deliver": 0, "ack_timeout": 5, "backoff": [0, 1, 10]}
    async with client.work(market, f"{market}.orders", **options) as jobs:
        async for job in jobs:
            async with jobs.transaction(job) as result:
                if job.previous_seq != book.seq:
                    book = await book_before(client, market, job)
                status, fills = book.match(job)
                result.publish(f"{market}.results", {"order": job.seq, "status": status, "matcher": name})
                for fill in fills:
                    result.publish(f"{market}.fills", {"order": job.seq, **fill})
                    result.notify(fill["buyer"], f"You have bought {fill['lots']} lots")
                if book.orders % SNAPSHOT_EVERY == 1:  # the first order that the snapshot lacks
                    result.put(market, "replay-from", str(job.seq))
                if book.orders % SNAPSHOT_EVERY == 0:
                    result.put(market, "snapshot", msgspec.json.encode(book))


async def main(name: str, server: str = "127.0.0.1:7420", market: str = "market") -> None:
    async with lanyinglog.connect(server, timeout=math.inf) as client:  # it outlasts any outage
        await run_matcher(client, market, name)


if __name__ == "__main__":
    anyio.run(main, *sys.argv[1:4])
