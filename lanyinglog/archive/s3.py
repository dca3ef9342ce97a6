"""An `ObjectStore` in an S3 bucket. It needs no conditional put and no multipart upload, which some services lack."""

from __future__ import annotations

import os
import re
import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from datetime import timedelta
from functools import cache
from itertools import chain, islice
from typing import Any

import structlog

from lanyinglog.archive.object_store import ArchiveRefused, ArchiveUnavailable, ObjectInfo
from lanyinglog.errors import ConfigError

SILENCE_S_MAX = 60
UPLOAD_BYTES_MIN = 512 << 10
"""The slowest upload that can finish moves this much in `SILENCE_S_MAX`. On Linux, the library's sockets notice within
30 s that a server takes no more bytes."""
PAGE_OBJECTS = 1_000
"""The most objects that S3 lists in one answer."""
_KEYS = ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY")
_CREDENTIALS = (
    _KEYS,
    ("AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN"),
    ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",),
    ("AWS_CONTAINER_CREDENTIALS_FULL_URI", "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"),
    ("AWS_METADATA_ENDPOINT",),
)
_SECRETS = (*_KEYS, "AWS_SESSION_TOKEN")

log = structlog.get_logger()


def check_credentials(environment: Mapping[str, str]) -> None:
    """Raises `ConfigError` if ``environment`` has no credentials for S3, or malformed ones. Without any, the library
    would ask for those of a cloud's machine, and its error would not name the cause.
    """
    if not any(_has_all(environment, names) for names in _CREDENTIALS):
        raise ConfigError(f"there are no credentials for S3: set {' and '.join(_KEYS)}, or see docs/archive.md")
    for name in _SECRETS:
        if not re.fullmatch("[ -~]*", environment.get(name, "")):
            raise ConfigError(f"{name} has a line break, or another character that no key has")


def _has_all(environment: Mapping[str, str], names: Sequence[str]) -> bool:
    return all(environment.get(name) for name in names)


def _cause_in(text: str) -> str:
    """The cause that the ``text`` of a library's error names: the service's own words, or else the library's first line
    and the system's error.
    """
    said = re.findall(r"<(?:Code|Message)>([^<]+)", text)
    if said:
        return ": ".join(said[:2])
    first_line, _, _ = text.partition("\n")
    _, _, summary = first_line.rpartition(" - ")
    messages = re.findall(r'(?:message|error): "([^"]+)"', text)
    kinds = re.findall("TimedOut|InvalidCertificate", text)
    return ": ".join([summary, *messages[-1:], *kinds[:1]])


def _without_secrets(text: str) -> str:
    for name in _SECRETS:
        if secret := os.environ.get(name):
            text = re.sub(rf"(?<!\w){re.escape(secret)}(?!\w)", "***", text)
    return text


def _power_of_two_above(number: int) -> int:
    return 1 << number.bit_length()


@dataclass
class _Download:
    name: str
    version: str | None = None
    content: bytearray = field(default_factory=bytearray)


