"""The leader searches dead letters in pages, and redrives or drops exactly those that it is given."""

from contextlib import asynccontextmanager

import pytest
import trio
from session.harness import fill, open_sessions
from support.memory_service import MemoryLease, MemoryLogService
from support.session.tokens import client_with_token

from lanyinglog.errors import BadRequest
from lanyinglog.format.batch import encode_batch, encode_in_parts
from lanyinglog.format.ranges import RangeSet
from lanyinglog.groups import letter_admin
from lanyinglog.groups.admin import GroupAdmin
from lanyinglog.machine.commands import KIND_GROUP
from lanyinglog.machine.groups import encode_change
from lanyinglog.wire.requests import OperationRequest

pytestmark = [pytest.mark.trio, pytest.mark.usefixtures("in_virtual_time")]


@asynccontextmanager
async def leading():
    """The group ``g`` has the dead letters 1 to 10. The odd ones lack vat."""
    service = MemoryLogService()
    service.led = MemoryLease()
    for seq, missing in enumerate(["vat", "iban"] * 5, 1):
        run = encode_in_parts("$dead.g", [b""], None, [{"dead-reason": f"order {seq} lacks {missing}"}])
        fill(service, [encode_batch(bytes(16), seq, [run])])
    async with open_sessions(service) as at:
        at.nursery.start_soon(at.context.coordinator.run)
        await at.context.coordinator.term()
        await service.commit(KIND_GROUP, encode_change("create", "g", {"filters": ["a"]}, 11))
        group = service.group_table["g"]
        group.letters.add(1, 11)
        yield service, letter_admin.LetterAdmin(service, at.context.coordinator), group


async def test_a_search_finds_only_pending_dead_letters_that_the_log_has():
    async with leading() as (service, admin, group):
        service.trim(3)
        group.letters.remove(5, 6)
        patterns = [{"pattern": "order * lacks vat", "letters": 3}]
        assert await admin.letters_search("g", reason="vat") == {"seqs": [3, 7, 9], "patterns": patterns, "after": None}


@pytest.mark.parametrize("limit", ["READ_LETTERS_MAX", "SEARCH_PATTERNS_MAX"])
async def test_pages_have_each_dead_letter_once(monkeypatch, limit):
    monkeypatch.setattr(letter_admin, limit, 1)
    async with leading() as (_, admin, _):
        seqs, after = [], 0
        while after is not None:
            page = await admin.letters_search("g", after)
            assert 0 < len(page["seqs"]) < 10
            seqs += page["seqs"]
            after = page["after"]
        assert seqs == list(range(1, 11))


async def test_the_right_to_watch_is_not_enough_for_a_search():
    async with open_sessions(MemoryLogService()) as node:
        client = await client_with_token(node, watch=True, subscribe=["$dead.other"])
        await client.send(OperationRequest("letters_search", {"group": "g"}), 5)
        assert "$dead.g" in (await client.expect_error("forbidden", 5)).message


async def test_an_empty_list_changes_nothing():
    async with leading() as (_, admin, group):
        await admin.letters_redrive_seqs("g", [])
        await admin.letters_drop_seqs("g", [])
        assert group.letters.count == 10


async def test_a_redrive_says_for_how_many_it_had_no_room(monkeypatch):
    monkeypatch.setattr(letter_admin, "FAILED_MAX", 3)
    async with leading() as (_, admin, group):
        assert await admin.letters_redrive_seqs("g", [9, 2, 2, 3, 7, 99]) == {"done": 3, "left": 1}
        assert list(group.failed) == [2, 3, 7]


async def test_a_dead_letter_counts_for_only_one_of_several_changes_at_once():
    async with leading() as (service, admin, _):
        done = []

        async def change(operation, *arguments):
            done.append((await operation("g", *arguments))["done"])

        whole_groups = GroupAdmin(service, admin._coordinator)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(change, whole_groups.letters_drop, 1, 6)
            nursery.start_soon(change, admin.letters_redrive_seqs, [5, 6, 7])
            nursery.start_soon(change, whole_groups.letters_redrive)
        assert sum(done) == 10


async def test_a_selection_leaves_room_in_the_list_for_new_dead_letters(monkeypatch):
    monkeypatch.setattr(letter_admin, "SPLIT_RANGES_MAX", 3)
    async with leading() as (_, admin, group):
        await admin.letters_drop_seqs("g", [2, 4])
        with pytest.raises(BadRequest, match="oldest"):
            await admin.letters_drop_seqs("g", [6])
        await admin.letters_drop_seqs("g", [1, 6])
        assert group.letters == RangeSet([(3, 4), (5, 6), (7, 11)])
