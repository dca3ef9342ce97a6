"""Tells whether an application's SQL connection is outside a transaction, so that it commits each statement by itself.

DB-API has no call for that, so this reads what each driver offers. It imports none of them. A driver that does not tell
both its mode and its state is never said to be outside.
"""

from __future__ import annotations

from typing import Any

_POSTGRESQL_IDLE = 0
"""libpq's ``PQTRANS_IDLE``."""
_MYSQL_IN_TRANSACTION = 1
"""The flag ``SERVER_STATUS_IN_TRANS`` of MySQL's protocol."""


def packages_of(connection: Any) -> list[str]:
    """The top-level packages that define the class of ``connection`` and its bases."""
    return [base.__module__.partition(".")[0] for base in type(connection).__mro__]


def is_outside_transaction(connection: Any) -> bool:
    """Whether ``connection`` is known to be in autocommit mode, with no transaction open.

    It is a DB-API connection or cursor, Django's, or SQLAlchemy's ``Connection`` or ``Session``.
    """
    packages = packages_of(connection)
    if "django" in packages:
        database = getattr(connection, "db", connection)  # a cursor has its connection there
        if hasattr(database, "get_autocommit"):
            # ``atomic`` turns autocommit off. Only the driver knows of a BEGIN that the program has sent itself.
            return bool(database.get_autocommit()) and not _in_transaction(database.connection)
    if "sqlalchemy" in packages:
        return _is_sqlalchemy_outside(connection)
    driver = _connection_of(connection)
    return _in_transaction(driver) is False and _autocommits(driver)


def _is_sqlalchemy_outside(connection: Any) -> bool:
    if hasattr(connection, "shard_chooser"):  # such a session has no single connection
        return False
    if hasattr(connection, "get_bind"):
        connection = connection.connection()
    pooled = connection
    if not hasattr(pooled, "driver_connection"):
        pooled = getattr(connection, "connection", None)
    driver = getattr(pooled, "driver_connection", None)
    if _in_transaction(driver) is not False:
        return False
    # asyncpg has no such mode, so SQLAlchemy's adapter keeps it.
    return _autocommits(driver) or getattr(pooled, "autocommit", None) is True


def _connection_of(cursor: Any) -> Any:
    """The connection of a DB-API cursor. Anything else is returned as it is."""
    if not hasattr(cursor, "fetchone"):
        return cursor
    # pg8000 warns if its ``connection`` is read, and MySQL's Connector/Python has none.
    for name in ("_c", "connection", "_connection"):
        if hasattr(cursor, name):
            return getattr(cursor, name)
    return cursor


def _in_transaction(driver: Any) -> bool | None:
    """Whether the connection of a driver has an open transaction, or None if it does not tell."""
    for name in ("in_transaction", "_in_transaction"):  # sqlite3 and Connector/Python; pg8000
        if isinstance(is_open := getattr(driver, name, None), bool):
            return is_open
    if isinstance(status := getattr(getattr(driver, "info", None), "transaction_status", None), int):  # psycopg
        return status != _POSTGRESQL_IDLE
    if isinstance(status := getattr(driver, "server_status", None), int):  # PyMySQL
        return bool(status & _MYSQL_IN_TRANSACTION)
    if "asyncpg" in packages_of(driver):
        return bool(driver.is_in_transaction())
    return None


def _autocommits(driver: Any) -> bool:
    """Whether the connection of a driver is known not to begin a transaction by itself."""
    if hasattr(driver, "get_autocommit"):  # PyMySQL, whose ``autocommit`` is the method that sets it
        return driver.get_autocommit() is True
    if isinstance(mode := getattr(driver, "autocommit", None), bool):
        return mode
    is_sqlite = not {"sqlite3", "aiosqlite"}.isdisjoint(packages_of(driver))
    return is_sqlite and driver.isolation_level is None
