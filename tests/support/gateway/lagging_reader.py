"""A log that lags behind its leader."""

from types import SimpleNamespace

import trio


class Lagging:
    def __init__(self, name, logs=("main",)):
        self.name, self.last_seq, self.routes = name, 0, SimpleNamespace(names=logs)

    async def wait_beyond(self, seq):
        while self.last_seq <= seq:  # noqa: ASYNC110
            await trio.sleep(0.01)

    async def wait_routes(self, routes):
        await trio.sleep(0.01)
