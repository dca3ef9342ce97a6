"""Three trading desks share their traders' accounts, and none of them is the single writer.

    python docs/examples/trading_desk.py [SERVER [SECONDS]]

Each desk has orders of its own, in which one trader buys lots from another. It reads both accounts, and fills the order
if the buyer has the money and the seller the lots. It writes on the condition that neither account has changed since.
If another desk was faster, it gets `Conflict` and decides again. The same transaction confirms the order. So you can
kill the log's leader in the middle: no order is filled twice, no account is overdrawn, and no cent appears or vanishes.
Orders come for SECONDS. Meanwhile you can look on in a browser (trading_desk.html).
"""

from __future__ import annotations

import itertools
import random
import secrets
import sys
from urllib.parse import urlsplit

import anyio
from rich.live import Live
from rich.table import Table

import lanyinglog

ORDERS = 300
DESKS = ("london", "new-york", "tokyo")
TRADERS = ("ada", "ben", "chen", "dora", "emil", "fay")
PRICES = {"barley": 21_40, "cocoa": 82_15, "coffee": 193_70}
"""The price of a lot in the morning, in cents. Whole numbers add up, and fractions would not."""
OPENING = {"barley": 20, "cocoa": 20, "coffee": 20, "cents": 2_000_00}
"""What each trader has in the morning."""


def after_trade(order: dict, accounts: dict[str, dict]) -> dict[str, dict] | None:
    """The accounts of the buyer and the seller after ``order``, or None if it would overdraw one."""
    good, lots, cents = order["good"], order["lots"], order["lots"] * order["price"]
    buyer, seller = accounts[order["buyer"]], accounts[order["seller"]]
    if buyer["cents"] < cents or seller[good] < lots:
        return None
    return {
        order["buyer"]: {**buyer, good: buyer[good] + lots, "cents": buyer["cents"] - cents},
        order["seller"]: {**seller, good: seller[good] - lots, "cents": seller["cents"] + cents},
    }


async def run_desk(server: str, market: str, desk: str) -> None:
    """Decides one desk's orders in sequence, until it is stopped. It shares nothing with the others but the log."""
    async with (
        lanyinglog.connect(server) as client,
        client.work(f"{market}.{desk}", f"{market}.orders.{desk}", mode="exclusive") as jobs,
    ):
        accounts = client.table(market)
        async for job in jobs:
            order = job.json()
            for conflicts in itertools.count():
                rows = await accounts.get_many([order["buyer"], order["seller"]], linearizable=False)
                changed = after_trade(order, {trader: row.json() for trader, row in rows.items()})
                try:
                    async with jobs.transaction(job) as result:  # all of this happens, or nothing does
                        for trader, row in rows.items():  # a decision to decline depends on them too
                            result.require_row(market, trader, seq=row.seq)
                        for trader, account in (changed or {}).items():
                            result.put(market, trader, account)
                        result.publish(f"{market}.results", {**order, "filled": bool(changed), "conflicts": conflicts})
                    break
                except lanyinglog.Conflict:
                    continue  # another desk has changed one of the accounts, and the job is still open


async def send_orders(client: lanyinglog.Client, market: str, seconds: float) -> None:
    """Opens the accounts. Then orders come to all desks at the same moment, so that the desks compete."""
    async with client.batch() as batch:
        for trader in TRADERS:
            batch.put(market, trader, OPENING)
        batch.add(f"{market}.opened", {what: amount * len(TRADERS) for what, amount in OPENING.items()})
    prices = dict(PRICES)
    async with client.publisher() as publisher:
        for number, desk in zip(range(1, ORDERS + 1), itertools.cycle(DESKS)):
            good, (buyer, seller) = random.choice(list(PRICES)), random.sample(TRADERS, 2)
            prices[good] += random.randint(-15, 15)
            trade = {"good": good, "lots": random.randint(1, 5), "price": prices[good]}
            order = {"number": number, "desk": desk, "buyer": buyer, "seller": seller, **trade}
            await publisher.send(f"{market}.orders.{desk}", order)
            if desk == DESKS[-1]:
                await anyio.sleep(seconds * len(DESKS) / ORDERS)


class Audit:
    """Repeats the desks' decisions one after the other, in the order of the log, as a single writer would."""

    def __init__(self) -> None:
        self.accounts = dict.fromkeys(TRADERS, OPENING)
        self.results: list[dict] = []
        self.wrong = 0

    def enter(self, result: dict) -> None:
        changed = after_trade(result, self.accounts)
        self.accounts.update(changed or {})
        self.wrong += result["filled"] != bool(changed)
        self.results.append(result)

    def table(self) -> Table:
        table = Table("", *PRICES, "money", box=None, padding=(0, 3, 0, 0))
        for trader, account in self.accounts.items():
            table.add_row(trader, *(f"{account[good]:5}" for good in PRICES), f"{account['cents'] / 100:9,.2f}")
        return table

    def agrees_with(self, accounts: dict[str, dict]) -> bool:
        """Prints the figures that prove the promise. Returns whether they do."""
        twice = len(self.results) - len({result["number"] for result in self.results})
        filled, conflicts = (sum(result[name] for result in self.results) for name in ("filled", "conflicts"))
        agreeing = sum(accounts[trader] == self.accounts[trader] for trader in TRADERS)
        print(f"\n{filled} orders filled and {len(self.results) - filled} declined, after {conflicts} conflicts")
        print(f"{len(self.results)} decided, {twice} twice, {self.wrong} wrongly")
        print(f"{agreeing} of {len(TRADERS)} accounts are as a single writer would have left them")
        return len(self.results) == ORDERS and twice == self.wrong == 0 and agreeing == len(TRADERS)


async def main(server: str = "127.0.0.1:7420", seconds: str = "60") -> bool:
    market = f"market-{secrets.token_hex(3)}"  # each run has topics and a table of its own
    print(f'Read along: lanyinglog subscribe "{market}.>" --from first --server {server}')
    print(f"Look on:    http://127.0.0.1:{(urlsplit(f'//{server}').port or 7420) + 300}/trading_desk.html#{market}\n")
    audit = Audit()
    async with lanyinglog.connect(server) as client:
        async with anyio.create_task_group() as people, client.subscribe(f"{market}.results") as results:
            people.start_soon(send_orders, client, market, float(seconds))
            for desk in DESKS:
                people.start_soon(run_desk, server, market, desk)
            with Live(get_renderable=audit.table):
                while len(audit.results) < ORDERS:
                    audit.enter((await anext(results)).json())
            people.cancel_scope.cancel()
            place = results.place
        async with client.subscribe(f"{market}.results", start=place, until="last") as late:
            async for message in late:  # a second result for an order might have come after the others
                audit.enter(message.json())
        rows = await client.table(market).get_many(TRADERS)
        return audit.agrees_with({trader: row.json() for trader, row in rows.items()})


if __name__ == "__main__":
    sys.exit(0 if anyio.run(main, *sys.argv[1:3]) else 1)
