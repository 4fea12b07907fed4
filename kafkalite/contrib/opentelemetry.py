"""Traces for OpenTelemetry, which continue through topics, worker pools and tasks.

    from kafkalite.contrib.opentelemetry import instrument

    instrument()

A record carries its trace in headers, by default W3C's `traceparent`, as with Kafka's instrumented clients. Spans
follow the semantic conventions for messaging. They have no keys, values or arguments.
"""

import re
import warnings
from collections.abc import Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from functools import cache
from typing import Any, Final

from kafkalite import Defer, Record, __version__, interceptors
from kafkalite.contrib.quoted_data import may_quote_data
from kafkalite.interceptors import AttemptInfo, SendInfo
from kafkalite.runtime.extras import Extra

with Extra("kafkalite.contrib.opentelemetry", "opentelemetry", error=ImportError):
    from opentelemetry import context, propagate, trace

__all__ = ["instrument", "processing", "uninstrument"]

NAME: Final = "opentelemetry"
MAX_LINKS: Final = 128
"""The SDK's default limit for a span. Reading more of a batch's headers would be wasted."""
TASK_SYSTEM: Final = "kafkalite"
"""The `messaging.system` of tasks. That of records is "kafka", so that it matches the spans of Kafka's clients."""

# The grammar and the limits of W3C's Trace Context and Baggage. Two of their headers are lists, separated by commas.
MAX_HEADER_BYTES: Final = 8192
MAX_TRACEPARENT_BYTES: Final = 512
MAX_MEMBER_BYTES: Final = 4096
MAX_TRACESTATE_MEMBERS: Final = 32
MAX_BAGGAGE_MEMBERS: Final = 180
_PRINTABLE: Final = re.compile(rb"[\t -~]*")
_TRACESTATE_KEY: Final = rb"[a-z][a-z0-9_*/-]{0,255}|[a-z0-9][a-z0-9_*/-]{0,240}@[a-z][a-z0-9_*/-]{0,13}"
_TRACESTATE_MEMBER: Final = re.compile(rb"(?:%s)=[^\t=]{1,256}" % _TRACESTATE_KEY)
_BAGGAGE_KEY: Final = rb"[\w!#$%&'*+.^`|~-]++[ \t]*+"
_BAGGAGE_VALUE: Final = rb'=[ \t]*+[^ \t";\\]*+[ \t]*+'
_BAGGAGE_PROPERTY: Final = rb";[ \t]*+%s(?:%s)?" % (_BAGGAGE_KEY, _BAGGAGE_VALUE)
_BAGGAGE_MEMBER: Final = re.compile(rb"%s%s(?:%s)*" % (_BAGGAGE_KEY, _BAGGAGE_VALUE, _BAGGAGE_PROPERTY))

_Attributes = dict[str, str | int]
_Headers = Iterable[tuple[str, bytes | None]]


def instrument(*, tracer_provider: trace.TracerProvider | None = None) -> None:
    """Trace what this process sends and enqueues, and each attempt in its pools. It is safe to call this twice.

    A send is a span `send TOPIC`, which marks the moment of the call. An attempt is a span `process TOPIC`, and is the
    child of its record's send. The span of a batch links to the sends of its records instead. A span
    `fail TOPIC` marks the moment at which a record or a task has failed permanently.

    Workers are separate processes. Set up the SDK in a module that they import, or in the pool's `lifespan`.

    Args:
        tracer_provider: The provider for this process. By default, and in a worker that does not call this function
            itself, it is the global one.
    """
    tracing = _Tracing(tracer_provider)
    interceptors.add(
        NAME, on_send=tracing.on_send, around_attempt=tracing.around_attempt, on_failure=tracing.on_failure
    )


def uninstrument() -> None:
    """Undo `instrument` in this process."""
    interceptors.remove(NAME)


