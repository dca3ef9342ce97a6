"""The outbox's table, and every statement on it. All methods block, and raise `DatabaseFailure`.

A relay's writes name their rows by id and by mark. The mark says which rows are meant, because ids may be reused. The
ids keep MySQL from locking any other row.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from datetime import datetime
from itertools import product
from typing import Any, NamedTuple

import sqlalchemy as sql
from sqlalchemy.dialects import mysql
from sqlalchemy.exc import DataError
from sqlalchemy.schema import CreateTable

from lanyinglog.format.batch import BATCH_BYTES_MAX
from lanyinglog.push.outbox import TABLE_NAME, BatchMark, OutboxRow
from lanyinglog.pusher.outbox.database import Database

REASON_CHARS_MAX = 500
PAGE_ROWS = 500
STORED_BYTES_MAX = 4 * BATCH_BYTES_MAX
"""A larger row fits no batch, because no encoding takes more than four times the bytes of UTF-8."""
_UTF8_GROWTH = {
    "postgresql": "CASE WHEN getdatabaseencoding() IN ('UTF8', 'SQL_ASCII') THEN 1 ELSE 3 END",
    "mysql": "CASE WHEN charset(payload) = 'utf8mb4' THEN 1 ELSE 3 END",
    "sqlite": "CASE WHEN length(CAST('a' AS BLOB)) = 1 THEN 1 ELSE 3 END",
}
"""At most how many bytes of UTF-8 one stored byte of text becomes."""
_NOW = {"postgresql": "clock_timestamp()", "mysql": "(UTC_TIMESTAMP())", "sqlite": "CURRENT_TIMESTAMP"}
_TRIGGER = (
    f"CREATE OR REPLACE FUNCTION {TABLE_NAME}_notify() RETURNS trigger LANGUAGE plpgsql\n"
    f"    AS $$ BEGIN NOTIFY {TABLE_NAME}; RETURN NULL; END $$",
    f"CREATE TRIGGER {TABLE_NAME}_notify AFTER INSERT ON {TABLE_NAME} EXECUTE FUNCTION {TABLE_NAME}_notify()",
)
_LIMITED_COMMANDS = f"""
SELECT command FROM unnest(ARRAY['r', 'w', 'd']) AS command
WHERE row_security_active('{TABLE_NAME}') AND (
    SELECT bool_or(polpermissive AND rule = 'true') AND bool_and(polpermissive OR coalesce(rule, 'true') = 'true')
    FROM pg_policy, pg_get_expr(polqual, polrelid) AS rule
    WHERE polrelid = '{TABLE_NAME}'::regclass AND polcmd::text IN ('*', command)
        AND EXISTS (SELECT FROM unnest(polroles) AS role WHERE role = 0 OR pg_has_role(role, 'USAGE'))
) IS NOT TRUE"""
"""Those of SELECT, UPDATE and DELETE for which this role's policies do not allow every row. The role 0 is PUBLIC."""
_CONTENT = ("topic", "notify_user", "payload", "payload_bytes", "message_key", "headers")


class WaitingRow(NamedTuple):
    """A row without its content, which has at most ``size`` bytes when it is published."""

    id: int
    topic: str | None
    size: int
    mark: str | None


def _define(kind: str) -> sql.Table:
    text = sql.Text().with_variant(mysql.LONGTEXT(), "mysql")  # MySQL's shorter types may truncate silently
    return sql.Table(
        TABLE_NAME,
        sql.MetaData(),
        sql.Column("id", sql.BigInteger().with_variant(sql.Integer(), "sqlite"), primary_key=True),
        sql.Column("topic", text),
        sql.Column("notify_user", text),
        sql.Column("payload", text),
        sql.Column("payload_bytes", sql.LargeBinary().with_variant(mysql.LONGBLOB(), "mysql")),
        sql.Column("message_key", text),
        sql.Column("headers", text),
        sql.Column("created_at", sql.DateTime(timezone=True), nullable=False, server_default=sql.text(_NOW[kind])),
        sql.Column("mark", sql.String(200)),
        sql.Column("set_aside", sql.SmallInteger(), nullable=False, server_default=sql.text("0")),
        sql.Column("reason", sql.Text()),
        sql.UniqueConstraint("set_aside", "id", name=f"{TABLE_NAME}_order"),
        sql.CheckConstraint("(topic IS NULL) <> (notify_user IS NULL)", name=f"{TABLE_NAME}_topic_or_notify_user"),
        sql.CheckConstraint("(payload IS NULL) <> (payload_bytes IS NULL)", name=f"{TABLE_NAME}_one_payload"),
        mysql_engine="InnoDB",
        mysql_charset="utf8mb4",
        sqlite_autoincrement=True,
    )


