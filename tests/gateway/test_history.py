"""Pages backwards and counts over HTTP."""

from __future__ import annotations

import pytest
from support.gateway.school import add, remove, school
from support.gateway.several_logs import running, topics_of

pytestmark = pytest.mark.trio


@pytest.mark.parametrize("log", ["main", "quotes"])
async def test_pages_lead_back_to_the_first_message_and_on_to_new_ones(log):
    async with running("quotes") as at:
        path = f"messages?filter={log}.*&count=2"
        empty = (await at.get(f"{path}&before=new"))[1]
        topics = [f"{log}.{number}" for number in range(5)]
        at.put(*topics)
        pages = [(await at.get(f"{path}&before=new"))[1]]
        while pages[0]["more"]:
            pages.insert(0, (await at.get(f"{path}&before={pages[0]['before']}"))[1])
        assert list(map(topics_of, pages)) == [topics[:1], topics[1:3], topics[3:]]
        assert (pages[0]["trimmed"], pages[0]["last_seq"], empty["messages"]) == (False, 5, [])
        at.put(f"{log}.new")
        for page, following in ((empty, topics[:2]), (pages[0], topics[1:3]), (pages[-1], [f"{log}.new"])):
            assert topics_of((await at.get(f"{path}&after={page['after']}"))[1]) == following


async def test_one_request_counts_for_a_hundred_filters_in_several_logs():
    async with running("quotes") as at:
        at.put("a", "a", "a", "quotes.x", "quotes.x")
        query = "filter=a&filter=quotes.x&filter=a" + "&filter=none" * 97
        limited = {"counts": [1, 1, 2] + [0] * 97, "stopped": [False, False, True] + [False] * 97}
        assert await at.get(f"count?{query}&after=2,1,0{',0' * 97}&limit=2") == (200, limited)
        exact = {"counts": [2, 1], "stopped": [False, False]}
        assert await at.get("count?filter=a&filter=quotes.x&after=1") == (200, exact)
        assert await at.get("count?log=quotes") == (200, {"counts": [2], "stopped": [False]})


async def test_a_count_without_a_limit_is_exact_or_refused(monkeypatch):
    async with running("quotes") as at:
        at.put(*["a"] * 250)
        assert await at.get("count?filter=a") == (200, {"counts": [250], "stopped": [False]})
        monkeypatch.setattr("lanyinglog.format.history.COUNT_MAX", 250)
        status, problem = await at.get("count?filter=none&filter=a")
        assert status == 400 and problem["detail"].startswith("a has 250 messages or more")


async def test_a_mistake_is_named():
    async with running("quotes") as at:
        at.put("a")
        for path, status, words in (
            ("messages?before=new", 400, "spans the logs main and quotes"),
            ("count", 400, "spans the logs main and quotes"),
            ("messages?filter=a&before=new&from=1", 400, "can't be combined"),
            ("messages?filter=a&before=0", 400, "before must be new, a seq"),
            ("messages?filter=a&before=quotes:1", 400, "in the log main"),
            ("messages?filter=a&before=2@00000009", 409, "restored"),
            ("messages?filter=a&before=99", 503, "up to seq 1, not yet 98"),
            ("count?filter=a&after=1,2", 400, "one for each"),
            ("count?filter=a&log=quotes", 400, "is in the log main"),
            ("count?filter=a&log=none", 404, "no log none"),
        ):
            found, problem = await at.get(path)
            assert found == status and words in problem["detail"], path


@pytest.mark.parametrize("read", ["messages?before=new&", "count?"])
@pytest.mark.parametrize("pattern", ["room.7b.%3E", "typing.7b"])
async def test_a_room_is_read_from_the_addition_to_the_removal(read, pattern):
    async with school() as at:
        statuses = []
        for change in (remove, add, remove):
            change(at, "7b")
            statuses.append((await at.get(f"{read}filter={pattern}", at.anna))[0])
        assert statuses == [403, 200, 403]
