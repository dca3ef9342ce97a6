"""Certificates for a cluster with mutual TLS. All systems get the same kind."""

from __future__ import annotations

import ssl
from dataclasses import dataclass
from pathlib import Path

from lanyinglog.cli.certificates import CertificateAuthority

CA_FILE = "ca.pem"


@dataclass(frozen=True, slots=True)
class Certificates:
    """The files of an authority, of the nodes on loopback, and of a client."""

    ca: Path
    node: Path
    node_key: Path
    client: Path
    client_key: Path

    def client_context(self) -> ssl.SSLContext:
        context = ssl.create_default_context(cafile=self.ca)
        context.load_cert_chain(self.client, self.client_key)
        return context


def write_certificates(directory: Path) -> Certificates:
    files = Certificates(*(directory / name for name in (CA_FILE, "node.pem", "node.key", "app.pem", "app.key")))
    authority = CertificateAuthority.create(directory, "bench")
    authority.issue(files.node, "node", ["127.0.0.1", "localhost"])
    authority.issue(files.client, "admin")  # the name that needs no rule
    return files
