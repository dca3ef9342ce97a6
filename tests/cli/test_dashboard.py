"""On real processes: a node's page says what the doctor says, and shows in a browser what is published."""

from __future__ import annotations

import json
import os
import signal
import time
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest
from support.browser import Browser
from support.cli_process import Cluster, run
from support.ports import free_port
from support.prerequisites import needs
from support.waiting import until

from lanyinglog import sync, topic_token
from lanyinglog.access.tokens import new_key, sign
from lanyinglog.cli.local.pid_file import is_claimed
from lanyinglog.text.escaping import command


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    made = Cluster(tmp_path_factory.mktemp("page") / "cluster", free_port())
    try:
        assert made.start().code == 0
        yield made
    finally:
        made.stop()


def show(browser: Browser, view: str) -> None:
    browser.wait("document.querySelector('#from')?.textContent")
    browser.run(f"location.hash = '#/{view}'; await new Promise((go) => addEventListener('hashchange', go))")


@needs("Chromium")
def test_a_message_that_is_written_in_the_page_arrives_in_it_as_text(cluster: Cluster, tmp_path: Path) -> None:
    with Browser(tmp_path, f"http://127.0.0.1:{cluster.port + 200}/") as browser:
        show(browser, "messages")
        text = "<img src=x onerror=alert()>"
        browser.value(f"document.querySelector('[name=message]').value = {json.dumps(text)}")
        browser.value("document.querySelector('#publish button').click()")
        browser.wait(f"document.querySelector('#messages .text')?.textContent === {json.dumps(text)}")
        assert browser.value("document.images.length") == 0
        show(browser, "overview")
        browser.wait(r"/in total; (about )?\d+ topic/.test(document.querySelector('#total').textContent)")


@needs("Chromium")
def test_a_message_shows_its_day_and_whole_topic_and_a_filter_counts_until_there_is_another(
    cluster: Cluster, tmp_path: Path
) -> None:
    topic, shown = f"orders.{'x' * 248}", "document.querySelector('#messages .text')?.textContent"
    with Browser(tmp_path, f"http://127.0.0.1:{cluster.port + 200}/") as browser:
        show(browser, "messages")
        browser.run(f"""
            const [write, tail] = ["#publish", "#browse"].map((one) => document.querySelector(one).elements)
            write.topic.value = "{topic}"
            write.message.value = "-5"
            tail.filter.value = "orders.*"
            document.querySelector("#browse").requestSubmit()
            await new Promise((go) => addEventListener("hashchange", go))
            document.querySelector("#pause").click()
            tail.filter.value = "half..typed"
            document.querySelector("#publish").requestSubmit()
        """)
        browser.wait(f"{shown} === '-5'")
        assert browser.value("document.querySelector('#refusal').textContent") == ""
        assert browser.value("document.documentElement.scrollWidth <= innerWidth")
        browser.value("document.querySelector('#messages summary').click()")
        browser.wait(f"document.querySelector('#messages dd')?.textContent === '{topic}'")
        browser.reload()
        browser.wait(f"{shown} === '-5'")
        assert browser.value("document.querySelector('#browse').elements.filter.value") == "orders.*"
        browser.run("""
            const now = Date.now
            Date.now = () => now() + 2 * 86_400_000
            document.querySelector("#browse").requestSubmit()
        """)
        browser.wait(r"/^\d+ [A-Z].* \d\d:/.test(document.querySelector('#messages .soft')?.textContent)")


@needs("Chromium")
def test_a_topic_is_shown_in_its_script_and_typing_that_never_reaches_another(cluster: Cluster, tmp_path: Path) -> None:
    shown, exact, server = "班级.三年级.news", f"班级.{topic_token('三年级')}.news", ("--server", cluster.server)
    assert run("publish", exact, "first", *server).code == 0
    with Browser(tmp_path, f"http://127.0.0.1:{cluster.port + 200}/#/messages") as browser:
        browser.wait(f"document.querySelector('#messages')?.innerText.includes('{shown}')")
        browser.run(f"""
            const [write, tail] = ["#publish", "#browse"].map((one) => document.querySelector(one))
            tail.elements.filter.value = "班级.三年级.>"
            tail.requestSubmit()
            write.elements.topic.value = "{shown}"
            write.requestSubmit()""")
        browser.wait("document.querySelectorAll('#messages details').length === 2")
    assert [(row["topic"], row["messages"]) for row in run("topics", "班级.>", *server).rows] == [(exact, 2)]
    assert shown in run("topics", "--format", "table", *server).out.decode()


