"""No command of MQTT, and no checkpoint after it, costs more because the log has many sessions."""

from __future__ import annotations

import pytest
from support.mqtt_machine import N1, N2, MqttMachine, batch
from support.work_count import lines_run

from lanyinglog.format.mqtt_sessions import CloseSession, NewSubscription


def _work(sessions: int) -> list[int]:
    log = MqttMachine()
    others = [log.open(f"s{n}", will_delay_s=9).epoch for n in range(sessions)]
    for epoch in others[::2]:
        log.update(CloseSession(epoch, with_will=True))
        log.duty("tick", 0, [epoch])
    session = log.open(node=N2)
    log.machine.take_checkpoint()
    steps = [
        lambda: log.change(session, batch=batch()),
        lambda: log.change(session, subscribe=[NewSubscription("a", 1)], received=[1]),
        lambda: log.open(clean=True, will_delay_s=0),
        lambda: log.duty("end", N1),
        lambda: log.duty("tick", 10_000, others[:10]),
        log.machine.take_checkpoint,
    ]
    return [lines_run(step) for step in steps]


def test_ten_times_the_sessions_cost_the_same() -> None:
    assert _work(600) == pytest.approx(_work(60), rel=0.03)