class OutboxTable:
    def __init__(self, url: str) -> None:
        self.database = Database(url)
        self._table = _define(self.database.kind)
        self._c = self._table.c
        sizes = [sql.func.coalesce(self._bytes_of(self._c[name]), 0) for name in _CONTENT]
        self._stored_size = sum(sizes[1:], sizes[0])
        user_in_key = 4 * sql.func.coalesce(self._bytes_of(self._c.notify_user), 0)  # escaped, there and in JSON
        growth = sql.literal_column(f"({_UTF8_GROWTH[self.database.kind]})", sql.Integer())
        self._size = (self._stored_size + user_in_key) * growth

    def _bytes_of(self, column: sql.Column[Any]) -> sql.ColumnElement[Any]:
        if self.database.kind == "sqlite":
            return sql.func.length(sql.cast(column, sql.LargeBinary))
        return sql.cast(sql.func.octet_length(column), sql.BigInteger)  # sums overflow PostgreSQL's integer

    def schema(self) -> list[str]:
        """The statements that create the table. It does not connect."""
        create = str(CreateTable(self._table).compile(self.database.engine)).strip().replace(" \n", "\n").expandtabs(4)
        return [create, *(_TRIGGER if self.database.kind == "postgresql" else ())]

    def create(self) -> bool:
        """Creates the table. Returns False if it exists."""
        with self.database.connection(may_create=True) as connection:
            if sql.inspect(connection).has_table(TABLE_NAME):
                return False
            for statement in self.schema():
                connection.exec_driver_sql(statement)
        return True

    # ------------------------------------------------------------------------------------------------------- relaying
    def follow_primary(self) -> None:
        """Connects again after a failover. Raises `DatabaseFailure` if the new server refuses writes too."""
        if self.database.leave_if_replaced():
            self._write(self._table.update().where(sql.false()).values(mark=None))

    def oldest(self, limit: int) -> list[WaitingRow]:
        """The oldest rows that are not set aside, marked or not, in one snapshot."""
        columns = (self._c.id, _start_of(self._c.topic), self._size, self._c.mark)
        return list(map(WaitingRow._make, self._read_rows(self._in_order(*columns, set_aside=0).limit(limit))))

    def has_row_after(self, id: int) -> bool:
        """Whether a row with a higher id waits. Unlike `oldest`, it does not read the deleted rows before it."""
        query = sql.select(self._c.id).where(self._c.id > id, self._c.set_aside + 0 < 1)
        return bool(self._read(query.order_by(self._c.id).limit(1)))

    def mark(self, ids: Sequence[int], mark: BatchMark) -> int:
        """Marks those of ``ids`` that still wait without a mark, and returns their number."""
        is_free = (self._c.mark.is_(None), self._c.set_aside + 0 < 1)  # the sum keeps the planner to the primary key
        return self._write(self._table.update().where(self._among(ids), *is_free).values(mark=str(mark), reason=None))

    def marked(self, mark: BatchMark) -> list[OutboxRow]:
        """The rows that have ``mark``, in the order of their ids. One that is far too large for a batch comes without
        its content.
        """
        fits = self._stored_size <= STORED_BYTES_MAX
        content: list[sql.ColumnElement[Any]] = [sql.case((fits, self._c[name])) for name in _CONTENT]
        at = _CONTENT.index("payload_bytes")
        content[at] = sql.type_coerce(content[at], sql.types.NullType())  # SQLite may have text there
        is_in_range = self._c.id.between(mark.first_id, mark.last_id)
        query = sql.select(self._c.id, *content, self._c.reason).where(is_in_range, self._c.mark == str(mark))
        return list(map(OutboxRow._make, self._read_rows(query.order_by(self._c.id))))

    def exclude(self, ids: Sequence[int], mark: BatchMark, reason: str) -> None:
        """Takes rows out of their batch for good. They keep the mark until `release`."""
        reason = reason.replace("\0", "\\0").encode(errors="backslashreplace").decode()[:REASON_CHARS_MAX]
        update = self._table.update().where(self._of(ids, mark), self._c.reason.is_(None))
        with self.database.connection() as connection:
            try:
                connection.execute(_by_primary_key(update.values(reason=reason)))
            except DataError:  # the database's encoding lacks a character of the reason
                escaped = reason.encode("ascii", errors="backslashreplace").decode()
                connection.execute(_by_primary_key(update.values(reason=escaped)))

    def delete(self, ids: Sequence[int], mark: BatchMark) -> int:
        return self._write(self._table.delete().where(self._of(ids, mark)))

    def release(self, ids: Sequence[int], mark: BatchMark) -> None:
        """Removes the mark. Rows with a reason are set aside, and the others wait again."""
        set_aside = sql.case((self._c.reason.is_(None), 0), else_=1)
        self._write(self._table.update().where(self._of(ids, mark)).values(mark=None, set_aside=set_aside))

    # ------------------------------------------------------------------------------------------------------ operating
    def figures(self) -> tuple[float, int]:
        """The age of the oldest waiting row by the database's clock, or 0, and the number of rows set aside."""
        now = sql.literal_column(_NOW[self.database.kind], sql.DateTime())
        oldest = self._read(self._in_order(self._c.created_at, now, set_aside=0).limit(1))
        ((set_aside,),) = self._read(sql.select(sql.func.count()).where(self._c.set_aside == 1))
        return max([0.0, *((now - created).total_seconds() for created, now in oldest)]), set_aside

    def may_hide_rows(self) -> bool:
        """Whether row-level security may keep a row from a statement, which PostgreSQL does without an error."""
        return self.database.kind == "postgresql" and bool(self._read(sql.text(_LIMITED_COMMANDS)))

    def set_aside(self, *, limit: int) -> list[tuple[int, datetime, str | None, str | None, str | None]]:
        """The id, time, topic, user and reason of the oldest rows that are set aside."""
        names = [_start_of(self._c.topic), _start_of(self._c.notify_user)]
        return self._read_rows(
            self._in_order(self._c.id, self._c.created_at, *names, self._c.reason, set_aside=1).limit(limit)
        )

    def retry(self, ids: Sequence[int] | None) -> int:
        """Lets these rows that are set aside wait again, or all of them. Returns their number."""
        if ids is None:
            ids = [id for (id,) in self._read(self._in_order(self._c.id, set_aside=1))]
        update = self._table.update().where(self._c.set_aside == 1).values(set_aside=0, reason=None)
        pages = (ids[at : at + PAGE_ROWS] for at in range(0, len(ids), PAGE_ROWS))
        return sum(self._write(update.where(self._among(page))) for page in pages)

    def _in_order(self, *columns: Any, set_aside: int) -> sql.Select[Any]:
        """Returns the query for ``columns`` of the rows that wait, or that are ``set_aside``, in the order of their
        ids.

        An outbox is usually empty when PostgreSQL analyses it. Without statistics, its planner expects ``=`` to
        match few rows, and would sort the whole backlog for each batch. For ``<`` it reads the index in order.
        """
        is_wanted = self._c.set_aside == 1 if set_aside else self._c.set_aside < 1
        return sql.select(*columns).where(is_wanted).order_by(self._c.set_aside, self._c.id)

    def _among(self, ids: Sequence[int]) -> sql.ColumnElement[bool]:
        return self._c.id.in_(sql.bindparam("ids", ids, expanding=True, literal_execute=True))

    def _of(self, ids: Sequence[int], mark: BatchMark) -> sql.ColumnElement[bool]:
        return self._among(ids) & (self._c.mark == str(mark))

    def _read(self, query: sql.Select[Any] | sql.TextClause) -> list[Any]:
        with self.database.connection() as connection:
            return list(connection.execute(query).all())

    def _read_rows(self, query: sql.Select[Any]) -> list[Any]:
        """Like `_read`, but no row's text makes it fail. If PostgreSQL can't convert a row to UTF-8, each byte of its
        text that is not ASCII comes as a surrogate, much as from SQLite.
        """
        with self.database.connection() as connection:
            try:
                return list(connection.execute(query).all())
            except DataError:
                # The ids are of one snapshot. A row may change after it, as it may after any read.
                ids = connection.scalars(query.with_only_columns(self._c.id)).all()
                return self._read_by_halves(connection, query, ids)

    def _read_by_halves(self, connection: sql.Connection, query: sql.Select[Any], ids: Sequence[int]) -> list[Any]:
        """Reads the rows ``ids`` of ``query``, and bisects to find those that can't be converted."""
        part = query.where(self._among(ids))
        with suppress(DataError):
            return list(connection.execute(part).all())
        if len(ids) <= 1:
            return _read_unconverted(connection, part)
        half = len(ids) // 2
        return self._read_by_halves(connection, query, ids[:half]) + self._read_by_halves(connection, query, ids[half:])

    def _write(self, statement: sql.Update | sql.Delete) -> int:
        with self.database.connection() as connection:
            return connection.execute(_by_primary_key(statement)).rowcount