@needs("Chromium")
def test_the_page_works_in_a_browser_that_forbids_it_to_remember_anything(cluster: Cluster, tmp_path: Path) -> None:
    settings = tmp_path / "Default" / "Preferences"
    settings.parent.mkdir()
    settings.write_text(json.dumps({"profile": {"default_content_setting_values": {"cookies": 2}}}))
    with Browser(tmp_path, f"http://127.0.0.1:{cluster.port + 200}/") as browser:
        browser.wait("document.querySelector('#nodes')?.rows.length === 3")
        assert (
            browser.value("(() => { try { return sessionStorage.length } catch { return 'forbidden' } })()")
            == "forbidden"
        )


WAY = {
    "blamed": "raft",
    "found": "messages wait",
    "advice": "wait less",
    "stages": {
        "queue": {"ms": 10, "ms_99": 20},
        "sync": {"ms": 5, "ms_99": 10},
        "raft": {"ms": 25, "ms_99": 50},
        "deliver": {"ms": None, "ms_99": None},
    },
}
TELL = """
    const ask = window.fetch
    window.fetch = async (address, ...rest) => {
        const answer = await ask(address, ...rest)
        return address === "v1/cluster" ? Response.json({ ...(await answer.json()), way: WAY }) : answer
    }
"""


@needs("Chromium")
def test_the_page_shows_where_the_time_goes_and_marks_what_is_to_blame(cluster: Cluster, tmp_path: Path) -> None:
    with Browser(tmp_path, f"http://127.0.0.1:{cluster.port + 200}/") as browser:
        browser.wait("document.querySelector('#nodes')?.rows.length === 3")
        browser.run(TELL.replace("WAY", json.dumps(WAY)))
        browser.wait("document.querySelector('#took').textContent === '40 ms'")
        rows = browser.value(
            "[...document.querySelectorAll('#stages tr')].map(one => one.innerText.split(/\\s*\\t\\s*/))"
        )
        assert rows == [
            ["Queue", "10 ms", "20 ms"],
            ["Leader sync", "5 ms", "10 ms"],
            ["Replication", "25 ms", "50 ms"],
            ["Fan-out", "no samples"],
        ]
        assert browser.value("document.querySelector('.blamed').innerText").startswith("Replication")
        assert browser.value("document.querySelector('.blamed .part').title") == "63 %"
        assert browser.value("document.querySelector('#cause').innerText") == (
            "Mostly, messages wait. To make it faster, wait less."
        )
        browser.run(TELL.replace("WAY", "null"))
        browser.wait("document.querySelector('#latency').hidden && !document.querySelector('#no-latency').hidden")


@needs("Chromium")
def test_a_backlog_that_is_an_upper_bound_is_marked(cluster: Cluster, tmp_path: Path) -> None:
    row = {"group": "mail", "behind": 1234, "held": 0, "letters": 0, "paused": False, "words": ""}
    rows = [{**row, "why": "no_members", "members": 0, "behind_exact": is_exact} for is_exact in (False, True)]
    with Browser(tmp_path, f"http://127.0.0.1:{cluster.port + 200}/") as browser:
        show(browser, "groups")
        browser.run(TELL.replace("way: WAY", f"groups: {json.dumps({'rows': rows, 'more': False})}"))
        browser.wait("document.querySelectorAll('#groups tr').length === 4")
        shown = browser.value(
            "[...document.querySelectorAll('#groups tr:not(.more)')].map(one => one.cells[3].innerText)"
        )
        assert shown == ["≤ 1,234", "1,234"]


