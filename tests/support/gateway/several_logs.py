"""A web port in front of several logs."""

from __future__ import annotations

import json
import os
import re
from contextlib import asynccontextmanager

from gateway.web_port import asked, request, served

from lanyinglog.client.producer.batching import BatchOptions, Source, prepare_batch
from lanyinglog.format.batch import encode_batch, parse_batch
from lanyinglog.format.lineage import Era
from lanyinglog.format.routes import LogRoute, Routes
from support.memory_service import MemoryLogService

SOURCE = "Accept: text/event-stream"
LINES = "Content-Type: application/x-ndjson"


class Cluster:
    """Each log has the topics below its name. Its era is its number among all that were ever created."""

    def __init__(self):
        self.main = MemoryLogService()
        self.main.lineage = self.main.announced_eras = (Era(0, 1),)
        self.others = {}
        self.address = None

    def create(self, name):
        number = self.main.routes.version + 1
        route = LogRoute(name, f"{number:016x}", (f"{name}.>",), since=number)
        log = self.others[name] = MemoryLogService(name)
        log.lineage = log.announced_eras = (Era(number, 1),)
        log.set_routes(Routes([route], 1))
        self.main.set_routes(Routes([*self.main.routes, route], number))
        return log

    def remove(self, name):
        routes = self.main.routes
        self.main.set_routes(Routes([one for one in routes if one.name != name], routes.version + 1))

    def put(self, *topics, log=None):
        for topic in topics:
            runs = prepare_batch(Source(BatchOptions()), [(topic, b"x")]).sealed
            service = log or self.others.get(self.main.routes.log_of(topic), self.main)
            service.submit(parse_batch(encode_batch(os.urandom(16), 1, runs)), received=0)

    async def get(self, path, *headers):
        return await asked(self.address, request(f"GET /v1/{path}", b"", *headers))

    async def post(self, path, body=b"", *headers):
        body = body if isinstance(body, bytes) else json.dumps(body).encode()
        return await asked(self.address, request(f"POST /v1/{path}", body, *headers))


@asynccontextmanager
async def running(*logs, **options):
    cluster = Cluster()
    for name in logs:
        cluster.create(name)
    async with served(cluster.main, others=cluster.others, within_s=60, **options) as cluster.address:
        yield cluster


def events_in(text):
    """The name, id and data of each whole event."""
    found = [dict(re.findall(r"^(\w+): (.*)$", one, re.M)) for one in text.split("\n\n")[:-1]]
    return [(one.get("event", ""), one["id"], json.loads(one["data"])) for one in found if "data" in one]


async def read_events(stream, count):
    return events_in(await stream.until(lambda text: len(events_in(text)) >= count))


def topics_of(page):
    return [one["topic"] for one in page["messages"]]


def lines(*topics):
    return b"".join(b'{"topic": "%s", "payload": "x"}\n' % topic.encode() for topic in topics)
