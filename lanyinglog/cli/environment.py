"""`from_environment`, which lets a program choose its cluster by the same variables as the commands."""

from __future__ import annotations

import os
import ssl
from pathlib import Path
from typing import TypedDict

from lanyinglog.cli import tls_options
from lanyinglog.errors import ConfigError
from lanyinglog.net.address import CLIENT_LISTEN, CLIENT_PORT, Address, parse_addresses
from lanyinglog.process.settings import tls_files

SERVER_VARIABLE = "LANYINGLOG_SERVER"
DIR_VARIABLE = "LANYINGLOG_DIR"
TLS_VARIABLES = ("LANYINGLOG_TLS_CERT", "LANYINGLOG_TLS_KEY", "LANYINGLOG_TLS_CA")


class ConnectArguments(TypedDict):
    servers: list[Address]
    tls: ssl.SSLContext | None


def from_environment() -> ConnectArguments:
    """Returns ``servers`` and ``tls`` for either client: ``lanyinglog.connect(**lanyinglog.from_environment())``.

    The servers are those in ``LANYINGLOG_SERVER``, by default ``127.0.0.1:7420``. TLS is on if ``LANYINGLOG_TLS_CERT``,
    ``LANYINGLOG_TLS_KEY`` and ``LANYINGLOG_TLS_CA`` name files, and renewed files are used without a restart.
    ``LANYINGLOG_DIR`` takes both from a local cluster instead, and raises `Unavailable` unless that is running.

    Raises `ConfigError` that names the variable or the file which is wrong.
    """
    servers = _named_servers()
    if os.environ.get(DIR_VARIABLE):
        files = tls_options.files()  # opening the directory has set them
    else:
        files = tls_files([_path_in(variable) for variable in TLS_VARIABLES], names=TLS_VARIABLES)
    if files is None:
        return {"servers": servers, "tls": None}
    return {"servers": servers, "tls": tls_options.context_of(files)}


def _named_servers() -> list[Address]:
    servers = os.environ.get(SERVER_VARIABLE)
    directory = _path_in(DIR_VARIABLE)
    if servers and directory:
        raise ConfigError(f"{DIR_VARIABLE} and {SERVER_VARIABLE} are mutually exclusive, and both are set: unset one")
    if directory:
        from lanyinglog.cli.options import servers_in  # it loads click, which most applications never need

        return list(servers_in(directory))
    if servers:
        return list(parse_addresses(SERVER_VARIABLE, servers, default_port=CLIENT_PORT))
    return [CLIENT_LISTEN]


def _path_in(variable: str) -> Path | None:
    """Returns the absolute path in the environment variable ``variable``, or None if it is unset. An empty variable
    counts as unset, as it does for the commands.
    """
    if not os.environ.get(variable):
        return None
    return Path(os.environ[variable]).absolute()  # the application may change its directory before a renewal
