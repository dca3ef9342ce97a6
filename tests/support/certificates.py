"""Makes certificates of invented authorities, as files."""

from __future__ import annotations

from datetime import datetime
from pathlib import Path

import trustme

from lanyinglog.net.tls.context import TlsFiles


class Authority:
    """Signs certificates. All files are in ``directory``."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._ca = trustme.CA(key_type=trustme.KeyType.ECDSA)
        directory.mkdir(exist_ok=True)
        self.file = directory / "ca.pem"
        self._ca.cert_pem.write_to_path(self.file)

    def issue(self, name: str, *hosts: str, ends: datetime | None = None) -> TlsFiles:
        """A new certificate for ``hosts``, with the common name ``name``, in files of that name. Clients may have any
        host, because nobody dials them."""
        hosts = hosts or ("client.invalid",)
        issued = self._ca.issue_cert(*hosts, common_name=name, key_type=trustme.KeyType.ECDSA, not_after=ends)
        cert, key = self._directory / f"{name}.pem", self._directory / f"{name}.key"
        cert.write_bytes(b"".join(blob.bytes() for blob in issued.cert_chain_pems))
        key.touch(0o600)
        key.write_bytes(issued.private_key_pem.bytes())
        return TlsFiles(cert, key, self.file)
