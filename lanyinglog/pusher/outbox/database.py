"""Connects to PostgreSQL, MySQL, MariaDB or SQLite, and keeps the password out of all errors.

Each statement commits by itself. So a relay that freezes between two of them holds no lock.
"""

from __future__ import annotations

import os
import re
import socket
import sqlite3
import threading
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Any
from urllib.parse import unquote

import sqlalchemy as sql
from sqlalchemy.exc import SQLAlchemyError

from lanyinglog.errors import ConfigError, LanyingError
from lanyinglog.push.outbox import TABLE_NAME
from lanyinglog.pusher.outbox.mysql_tls import MysqlTls

_DRIVERS = {
    **dict.fromkeys(("postgresql", "postgres"), "postgresql+psycopg"),
    **dict.fromkeys(("mysql", "mariadb"), "mysql+pymysql"),
    "sqlite": "sqlite",
}
_OPTIONS = {
    "postgresql": {"connect_timeout": "10", "keepalives_idle": "10", "tcp_user_timeout": "30000"},
    "mysql": {"connect_timeout": "10", "read_timeout": "60", "write_timeout": "60"},
    "sqlite": {"timeout": "10"},
}
"""The drivers' defaults would wait for hours for a machine that is gone. A URL may override these."""
WAIT_S_MAX = 10
SILENT_S_MAX = 60
"""After this, a statement loses its connection. psycopg has no such timeout, unlike the other drivers."""
_READ_ONLY = {"postgresql": "SHOW transaction_read_only", "mysql": "SELECT @@global.read_only"}
_FORM = "postgresql://USER:PASSWORD@HOST/NAME, mysql://..., mariadb://... or sqlite:///FILE"
_HOST = re.compile(r"(?:\[([^]/?@,]+)\]|([^]/?@,:[]+))(?::([0-9]+))?")
_SEVERAL_HOSTS = re.compile(rf"postgres[\w+]*://(?:[^@]*@)?(?P<hosts>{_HOST.pattern}(?:,{_HOST.pattern})+)(?![^/?])")
"""The start of libpq's URL with several hosts, which SQLAlchemy can't parse."""


class DatabaseFailure(LanyingError):
    """The outbox's database can't be reached, or has refused a statement."""

    code = "database"
    advice = "check that the database is up, that the URL is right, and that lanyinglog outbox init was run"


