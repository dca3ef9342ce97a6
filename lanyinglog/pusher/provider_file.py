"""``providers.json``: the providers of one pusher, with their keys. It lies beside the pusher's settings file.

Keys stay out of the log, so that backups and readers of the log do not get them. ``lanyinglog provider`` writes the
file, and a running pusher reads it again when it has changed.
"""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from lanyinglog.errors import BadRequest, ConfigError
from lanyinglog.platforms import IS_POSIX
from lanyinglog.process.written_files import sync_directory, sync_file
from lanyinglog.push.addresses import ForwardProxy
from lanyinglog.push.notifications.profiles import check_provider
from lanyinglog.push.providers.catalog import FIXED_NAMES, provider_class
from lanyinglog.push.providers.rows import fingerprint_of
from lanyinglog.text.text_files import read_text

FILE_NAME = "providers.json"
RATE_MAX = 1_000_000


@dataclass(frozen=True, slots=True)
class ProviderEntry:
    """One provider's entry in ``providers.json``.

    ``rate`` overrides the provider's own. ``replaces`` is the public Web Push key that this one may supersede. ``kind``
    is that of a provider whose name is not its kind. ``proxy`` is the URL of a `ForwardProxy`.
    """

    settings: Mapping[str, Any] = field(repr=False)
    rate: int | None = None
    replaces: str | None = None
    kind: str | None = None
    proxy: str | None = field(default=None, repr=False)

    @property
    def fingerprint(self) -> str:
        return fingerprint_of(self.settings if self.proxy is None else {**self.settings, "--proxy": self.proxy})

    def to_json(self) -> dict[str, Any]:
        fields = {"kind": self.kind, "settings": self.settings, "rate": self.rate, "replaces": self.replaces}
        return {name: value for name, value in (fields | {"proxy": self.proxy}).items() if value is not None}


def read_providers(directory: Path) -> dict[str, ProviderEntry]:
    """Reads the entries of ``providers.json`` in ``directory`` by name, or none if there is no file. Raises
    `ConfigError`.
    """
    file = directory / FILE_NAME
    if not os.path.lexists(file):
        return {}
    try:
        entries = json.loads(read_text(file))
        if not isinstance(entries, dict):
            raise ValueError("it is not a JSON object")
        return {name: _entry(name, value) for name, value in entries.items()}
    except (ValueError, RecursionError) as error:
        raise ConfigError(f"{file} is damaged: {error}") from None


def _entry(name: str, value: object) -> ProviderEntry:
    if not isinstance(value, dict) or not isinstance(value.get("settings"), dict):
        raise ValueError(f"{name!r:.40} must be an object with an object `settings`")
    rate = value.get("rate")
    if rate is not None and not (type(rate) is int and 1 <= rate <= RATE_MAX):
        raise ValueError(f"the rate of {name!r:.40} must be a whole number from 1 to {RATE_MAX}")
    if (kind := value.get("kind", name)) != name:
        if not isinstance(kind, str):
            raise ValueError(f"the kind of {name!r:.40} must be text, such as apns")
        check_name(name, kind)
    if (proxy := value.get("proxy")) is not None:
        ForwardProxy.parse(proxy)
    return ProviderEntry(value["settings"], rate, value.get("replaces"), None if kind == name else kind, proxy)


def check_name(name: str, kind: str) -> None:
    """Raises `ValueError` unless a provider of ``kind`` may have ``name``."""
    if name == kind:
        return
    if name in FIXED_NAMES:
        raise ValueError(f"{name} is a kind of provider, so it can't be the name of one of the kind {kind:.40}")
    try:
        check_provider(name)
    except BadRequest:
        rule = "1 to 32 small ASCII letters, digits, - and _, and begins with a letter"
        raise ValueError(f"a provider's name has {rule}, unlike {name!r:.40}") from None


@contextmanager
def editing_providers(directory: Path) -> Iterator[dict[str, ProviderEntry]]:
    """Yields the entries, and stores what the block has made of them, atomically. Other editors wait."""
    with _locked(directory):
        before = read_providers(directory)
        entries = dict(before)
        yield entries
        if entries != before:
            _write(directory, entries)


@contextmanager
def _locked(directory: Path) -> Iterator[None]:
    if sys.platform == "win32":
        import msvcrt

        with (directory / f"{FILE_NAME}.lock").open("ab") as file:  # Windows locks no directory
            msvcrt.locking(file.fileno(), msvcrt.LK_LOCK, 1)
            yield
        return
    import fcntl

    lock = os.open(directory, os.O_RDONLY)
    try:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield
    finally:
        os.close(lock)


def _write(directory: Path, entries: Mapping[str, ProviderEntry]) -> None:
    draft = directory / f"{FILE_NAME}.new"
    draft.unlink(missing_ok=True)
    with os.fdopen(os.open(draft, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
        if IS_POSIX and os.geteuid() == 0:  # after sudo, the pusher's own user must still be able to read it
            os.fchown(file.fileno(), directory.stat().st_uid, directory.stat().st_gid)
        file.write(json.dumps({name: entry.to_json() for name, entry in entries.items()}, indent=2).encode() + b"\n")
        file.flush()
        sync_file(file.fileno())
    draft.replace(directory / FILE_NAME)
    sync_directory(str(directory))


def add_development_providers(directory: Path) -> None:
    """Sets up ``webpush`` and ``console``, unless the directory has had providers before."""
    if (directory / FILE_NAME).exists():
        return
    with editing_providers(directory) as entries:
        loopback = {"service": ["127.0.0.1", "localhost", "::1"]}
        entries.setdefault("webpush", ProviderEntry(provider_class("webpush").generated_settings() | loopback))
        entries.setdefault("console", ProviderEntry({}))
