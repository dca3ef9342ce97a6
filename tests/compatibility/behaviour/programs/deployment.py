"""What a program is told of its cluster. The certificates are in its working directory."""

from __future__ import annotations

import ssl
from dataclasses import dataclass

import lanyinglog
import lanyinglog.sync


@dataclass(frozen=True, slots=True)
class Deployment:
    name: str
    """For topics, groups and tables. No other run uses it."""
    package: str
    servers: list[str]
    web: str
    mqtt: str
    token: str

    def connect(self) -> lanyinglog.Client:
        return lanyinglog.connect(self.servers, tls=_tls_context())

    def connect_blocking(self) -> lanyinglog.sync.Client:
        return lanyinglog.sync.connect(self.servers, tls=_tls_context())


def _tls_context() -> ssl.SSLContext:
    context = ssl.create_default_context(cafile="ca.pem")
    context.load_cert_chain("app.pem", "app.key")
    return context
