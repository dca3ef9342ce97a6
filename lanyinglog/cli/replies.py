"""Publishes a handler's result as the reply to a request, for ``work`` and `TemporaryCluster.handle`."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any

from lanyinglog.cli.terminal import output
from lanyinglog.client.request_reply import reply_address
from lanyinglog.errors import BadRequest, BadTopic
from lanyinglog.format.content import RESPONSE_TOPIC

if TYPE_CHECKING:
    from lanyinglog.client.client import Client
    from lanyinglog.client.consumer.job import Job


async def call_and_reply(call: Callable[[Job], Awaitable[Any]], client: Client, allow: str, job: Job) -> None:
    """Runs the handler for ``job``, and publishes its result if the job is a request.

    A request for a reply on a topic that is not allowed becomes a dead letter before the handler runs. ``allow``
    also applies to a handler that replies itself.
    """
    job._allow_replies = allow
    if RESPONSE_TOPIC not in job.headers:
        await call(job)
        return
    try:
        reply_address(job, None, allow)
    except (BadRequest, BadTopic) as error:
        _reject(job, error)
        return
    result = await call(job)
    if result is not None and not job.ended:
        try:
            await client.reply(job, result)
        except (BadRequest, BadTopic, TypeError) as error:  # a retry would only repeat the handler's effects
            _reject(job, error)


def _reject(job: Job, error: Exception) -> None:
    output.note(f"message {job.seq} is a dead letter, because its reply can't be published: {error}")
    job.reject(f"the reply can't be published: {error}")
