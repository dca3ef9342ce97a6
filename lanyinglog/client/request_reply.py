"""Request and reply: a request names a topic for its reply, and an id by which the requester recognises it."""

from __future__ import annotations

import base64
import secrets
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, contextmanager
from dataclasses import dataclass, field
from typing import Protocol

import anyio
import anyio.lowlevel
from anyio.abc import TaskGroup

from lanyinglog.client.consumer.job import Job
from lanyinglog.client.consumer.subscription import Subscription
from lanyinglog.errors import BadRequest, LanyingError, NotSent, Rewound, Unavailable, UnknownLog
from lanyinglog.format.batch import Message
from lanyinglog.format.content import CORRELATION_DATA, REPLIES, RESPONSE_TOPIC, Headers
from lanyinglog.format.reply_topics import new_reply_filters
from lanyinglog.format.topics import check_filter, check_published, matcher
from lanyinglog.wire.requests import FILTERS_MAX

REPLY_TOPICS_MAX = 16
"""How many reply topics one client may use. Each needs a connection."""
SINGLE_USE = "\0"
"""In place of a reply topic: a new one for this request alone. It is for a client that requests on behalf of others,
because a node of the previous release lets whoever knows a reply topic read it."""
SINGLE_USE_TOPICS = FILTERS_MAX // 2
"""How many such topics share a subscription, which costs more than a request. Each has its secret as a filter too."""
_ID_BYTES = 12


class HasHeaders(Protocol):
    @property
    def headers(self) -> Mapping[str, str]: ...


def reply_address(request: HasHeaders, headers: Headers | None, allow: str | None) -> tuple[str, Headers | None]:
    """The topic and headers of the reply to ``request``. Raises `BadRequest` or `BadTopic`.

    The requester chooses the topic, and the reply is published with the responder's rights. So the topic must match
    `REPLIES` or the filter ``allow``, and ``>`` matches no reserved topic. A job brings the default of ``allow``.
    """
    if not isinstance(getattr(request, "headers", None), Mapping):
        raise TypeError(f"reply needs the message or job to reply to, not {request!r:.99}")
    if (topic := request.headers.get(RESPONSE_TOPIC)) is None:
        raise BadRequest(f"the message is no request: it has no header {RESPONSE_TOPIC}")
    if allow is None:
        allow = request._allow_replies if isinstance(request, Job) else REPLIES
    if not matcher((REPLIES, check_filter(allow)))(check_published(topic)):
        raise BadRequest(
            f"the request wants its reply on {topic!r}, which does not match {allow!r}: to permit other topics,"
            " pass allow, or give --allow-replies to lanyinglog work"
        )
    correlation = request.headers.get(CORRELATION_DATA)
    return topic, headers if correlation is None else {**(headers or {}), CORRELATION_DATA: correlation}


@dataclass(slots=True)
class AwaitedReply:
    """A request that waits for its reply. ``headers`` ask for that reply."""

    headers: Headers
    arrived: anyio.Event = field(default_factory=anyio.Event)
    result: Message | LanyingError | None = None

    async def wait(self) -> Message:
        await self.arrived.wait()
        if not isinstance(self.result, Message):
            raise Unavailable(f"the reply can't be received: {self.result}")
        return self.result


