"""A node serves its page, which can load nothing else, and tells it how the whole cluster is."""

from __future__ import annotations

import json
import re
from html.parser import HTMLParser
from importlib import resources
from types import SimpleNamespace
from typing import Any, cast
from urllib.parse import urljoin, urlsplit

import pytest
from support.encoded_runs import encode_columns
from support.memory_service import MemoryLogService

from lanyinglog.access.rights import Rights
from lanyinglog.diagnostics.node_table import NodeReport
from lanyinglog.format.batch import encode_batch, parse_batch
from lanyinglog.gateway.dashboard import overview
from lanyinglog.gateway.dashboard.dashboard import ROUTES
from lanyinglog.gateway.dashboard.overview import Overview
from lanyinglog.gateway.routing.request import Request
from lanyinglog.log.service import LogService


class _Addresses(HTMLParser):
    """Finds everything that the page refers to. Nothing in it may need more than the policy allows."""

    def __init__(self) -> None:
        super().__init__()
        self.found: set[str] = set()

    def handle_starttag(self, tag: str, attributes: list[tuple[str, str | None]]) -> None:
        for name, value in attributes:
            assert name != "style" and not name.startswith("on"), f"{tag} has {name}, which the policy forbids"
            if name in ("src", "href"):
                self.found.add(urlsplit(urljoin("/", value)).path)


@pytest.mark.trio
async def test_every_file_of_the_page_is_served_under_a_policy_that_allows_them_alone() -> None:
    server = SimpleNamespace(web_addresses=lambda: ("127.0.0.1:7620", "10.0.0.2:7620"))
    nobody = cast(Request, SimpleNamespace(context=SimpleNamespace(server=server)))
    served = {route.path: await route.handler(nobody) for route in ROUTES if route.path != "/v1/cluster"}
    parts = _Addresses()
    for path, answer in served.items():
        assert answer is not None
        policy = dict(answer.headers)["content-security-policy"]
        assert "default-src 'none'" in policy and "frame-ancestors 'none'" in policy
        if path == "/console":  # its preview shows a notification's image
            policy = policy.replace("img-src 'self' http: https:;", "")
        assert not re.search(r"unsafe|data:|http|\*", policy)
        members = "ws://127.0.0.1:7620 ws://localhost:7620 ws://10.0.0.2:7620"
        assert f"connect-src 'self' {members};" in policy, "the page may go on at another node"
        if path in ("/", "/inbox", "/console"):
            parts.feed(answer.body.decode())
        elif path.endswith(".js"):
            parts.found |= {urljoin(path, name) for name in re.findall(r' from "(.*)"', answer.body.decode())}
    assert parts.found - {"/lanyinglog.js"} == served.keys() - {"/inbox"}


@pytest.mark.parametrize("name", [route.path[1:] for route in ROUTES if route.path.endswith(".js")])
def test_text_never_becomes_markup(name: str) -> None:
    script = (resources.files("lanyinglog") / "web" / name).read_text()
    assert not re.search(r"innerHTML|outerHTML|insertAdjacentHTML|document\.write|eval\(|Function\(", script)


def _publish(service: MemoryLogService, number: int, *topics: str) -> None:
    runs = [encode_columns(topic, [b"x"]) for topic in topics]
    service.submit(parse_batch(encode_batch(bytes(16), number, runs)), received=0.0)


