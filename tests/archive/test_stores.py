"""A directory and a bucket behave alike, and their errors name the cause, but no secret."""

from __future__ import annotations

import os
import random
import time
from contextlib import ExitStack
from datetime import UTC, datetime
from pathlib import Path

import pytest
from archive.memory_bucket import MemoryBucket
from s3_server import BUCKET, KEYS, S3Server, environment_for
from support.ports import dead_address
from support.prerequisites import require

from lanyinglog.archive.object_store import ArchiveRefused, ArchiveUnavailable, DirectoryStore
from lanyinglog.archive.s3 import PAGE_OBJECTS, BucketStore, check_credentials
from lanyinglog.errors import ConfigError
from lanyinglog.store.directory import make_directory


@pytest.fixture(autouse=True)
def dead_endpoint(monkeypatch):
    for name in [one for one in os.environ if one.startswith("AWS_")]:
        monkeypatch.delenv(name)
    for name, value in environment_for(endpoint := f"http://{dead_address()}").items():
        monkeypatch.setenv(name, value)
    return endpoint


@pytest.fixture(scope="module")
def endpoint(tmp_path_factory):
    require("SeaweedFS")
    with ExitStack() as stack:
        yield S3Server(tmp_path_factory.mktemp("s3") / "data", stack).endpoint


@pytest.mark.parametrize("kind", ["directory", "bucket", "memory"])
def test_objects_are_put_listed_and_deleted(kind, tmp_path, request):
    store = DirectoryStore(tmp_path / "商店 1")
    if kind == "memory":
        store = MemoryBucket()
        store.now = time.time()
    if kind == "bucket":
        store = BucketStore(f"s3://{BUCKET}/a/商店 1/", request.getfixturevalue("endpoint"))
    assert (store.folders(""), list(store.objects("a/")), store.get("a/1")) == ([], [], None)
    for name in ("a/1", "a/b/2", "ab/3", "a/1"):
        store.put(name, name.encode())
    assert (sorted(store.folders("")), store.folders("a/"), store.get("a/1")) == (["a/", "ab/"], ["a/b/"], b"a/1")
    assert [one[:2] for one in store.objects("a/")] == [("a/1", 3), ("a/b/2", 5)]
    assert [one.name for one in store.objects("a/", "a/1")] == ["a/b/2"]
    assert abs(next(store.objects("a/")).modified_s - time.time()) < 1_000
    store.delete(["a/absent", "a/1", "a/b/2"])
    assert [one.name for one in store.objects("")] == ["ab/3"]


class ListingService:
    """Lists ``names`` in the given order, which also decides what comes after an offset, as at Storj."""

    def __init__(self, names: list[str]) -> None:
        self.names, self.listed = names, 0

    def list(self, prefix, *, offset, chunk_size):
        names = self.names[self.names.index(offset) + 1 :] if offset else self.names
        for at in range(0, len(names), chunk_size):
            page = names[at : at + chunk_size]
            self.listed += len(page)
            yield [{"path": name, "size": 1, "last_modified": datetime.now(UTC)} for name in page]


def bucket_of(service: ListingService, endpoint: str) -> BucketStore:
    store = BucketStore(f"s3://{BUCKET}", endpoint)
    store._bucket = service
    return store


@pytest.mark.parametrize("count", [10, PAGE_OBJECTS, 2 * PAGE_OBJECTS + 1])
@pytest.mark.parametrize("is_sorted", [True, False])
@pytest.mark.parametrize("skipped", [0, 3, -2])
def test_a_bucket_lists_by_name_whatever_the_order_of_its_service(dead_endpoint, count, is_sorted, skipped):
    names = [f"a/{number:05}" for number in range(count)]
    store = bucket_of(ListingService(names if is_sorted else random.Random(1).sample(names, count)), dead_endpoint)
    after = names[skipped - 1] if skipped else ""
    for _ in range(2):  # the first listing may show the order
        assert [stored.name for stored in store.objects("a/", after)] == names[skipped:]


def test_a_service_that_sorts_lists_only_one_page_more_than_is_needed(dead_endpoint):
    service = ListingService([f"a/{number:05}" for number in range(5 * PAGE_OBJECTS)])
    store = bucket_of(service, dead_endpoint)
    for _ in range(3):
        assert len(list(store.objects("a/", service.names[-2]))) == 1
    assert service.listed == PAGE_OBJECTS + 3


@pytest.mark.parametrize(("name", "cause"), list(zip(KEYS, ("InvalidAccessKeyId", "SignatureDoesNot"), strict=True)))
def test_wrong_credentials_are_named_and_not_shown(endpoint, monkeypatch, name, cause):
    monkeypatch.setenv(name, "made-up-mistake")
    store = BucketStore(f"s3://{BUCKET}", endpoint)
    for call in (lambda: store.folders(""), lambda: store.put("a", b"1"), lambda: store.get("a")):
        with pytest.raises(ArchiveRefused, match=cause) as raised:
            call()
        assert "made-up" not in raised.value.message


def test_a_missing_bucket_is_named(endpoint):
    with pytest.raises(ArchiveRefused, match="NoSuchBucket"):
        BucketStore("s3://absent/shop", endpoint).folders("")


def test_an_unreachable_store_is_named(dead_endpoint):
    with pytest.raises(ArchiveUnavailable, match=f"{dead_endpoint}.*refused") as raised:
        BucketStore("s3://bucket/shop", dead_endpoint).folders("")
    assert not isinstance(raised.value, ArchiveRefused)


@pytest.mark.parametrize("environment", [{}, {"AWS_ACCESS_KEY_ID": "a"}, KEYS | {"AWS_SECRET_ACCESS_KEY": "a\r"}])
def test_missing_credentials_are_named(environment):
    with pytest.raises(ConfigError, match="AWS_SECRET_ACCESS_KEY"):
        check_credentials(environment)


def test_a_password_in_an_address_is_refused_and_not_shown(dead_endpoint):
    for given in (("s3://id:hush@bucket", dead_endpoint), ("s3://bucket", dead_endpoint.replace("//", "//id:hush@"))):
        with pytest.raises(ConfigError) as raised:
            BucketStore(*given)
        assert "hush" not in raised.value.message


def test_a_new_relative_directory_is_made(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    make_directory("new/below")
    assert Path("new/below").is_dir()
