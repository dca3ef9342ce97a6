"""The site's search gives a newcomer the right guide first, and internals last."""

import json
import threading
from collections.abc import Iterator
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import unquote

import pytest
from support.browser import Browser
from support.prerequisites import needs

pytestmark = needs("Chromium")

DIALOG = "[...document.querySelectorAll('*')].find((element) => element.shadowRoot?.querySelector('input'))?.shadowRoot"
RESULTS = f"[...{DIALOG}.querySelectorAll('ol > li > a')].map((link) => link.pathname + link.hash)"


@pytest.fixture(scope="module")
def page(site: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Browser]:
    with ThreadingHTTPServer(("127.0.0.1", 0), partial(SimpleHTTPRequestHandler, directory=site)) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        with Browser(tmp_path_factory.mktemp("browser"), f"http://127.0.0.1:{server.server_port}/") as browser:
            browser.wait(f"Boolean({DIALOG})")
            browser.run("document.querySelector('.md-search__button').click()")
            yield browser
        server.shutdown()


def search(page: Browser, words: str) -> list[str]:
    """The first page of results, as addresses on the site."""
    for text, condition in (("", "=== 0"), (words, "> 0")):
        page.run(f"""
            const input = {DIALOG}.querySelector("input")
            input.value = {json.dumps(text)}
            input.dispatchEvent(new Event("input", {{ bubbles: true }}))
        """)
        page.wait(f"{RESULTS}.length {condition}")
    return page.value(RESULTS)


@pytest.mark.parametrize(
    ("words", "answer"),
    [
        ("retry", "consumer-groups.html#retry-and-backoff"),
        ("reconnect", "production.html#outages-and-reconnecting"),
        ("graceful shutdown", "production.html#deploys-and-graceful-shutdown"),
        ("ttl", "faq.html#how-do-i-set-a-ttl"),
        ("connection refused", "faq.html#cant-be-reached-connection-refused"),
        ("mock", "faq.html#how-do-i-mock-the-client-in-tests"),
        ("pydantic", "web-frameworks.html#pydantic-models-and-a-websocket-in-fastapi"),
        ("websocket fastapi", "web-frameworks.html#pydantic-models-and-a-websocket-in-fastapi"),
        ("cron", "faq.html#how-do-i-run-a-job-every-night-as-with-cron"),
        ("priority", "faq.html#can-i-give-some-jobs-priority"),
        ("break my program", "faq.html#will-an-upgrade-break-my-program"),
        ("celery", "comparison.html#celery-and-redis-streams"),
        ("redis", "comparison.html#celery-and-redis-streams"),
    ],
)
def test_the_answer_is_the_first_result(page: Browser, words: str, answer: str) -> None:
    assert search(page, words)[0] == f"/docs/{answer}"


def test_guides_come_first_then_references_then_internals(page: Browser, site: Path) -> None:
    """Titles of the internals have this word, so the theme alone would put those first."""
    sections = json.loads((site / "search.json").read_text())["items"]
    part_of = {f"/{section['location']}": section["path"][0] for section in sections}
    search(page, "raft")
    press = f"{DIALOG}.querySelector('input').dispatchEvent(new KeyboardEvent('keydown', {{ key: 'ArrowDown' }}))"
    page.wait(f"{press}, {RESULTS}.length > 30")  # at the last result, the key loads more
    results = page.value(RESULTS)
    rank_of = {"Home": 0, "Start": 0, "Build": 0, "Python": 0, "Operate": 0, "Internals": 2}
    ranks = [rank_of.get(part_of[unquote(address)], 1) for address in results]
    assert len(set(results)) == len(results)
    assert ranks == sorted(ranks) and set(ranks) == {0, 1, 2}
