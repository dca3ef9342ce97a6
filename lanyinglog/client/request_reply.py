"""Request and reply: a request names a topic for its reply, and an id by which the requester recognises it."""

from __future__ import annotations

import base64
import secrets
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, closing, contextmanager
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

REPLY_TOPICS_MAX = 16
"""How many reply topics one client may use. Each needs a connection."""
SINGLE_USE = "\0"
"""In place of a reply topic: a new one for this request alone. It is for a client that requests on behalf of others,
because a node of the previous release lets whoever knows a reply topic read it."""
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
            f"the request wants its reply on {topic!r}, which does not match {allow!r}: a responder names further"
            " topics with allow, and under lanyinglog work with --allow-replies"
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


class ReplyTopic:
    """The subscription on which a client receives replies. It stays open after the first request."""

    def __init__(self, topic: str, tasks: TaskGroup, subscribe: Callable[[], Subscription]) -> None:
        self._topic, self._tasks, self._subscribe = topic, tasks, subscribe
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

    async def open(self) -> None:
        """Subscribes if necessary, and returns once no later reply can be missed. Raises `NotSent`."""
        opened = self.start()
        await opened.wait()
        if self._opened is not opened:
            raise NotSent(f"can't subscribe to {self._topic} for the reply: {self._failure}")

    def close(self) -> None:
        self._receiving.cancel()

    @contextmanager
    def expecting(self) -> Iterator[AwaitedReply]:
        correlation = base64.b64encode(secrets.token_bytes(_ID_BYTES)).decode()
        self._awaited[correlation] = AwaitedReply({RESPONSE_TOPIC: self._topic, CORRELATION_DATA: correlation})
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


class ReplyTopics:
    """A client's reply topics. ``subscribe`` subscribes to the new messages of some filters."""

    def __init__(self, tasks: TaskGroup, subscribe: Callable[[Sequence[str]], Subscription]) -> None:
        self._tasks, self._subscribe = tasks, subscribe
        self._own = new_reply_filters()
        self._topics: dict[str, ReplyTopic] = {}

    @contextmanager
    def using(self, topic: str | None) -> Iterator[ReplyTopic]:
        """Yields the `ReplyTopic` of ``topic``, or for None the client's own. Raises `BadTopic` or `BadRequest`."""
        if topic != SINGLE_USE:
            yield self._lasting(topic)
            return
        self._lasting(None).start()  # or the connection would close with each request's subscription
        name, secret = new_reply_filters()
        with closing(ReplyTopic(name, self._tasks, lambda: self._subscribe([name, secret]))) as replies:
            yield replies

    def _lasting(self, topic: str | None) -> ReplyTopic:
        filters: Sequence[str] = self._own
        if topic is not None:
            filters = [check_published(topic)]
        name = filters[0]
        if name not in self._topics:
            if len(self._topics) >= REPLY_TOPICS_MAX:
                raise BadRequest(f"a client uses at most {REPLY_TOPICS_MAX} reply topics: requests can share one")
            self._topics[name] = ReplyTopic(name, self._tasks, lambda: self._subscribe(filters))
        return self._topics[name]
