"""A trading desk has an active matcher and a standby (matcher.py), each with an order book in memory.

    python docs/examples/trading_desk.py [SERVER [SECONDS]]

Orders come for SECONDS. Halfway, the active matcher is stopped, and the standby goes on. You can also kill the log's
leader. In the end, a replay of all orders must give exactly the fills that the log has.
Meanwhile you can look on in a browser (trading_desk.html).
"""

from __future__ import annotations

import random
import secrets
import sys
from urllib.parse import urlsplit

import anyio
from matcher import Book, run_matcher

import lanyinglog

ORDERS = 300
MATCHERS = ("london", "tokyo")
TRADERS = ("ada", "ben", "chen", "dora", "emil", "fay")
OPENING_PRICE = 82_15


async def start_matcher(server: str, market: str, name: str, scope: anyio.CancelScope) -> None:
    """Runs a matcher until ``scope`` is cancelled. It shares nothing with the other but the log."""
    with scope:
        async with lanyinglog.connect(server) as client:
            await run_matcher(client, market, name)


async def send_orders(client: lanyinglog.Client, market: str, count: int, seconds: float) -> None:
    price = OPENING_PRICE
    async with client.publisher() as publisher:
        for _ in range(count):
            price += random.randint(-5, 5)
            order = {"trader": random.choice(TRADERS), "side": random.choice(["buy", "sell"])}
            order |= {"lots": random.randint(1, 5), "price": price + random.randint(-15, 15)}
            await publisher.send(f"{market}.orders", order)
            await anyio.sleep(seconds / count)


async def audit(client: lanyinglog.Client, market: str) -> bool:
    """Replays the orders. Prints whether the log has the same results and fills, and returns that."""
    book = Book()
    replayed: dict[str, list[dict]] = {"results": [], "fills": []}
    stored: dict[str, list[dict]] = {"results": [], "fills": []}
    async with client.subscribe(f"{market}.*", until="last") as messages:
        async for message in messages:
            kind = message.topic.removeprefix(f"{market}.")
            if kind == "orders":
                status, fills = book.match(message)
                replayed["results"].append({"order": message.seq, "status": status})
                replayed["fills"] += [{"order": message.seq, **fill} for fill in fills]
            else:
                stored[kind].append({name: value for name, value in message.json().items() if name != "matcher"})
    print(f"{book.orders} orders have {len(stored['results'])} results and {len(stored['fills'])} fills")
    print("A replay gives the same" if stored == replayed else "A replay DIFFERS")
    return stored == replayed


async def main(server: str = "127.0.0.1:7420", seconds: str = "60") -> bool:
    market = f"market-{secrets.token_hex(3)}"  # each run has topics and a table of its own
    print(f'Read along: lanyinglog subscribe "{market}.>" --from first --server {server}')
    print(f"Look on:    http://127.0.0.1:{(urlsplit(f'//{server}').port or 7420) + 300}/trading_desk.html#{market}\n")
    scopes = {name: anyio.CancelScope() for name in MATCHERS}
    async with lanyinglog.connect(server) as client:
        async with client.subscribe(f"{market}.results") as results, anyio.create_task_group() as tasks:
            for name, scope in scopes.items():
                tasks.start_soon(start_matcher, server, market, name, scope)
            for _ in MATCHERS:
                tasks.start_soon(send_orders, client, market, ORDERS // 2, float(seconds) / 2)
                for _ in range(ORDERS // 2):
                    result = await anext(results)
                active = result.json()["matcher"]
                print(f"Stopping the active matcher, {active}")
                scopes[active].cancel()
        return await audit(client, market)


if __name__ == "__main__":
    sys.exit(0 if anyio.run(main, *sys.argv[1:3]) else 1)
