"""The component ``webhook-test``: sends the requests of `Webhooks.test`, and publishes their results.

Tests have a group of their own, because they are wanted most when a webhook is paused, down or far behind.
"""

from __future__ import annotations

import math
import re
from functools import partial

import trio

from lanyinglog.client.consumer.job import Job
from lanyinglog.client.consumer.worker import Jobs
from lanyinglog.client.push.webhooks import read_endpoint, read_headers, read_secrets
from lanyinglog.errors import ConfigError
from lanyinglog.format.batch import Message
from lanyinglog.push.http import json_object
from lanyinglog.push.webhooks.request import answer_text, signed_request, webhook_body, webhook_id
from lanyinglog.push.webhooks.webhook import NAME_PATTERN, TEST_GROUP, TEST_TOPIC, webhook_event
from lanyinglog.pusher.context import PusherContext
from lanyinglog.pusher.http.failures import HttpFailure

CONCURRENCY = 16
AGE_S_MAX = 60
"""Nobody waits for an older test, which was made while no pusher ran."""


async def run(context: PusherContext) -> None:
    await context.wait_until_used(TEST_TOPIC, group=TEST_GROUP)
    async with context.client.work(TEST_GROUP, TEST_TOPIC, credit=CONCURRENCY, timeout=math.inf) as jobs:
        await jobs.run(partial(_test, context, jobs), concurrency=CONCURRENCY)


async def _test(context: PusherContext, jobs: Jobs, job: Job) -> None:
    name = json_object(job.payload).get("webhook")
    if not isinstance(name, str) or not re.fullmatch(NAME_PATTERN, name):
        return
    if context.now() - job.timestamp / 1e9 > AGE_S_MAX:
        return
    began = trio.current_time()
    ok, answer = await _send(context, name, job, webhook_id(job.seq, jobs.lineage))
    result = {"ok": ok, "answer": answer, "seconds": round(trio.current_time() - began, 3)}
    event = webhook_event("tested", name, test=job.seq, pusher=context.settings.name, **result)
    await context.client.publish_batch([event])


async def _send(context: PusherContext, name: str, job: Job, id: str) -> tuple[bool, str]:
    endpoint, secrets = await read_endpoint(context.client, name), await read_secrets(context.client, name)
    if endpoint is None or secrets is None:
        return False, "the webhook or its secret does not exist"
    body, now = webhook_body(Message(job.seq, job.timestamp, "webhook.test", None, {}, job.payload)), context.now()
    try:
        request = signed_request(
            endpoint.url, id, body, secrets.keys(now), now, await read_headers(context.client, endpoint)
        )
        response = await context.http.request(request, timeout=endpoint.limits.timeout_s, lane=TEST_GROUP)
    except HttpFailure as failure:
        return False, str(failure)
    except ConfigError as error:
        return False, error.message
    return 200 <= response.status < 300, answer_text(response)
