"""One of two workers lacks its secret, and fails each job at once. No job becomes a dead letter.

The group has the default number of attempts. With only a few, the broken worker may use them up before it is found,
which happens anew after each election (``docs/failing-jobs.md``).
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress

from acceptance.assertions import require
from acceptance.production.deployment import Deployment, wait_until

GROUP, TOPIC = "receipts", "shop.receipts"
JOBS_AT_ONCE = 4
POLL_S = 1.0


def broken_worker(deployment: Deployment) -> Iterator[Callable[[], None]]:
    client = deployment.client
    published: set[int] = set()
    done: set[int] = set()
    failed: list[int] = []

    def publish() -> None:
        for _ in range(JOBS_AT_ONCE):
            published.add(client.publish(TOPIC, "receipt").seq)

    def send_receipt() -> None:
        with suppress(TimeoutError), healthy.next_job(POLL_S) as job:
            done.add(job.seq)

    def fail() -> None:
        with suppress(TimeoutError), broken.next_job(POLL_S) as job:
            failed.append(job.seq)
            job.fail("no secret")

    def unsent_receipts() -> list[str]:
        return [f"the receipt {seq} was not sent, and has failed {failed.count(seq)} times" for seq in published - done]

    with (
        client.work(GROUP, TOPIC, start="new") as healthy,
        client.work(GROUP) as broken,
        deployment.repeating(send_receipt, 0),
        deployment.repeating(fail, 0),
    ):
        yield publish
        wait_until(unsent_receipts)
    require(bool(failed), "the broken worker got no job")
    deployment.figures["attempts of the broken worker"] = len(failed)
    deployment.run(f"group remove {GROUP} --yes")
