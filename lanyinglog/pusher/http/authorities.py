"""Finds the CAs that verify servers: the system's, where Python's `ssl` has them, and the configured ones.

The libcurl in pycurl's wheels was built on another system, so its own defaults are not used.
"""

from __future__ import annotations

import os
import ssl
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from lanyinglog.errors import ConfigError
from lanyinglog.text.text_files import read_pem


class TrustedAuthorities(NamedTuple):
    """The CAs that verify servers: a ``directory`` of certificates named by their hashes, and either a ``file`` or the
    ``pem`` of others.
    """

    directory: str | None
    file: str | None = None
    pem: bytes | None = None


@contextmanager
def find_authorities(ca_file: Path | None) -> Iterator[TrustedAuthorities]:
    """Yields the CAs to trust: the system's, and those in ``ca_file``. Raises `ConfigError` if that holds no valid
    certificate.
    """
    paths = ssl.get_default_verify_paths()
    directory = paths.capath if paths.capath and any(Path(paths.capath).glob("*.0")) else None
    # A system's bundle repeats its directory. Loading it takes tens of milliseconds, and a megabyte for each origin.
    is_own = not paths.cafile or os.path.realpath(paths.cafile) == os.path.realpath(paths.openssl_cafile)
    is_repeated = directory and is_own and os.path.realpath(directory) == os.path.realpath(paths.openssl_capath)
    bundle = None if is_repeated else paths.cafile
    if ca_file is None:
        yield TrustedAuthorities(directory, bundle)
        return
    pem = read_pem(ca_file, "CERTIFICATE").encode("ascii", "ignore")
    try:
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(cadata=pem.decode())
    except ssl.SSLError:
        raise ConfigError(f"{ca_file} is not a valid certificate: its content is damaged") from None
    pem += b"\n" + (Path(bundle).read_bytes() if bundle else b"")
    if not (bundle and hasattr(os, "memfd_create") and os.path.isdir("/proc/self/fd")):
        yield TrustedAuthorities(directory, pem=pem)
        return
    with open(os.memfd_create("authorities"), "wb") as both:  # libcurl copies ``pem`` for each request in flight
        both.write(pem)
        both.flush()
        yield TrustedAuthorities(directory, f"/proc/self/fd/{both.fileno()}")