@needs("Chromium")
def test_a_group_whose_details_came_too_late_still_has_its_dead_letters(cluster: Cluster, tmp_path: Path) -> None:
    row = {"group": "ninth", "behind": 0, "held": 0, "letters": 3, "members": 0, "paused": False, "words": ""}
    with Browser(tmp_path, f"http://127.0.0.1:{cluster.port + 200}/") as browser:
        show(browser, "groups")
        browser.run(TELL.replace("way: WAY", f"groups: {json.dumps({'rows': [row], 'more': False})}"))
        browser.wait("document.querySelector('#letters').innerText.includes('3 dead letters of ninth')")
        assert not browser.value("document.querySelector('#no-letters').checkVisibility()")


@needs("Chromium")
def test_the_active_worker_of_an_exclusive_group_is_marked_and_then_its_successor(cluster, tmp_path) -> None:
    marked = """[...document.querySelectorAll('#workers tr')]
        .filter((row) => row.textContent.startsWith('is the active worker'))
        .map((row) => row.previousSibling.previousSibling.cells[0].textContent).join()"""
    with (
        sync.connect(cluster.server) as client,
        Browser(tmp_path, f"http://127.0.0.1:{cluster.port + 200}/#/groups?group=matcher") as browser,
        ExitStack() as first,
    ):
        jobs = first.enter_context(client.work("matcher", "trades", mode="exclusive"))
        client.publish("trades", "1")
        jobs.next_job(60).ack()
        [active] = (worker["member"] for worker in client.ask("group_info", group="matcher")["workers"])
        with client.work("matcher", "trades", mode="exclusive") as successor:
            browser.wait("document.querySelectorAll('#workers tr:not(.more)').length === 2")
            assert browser.value(marked) == active[:8]
            first.close()
            client.publish("trades", "2")
            successor.next_job(60).ack()
            [standby] = (worker["member"] for worker in client.ask("group_info", group="matcher")["workers"])
            browser.wait(f"{marked} === '{standby[:8]}'")


NAMES = ["-eu", "it's", "a\\';b", "=ls", "z\u202eba", "注文"]


@needs("Chromium")
def test_names_are_neither_syntax_in_commands_nor_properties_and_times_are_those_of_the_cluster(
    cluster: Cluster, tmp_path: Path
) -> None:
    row = {"behind": 0, "held": 0, "letters": 0, "paused": True, "why": "paused", "words": ""}
    groups = {"rows": [{**row, "group": name} for name in NAMES], "more": False}
    with Browser(tmp_path, f"http://127.0.0.1:{cluster.port + 200}/") as browser:
        show(browser, "groups")
        browser.run(TELL.replace("way: WAY", f"groups: {json.dumps(groups)}, last_message_time: 1e9 - 10 * 86400"))
        browser.wait(f"document.querySelectorAll('#groups code').length === {len(NAMES)}")
        shown = browser.value("[...document.querySelectorAll('#groups code')].map(one => one.textContent)")
        assert shown == [command("group resume", name, options=("--server", cluster.server)) for name in NAMES]
        assert "\u202e" not in browser.value("document.body.textContent")
        show(browser, "overview")
        browser.wait("/^last message: .. Aug$/.test(document.querySelector('#peak').textContent)")
        browser.run("await fetch('v1/topics/constructor', { method: 'POST', body: 'x' })")
        browser.wait("document.querySelector('#topics li')?.textContent === 'constructor1'")


def _ask(address: str, path: str, **body: Any) -> Any:
    request = urllib.request.Request(f"{address}/v1/groups/mail/{path}", json.dumps(body).encode(), method="POST")
    with urllib.request.urlopen(request, timeout=30) as answer:
        return json.load(answer)


SPY = """
    const ask = window.fetch
    window.fetch = (address, more) => {
        if (address.startsWith("v1/stream")) window.asked = [address, more.headers.authorization]
        return ask(address, more)
    }
    window.confirm = (question) => (window.question = question)
"""


