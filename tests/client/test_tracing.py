"""OpenTelemetry, in a process of its own, because importing it turns tracing on."""

from __future__ import annotations

import json
import subprocess
import sys

import lanyinglog
from lanyinglog.cli.local.temporary import temporary_cluster

TRACED = """
import asyncio, json, sys
import lanyinglog
client = lanyinglog.sync.connect(sys.argv[1])
client.publish("untraced", b"")
assert not [name for name in sys.modules if name.startswith("opentelemetry")]

from opentelemetry import baggage, context, trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
trace.set_tracer_provider(provider := TracerProvider())
provider.add_span_processor(SimpleSpanProcessor(exporter := InMemorySpanExporter()))
tracer = trace.get_tracer("shop")

context.attach(baggage.set_baggage("customer", "anna"))
with tracer.start_as_current_span("checkout"):
    client.publish("orders", {"id": 1})
    client.publish_once("import", [("once", b"")])
[order] = client.history("orders").messages
assert sorted(order.headers) == ["content-type", "traceparent"], order.headers
with client.work("billing", "orders") as jobs, jobs.transaction(job := jobs.next_job(60)) as result:
    result.publish("invoices", "one")

async def fail():
    async with lanyinglog.connect(sys.argv[1]) as other, other.work("mail", "invoices") as jobs:
        with await anext(jobs):
            raise KeyError
asyncio.run(fail())

with tracer.start_as_current_span("answer"):
    client.publish("_reply.7f3a", b"")
spans = exporter.get_finished_spans()

def cancelled(job):
    raise asyncio.CancelledError

client.publish_many("ends", [b""] * 10)
ends = [lambda job: job.ack(), lambda job: job.fail(), lambda job: job.fail(delay=9), lambda job: job.reject()]
with client.work("ends", "ends") as jobs:
    for block in (lambda job: job, jobs.transaction):
        exporter.clear()
        for end in (*ends, cancelled):
            with block(job := jobs.next_job(60)):
                end(job)
        marks = [(span.status.is_ok, span.attributes.get("error.type")) for span in exporter.get_finished_spans()]
        assert marks == [(True, None), *((False, mark) for mark in ("fail", "fail", "reject", "CancelledError"))], marks

names = {span.context.span_id: span.name for span in spans}
assert not trace.get_current_span().get_span_context().is_valid
print(json.dumps({
    span.name: [span.kind.name, span.parent and names[span.parent.span_id], len(span.links), dict(span.attributes)]
    for span in spans
}))
"""


def test_a_trace_goes_on_from_publish_to_handler():
    with temporary_cluster() as cluster, lanyinglog.sync.connect(cluster.servers) as client:
        done = subprocess.run([sys.executable, "-c", TRACED, cluster.servers], capture_output=True, timeout=120)
        with client.subscribe(["untraced", "once"], until="last") as messages:
            untraced = [one.headers for one in messages]
    assert done.returncode == 0, done.stderr.decode()
    spans = json.loads(done.stdout)
    assert {name: one[:3] for name, one in spans.items()} == {
        "checkout": ["INTERNAL", None, 0],
        "send orders": ["PRODUCER", "checkout", 0],
        "process orders": ["CONSUMER", "send orders", 1],
        "process invoices": ["CONSUMER", "process orders", 1],
        "answer": ["INTERNAL", None, 0],
        "send": ["PRODUCER", "answer", 0],
    }
    assert spans["process invoices"][3]["error.type"] == "KeyError"
    assert spans["send"][3]["messaging.destination.temporary"] is True
    host, _, port = cluster.servers.rpartition(":")
    server = {"server.address": host, "server.port": int(port)}
    for name, group in (("process orders", "billing"), ("process invoices", "mail")):
        assert spans[name][3].items() >= (server | {"messaging.consumer.group.name": group}).items()
    assert spans["send orders"][3] == server | {
        "messaging.system": "lanyinglog",
        "messaging.operation.name": "send",
        "messaging.operation.type": "send",
        "messaging.destination.name": "orders",
        "messaging.message.id": "2",
    }
    assert untraced == [{}, {}]