def _by_primary_key(statement: sql.Update | sql.Delete) -> sql.Update | sql.Delete:
    """Adds a hint for MySQL, which would scan a small table, and wait there for each row that is not committed yet."""
    statement = statement.with_hint("FORCE INDEX (PRIMARY)", dialect_name="mysql")
    if isinstance(statement, sql.Delete):  # only ``DELETE t FROM t`` takes a hint
        statement = statement.prefix_with(TABLE_NAME, dialect="mysql")
    return statement


def _start_of(column: sql.Column[Any]) -> sql.ColumnElement[str]:
    return sql.func.substr(column, 1, 256, type_=sql.Text)


def _read_unconverted(connection: sql.Connection, query: sql.Select[Any]) -> list[Any]:
    """Reads the text of ``query`` as the bytes that PostgreSQL has stored, and decodes them as `_read_rows` says."""
    columns: list[Any] = list(query.selected_columns)
    texts = [at for at, column in enumerate(columns) if isinstance(column.type, sql.String)]
    for at in texts:
        columns[at] = sql.func.convert_to(columns[at], sql.func.getdatabaseencoding())
    rows = [list(row) for row in connection.execute(query.with_only_columns(*columns))]
    for row, at in product(rows, texts):
        if row[at] is not None:
            row[at] = row[at].decode("ascii", errors="surrogateescape")
    return rows
