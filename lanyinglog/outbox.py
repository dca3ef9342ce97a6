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
from lanyinglog.push.sql_transactions import is_outside_transaction, packages_of

__all__ = ["insert", "notify"]

_TRACED = Source(BatchOptions())
_NOT_ASYNC = "the outbox needs a blocking connection; with SQLAlchemy: await session.run_sync(outbox.insert, ...)"
_NO_TRANSACTION = (
    "the outbox needs a transaction, but this connection is in autocommit mode and has none, so the message would be"
    " published even if your change fails. Begin one around both; in Django: with transaction.atomic()"
)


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
    A key must be UTF-8. A ``Session`` is flushed first. Raises `BadRequest` if the connection is known to be outside
    a transaction, as Django's is without ``atomic``.
    """
    _require_transaction(connection)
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
    _require_transaction(connection)
    _flush(connection)
    fields = json.loads(notification(user, title, **options)[1])
    _insert_row(connection, {"notify_user": fields.pop("user"), "payload": encode_payload(fields, None)[0].decode()})


def _key_as_text(key: MessageKey) -> str:
    encoded = encode_message_key(key)
    if (text := encoded.decode(errors="ignore").replace("\0", "")).encode() != encoded:
        raise BadRequest(f"a key in the outbox must be UTF-8 without NUL, unlike {key!r:.99}: write key.hex()")
    return text


def _require_transaction(connection: Any) -> None:
    """Raises `BadRequest` if ``connection`` is known to commit the outbox's row by itself. The message would then be
    published even if the change that it announces fails.
    """
    if inspect.iscoroutinefunction(getattr(connection, "execute", None)):
        raise TypeError(_NOT_ASYNC)
    if not is_outside_transaction(connection):
        return
    # Some transactions begin only with their first statement: psycopg2's ``with connection``, and SQLAlchemy's.
    _execute(connection, "SELECT 1", {})
    if is_outside_transaction(connection):
        raise BadRequest(_NO_TRANSACTION)


def _insert_row(connection: Any, row: Mapping[str, object]) -> None:
    if _is_sqlalchemy(connection):
        places = [f":{name}" for name in row]
    elif any(getattr(sys.modules.get(package), "paramstyle", None) == "qmark" for package in packages_of(connection)):
        places = ["?"] * len(row)
    else:
        places = ["%s"] * len(row)
    _execute(connection, f"INSERT INTO {TABLE_NAME} ({', '.join(row)}) VALUES ({', '.join(places)})", row)


def _is_sqlalchemy(connection: Any) -> bool:
    return "sqlalchemy" in packages_of(connection) and hasattr(connection, "execute")


def _execute(connection: Any, statement: str, values: Mapping[str, object]) -> None:
    """Runs ``statement``, whose placeholders are those that ``connection`` takes, and discards its result."""
    if _is_sqlalchemy(connection):
        _refuse_awaitable(connection.execute(sys.modules["sqlalchemy"].text(statement), values)).close()
    elif hasattr(connection, "cursor") and callable(connection.cursor):
        cursor = _refuse_awaitable(connection.cursor())
        if inspect.iscoroutinefunction(cursor.execute):
            raise TypeError(_NOT_ASYNC)
        with closing(cursor):
            _execute_on_cursor(cursor, statement, values)
    elif hasattr(connection, "execute"):
        _execute_on_cursor(connection, statement, values)
    else:
        raise TypeError(f"the outbox needs the connection of your transaction, not a {type(connection).__name__}")


def _execute_on_cursor(cursor: Any, statement: str, values: Mapping[str, object]) -> None:
    _refuse_awaitable(cursor.execute(statement, tuple(values.values())))
    if statement.startswith("SELECT"):  # MySQL's Connector/Python takes no further statement while a row is unread
        cursor.fetchall()


def _flush(connection: Any) -> bool:
    """Flushes ``connection`` if it is a SQLAlchemy session that is not flushing already. Returns whether it did.

    A session holds its changes back. They must take their locks before the message takes its id, or the messages of
    two transactions that change one row can be in the other order than their commits. And a new row that
    is the payload gets its id only by the flush.
    """
    if "sqlalchemy" not in packages_of(connection) or not hasattr(connection, "flush"):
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
    for kind, parts in objects_in(payload):
        if not is_table_class(kind):
            continue
        for row in filter(session.__contains__, parts):
            expired = sys.modules["sqlalchemy"].inspect(row).expired_attributes
            if expired:
                session.refresh(row, list(expired))


def _refuse_awaitable(result: Any) -> Any:
    """Returns ``result``, or raises `TypeError` if it is awaitable. Nobody would await it, so the order would be
    committed without its message.
    """
    if inspect.iscoroutine(result):
        result.close()
    if inspect.isawaitable(result):
        raise TypeError(_NOT_ASYNC)
    return result