class Database:
    """One connection to the outbox's database, opened on demand and again after a failure. Raises `ConfigError` for an
    invalid URL.
    """

    def __init__(self, url: str) -> None:
        self._url, hosts = _parse_url(url)
        self.kind = self._url.get_backend_name()
        database = self._url.database or ""
        if self.kind == "sqlite":
            database = os.path.abspath(database)
        self.name = f"{self.kind}://{hosts}/{database}"
        """The URL without user, password and options, and with an absolute path."""
        options: dict[str, Any] = {"prepare_threshold": None} if self.kind == "postgresql" else {}  # for PgBouncer
        if self.kind == "mysql" and self._url.password:
            options["password"] = self._url.password.encode()  # PyMySQL would encode it as Latin-1
        if self.kind == "mysql":
            tls = MysqlTls(self._url.normalized_query)
            self._url = self._url.difference_update_query(tls.options)
        try:
            self.engine = sql.create_engine(
                self._url,
                connect_args=options,
                isolation_level="AUTOCOMMIT",
                pool_size=1,
                max_overflow=0,
                pool_reset_on_return=None,
            )
        except ImportError as error:
            raise ConfigError(f'{self.kind} needs its driver: pip install ".[sql]" ({error})') from None
        except (SQLAlchemyError, TypeError, ValueError) as error:
            raise ConfigError(f"an option of {self.name} is invalid: {self._describe(error)}") from None
        self._in_use = threading.Lock()  # a thread that waited at the pool would not notice that a failure replaces it
        self._used_since = 0.0
        self._socket: socket.socket | None = None  # a duplicate of psycopg's, which another thread may shut down
        if self.kind == "mysql":
            sql.event.listen(
                self.engine, "do_connect", lambda cparams, **_: cparams.update(tls.arguments()), named=True
            )
        sql.event.listen(self.engine, "connect", self._set_up)
        sql.event.listen(self.engine, "close", self._close_socket)

    @contextmanager
    def connection(self, *, may_create: bool = False) -> Iterator[sql.Connection]:
        """Yields the one connection, for which callers take turns. Raises `DatabaseFailure`.

        SQLite would create a file for a mistyped path, so a missing one is an error unless ``may_create``.
        """
        if self.kind == "sqlite" and not may_create and not Path(self._url.database or "").is_file():
            raise DatabaseFailure(f"{self.name}: there is no such file")
        if not self._in_use.acquire(timeout=WAIT_S_MAX):  # another connection would only queue behind the same lock
            if (silent := self._socket) is not None and time.monotonic() - self._used_since >= SILENT_S_MAX:
                with suppress(OSError):
                    silent.shutdown(socket.SHUT_RDWR)
            raise DatabaseFailure(f"{self.name} has not answered an earlier statement: is the table locked?")
        self._used_since = time.monotonic()
        try:
            with self.engine.connect() as connection:
                yield connection
        except (SQLAlchemyError, self.engine.dialect.loaded_dbapi.Error, TypeError, OSError, UnicodeError) as error:
            self.engine.dispose()  # the server may have become a read-only replica
            raise DatabaseFailure(f"{self.name}: {self._describe(error)}") from None
        finally:
            self._in_use.release()

    def leave_if_replaced(self) -> bool:
        """Disconnects if the server is read-only, or another file has SQLite's path, and returns whether it did.
        Neither makes a read fail.
        """
        with self.connection() as connection:
            if self.kind == "sqlite":
                is_replaced = not os.path.samestat(connection.info["file"], os.stat(self._url.database or ""))
            else:
                is_replaced = str(connection.exec_driver_sql(_READ_ONLY[self.kind]).scalar()).lower() not in (
                    "0",
                    "off",
                )
            if is_replaced:
                connection.invalidate()
        return is_replaced

    def _set_up(self, connection: Any, record: Any) -> None:
        if isinstance(connection, sqlite3.Connection):  # it stores invalid UTF-8, which must fail only that row
            connection.text_factory = lambda text: text.decode(errors="surrogateescape")
            record.info["file"] = os.stat(self._url.database or "")
        elif self.kind == "postgresql":
            self._socket = socket.socket(fileno=os.dup(connection.fileno()))
        else:
            with closing(connection.cursor()) as cursor:
                # The default level locks the gaps between rows, and with them the application's inserts.
                cursor.execute("SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED")

    def _close_socket(self, _connection: object, _record: object) -> None:
        if self._socket is not None:
            self._socket.close()

    def wait_for_insert(self, timeout_s: float) -> bool:
        """Waits until an insert into the outbox has been committed, or returns False after ``timeout_s``. Only for
        PostgreSQL.
        """
        with self.connection() as connection:
            if not connection.info.get("listens"):
                # A frozen listener would fill the server's queue of notifications, unless the server drops it.
                connection.exec_driver_sql(f"SET tcp_user_timeout = 60000; LISTEN {TABLE_NAME}")
                connection.info["listens"] = True
            driver: Any = connection.connection.driver_connection
            return bool(list(driver.notifies(timeout=timeout_s, stop_after=1)))

    def _describe(self, error: Exception) -> str:
        """Returns the text of ``error`` in the driver's words, with the password masked. SQLAlchemy's would add the
        statement.
        """
        if isinstance(error, UnicodeEncodeError):  # its words could quote a part of the password
            return f"a name or the password can't be encoded as {error.encoding}: use a locale with UTF-8"
        text = " ".join(str(getattr(error, "orig", None) or error).partition("\nLINE ")[0].split())
        for secret in (self._url.password, *self._url.normalized_query.get("password", ())):
            text = text.replace(secret, "***") if secret else text
        return text


def _parse_url(text: str) -> tuple[sql.URL, str]:
    """Returns a database's URL with our driver and default options, and its hosts with their ports. Raises
    `ConfigError`.

    No error quotes ``text``. A driver in the scheme is ignored, so that an application's own URL can be used.
    """
    several = _SEVERAL_HOSTS.match(text)
    try:
        url = sql.make_url(text[: several.start("hosts")] + text[several.end() :] if several else text)
        url = url.set(drivername=_DRIVERS[url.get_backend_name()])
    except (SQLAlchemyError, ValueError, KeyError):
        raise ConfigError(f"the database's URL must be {_FORM}") from None
    kind = url.get_backend_name()
    if kind == "sqlite" and (url.host or url.database in (None, "", ":memory:")):
        raise ConfigError("an SQLite URL must be sqlite:///RELATIVE/PATH or sqlite:////ABSOLUTE/PATH")
    if kind != "sqlite" and text.count("@") > 1:  # a part of the password would be taken for the host, and printed
        raise ConfigError("the database's URL has several @: write %40 for one in the user or password")
    encoding = {"postgresql": {"client_encoding": "utf8"}, "mysql": {"charset": "utf8mb4"}}.get(kind, {})
    if several:
        hosts = several["hosts"]
        defaults = _OPTIONS[kind] | _options_for_hosts(hosts)
    else:
        hosts = (url.host or "") + (f":{url.port}" if url.port else "")
        defaults = _OPTIONS[kind]
    return url.set(query={**defaults, **url.query, **encoding}), hosts


def _options_for_hosts(hosts: str) -> dict[str, str]:
    """Converts ``db1:5432,db2`` to options of libpq."""
    found = _HOST.findall(hosts)
    return {
        "host": ",".join(unquote(ipv6 or name) for ipv6, name, _ in found),
        "port": ",".join(port for _, _, port in found),
        "target_session_attrs": "read-write",  # otherwise it takes the first host that answers, even a standby
    }