class ReplySubscription:
    """A subscription on which a client receives replies. It stays open after the first request."""

    def __init__(self, tasks: TaskGroup, subscribe: Callable[[], Subscription]) -> None:
        self._tasks, self._subscribe = tasks, subscribe
        self._awaited: dict[str, AwaitedReply] = {}
        self._opened: anyio.Event | None = None
        self._failure: LanyingError | None = None
        self._receiving = anyio.CancelScope()

    def start(self) -> anyio.Event:
        """Subscribes if necessary. Returns an event that is set when that has succeeded or failed."""
        if self._opened is None:
            self._opened = anyio.Event()
            self._receiving = anyio.CancelScope()
            self._tasks.start_soon(self._receive_until_closed, self._subscribe(), self._opened)
        return self._opened

    async def open(self, topic: str) -> None:
        """Subscribes if necessary, and returns once no later reply on ``topic`` can be missed. Raises `NotSent`."""
        opened = self.start()
        await opened.wait()
        if self._opened is not opened:
            raise NotSent(f"can't subscribe to {topic} for the reply: {self._failure}")

    def close(self) -> None:
        self._receiving.cancel()

    @contextmanager
    def expecting(self, topic: str) -> Iterator[AwaitedReply]:
        correlation = base64.b64encode(secrets.token_bytes(_ID_BYTES)).decode()
        self._awaited[correlation] = AwaitedReply({RESPONSE_TOPIC: topic, CORRELATION_DATA: correlation})
        try:
            yield self._awaited[correlation]
        finally:
            del self._awaited[correlation]

    async def _receive_until_closed(
        self, opening: AbstractAsyncContextManager[Subscription], opened: anyio.Event
    ) -> None:
        with self._receiving:
            await self._receive(opening, opened)

    async def _receive(self, opening: AbstractAsyncContextManager[Subscription], opened: anyio.Event) -> None:
        self._failure = NotSent("the client is closed")
        try:
            async with opening as messages:
                opened.set()
                while True:
                    try:
                        for message in await messages.next_batch():
                            self._end(self._awaited.get(message.headers.get(CORRELATION_DATA, "")), message)
                    except NotSent:
                        raise  # a blocked client refuses each call at once, so retrying would spin
                    except (Unavailable, Rewound, UnknownLog):
                        await anyio.lowlevel.checkpoint()  # it resumes, and each request has its own timeout
        except LanyingError as error:
            self._failure = error
        finally:
            self._opened = None  # the next request subscribes again
            opened.set()
            for awaited in self._awaited.values():
                self._end(awaited, self._failure)

    @staticmethod
    def _end(awaited: AwaitedReply | None, result: Message | LanyingError) -> None:
        if awaited is not None and awaited.result is None:
            awaited.result = result
            awaited.arrived.set()


class _SingleUseTopics:
    """`SINGLE_USE_TOPICS` new reply topics, and their subscription, which closes after the request of the last one."""

    def __init__(self, tasks: TaskGroup, subscribe: Callable[[Sequence[str]], Subscription]) -> None:
        secret_of = dict(new_reply_filters() for _ in range(SINGLE_USE_TOPICS))
        self.unused = list(secret_of)
        self.replies = ReplySubscription(tasks, lambda: subscribe([*secret_of, *secret_of.values()]))
        self._unfinished = len(secret_of)

    def finish_one(self) -> None:
        self._unfinished -= 1
        if not self._unfinished:
            self.replies.close()


class ReplyTopics:
    """A client's reply topics. ``subscribe`` subscribes to the new messages of some filters."""

    def __init__(self, tasks: TaskGroup, subscribe: Callable[[Sequence[str]], Subscription]) -> None:
        self._tasks, self._subscribe = tasks, subscribe
        self._own = new_reply_filters()
        self._subscriptions: dict[str, ReplySubscription] = {}
        self._single_use: _SingleUseTopics | None = None

    @contextmanager
    def using(self, topic: str | None) -> Iterator[tuple[str, ReplySubscription]]:
        """Yields the reply topic and its subscription. For None, that is the client's own topic.

        Raises `BadTopic` or `BadRequest`.
        """
        if topic != SINGLE_USE:
            yield self._lasting(topic)
            return
        if self._single_use is None:
            self._single_use = _SingleUseTopics(self._tasks, self._subscribe)
        topics = self._single_use
        name = topics.unused.pop()
        if not topics.unused:
            self._single_use = _SingleUseTopics(self._tasks, self._subscribe)
            self._single_use.replies.start()  # or the connection would close with the former subscription
        try:
            yield name, topics.replies
        finally:
            topics.finish_one()

    def _lasting(self, topic: str | None) -> tuple[str, ReplySubscription]:
        filters: Sequence[str] = self._own
        if topic is not None:
            filters = [check_published(topic)]
        name = filters[0]
        if name not in self._subscriptions:
            if len(self._subscriptions) >= REPLY_TOPICS_MAX:
                raise BadRequest(f"a client uses at most {REPLY_TOPICS_MAX} reply topics: requests can share one")
            self._subscriptions[name] = ReplySubscription(self._tasks, lambda: self._subscribe(filters))
        return name, self._subscriptions[name]
