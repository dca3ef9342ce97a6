"""A process runs until a signal, and its first error comes out of the exception groups."""

from __future__ import annotations

import signal

import pytest
import trio

from lanyinglog.errors import ConfigError
from lanyinglog.process import lifetime


@pytest.fixture(autouse=True)
def _keep_the_limit_on_open_files(monkeypatch):
    monkeypatch.setattr(lifetime, "allow_files", lambda: None)


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_a_signal_lets_the_process_finish(number):
    steps = []

    async def serve(stop):
        signal.raise_signal(number)
        await stop.wait()
        await trio.lowlevel.checkpoint()
        steps.append("finished")

    lifetime.run_until_signal(serve, on_signal=lambda: steps.append("signal"))
    assert steps == ["signal", "finished"]


def test_a_second_signal_takes_effect_after_the_process_has_finished():
    steps = []

    async def serve(stop):
        signal.raise_signal(signal.SIGTERM)
        await stop.wait()
        signal.raise_signal(signal.SIGTERM)
        await trio.lowlevel.checkpoint()
        steps.append("finished")

    before = signal.signal(signal.SIGTERM, lambda *_: steps.append("second"))
    try:
        lifetime.run_until_signal(serve)
    finally:
        signal.signal(signal.SIGTERM, before)
    assert steps == ["finished", "second"]


def test_the_error_of_a_nested_task_is_raised_with_its_cause():
    async def listen():
        raise ConfigError("can't listen") from OSError("in use")

    async def serve(stop):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(listen)

    with pytest.raises(ConfigError, match="can't listen") as raised:
        lifetime.run_until_signal(serve)
    assert isinstance(raised.value.__cause__, OSError)
