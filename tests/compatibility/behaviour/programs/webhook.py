"""A webhook whose receiver answers at once, on a backlog of a few keys."""

from __future__ import annotations

from compatibility.behaviour.programs.backlog import Backlog
from compatibility.behaviour.programs.deployment import Deployment
from support.webhook_receiver import Received, receiving


def receive_backlog(deployment: Deployment) -> dict[str, int]:
    backlog = Backlog(deployment.name, [f"customer-{number % 2}" for number in range(100)])

    def answer(request: Received) -> int:
        backlog.note_start(request.event["data"])
        return 204

    with receiving() as receiver, deployment.connect_blocking() as client:
        receiver.answer = answer
        client.webhooks.add(deployment.name, receiver.url, backlog.topic)
        for batch in backlog.batches():
            client.publish_batch(batch)
        receiver.wait(backlog.is_drained)
        client.webhooks.remove(deployment.name)
    return backlog.counts()