@pytest.mark.trio
async def test_an_isolated_node_reports_itself_and_collects_once_for_all_requests(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    service = MemoryLogService()
    seen = Overview(cast(LogService, service))

    _publish(service, 1, "a", "a", "b")
    first = await seen.newest()
    assert [(row["node"], row["role"]) for row in first["nodes"]] == [("n1", "leader")]
    assert (first["last_seq"], first["topics"]) == (3, {"a": 2, "b": 1})
    _publish(service, 2, "b")
    assert await seen.newest() == first  # somebody has just looked
    monkeypatch.setattr(overview, "CACHE_S", 0.0)
    assert (await seen.newest())["topics"] == {"b": 1}  # what is new since then


@pytest.mark.trio
async def test_the_overview_lists_only_topics_that_the_caller_may_read() -> None:
    service = MemoryLogService()
    context = SimpleNamespace(shared=lambda _: Overview(cast(LogService, service)))
    _publish(service, 1, "orders.eu", "user.anna")
    (route,) = (one for one in ROUTES if one.path == "/v1/cluster")
    request = SimpleNamespace(context=context, rights=Rights(subscribe=["orders.>"], watch=True))
    answer = await route.handler(cast(Request, request))
    assert answer is not None
    document = json.loads(answer.body)
    assert (document["sampled"], document["topics"]) == (2, {"orders.eu": 1})


@pytest.mark.trio
async def test_the_overview_has_the_time_of_the_newest_message() -> None:
    service = MemoryLogService()
    assert (await Overview(cast(LogService, service)).newest())["last_message_time"] is None
    _publish(service, 1, "a")
    (item,) = (await service.read(after=0, filters=["a"], messages_max=1, bytes_max=1)).items
    assert (await Overview(cast(LogService, service)).newest())["last_message_time"] == item.timestamp / 1e9


@pytest.mark.parametrize(
    ("links", "since"),
    [
        pytest.param([(400, False), (500, False)], 500, id="killed"),
        pytest.param([(500, True), (None, False)], 500, id="frozen"),
        pytest.param([(400, False), (999, True)], None, id="only-its-client-port"),
        pytest.param([(None, False)], None, id="never-heard"),
    ],
)
def test_a_node_is_silent_since_the_others_last_heard_it(
    links: list[tuple[int | None, bool]], since: int | None
) -> None:
    answers = []
    for heard_s, connected in links:
        health = {"clock_ns": 1_000 * 10**9, "peers_heard_ns": {"n3": heard_s * 10**9} if heard_s else {}}
        answers.append(NodeReport({"health": health, "peers": {"n3": {"connected": connected}}}, None, 0.0))
    assert overview._silent_since("n3", answers) == since


@pytest.mark.trio
async def test_dead_letters_behind_the_first_page_of_groups_are_seen(monkeypatch: pytest.MonkeyPatch) -> None:
    async def ask(
        servers: object, link: object, operation_name: str, after: str = "", group: str = ""
    ) -> dict[str, object]:
        if operation_name == "group_info":
            return {"letter_seqs": [7, 8], "behind": 0}
        return {"rows": [{"group": after + "g", "behind": 0, "letters": int(after == "gg")}], "more": after != "gg"}

    monkeypatch.setattr(overview, "_ask", ask)
    document = await overview._groups(cast(Any, None), cast(Any, None))
    assert ([row["group"] for row in document["rows"]], document["more"]) == (["ggg", "g", "gg"], False)


@pytest.mark.trio
async def test_every_listed_group_with_dead_letters_has_their_seqs(monkeypatch: pytest.MonkeyPatch) -> None:
    rows = [{"group": f"g{number}", "behind": 0, "letters": 1} for number in range(overview.GROUPS_LISTED)]

    async def ask(servers: object, link: object, operation_name: str, group: str = "") -> dict[str, object]:
        if operation_name == "group_info":
            return {"letter_seqs": [7, 1], "behind": 0}
        return {"rows": rows, "more": False}

    monkeypatch.setattr(overview, "_ask", ask)
    document = await overview._groups(cast(Any, None), cast(Any, None))
    assert [row.get("letter_seqs") for row in document["rows"]] == [[7]] * overview.GROUPS_LISTED


@pytest.mark.trio
@pytest.mark.parametrize("part", ["all_findings", "_nodes", "breakdown", "check_run"])
async def test_a_part_that_fails_is_named_and_the_others_stay(monkeypatch: pytest.MonkeyPatch, part: str) -> None:
    service = MemoryLogService()
    _publish(service, 1, "a")
    monkeypatch.setattr(overview, part, lambda *_: {}["secret"])
    shown = await Overview(cast(LogService, service)).newest()
    assert [one["ok"] for one in shown["findings"] if one["check"] == "dashboard"] == [False]
    assert (bool(shown["nodes"]), bool(shown["topics"])) == (part != "_nodes", part != "check_run")
    assert "secret" not in json.dumps(shown)