@needs("Chromium")
def test_an_administrator_sees_why_messages_were_given_up_and_decides(cluster: Cluster, tmp_path: Path) -> None:
    """No address has the administrator's token, because proxies keep addresses in their logs."""
    address, key = f"http://127.0.0.1:{cluster.port + 200}", tmp_path / "ops.pem"
    allowed = ("--admin", "--watch", "--subscribe", ">", "--subscribe", "$dead.>")
    assert run("key", "add", "ops", *allowed, "--file", str(key), "--server", cluster.server).code == 0
    token = run("token", str(key), "anna", "--server", cluster.server).out.decode().strip()
    for payload in ("one", "two"):
        assert run("publish", "letters.new", payload, "--server", cluster.server).code == 0
    given = _ask(address, "fetch?filter=letters.new&max=2&wait=20")["messages"]
    reason = "<b>nobody</b> lives there"
    _ask(address, "settle", reject=[one["delivery"] for one in given], reason=reason)
    with Browser(tmp_path / "browser", f"{address}/#token={token}") as browser:
        show(browser, "groups")
        browser.run(SPY)
        show(browser, "messages")
        browser.wait("window.asked && document.querySelector('#messages .text') !== null")
        stream, shown = browser.value("window.asked")
        assert (token in stream, shown) == (False, f"Bearer {token}")
        for view in ("groups", "groups?group=mail"):
            show(browser, view)
            browser.wait("document.querySelectorAll('#letters li .reason').length === 2")
            assert browser.value("document.querySelector('#letters .reason').textContent") == reason
        show(browser, "clients")
        browser.wait("document.querySelector('#about-clients').textContent.includes('are shown')")
        show(browser, "groups")
        browser.wait("document.querySelectorAll('#letters li .reason').length === 2")
        last = "[...document.querySelectorAll('#letters li')].at(-1)"
        browser.wait(f"{last}.querySelector('.action button') !== null")
        first, second = run("dlq", "list", "mail", "--server", cluster.server).rows
        wrong = run("dlq", "drop", "mail", "--seq", str(first["of_seq"]), "--server", cluster.server)
        assert (wrong.code, "not a pending dead letter of mail" in wrong.err) == (1, True)
        commands = browser.value(f"[...{last}.querySelectorAll('code')].map(one => one.textContent)")
        assert commands == [
            f"lanyinglog dlq {verb} --seq {first['seq']} --server {cluster.server} mail" for verb in DECISIONS
        ]
        assert "lanyinglog dlq list --server" in browser.value("document.body.textContent")
        assert browser.value(ELSEWHERE) == []
        browser.value(f"[...{last}.querySelectorAll('.action button')].find(one => one.textContent === 'Drop').click()")
        browser.wait("document.querySelectorAll('#letters li').length === 1")
        assert browser.value("window.question").startswith("Drop this message?")
        browser.value("document.querySelector('#letters .action button').click()")
        browser.wait("!document.querySelector('#letters li')")
    (again,) = _ask(address, "fetch?wait=20")["messages"]
    assert again["payload"] == second["payload"]


DECISIONS = ("redrive", "drop")
ELSEWHERE = """
    document.body.textContent.split("lanyinglog ").slice(1)
        .filter((one) => /^(dlq|group|log|publish|subscribe) /.test(one) && !one.includes("--server"))
"""
"""Commands in the page that would go to another cluster."""


