"""Presence within one process, and the pages in which several processes' answers are added up."""

from collections import Counter
from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st
from support.work_count import counting_lines

from lanyinglog.session.registry import ClientInfo, ClientRegistry
from lanyinglog.wire import monitoring
from lanyinglog.wire.monitoring import first_page, merge_readers


def subscribed(registry, user, *filters, log="main"):
    client = ClientInfo("127.0.0.1:1", user=user, log=log, subscriptions={1: SimpleNamespace(filters=filters)})
    registry.add(client)
    registry.admit(client)
    registry.note_subscriptions(client)
    return client


async def readers(registry, *filters, log="main"):
    return dict(map(tuple, (await registry.present(filters, log))["rows"]))


@pytest.mark.trio
async def test_a_client_is_present_where_its_filter_covers_the_question():
    registry = ClientRegistry()
    for user, filter in (("anna", "chat.tea"), ("ben", "chat.*"), ("", ">"), ("", "chat.>"), ("cleo", "chat.salt")):
        subscribed(registry, user, filter)
    subscribed(registry, "dora", ">", log="quotes")
    assert await readers(registry, "chat.tea", "chat.>") == {"0 anna": 1, "0 ben": 1, "0 ": 2, "1 ": 2}
    assert await readers(registry, "$dead.billing") == {}
    assert await readers(registry, "quotes.eur", log="quotes") == {"0 dora": 1}


@pytest.mark.trio
@pytest.mark.parametrize(("program", "count"), [("lanyinglog-python", 3), ("lanyinglog-js", 1), ("", 1)])
async def test_a_backend_counts_for_each_subscription_and_any_other_connection_once(program, count):
    registry = ClientRegistry()
    client = subscribed(registry, "", "page.a")
    client.program = program
    for request, filters in enumerate([("page.a",), ("page.a", "page.*"), ("page.b",)], start=2):
        client.subscriptions[request] = SimpleNamespace(filters=filters)
    assert await readers(registry, "page.a") == {"0 ": count}


@pytest.mark.trio
async def test_the_index_follows_clients_that_come_change_and_go():
    registry = ClientRegistry()
    anna, ben = subscribed(registry, "anna", "a"), subscribed(registry, "ben", "a")
    assert await readers(registry, "a") == {"0 anna": 1, "0 ben": 1}
    anna.subscriptions[1] = SimpleNamespace(filters=("b",))
    registry.note_subscriptions(anna)
    registry.discard(ben)
    registry.note_subscriptions(ben)  # its subscription ends after its connection
    subscribed(registry, "cleo", "a")
    assert await readers(registry, "a", "b") == {"0 cleo": 1, "1 anna": 1}


@pytest.mark.trio
async def test_a_question_costs_the_same_among_ten_times_the_clients():
    lines = []
    for count in (200, 2_000):
        registry = ClientRegistry(count)
        for number in range(count):
            subscribed(registry, f"u{number}", f"user.{number}")
        await readers(registry, "user.0")
        with counting_lines() as work:
            assert await readers(registry, "user.7") == {"0 u7": 1}
        lines.append(work.lines)
    assert lines[0] == lines[1]


@given(st.lists(st.dictionaries(st.text("abc", max_size=3), st.integers(1, 9)), max_size=4), st.integers(1, 30))
def test_the_pages_of_several_processes_add_up_to_all_their_readers(processes, page_bytes):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(monitoring, "PAGE_BYTES", page_bytes)
        found, page = [], {"more": True}
        while page["more"]:
            rests = [sorted([key, one[key]] for key in one if not found or key > found[-1][0]) for one in processes]
            page = merge_readers([first_page(rest) for rest in rests])
            found += page["rows"]
    assert found == sorted(map(list, sum(map(Counter, processes), Counter()).items()))