def processing(
    records: Record[Any, Any] | Sequence[Record[Any, Any]],
    *,
    group_id: str | None = None,
    tracer_provider: trace.TracerProvider | None = None,
) -> AbstractContextManager[trace.Span]:
    """Continue a record's trace in a `with` block of a handwritten loop, blocking or asyncio.

    Args:
        records: A record, or a batch or list of records. The span of several records links to their sends.
        group_id: The consumer group or share group, for the span's attributes.
        tracer_provider: By default, the global one.

    Returns:
        A context manager for the span `process TOPIC`, which is the current span in its block.
    """
    batch = [records] if isinstance(records, Record) else records
    if batch:
        first = batch[0]
        attempt = AttemptInfo(first.topic, 1, group_id, first.partition, first.offset, batch)
    else:
        attempt = AttemptInfo("", 1, group_id)
    return _process_span(_tracer_of(tracer_provider), attempt, _process_attributes(attempt))


def _tracer_of(provider: trace.TracerProvider | None) -> trace.Tracer:
    return trace.get_tracer("kafkalite", __version__, provider)


def _has_global_provider() -> bool:
    return not isinstance(trace.get_tracer_provider(), trace.ProxyTracerProvider)


class _Tracing:
    """The functions of the interceptor."""

    def __init__(self, provider: trace.TracerProvider | None, expects_sdk: bool = False) -> None:
        self._has_own_provider = provider is not None
        self._tracer = _tracer_of(provider)
        self._expects_sdk = expects_sdk
        """Whether this is a worker whose pool records spans."""

    def __reduce__(self) -> tuple[Any, ...]:
        # A provider has threads and connections, so it cannot be passed to a worker.
        return _Tracing, (None, self._has_own_provider or _has_global_provider())

    def on_send(self, send: SendInfo) -> dict[str, str]:
        """Record a span for a send, and return the headers through which its consumers continue the trace."""
        attributes = _common_attributes("send", send.destination, send.task_name, send.task_id)
        if send.record_count > 1:
            attributes["messaging.batch.message_count"] = send.record_count

        name = f"send {send.task_name or send.destination}"
        span = self._tracer.start_span(name, kind=trace.SpanKind.PRODUCER, attributes=attributes)
        span.end()

        headers: dict[str, str] = {}
        propagate.inject(headers, trace.set_span_in_context(span))
        return headers

    def around_attempt(self, attempt: AttemptInfo) -> AbstractContextManager[trace.Span]:
        if self._expects_sdk and not _has_global_provider():
            _warn_of_missing_sdk()

        attributes = _process_attributes(attempt)
        attributes["kafkalite.attempt"] = attempt.number
        return _process_span(self._tracer, attempt, attributes)

    def on_failure(self, attempt: AttemptInfo, error: BaseException) -> None:
        """Mark a permanent failure. The attempt's span may have ended well before its commit failed, or may be lost."""
        parent = context.get_current()
        if not trace.get_current_span().get_span_context().is_valid:
            parent = _extract(attempt.task_headers, parent)

        attributes = _process_attributes(attempt)
        attributes["messaging.operation.name"] = "fail"
        attributes["messaging.operation.type"] = "settle"
        span = self._tracer.start_span(f"fail {attempt.task_name or attempt.source}", parent, attributes=attributes)
        _record_error(span, error)
        span.end()


@cache
def _warn_of_missing_sdk() -> None:
    warnings.warn(
        "this worker records no spans, because it has no tracer provider: set one in a module that workers import, or "
        'in the pool\'s lifespan, and not under `if __name__ == "__main__":`',
        RuntimeWarning,
        stacklevel=1,
    )


def _common_attributes(operation: str, destination: str, task_name: str | None, task_id: str | None) -> _Attributes:
    attributes: _Attributes = {
        "messaging.system": "kafka" if task_name is None else TASK_SYSTEM,
        "messaging.operation.name": operation,
        "messaging.operation.type": operation,
        "messaging.destination.name": destination,
    }
    if task_name is not None and task_id is not None:
        attributes["kafkalite.task.name"] = task_name
        attributes["messaging.message.id"] = task_id
    return attributes