@needs("Chromium")
def test_the_rows_of_a_table_are_shown_in_pages_and_as_text(cluster: Cluster, tmp_path: Path) -> None:
    url, text = f"http://127.0.0.1:{cluster.port + 200}/", "<img src=x onerror=alert()>"
    keys = [*(f"k{number:02}" for number in range(50)), f"z+{text}"]
    puts = [{"table": "prices", "key": key, "value": text} for key in keys]
    urllib.request.urlopen(f"{url}v1/messages", json.dumps(puts).encode()).close()
    shown = "[...document.querySelectorAll('#rows summary > :first-child')].map((one) => one.textContent).join()"
    with Browser(tmp_path, f"{url}#/tables") as browser:
        browser.wait("document.querySelector('#tables td:nth-child(2)')?.textContent === '51'")
        browser.value("document.querySelector('#tables a').click()")
        browser.wait(f"{shown} === '{','.join(keys[:50])}'")
        browser.value("document.querySelector('#next-rows').click()")
        browser.wait(f"{shown} === '{keys[50]}'")
        browser.value("document.querySelector('[name=prefix]').value = 'k07'; scan.requestSubmit()")
        browser.wait(f"{shown} === 'k07' && document.querySelector('#rows .text').textContent === '{text}'")
        assert browser.value("document.images.length") == 0
        for query, answer in [
            ("table=pirces", "No table of this name"),
            ("table=prices&prefix=x", "Rows on this page: 0"),
            ("table=pirces&prefix=k", "No table of this name"),
        ]:
            show(browser, f"tables?{query}")
            browser.wait(f"document.querySelector('#about-rows').textContent.startsWith('{answer}')")
        show(browser, "push")
        browser.wait("!document.querySelector('#no-push').hidden")


@needs("Chromium")
def test_100_rows_are_two_pages_which_begin_in_sight_and_lead_back(cluster: Cluster, tmp_path: Path) -> None:
    url = f"http://127.0.0.1:{cluster.port + 200}/"
    keys = [f"customer:2027:cn-north:{number:06}" for number in range(100)]
    puts = [{"table": "customers", "key": key, "value": "1"} for key in [*keys, "other"]]
    urllib.request.urlopen(f"{url}v1/messages", json.dumps(puts).encode()).close()
    first = "document.querySelector('#rows summary > :first-child')"
    links = "[...document.querySelectorAll('#tables-view .action a:not([hidden])')].map((link) => link.textContent)"
    with Browser(tmp_path, f"{url}#/tables?table=customers&prefix=customer:") as browser:
        browser.set_width(390)
        browser.wait(f"{first}?.textContent === '{keys[0]}'")
        assert browser.value(f"{first}.scrollWidth <= {first}.clientWidth"), "the key is cut off"
        for link, key, shown in [
            ("next", keys[50], ["First page", "Previous page"]),
            ("previous", keys[0], ["Next page"]),
        ]:
            browser.run(f"const link = document.querySelector('#{link}-rows'); link.scrollIntoView(); link.click()")
            browser.wait(f"{first}.textContent === '{key}'")
            assert 0 <= browser.value(f"{first}.getBoundingClientRect().top") < 700
            assert (browser.value("rows.childElementCount"), browser.value(links)) == (50, shown)
            browser.reload()
            browser.wait(f"{first}?.textContent === '{key}'")
            assert browser.value(links) == shown


@needs("Chromium")
def test_a_phone_shows_a_groups_name_on_one_line(cluster: Cluster, tmp_path: Path) -> None:
    row = {"group": "order-confirmation-emails", "behind": 123_456, "held": 0, "letters": 0, "members": 1, "words": ""}
    with Browser(tmp_path, f"http://127.0.0.1:{cluster.port + 200}/") as browser:
        browser.set_width(390)
        show(browser, "groups")
        browser.run(TELL.replace("way: WAY", f"groups: {json.dumps({'rows': [row], 'more': False})}"))
        browser.wait(f"document.querySelector('#groups a')?.textContent === '{row['group']}'")
        assert browser.value("document.querySelector('#groups a').getClientRects().length") == 1
        assert browser.value("document.documentElement.scrollWidth <= innerWidth")


