"""The pusher's metrics port, and how it restarts what fails."""

from __future__ import annotations

import re
import time
from pathlib import Path

import pytest
import trio
from gateway.push_port import push_port
from prometheus_client.parser import text_string_to_metric_families
from structlog.testing import capture_logs
from support.ports import free_port

from lanyinglog.errors import Unavailable
from lanyinglog.net.address import Address
from lanyinglog.pusher.components import RESTART_S_MAX, STEADY_S, keep_running
from lanyinglog.pusher.meters import Meters
from lanyinglog.pusher.metrics import serve_metrics

pytestmark = pytest.mark.trio


async def get(address, path):
    async with await trio.open_tcp_stream(*address) as stream:
        await stream.send_all(f"GET {path} HTTP/1.1\r\nHost: a\r\n\r\n".encode())
        head, _, body = b"".join([part async for part in stream]).decode().partition("\r\n\r\n")
    return int(head.split()[1]), body


async def test_the_metrics_port_has_the_documented_metrics():
    meters, address = Meters("p", time.time), Address("127.0.0.1", free_port())
    meter = meters.get("webhook", "w")
    meter.count("sent", 3)
    meter.delay(0.02, 3)
    meter.set_problem("down", "no answer")
    async with push_port() as port, trio.open_nursery() as tasks:
        await tasks.start(serve_metrics, address, meters, port.client)
        assert [(await get(address, path))[0] for path in ("/live", "/other")] == [200, 404]
        text = (await get(address, "/metrics?scraper=1"))[1]
        tasks.cancel_scope.cancel()
    samples = {one.name: one.value for family in text_string_to_metric_families(text) for one in family.samples}
    names = ("outcomes_total", "delay_seconds_count", "problem")
    assert [samples[f"lanyinglog_push_{name}"] for name in names] == [3, 3, 1]
    assert 'lanyinglog_push_setup_failures_total{cause="template"} 0' in text
    page = (Path(__file__).parents[2] / "docs" / "pusher.md").read_text()
    assert set(re.findall(r"`(lanyinglog_\w+)`", page)) == set(re.findall(r"# TYPE (lanyinglog_\w+)", text))


@pytest.mark.parametrize(
    ("error", "problem"), [(KeyError("a secret"), ("failing", "KeyError")), (Unavailable("x"), None)]
)
async def test_a_task_is_restarted_with_backoff_and_only_its_own_failures_are_a_problem(autojump_clock, error, problem):
    meter, starts, seen = Meters("p", trio.current_time).get("component", "c"), [], []

    async def component():
        starts.append(trio.current_time())
        if len(starts) < 20:
            raise error
        seen.append(meter.report.problem and meter.report.problem[:2])
        await trio.sleep(STEADY_S + 1)

    with capture_logs():  # structlog's default takes a second to draw a traceback
        await keep_running(component, meter)
    assert RESTART_S_MAX / 2 <= starts[-1] - starts[-2] <= RESTART_S_MAX
    assert (seen, meter.report.problem) == ([problem], None)


async def test_a_component_that_fails_while_it_is_cancelled_just_stops():
    async def component():
        scope.cancel()
        raise Unavailable("the client is closed")

    with trio.CancelScope() as scope:
        await keep_running(component, Meters("p", time.time).get("component", "c"))
    assert scope.cancelled_caught