def _process_attributes(attempt: AttemptInfo) -> _Attributes:
    attributes = _common_attributes("process", attempt.source, attempt.task_name, attempt.task_id)
    if attempt.group_id is not None:
        attributes["messaging.consumer.group.name"] = attempt.group_id

    if len(attempt.records) > 1:
        attributes["messaging.batch.message_count"] = len(attempt.records)
    elif attempt.offset is not None:
        attributes["messaging.destination.partition.id"] = str(attempt.partition)
        attributes["messaging.kafka.offset"] = attempt.offset
    return attributes


@contextmanager
def _process_span(tracer: trace.Tracer, attempt: AttemptInfo, attributes: _Attributes) -> Iterator[trace.Span]:
    """Open the span of an attempt. A span has only one parent, so that of a batch has links instead."""
    if len(attempt.records) > 1:
        parent = context.get_current()
        links = _links_to_sends(attempt.records)
    else:
        headers = attempt.records[0].headers if attempt.records else attempt.task_headers
        parent = _extract(headers, context.get_current())
        links = []

    # Attaching the whole context, and not only the span, also passes on the record's baggage.
    name = f"process {attempt.task_name or attempt.source}".rstrip()
    span = tracer.start_span(name, parent, trace.SpanKind.CONSUMER, attributes, links)
    token = context.attach(trace.set_span_in_context(span, parent))
    try:
        yield span
    except Defer:
        raise  # The record is only postponed.
    except Exception as error:
        _record_error(span, error)
        raise
    finally:
        context.detach(token)
        span.end()


def _record_error(span: trace.Span, error: BaseException) -> None:
    span.set_attribute("error.type", _qualified_name(type(error)))
    span.set_status(trace.StatusCode.ERROR)
    if not may_quote_data(error):
        span.record_exception(error)


def _links_to_sends(records: Sequence[Record[Any, Any]]) -> list[trace.Link]:
    """Return a link to each distinct send. The records of one `append_many` share theirs."""
    links: dict[int, trace.Link] = {}
    previous_headers = None
    for record in records:
        if not record.headers or record.headers == previous_headers:
            continue
        previous_headers = record.headers

        send = trace.get_current_span(_extract(record.headers, context.Context())).get_span_context()
        if send.is_valid:
            links[send.span_id] = trace.Link(send)
        if len(links) == MAX_LINKS:
            break
    return list(links.values())


def _extract(headers: _Headers, base: context.Context) -> context.Context:
    """Add the trace and the baggage in a record's headers, if there are any, to a context."""
    carrier = {name: value.decode() for name, value in headers if value is not None and _is_well_formed(name, value)}
    return propagate.extract(carrier, base)


def _is_well_formed(name: str, value: bytes) -> bool:
    """Return whether a header may reach OpenTelemetry, which logs each malformed one as it is, and without a limit."""
    if len(value) > MAX_HEADER_BYTES or not _PRINTABLE.fullmatch(value):
        return False
    if name == "traceparent":
        return len(value) <= MAX_TRACEPARENT_BYTES
    if name == "tracestate":
        return _is_list_of(_TRACESTATE_MEMBER, MAX_TRACESTATE_MEMBERS, value)
    if name == "baggage":
        return _is_list_of(_BAGGAGE_MEMBER, MAX_BAGGAGE_MEMBERS, value)
    return True


def _is_list_of(pattern: re.Pattern[bytes], max_members: int, value: bytes) -> bool:
    members = [member for member in value.split(b",") if member.strip()]
    if len(members) > max_members:
        return False
    return all(len(member) <= MAX_MEMBER_BYTES and pattern.fullmatch(member.strip()) for member in members)


def _qualified_name(kind: type) -> str:
    if kind.__module__ == "builtins":
        return kind.__qualname__
    return f"{kind.__module__}.{kind.__qualname__}"