@needs("Chromium")
def test_a_limited_token_begins_with_what_it_may_read_and_is_told_nothing_untrue(cluster, tmp_path) -> None:
    address, (private, public) = f"http://127.0.0.1:{cluster.port + 200}", new_key()
    with sync.connect(cluster.server) as client:
        client.publish("limited.a", "mine")
        rights = {"watch": True, "subscribe": ["$dead.>", "class.{room}", "limited.>"]}
        key = client.ask("key_set", key="limited", public=public, **rights)
    token = sign(private, key="limited", cluster=key["cluster"], user="anna", life_s=600)
    with Browser(tmp_path, f"{address}/#token={token}") as browser:
        show(browser, "messages")
        browser.wait("document.querySelector('#messages .text')?.textContent === 'mine'")
        show(browser, "groups?group=nobody")
        browser.wait("document.querySelector('#about-group').textContent")
        assert browser.value("document.querySelector('#no-letters').hidden")


@needs("Chromium")
def test_messages_are_found_by_time_and_paged_both_ways_and_shown_exactly(cluster: Cluster, tmp_path: Path) -> None:
    seqs = "[...document.querySelectorAll('#messages [data-seq]')].map((one) => +one.dataset.seq).join()"
    with sync.connect(cluster.server) as client:
        acks = list(client.publish_many("paged.a", ["x"] * 60))
        last = [b"\xff\x00", '{"id":9007199254740993,"a":["\\u8336",{}]}', "<" * (1 << 19)]
        acks += [client.publish("paged.a", payload) for payload in last]
    at = datetime.fromtimestamp(acks[60].timestamp // 10**3 / 1e6, UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ")
    with Browser(tmp_path, f"http://127.0.0.1:{cluster.port + 200}/#/messages?filter=paged.a&at={at}") as browser:
        browser.wait(f"{seqs} === '{','.join(str(ack.seq) for ack in acks[60:])}'")
        browser.value("document.querySelectorAll('#messages details').forEach((one) => (one.open = true))")
        browser.wait("document.querySelectorAll('#messages pre').length === 3")
        assert browser.value("[...document.querySelectorAll('#messages pre')].map((one) => one.textContent)") == [
            "ff 00 ",
            '{\n  "id": 9007199254740993,\n  "a": [\n    "茶",\n    {}\n  ]\n}',
            "<" * 100_000,
        ]
        for link, page in (("earlier", acks[10:60]), ("earlier", acks[:10]), ("later", acks[10:60])):
            browser.value(f"document.querySelector('#{link}').click()")
            browser.wait(f"{seqs} === '{','.join(str(ack.seq) for ack in page)}'")
        browser.run("prefix.value = 'paged.a'; prefix.dispatchEvent(new Event('input'))")
        browser.wait("/^paged.a63/.test(document.querySelector('#topic-list').textContent)")

        with sync.connect(cluster.server) as client:
            deletion = client.delete_message("paged.a", acks[0].seq)
        browser.run("prefix.value = '$sys.deleted.paged'; prefix.dispatchEvent(new Event('input'))")
        browser.wait("document.querySelector('#topic-list a')?.textContent === '$sys.deleted.paged.a'")
        browser.run("document.querySelector('#browse').elements.at.value = ''")
        browser.run("document.querySelector('#topic-list a').click()")
        browser.wait(f"{seqs} === '{deletion.seq}'")
        browser.run("document.querySelector('#messages details').open = true")
        browser.wait(f"document.querySelector('#messages pre')?.textContent === '{acks[0].seq}'")
        browser.wait("document.querySelector('#messages .fate').textContent.includes('No group')")


@needs("Chromium")
@pytest.mark.parametrize(
    ("page", "english", "chinese"), [("", "Overview", "概览"), ("inbox", "Whose inbox", "这是谁的收件箱")]
)
def test_a_page_has_the_browsers_language_until_it_is_switched(cluster, tmp_path, page, english, chinese) -> None:
    with Browser(tmp_path, f"http://127.0.0.1:{cluster.port + 200}/{page}", "--accept-lang=fr,zh-CN,en") as browser:
        browser.wait(f"document.body?.innerText.includes('{chinese}')")
        browser.value("document.querySelector('#language').click()")
        browser.wait(f"document.documentElement.lang === 'en-GB' && document.body.innerText.includes('{english}')")


BREAK_THE_GROUPS = """
    window.ask = window.fetch
    window.fetch = async (address, more) => {
        const answer = await ask(address, more)
        if (address !== "v1/cluster") return answer
        return Response.json({ ...(await answer.json()), groups: { rows: [null] } })
    }
"""


@needs("Chromium")
def test_an_order_is_found_by_its_key_or_text_and_a_search_can_be_stopped(cluster: Cluster, tmp_path: Path) -> None:
    topic, about = f"买家.{topic_token('张伟')}.orders", "document.querySelector('#about-search').textContent"
    with sync.connect(cluster.server) as client:
        client.publish_many(topic, ["another"] * 2_500)
        client.publish(topic, json.dumps({"note": "买<img>"}), key="SO-42")
    lines = "[...document.querySelectorAll('#messages :is(.key, .text)')].map((one) => one.textContent)"
    order, others = ["SO-42", '{"note": "买<img>"}'], ["", "another"] * 50
    with Browser(tmp_path, f"http://127.0.0.1:{cluster.port + 200}/") as browser:
        show(browser, "messages")
        browser.wait(f"{lines}.includes('SO-42')")  # this node has all of them
        for query, outcome, shown in [
            ("text=so-42", "Finished: 2,501 messages searched, 1 found", order),
            ("text=another", "Stopped before the end: 50 messages searched, 50 found", others),
            ("text=买", "Finished: 2,501 messages searched, 1 found", order),
            ("text=买&until=2020-01-01T00:00:00Z", "Finished: 0 messages searched, 0 found", []),
        ]:
            show(browser, f"messages?filter=买家.张伟.orders&{query}")
            browser.wait(f"{about} === '{outcome}'")
            assert browser.value(lines) == shown
        browser.run("""
            const real = fetch
            window.fetch = (url, options) => {
              if (/messages.*after=/.test(url)) (window.fetch = real), document.querySelector("#stop").click()
              return real(url, options)
            }""")
        show(browser, "messages?filter=买家.张伟.orders&text=so-42")
        browser.wait(f"{about} === 'Stopped before the end: 1,000 messages searched, 0 found'")
        browser.run("later.click()")
        browser.wait(f"{about} === 'Finished: 1,501 messages searched, 1 found'")


@needs("Chromium")
def test_a_panel_that_fails_is_named_until_it_works_again(cluster: Cluster, tmp_path: Path) -> None:
    is_named = "document.querySelector('#health').textContent.includes('show this view')"
    with Browser(tmp_path, f"http://127.0.0.1:{cluster.port + 200}") as browser:
        show(browser, "groups")
        browser.run(BREAK_THE_GROUPS)
        browser.wait(f"{is_named} && document.documentElement.dataset.state === 'unhealthy'")
        browser.run("window.fetch = ask")
        browser.wait(f"!{is_named}")


def test_any_node_tells_what_the_doctor_says_of_a_lost_one(cluster: Cluster) -> None:
    _, [lost, other] = cluster.roles()
    os.kill(lost["pid"], signal.SIGKILL)
    until(lambda: not is_claimed(cluster.directory / lost["node"] / "data"))
    found = next(one for one in run("doctor", "--server", other["client"]).rows if not one["ok"])
    port = int(other["client"].rpartition(":")[2]) + 200
    looked = time.time()
    with urllib.request.urlopen(f"http://127.0.0.1:{port}/v1/cluster", timeout=30) as answer:
        told = json.load(answer)
    (silent,) = (row for row in told["nodes"] if row["silent_since"])
    assert silent["node"] == lost["node"]
    assert silent["silent_since"] < looked, "it is when the node was last heard, not when somebody looked"
    same = ("check", "advice")  # a connection may break in another way the second time, and ``found`` says how
    assert [told["findings"][0][name] for name in same] == [found[name] for name in same]
    assert cluster.start().code == 0


LOSE_A_REPLY = """
    const ask = window.fetch
    window.fetch = async (address, more) => {
        const answer = await ask(address, more)
        if (address !== "v1/push/broadcasts") return answer
        window.fetch = ask
        window.sentBody = JSON.parse(more.body)
        throw new TypeError("lost")
    }
"""


@needs("Chromium")
def test_the_console_sends_a_broadcast_once_and_only_with_the_right_to_campaigns(
    cluster: Cluster, tmp_path: Path
) -> None:
    """It is the last test, because the others expect a cluster that has not used push."""
    address, title = f"http://127.0.0.1:{cluster.port + 200}", "<img src=x onerror=alert()> 半价"
    tokens = {}
    with sync.connect(cluster.server) as client:
        client.audiences.add("三年级", ["李娜", "anna"])
        for name, right in [("viewer", "watch"), ("campaigns", "campaigns")]:
            private, public = new_key()
            key = client.ask("key_set", key=name, public=public, **{right: True})
            tokens[name] = sign(private, key=name, cluster=key["cluster"], user="anna", life_s=600)
        with Browser(tmp_path, f"{address}/console#token={tokens['viewer']}") as browser:
            browser.wait("document.querySelector('#refused')?.textContent.includes('lacks --campaigns')")
            assert browser.value("document.querySelector('main').hidden")
            client.push.set_category("offers")
            browser.value(f"location.hash = 'token={tokens['campaigns']}'")
            browser.wait("document.querySelector('#audiences option')?.value === '三年级'")
            browser.run(f"""{LOSE_A_REPLY}
                const {{ audience, title, url }} = draft.elements
                audience.value = "三年级"
                title.value = {json.dumps(title)}
                url.value = "shop://sale"
                draft.elements.badge.value = "unread"
                const [text, id] = buttons.querySelectorAll("input")
                text.value = title.value
                id.value = "buy"
            """)
            assert browser.value("draft.elements.category.validity.valueMissing")
            browser.run("""
                draft.elements.category.selectedIndex = 1
                draft.dispatchEvent(new Event("input"))
                review.click()""")
            browser.wait("dialog.open && question.textContent === 'Send to 2 users?'")
            assert "consent is not checked" in browser.value("particulars.textContent")
            assert browser.value("document.querySelectorAll('img, dialog a').length") == 0
            assert client.broadcasts.list() == []
            press = "document.querySelector('#confirm').click();"
            browser.value(2 * press)
            browser.wait("document.querySelector('#about-dialog').textContent.includes('may have been sent')")
            sent = browser.value("window.sentBody")
            browser.reload()
            browser.wait("document.querySelector('#audiences option') !== null")
            assert "It may have been sent" in browser.value("document.querySelector('#about-draft').innerText")
            assert browser.value("draft.elements.category.selectedOptions[0].text") == "None: consent is not checked"
            browser.run("review.click()")
            browser.wait("dialog.open")
            browser.value(press)
            browser.wait(f"!dialog.open && list.querySelector('.title')?.textContent === {json.dumps(title)}")
            browser.value("list.querySelector('button').click()")
            browser.wait("list.querySelector('button').textContent === 'Resume'")
            assert [(one.audience, one.state) for one in client.broadcasts.list()] == [("三年级", "paused")]
            assert (sent["badge"], sent["actions"]) == ("unread", [{"id": "buy", "title": title}])

            browser.value("list.querySelector('summary').click()")
            browser.wait("list.querySelector('details button') !== null")
            assert browser.value("list.querySelector('.card').textContent.includes('shop://sale')")
            browser.run("""
                list.querySelector('details button').click()
                draft.elements.url.value = "www.shop.example/{name}"
                draft.dispatchEvent(new Event("input"))""")
            browser.reload()
            browser.wait("document.querySelectorAll('#preview .slip').length === 2")
            kept = "[draft.elements.audience, draft.elements.title, ...buttons.querySelectorAll('input')]"
            assert browser.value(f"{kept}.slice(0, 4).map((one) => one.value)") == ["三年级", title, title, "buy"]
            assert browser.value("draft.elements.category.selectedOptions[0].text") == "None: consent is not checked"
