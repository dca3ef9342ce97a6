"""OpenTelemetry: W3C trace context in headers, and spans by its semantic conventions for messaging.

Tracing is on once the program has imported OpenTelemetry's API, which it must do to have a tracer. Until then callers
only test ``API in sys.modules``, and nothing is imported.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from sys import modules
from typing import Any, Protocol, TypeVar

from lanyinglog._version import __version__
from lanyinglog.format.topics import is_reply
from lanyinglog.net.address import Address

API = "opentelemetry.trace"
T = TypeVar("T")


class Traceable(Protocol):
    """A message or a job."""

    @property
    def seq(self) -> int: ...
    @property
    def topic(self) -> str: ...
    @property
    def headers(self) -> Mapping[str, str]: ...


def with_context(headers: Mapping[str, str] | None) -> Mapping[str, str] | None:
    """``headers`` with the current trace context, unless they carry one already.

    Baggage is left out, because a message is stored, and may go to customers and webhooks.
    """
    from opentelemetry import baggage, propagate

    if headers and (not isinstance(headers, Mapping) or "traceparent" in headers):
        return headers
    injected: dict[str, str] = {}
    propagate.inject(injected, baggage.clear())
    return {**injected, **(headers or {})} or None


def _span(operation: str, topic: str | None, attributes: Mapping[str, Any], **more: Any) -> AbstractContextManager[Any]:
    from opentelemetry import trace

    named: dict[str, object] = {"system": "lanyinglog", "operation.name": operation, "operation.type": operation}
    named |= {} if topic is None else {"destination.name": topic}
    if topic is not None and is_reply(topic):  # it is random, and backends need the names of spans to be few
        named |= {"destination.temporary": True, "destination.anonymous": True}
        topic = None
    return trace.get_tracer("lanyinglog", __version__).start_as_current_span(
        operation if topic is None else f"{operation} {topic}",
        kind=trace.SpanKind.PRODUCER if operation == "send" else trace.SpanKind.CONSUMER,
        attributes={f"messaging.{name}": value for name, value in {**named, **attributes}.items()},
        **more,
    )


@contextmanager
def _with_error_type(manager: AbstractContextManager[Any]) -> Iterator[Any]:
    with manager as span:
        try:
            yield span
        except Exception as error:
            span.set_attribute("error.type", type(error).__qualname__)
            raise


def send_span(topic: str) -> AbstractContextManager[Any]:
    """The span of one publish. Its context is what the message carries."""
    return _with_error_type(_span("send", str(topic), {}))


def process_span(message: Traceable, *more: Traceable) -> AbstractContextManager[object]:
    """A span for processing messages: ``with lanyinglog.process_span(message): ...``. Without OpenTelemetry it does
    nothing.

    It is linked to each message's publish, and continues the trace of a single one. ``with job:`` has one already.
    """
    if API not in modules:
        return nullcontext()
    from opentelemetry import context, propagate, trace

    messages: Sequence[Traceable] = (message, *more)
    contexts = [propagate.extract(linked.headers, context.Context()) for linked in messages]
    senders = [trace.get_current_span(extracted).get_span_context() for extracted in contexts]
    links = [trace.Link(sender) for sender in senders if sender.is_valid]
    if more:
        topic = message.topic if all(further.topic == message.topic for further in more) else None
        return _with_error_type(_span("process", topic, {"batch.message_count": len(messages)}, links=links))
    parent = contexts[0] if links else context.get_current()
    return _continued(parent, lambda: _span("process", message.topic, {"message.id": str(message.seq)}, links=links))


@contextmanager
def _continued(parent: Any, span: Callable[[], AbstractContextManager[Any]]) -> Iterator[object]:
    """The span below ``parent``, whose baggage is current too."""
    from opentelemetry import context

    token = context.attach(parent)
    try:
        with _with_error_type(span()) as begun:
            yield begun
    finally:
        context.detach(token)


def set_server(span: Any, server: Address | None) -> None:
    """Names the node that has stored or delivered the message of ``span``, if it is known."""
    if server is not None:
        span.set_attributes({"server.address": server.host, "server.port": server.port})


def set_group(span: Any, group: str) -> None:
    span.set_attribute("messaging.consumer.group.name", group)


def mark_failed(span: Any, error_type: str, reason: str) -> None:
    """Gives the status ``ERROR`` to a ``span`` from `process_span`."""
    from opentelemetry import trace

    span.set_attribute("error.type", error_type)
    span.set_status(trace.Status(trace.StatusCode.ERROR, reason))


def in_callers_context(function: Callable[..., Awaitable[T]]) -> Callable[..., Awaitable[T]]:
    """``function`` for another thread, where it runs with this thread's trace context."""
    from opentelemetry import context

    captured = context.get_current()

    async def called(*args: object) -> T:
        token = context.attach(captured)
        try:
            return await function(*args)
        finally:
            context.detach(token)

    return called
