"""Streams lose nothing when they break, and browsers never give one up that could go on."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest
import trio
from gateway.web_port import asked, request, served, streamed
from support.browser import Browser
from support.memory_service import MemoryLogService
from support.prerequisites import needs
from support.virtual_time import in_real_time

from lanyinglog.access.tokens import new_key, sign
from lanyinglog.format.json_lines import from_line
from lanyinglog.gateway.reads import sse
from lanyinglog.limits import Limits
from lanyinglog.machine.commands import KIND_ACCESS
from lanyinglog.machine.tokens.access import encode_access

pytestmark = pytest.mark.trio
SOURCE = "Accept: text/event-stream"
"""Every `EventSource` sends this."""
LINES = "Accept: application/x-ndjson"


def _ids(text: str) -> list[str]:
    return [line.removeprefix("id: ") for line in text.splitlines() if line.startswith("id: ")]


async def test_a_stream_that_breaks_before_its_first_message_goes_on_where_it_began() -> None:
    async with served(MemoryLogService()) as address:
        await asked(address, request("POST /v1/topics/a", b"before"))
        async with streamed(address, "?filter=b", SOURCE) as (head, stream):
            begun = await stream.until(lambda text: text.endswith("\n\n"))
        assert (b"x-accel-buffering", b"no") in head.headers
        assert begun == "retry: 2000\nid: 1\n\n", "an event without data moves the position, and is shown to nobody"
        await asked(address, request("POST /v1/topics/b", b"meanwhile"))
        async with streamed(address, "?filter=b", SOURCE, "Last-Event-ID: 1") as (_, stream):
            assert "meanwhile" in await stream.until(lambda text: "data: " in text)


async def test_the_position_advances_while_nothing_matches(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sse, "SILENCE_S", 0.0)
    async with served(MemoryLogService()) as address, streamed(address, "?filter=b") as (_, stream):
        await stream.until(lambda text: "id: 0" in text)
        for _ in range(3):
            await asked(address, request("POST /v1/topics/a", b"x"))
        assert "data" not in await stream.until(lambda text: "id: 3\n\n" in text)


@pytest.mark.parametrize(
    ("query", "header", "announcement"),
    [
        ("", f"{SOURCE}; prefer=quick-keepalives", ": keepalive 1\n\n"),
        ("&keepalives=events", SOURCE, "event: keepalive\ndata: 1\n\n"),
    ],
)
async def test_a_page_can_ask_for_quick_keepalives(query: str, header: str, announcement: str) -> None:
    async with served(MemoryLogService()) as address, streamed(address, f"?filter=a{query}", header) as (_, stream):
        assert (await stream.until(lambda text: text.count("\n\n") > 1)).endswith(f"id: 0\n\n{announcement}")


async def test_quick_keepalives_last_while_the_stream_is_active(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sse, "ACTIVE_S", 2.5)
    prefer = "Prefer: quick-keepalives"
    async with served(MemoryLogService()) as address, streamed(address, "?filter=a", prefer) as (_, stream):
        text = await stream.until(lambda text: ": keepalive 25\n\n" in text)
        assert text.startswith("retry: 2000\nid: 0\n\n: keepalive 1\n\nid: 0\n\n")
        await asked(address, request("POST /v1/topics/a", b"x"))
        assert "}\n\n: keepalive 1\n\n" in await stream.until(lambda text: "data: " in text)


async def test_a_message_that_does_not_match_may_be_the_end(monkeypatch: pytest.MonkeyPatch) -> None:
    async def newest(_: object) -> int:
        return 2  # which this node does not have yet

    monkeypatch.setattr(sse, "newest_seq", newest)
    async with served(MemoryLogService()) as address:
        await asked(address, request("POST /v1/topics/a", b"1"))
        async with streamed(address, "?filter=a&until=last", LINES) as (_, stream):
            await stream.until(lambda text: "\n" in text)
            await asked(address, request("POST /v1/topics/b", b"2"))
            with trio.fail_after(5):
                await stream.rest()
        assert stream.is_whole


async def test_until_last_streams_the_stored_messages_as_ndjson_and_ends() -> None:
    service = MemoryLogService()
    async with served(service) as address:
        for payload in (b"one", b"\xff", b"three"):
            await asked(address, request("POST /v1/topics/a?key=42", payload))
        async with streamed(address, "?until=last", LINES) as (head, stream):
            lines = (await stream.rest()).splitlines()
        assert (b"content-type", b"application/x-ndjson") in head.headers and stream.is_whole
        assert [from_line(line.encode(), 1).payload for line in lines] == [b"one", b"\xff", b"three"]
        async with streamed(address, "?until=last&from=new") as (_, stream):
            assert "data" not in await stream.rest()
        service.trim(3)
        async with streamed(address, "?until=last&from=1", LINES) as (_, stream):
            assert json.loads((await stream.rest()).splitlines()[0]) == {"lost": {"first_seq": 1, "last_seq": 2}}


async def test_it_ends_with_the_message_that_was_the_last_when_it_was_asked(monkeypatch: pytest.MonkeyPatch) -> None:
    async with served(MemoryLogService()) as address:
        await asked(address, request("POST /v1/topics/a", b"x"))
        open_cursor = sse.open_cursor

        async def late(*arguments: Any) -> Any:
            await asked(address, request("POST /v1/topics/a", b"later"))
            return await open_cursor(*arguments)

        monkeypatch.setattr(sse, "open_cursor", late)
        async with streamed(address, "?until=last", LINES) as (_, stream):
            assert [json.loads(line)["payload"] for line in (await stream.rest()).splitlines()] == ["x"]


async def test_an_incomplete_stream_with_until_is_aborted() -> None:
    service = MemoryLogService()
    async with served(service) as address:
        for _ in range(3):
            await asked(address, request("POST /v1/topics/a", b"x"))
        service.damage(3)
        async with streamed(address, "?until=last", SOURCE) as (_, stream):
            assert _ids(await stream.rest())[-1] == "2" and not stream.is_whole
        async with streamed(address, "?from=first", SOURCE) as (_, stream):
            assert _ids(await stream.rest())[-1] == "2" and stream.is_whole, "a browser comes again by itself"


async def test_until_is_rejected_in_http_1_0() -> None:
    """nginx speaks HTTP/1.0 with nodes if it is not told otherwise."""
    async with served(MemoryLogService()) as address:
        sent = request("GET /v1/stream?until=last").replace(b"HTTP/1.1", b"HTTP/1.0")
        status, document = await asked(address, sent)
    assert status == 400 and "use HTTP/1.1" in document["detail"]


async def _key(service: MemoryLogService, **rights: Any) -> str:
    """A key named web. Returns its private half."""
    private, public = new_key()
    await service.commit(KIND_ACCESS, encode_access("set", "web", {"public": public, "subscribe": ["a"], **rights}))
    return private


async def test_a_browser_gets_an_event_when_its_token_ends() -> None:
    service = MemoryLogService()
    async with served(service, is_open=False) as address:
        private = await _key(service)
        token = sign(private, key="web", cluster="twin", user="anna", life_s=60)
        query = f"?filter=a&token={token}"
        async with streamed(address, query) as (_, events), streamed(address, query, LINES) as (_, lines):
            await events.until(lambda text: text.endswith("\n\n"))
            await service.commit(KIND_ACCESS, encode_access("revoke", "web", "anna"))
            assert (await events.rest()).endswith('\n\nevent: expired\ndata: {"message": "the token was revoked"}\n\n')
            assert json.loads(await lines.rest()) == {"expired": {"message": "the token was revoked"}}
            assert events.is_whole and lines.is_whole
        old = sign(private, key="web", cluster="twin", user="ben", life_s=-60)
        for sent, expected_text in ((token, "was revoked"), (old, "has expired")):
            async with streamed(address, f"?filter=a&token={sent}", SOURCE, "Last-Event-ID: 7@0000000a") as (
                head,
                one,
            ):
                text = await one.rest()
            assert head.status_code == 200
            assert text.startswith("retry: 10000\nid: 7@0000000a\nevent: expired\ndata: ") and expected_text in text
            for more in ("", "&until=last"):
                accept = SOURCE if more else "Accept: */*"
                status, document = await asked(
                    address, request(f"GET /v1/stream?filter=a&token={sent}{more}", b"", accept)
                )
                assert (status, document["error"]) == (401, "bad_token"), "programs get plain statuses"


async def test_a_browser_is_refused_only_if_its_page_has_to_change_something() -> None:
    service = MemoryLogService()
    async with served(service, is_open=False) as address:
        token = sign(await _key(service), key="web", cluster="twin", user="anna", life_s=60)
        for query, status in (
            ("?filter=a", 401),
            ("?filter=a&token=x", 401),
            (f"?filter=b&token={token}", 403),
            (f"?filter=a..b&token={token}", 400),
        ):
            assert (await asked(address, request(f"GET /v1/stream{query}", b"", SOURCE)))[0] == status


async def test_a_node_without_keys_yet_rejects_no_browser_permanently() -> None:
    """A new node said 401 to a third of all requests until it had the log. Browsers then gave their streams up."""
    service = MemoryLogService()
    service.has_state = False
    async with served(service, is_open=False) as address:
        token = f"Authorization: Bearer {sign(new_key()[0], key='web', cluster='twin', user='anna', life_s=60)}"
        for headers in ((), (token,)):
            assert (await asked(address, request("GET /v1/topics", b"", *headers)))[0] == 503
            async with streamed(address, "", SOURCE, *headers) as (head, stream):
                assert head.status_code == 200 and (await stream.rest()).startswith("retry: 10000\n: this node has to")


async def test_a_browser_reconnects_when_a_node_is_full_or_has_failed(monkeypatch: pytest.MonkeyPatch) -> None:
    async with (
        served(MemoryLogService(), limits=Limits(connections_max=1)) as address,
        streamed(address, "", SOURCE),
    ):
        async with streamed(address, "", SOURCE) as (head, stream):
            assert head.status_code == 200 and (await stream.rest()).startswith("retry: 10000\n: this node already")
        assert (await asked(address, request("GET /v1/stream")))[0] == 503
    monkeypatch.setattr(sse, "open_cursor", None)  # a defect
    async with served(MemoryLogService()) as address, streamed(address, "", SOURCE) as (head, stream):
        assert head.status_code == 200 and (await stream.rest()).startswith("retry: 2000\n: internal error")


@pytest.mark.parametrize("more", [{"publish": ["a"]}, {"groups": ["a"]}, {"admin": True}])
async def test_a_token_in_a_url_can_only_read_a_stream(more: dict[str, Any]) -> None:
    service = MemoryLogService()
    async with served(service, is_open=False) as address:
        token = sign(await _key(service, **more), key="web", cluster="twin", user="anna", life_s=60)
        for line, status in (
            (f"GET /v1/stream?filter=a&token={token}", 403),
            (f"GET /v1/messages?filter=a&token={token}", 400),
            (f"POST /v1/topics/a?token={token}", 400),
            (f"POST /v1/do/log_info?token={token}", 400),
        ):
            found, document = await asked(address, request(line, b"", SOURCE))
            assert (found, "header Authorization" in document["detail"]) == (status, True)
        async with streamed(address, "?filter=a", f"Authorization: Bearer {token}") as (head, _):
            assert head.status_code == 200
    assert service.last_seq == 0


@needs("Chromium")
@in_real_time  # the browser is another process
async def test_the_page_in_the_documents_misses_nothing(tmp_path: Path) -> None:
    """Its stream breaks before the first message, and another one when its token has expired."""
    service = MemoryLogService()
    page = (Path(__file__).parents[2] / "docs" / "http-api.md").read_text()
    (script,) = [one.partition("```")[0] for one in page.split("```js\n") if "function follow" in one]
    begin = """
        window.seen = []
        window.show = (message) => seen.push(message.payload)
        window.newToken = () => new Promise((renew) => (window.renew = renew))
        window.EventSource = class extends EventSource {
          constructor(address) { super(address); this.onopen = () => (window.isOpen = true) }
        }
    """
    async with served(service, is_open=False, within_s=100) as address:
        private = await _key(service, publish=["a"])

        def token(**options: Any) -> str:
            return sign(private, key="web", cluster="twin", user="anna", **({"life_s": 60} | options))

        def posted(payload: bytes) -> None:
            sent = request("POST /v1/topics/a", payload, f"Authorization: Bearer {token()}")
            assert trio.from_thread.run(asked, address, sent)[0] == 200

        def look() -> None:
            with Browser(tmp_path, "http://{}:{}".format(*address)) as browser:
                browser.wait("document.readyState === 'complete' && document.title")
                browser.run(f"{begin}{script}; follow('{token(publish=[])}')")
                browser.wait("window.isOpen")
                service.cut_off = True  # so the node ends the stream
                posted(b"away")
                service.cut_off = False
                browser.wait("seen.length")
                browser.run(f"{script}; follow('{token(publish=[], life_s=-2)}')")  # it counts for 3 s more
                browser.wait("!!window.renew")
                posted(b"late")
                browser.run(f"renew('{token(publish=[])}')")
                browser.wait("seen.length === 3")
                assert browser.value("seen") == ["away", "late", "late"]

        await trio.to_thread.run_sync(look)
