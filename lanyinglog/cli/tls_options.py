"""The CLI's TLS configuration: the client certificate and the trusted CA for connections to nodes.

The files come from the options before the command. With ``--dir`` they come from the nodes' own settings: a user who
can start the nodes can read their files, and exported variables may be meant for another cluster. The files are read at
the first connection, so commands that open none are unaffected, and again whenever they have changed.
"""

from __future__ import annotations

import os
import ssl
from contextlib import suppress
from pathlib import Path

from lanyinglog.client.network.failures import FailureKind, NodeFailure
from lanyinglog.errors import ConfigError
from lanyinglog.net.tls.context import NewestFiles, Tls, TlsFiles, client_context
from lanyinglog.process.settings import TLS_KEYS, tls_files

_NAMES = [f"--{key.replace('_', '-')} (LANYINGLOG_{key.upper()})" for key in TLS_KEYS]
_paths: tuple[Path | None, Path | None, Path | None] = (None, None, None)
_context: ssl.SSLContext | None = None


def use(cert: Path | None, key: Path | None, ca: Path | None) -> None:
    """Sets the files for later connections: all three, or none for plaintext."""
    global _paths, _context
    _paths, _context = (cert, key, ca), None


def files() -> TlsFiles | None:
    """The configured files, or None for plaintext. Raises `ConfigError` if only some are given."""
    return tls_files(_paths, names=_NAMES)


def context() -> ssl.SSLContext | None:
    """The client context, or None for plaintext. Raises `ConfigError` if a file is missing or unusable."""
    global _context
    configured = files()
    if _context is None and configured is not None:
        _context = context_of(configured)
    return _context


def context_of(given: TlsFiles) -> ssl.SSLContext:
    """A client context that follows renewals of the files."""
    if all(map(os.path.isfile, given.paths)):
        return NewestFiles(Tls(given))
    return client_context(given)  # a pipe, as from <(...), gives its content once


def advice_for(cause: NodeFailure | None) -> str | None:
    """Advice for a connection that failed with ``cause``, or None if that is not about TLS."""
    if cause is None:
        return None
    options = "--tls-cert, --tls-key and --tls-ca before the command"
    if cause.kind is FailureKind.NO_WELCOME:
        return f"give a certificate signed by the cluster's CA: {options}; or is this the peer or MQTT port?"
    if cause.kind is FailureKind.NO_TLS:
        without = f"omit {options}, or unset LANYINGLOG_TLS_CERT, _KEY and _CA"
        return f"is this a web port? If not, this cluster does not use TLS: {without}"
    if cause.kind is FailureKind.EXPIRED_CERTIFICATE:
        return "renew the node's certificate and replace its files: no restart is needed"
    if cause.kind is FailureKind.UNTRUSTED_CERTIFICATE:
        return "--tls-ca must be the CA that signed the nodes' certificates, and --server a host name that they list"
    return None


def use_node_settings(node_settings: Path) -> None:
    from lanyinglog.node.settings import node_settings_in  # most commands start faster without it

    with suppress(ConfigError):  # the node itself reports invalid settings
        found = node_settings_in(node_settings)
        configured = tls_files([found.get(key) for key in TLS_KEYS], names=TLS_KEYS)
        if configured:
            use(*configured.paths)
        else:
            use(None, None, None)
