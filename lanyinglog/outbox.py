"""Adds messages to the SQL outbox, within the caller's transaction (docs/outbox.md).

It needs neither a client nor the extra ``sql``. ``lanyinglog outbox run`` publishes the rows once they are committed.
"""

from __future__ import annotations

import inspect
import json
import sys
from collections.abc import Mapping
from contextlib import closing
from typing import Any

from lanyinglog.client.producer.batching import BatchOptions, Source, prepare_one
from lanyinglog.errors import BadRequest
from lanyinglog.format.batch import decode_headers
from lanyinglog.format.content import MessageKey, Payload, encode_message_key, encode_payload
from lanyinglog.format.notifications import notification
from lanyinglog.models.encoding import is_table_class, objects_in
from lanyinglog.push.outbox import TABLE_NAME, check_outbox_topic

__all__ = ["insert", "notify"]

_TRACED = Source(BatchOptions())
_NOT_ASYNC = "the outbox needs a blocking connection; with SQLAlchemy: await session.run_sync(outbox.insert, ...)"


def insert(
    connection: Any,
    topic: str,
    payload: Payload,
    *,
    key: MessageKey | None = None,
    headers: Mapping[str, str] | None = None,
) -> None:
    """Inserts a message, which is published if the transaction commits. It does not commit.

    ``connection`` is a DB-API connection or cursor, Django's ``connection``, or SQLAlchemy's ``Connection`` or
    ``Session``. The other arguments, and the errors for an invalid message, are those of `lanyinglog.Client.publish`.
    A key must be UTF-8. A ``Session`` is flushed first.
    """
    if _flush(connection):
        _load_expired(connection, payload)
    call = prepare_one(_TRACED, check_outbox_topic(topic), payload, key, headers)
    encoded = call.payloads[0]
    row: dict[str, object] = {"topic": topic}
    if isinstance(payload, str | Mapping | list) and b"\0" not in encoded:  # PostgreSQL's text can't hold a NUL
        row["payload"] = encoded.decode()
    else:
        row["payload_bytes"] = encoded
    if key is not None:
        row["message_key"] = _key_as_text(key)
    if call.headers:
        row["headers"] = json.dumps(decode_headers(call.headers[0]), ensure_ascii=False)
    _insert_row(connection, row)


def notify(connection: Any, /, user: str, title: str = "", **options: Any) -> None:
    """Inserts a notification, which is sent if the transaction commits. ``connection`` is as for `insert`, and the
    other arguments are those of `lanyinglog.notification`.
    """
    _flush(connection)
    fields = json.loads(notification(user, title, **options)[1])
    _insert_row(connection, {"notify_user": fields.pop("user"), "payload": encode_payload(fields, None)[0].decode()})


def _key_as_text(key: MessageKey) -> str:
    encoded = encode_message_key(key)
    if (text := encoded.decode(errors="ignore").replace("\0", "")).encode() != encoded:
        raise BadRequest(f"a key in the outbox must be UTF-8 without NUL, unlike {key!r:.99}: write key.hex()")
    return text


def _packages_of(connection: Any) -> list[str]:
    return [base.__module__.partition(".")[0] for base in type(connection).__mro__]


def _insert_row(connection: Any, row: Mapping[str, object]) -> None:
    packages = _packages_of(connection)
    insert_into = f"INSERT INTO {TABLE_NAME} ({', '.join(row)}) VALUES"
    if "sqlalchemy" in packages and hasattr(connection, "execute"):
        statement = sys.modules["sqlalchemy"].text(f"{insert_into} ({', '.join(f':{name}' for name in row)})")
        _refuse_awaitable(connection.execute(statement, row))
        return
    styles = [getattr(sys.modules.get(package), "paramstyle", None) for package in packages]
    statement = f"{insert_into} ({', '.join(['?' if 'qmark' in styles else '%s'] * len(row))})"
    if hasattr(connection, "cursor") and callable(connection.cursor):
        cursor = _refuse_awaitable(connection.cursor())
        if inspect.iscoroutinefunction(cursor.execute):
            raise TypeError(_NOT_ASYNC)
        with closing(cursor):
            cursor.execute(statement, tuple(row.values()))
    elif hasattr(connection, "execute"):
        _refuse_awaitable(connection.execute(statement, tuple(row.values())))
    else:
        raise TypeError(f"the outbox needs the connection of your transaction, not a {type(connection).__name__}")


def _flush(connection: Any) -> bool:
    """Flushes ``connection`` if it is a SQLAlchemy session that is not flushing already. Returns whether it did.

    A session holds its changes back. They must take their locks before the message takes its id, or the messages of
    two transactions that change one row can be in the other order than their commits. And a new row that
    is the payload gets its id only by the flush.
    """
    if "sqlalchemy" not in _packages_of(connection) or not hasattr(connection, "flush"):
        return False
    try:
        _refuse_awaitable(connection.flush())
    except sys.modules["sqlalchemy"].exc.InvalidRequestError as error:
        if "already flushing" not in str(error):  # the caller is a listener, such as one of ``after_flush``
            raise
        return False
    return True


def _load_expired(session: Any, payload: object) -> None:
    """Loads the columns that the SQLModel rows in ``payload`` lack. A flush expires those that the database sets, such
    as a time with ``onupdate``.
    """
    for part in objects_in(payload):
        if is_table_class(type(part)) and part in session:
            expired = sys.modules["sqlalchemy"].inspect(part).expired_attributes
            if expired:
                session.refresh(part, list(expired))


def _refuse_awaitable(result: Any) -> Any:
    """Returns ``result``, or raises `TypeError` if it is awaitable. Nobody would await it, so the order would be
    committed without its message.
    """
    if inspect.iscoroutine(result):
        result.close()
    if inspect.isawaitable(result):
        raise TypeError(_NOT_ASYNC)
    return result
