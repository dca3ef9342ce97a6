"""What all callers share goes first to those who hold least of it."""

from contextlib import ExitStack

import pytest

from lanyinglog.errors import Busy
from lanyinglog.session.groups.waiting_fetches import WaitingFetches
from lanyinglog.session.registry import ClientInfo, ClientRegistry
from lanyinglog.session.unfinished_frames import BYTES_MAX

MIB = 1 << 20


def connected(registry, owner, ended):
    client = ClientInfo("192.0.2.1:1")
    client.end = lambda reason: ended.append((owner, type(reason)))
    registry.add(client)
    registry.admit(client, owner)
    return client


def test_the_user_with_the_most_unfinished_bytes_loses_connections():
    registry, ended = ClientRegistry(), []
    for owner in ["anna", *[""] * 100, *["mallory"] * 100, "bob"]:
        registry.note_unfinished(connected(registry, owner, ended), MIB)
    assert ended == [("mallory", Busy)] * (102 - BYTES_MAX // MIB)


@pytest.mark.parametrize("ends", [lambda registry, client: registry.note_unfinished(client, 0), ClientRegistry.discard])
def test_a_frame_that_is_finished_or_whose_connection_ends_counts_no_more(ends):
    registry, ended = ClientRegistry(), []
    for _ in range(200):
        registry.note_unfinished(client := connected(registry, "anna", ended), MIB)
        ends(registry, client)
    assert not ended


def test_each_user_gets_half_of_the_places_for_waiting_fetches_that_are_left():
    fetches = WaitingFetches(connections_max=1_000)
    for _ in range(2):
        with ExitStack() as stack:
            places = [sum(stack.enter_context(fetches.place(owner)) for _ in range(999)) for owner in ("a", "b", "")]
        assert places == [375, 188, 187]