class BucketStore:
    def __init__(self, address: str, endpoint: str | None) -> None:
        # These errors quote neither value, which may have a password.
        found = re.fullmatch(r"s3://([\w.-]+)((?:/[^/@]+)*)/?", address, re.ASCII)
        if found is None:
            raise ConfigError("write the archive as s3://BUCKET/PATH, without credentials")
        if endpoint is not None and not re.fullmatch(r"https?://[\w.:\[\]-]+[\w./-]*", endpoint, re.ASCII):
            raise ConfigError("write --endpoint as https://HOST or http://HOST:PORT, without credentials")
        check_credentials(os.environ)
        try:
            from obstore.exceptions import BaseError
            from obstore.store import S3Store
        except ImportError:
            raise ConfigError('an archive in S3 needs the extra s3: pip install ".[s3]"') from None
        bucket, prefix = found[1], found[2].removeprefix("/")
        self.address = address.rstrip("/")
        self._library_error = BaseError
        self._where = self.address
        config: Any = {}
        if endpoint is not None:
            self._where = f"{self.address} at {endpoint}"
            # The variable AWS_ENDPOINT_URL_S3 would override the first key. The library's types lack the second.
            config = dict.fromkeys(("endpoint", "aws_endpoint_url_s3"), endpoint.rstrip("/"))

        @cache  # at most two for each power of two
        def client(patience: int, has_checksum: bool) -> S3Store:
            checksum = {}
            if has_checksum:
                checksum["checksum_algorithm"] = "SHA256"
            return S3Store(
                bucket,
                prefix=prefix or None,
                config=config | checksum,
                client_options={
                    "allow_http": (endpoint or "").startswith("http:"),
                    "read_timeout": timedelta(seconds=patience * SILENCE_S_MAX),
                    "timeout": timedelta(days=1),  # it can't be turned off
                },
                retry_config={"max_retries": 3, "retry_timeout": timedelta(seconds=10)},
            )

        self._client = client
        self._needs_checksum = False
        self._lists_in_order = False
        self._upload_s_per_byte = 0.0  # of the last large upload
        self._of_thread = threading.local()  # its last download, if that was cut off
        with self._explained():
            self._bucket = client(1, False)

    @contextmanager
    def _explained(self) -> Iterator[None]:
        try:
            yield
        except (self._library_error, OSError, ValueError) as error:
            text = str(error)
            why = _without_secrets(_cause_in(text))
            if re.search("status code: (301|401|403|404)", text):
                raise ArchiveRefused(f"{self._where}: {why:.500}") from None
            raise ArchiveUnavailable(f"{self._where}: {why:.500}") from None

    def put(self, name: str, content: bytes) -> None:
        """Uploads an object, and tries again with a longer timeout if an attempt times out.

        The library takes all of an upload for silence, so a timeout may mean a lost reply or a slow link. The first
        attempt gets the time that the link has lately needed, and each further one twice as much.
        """
        patience_max = _power_of_two_above(len(content) // UPLOAD_BYTES_MIN)
        expected_s = len(content) * self._upload_s_per_byte
        patience = min(_power_of_two_above(int(2 * expected_s / SILENCE_S_MAX)), patience_max)
        while True:
            began = time.monotonic()
            limit_s = patience * SILENCE_S_MAX
            try:
                self._upload(name, content, patience)
                break
            except ArchiveUnavailable:
                if time.monotonic() - began < limit_s or patience == patience_max:
                    raise
            log.warning("archive_waits", step=f"upload of {name}", why=f"{self._where} has not answered in {limit_s} s")
            patience *= 2
        if len(content) >= UPLOAD_BYTES_MIN:
            self._upload_s_per_byte = (time.monotonic() - began) / len(content)

    def _upload(self, name: str, content: bytes, patience: int) -> None:
        """Uploads an object, and repeats that with a checksum if the bucket demands one. A bucket with Object Lock
        does, and some services refuse one. So it is sent only on demand.
        """
        has_checksum = self._needs_checksum
        try:
            with self._explained():
                self._client(patience, has_checksum).put(name, content, use_multipart=False)
        except ArchiveUnavailable as error:
            if has_checksum or not re.search("(?i)content-?md5|x-amz-checksum", error.message):
                raise
            self._needs_checksum = True
            self._upload(name, content, patience)

    def get(self, name: str) -> bytes | None:
        """Downloads an object, or returns None if it does not exist. After a failure, the same thread's next call goes
        on from the last byte.
        """
        last = vars(self._of_thread).pop("download", None)
        if last is not None and last.name == name:
            download = last
        else:
            download = _Download(name)
        had = len(download.content)
        try:
            with self._explained(), suppress(FileNotFoundError):
                return self._finish(download)
        except ArchiveUnavailable as error:
            if "InvalidRange" not in error.message:  # a shorter object has replaced it
                self._of_thread.download = download
                error.has_progressed = len(download.content) > had
            raise
        return None

    def _finish(self, download: _Download) -> bytes:
        at = len(download.content)
        options: Any = None
        if at:
            options = {"range": {"offset": at}}
        response = self._bucket.get(download.name, options=options)
        if at and response.meta["e_tag"] != download.version:  # another archiver has written it again
            download.content.clear()
            return self._finish(download)
        download.version = response.meta["e_tag"]
        for chunk in response.stream(min_chunk_size=1):
            download.content += chunk
        return bytes(download.content)

    def objects(self, folder: str, after: str = "") -> Iterator[ObjectInfo]:
        """Yields the objects in the order of their names. Until the service has listed a full page in that order, each
        folder is listed whole, and sorted here.

        Amazon's directory buckets, and Storj with encrypted names, have an order of their own. They can't begin a
        listing after a name either.
        """
        if self._lists_in_order:
            yield from self._listed(folder, after)
            return
        listing = self._listed(folder, "")
        page = list(islice(listing, PAGE_OBJECTS))
        if len(page) < PAGE_OBJECTS or page != sorted(page):
            yield from sorted(stored for stored in chain(page, listing) if stored.name > after)
            return
        self._lists_in_order = True
        yield from (stored for stored in page if stored.name > after)
        yield from self._listed(folder, max(after, page[-1].name))

    def _listed(self, folder: str, after: str) -> Iterator[ObjectInfo]:
        with self._explained():
            for page in self._bucket.list(folder or None, offset=after or None, chunk_size=PAGE_OBJECTS):
                for entry in page:
                    yield ObjectInfo(entry["path"], entry["size"], entry["last_modified"].timestamp())

    def folders(self, folder: str) -> list[str]:
        with self._explained():
            return [f"{prefix}/" for prefix in self._bucket.list_with_delimiter(folder or None)["common_prefixes"]]

    def delete(self, names: Sequence[str]) -> None:
        with self._explained(), suppress(FileNotFoundError):
            self._bucket.delete(list(names))
