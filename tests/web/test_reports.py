"""In Chromium: the dashboard and the console report what the cluster has done, and keep the focus near an action."""

from __future__ import annotations

import json
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.browser import WAIT_S_MAX, Browser
from support.cli_process import Cluster, run
from support.ports import free_port
from support.prerequisites import needs
from support.waiting import until
from support.web.push_cluster import origin_of

from lanyinglog import sync
from lanyinglog.machine.groups import FAILED_MAX

pytestmark = needs("Chromium")
CHINESE = "--accept-lang=zh-CN"
OUTCOME = "document.querySelector('#letters .outcome')?.textContent"
POSITION = "document.querySelector('#letters .pager span')?.textContent"
AGREE = "window.confirm = (question) => (window.question = question)"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    made = Cluster(tmp_path_factory.mktemp("reports") / "cluster", free_port(), with_pusher=True)
    try:
        assert made.start().code == 0
        yield made
    finally:
        made.stop()


@pytest.fixture(scope="module")
def token(cluster: Cluster) -> str:
    key, allowed = cluster.directory / "ops.pem", ("--admin", "--watch", "--subscribe", ">", "--subscribe", "$dead.>")
    assert run("key", "add", "ops", *allowed, "--file", str(key), "--server", cluster.server).code == 0
    return run("token", str(key), "anna", "--server", cluster.server).out.decode().strip()


@pytest.fixture
def client(cluster: Cluster) -> Iterator[sync.Client]:
    with sync.connect(cluster.server, timeout=WAIT_S_MAX) as connected:
        yield connected


def make_letters(client: sync.Client, group: str, count: int) -> int:
    """Gives a new group ``count`` dead letters with the key 4716, and no worker. Returns a seq of their messages."""
    stored = client.publish(group, "order", key="4716")
    for start in range(1, count, 1_000):
        client.publish_many(group, ["order"] * min(1_000, count - start))
    with client.work(group, group) as jobs:
        while count:
            for job in jobs.next_batch(timeout=WAIT_S_MAX):
                job.reject("no address")
                count -= 1
    until(lambda: client.ask("group_info", group=group)["behind"] == 0)
    return stored.seq


def press(browser: Browser, label: str) -> None:
    """Presses the button with ``label`` as the keyboard does, which gives it the focus."""
    button = f"[...document.querySelectorAll('button')].find((button) => button.textContent === {json.dumps(label)})"
    browser.wait(f"Boolean({button})")
    browser.run(f"{AGREE}; const button = {button}; button.focus(); button.click()")


def has_focus(selector: str) -> str:
    return f"Boolean(document.activeElement.closest('{selector}'))"


@pytest.mark.parametrize(("first", "second", "said"), [("Drop", "Redrive", "Redriven"), ("Redrive", "Drop", "Dropped")])
def test_a_dead_letter_that_a_colleague_has_taken_is_not_counted(cluster, client, token, tmp_path, first, second, said):
    group = f"taken-by-{first}"
    make_letters(client, group, 1)
    url = f"{origin_of(cluster)}/#/groups?group={group}&key=4716#token={token}"
    with Browser(tmp_path, "about:blank") as browser:
        late = browser.open(url)
        browser.wait(f"document.querySelector('#letters')?.innerText.includes('{second} 1 selected')")
        browser.open(url)
        press(browser, f"{first} 1 selected")
        browser.wait(f"{OUTCOME}.endsWith(': 1.')")
        browser.turn_to(late)
        press(browser, f"{second} 1 selected")
        browser.wait(f"{OUTCOME} === '{said}: 0. No longer pending, and so not changed: 1.'")
    assert client.ask("group_info", group=group)["failed"] == (first == "Redrive")


def test_redrive_all_says_how_many_are_left_and_drop_all_how_many_it_took(cluster, client, token, tmp_path):
    make_letters(client, "many", FAILED_MAX + 2_000)
    with Browser(tmp_path, f"{origin_of(cluster)}/#/groups?group=many#token={token}") as browser:
        browser.wait("document.querySelector('#letters')?.innerText.includes('12,000 dead letters')")
        press(browser, "Redrive all")
        assert "(12,000)?" in browser.value("window.question")
        browser.wait(f"{OUTCOME}.startsWith('Redriven: 10,000. Left: 2,000. Only so many')")
        assert "Dead again" not in browser.value(OUTCOME)
        press(browser, "Drop all")
        browser.wait("letters.innerText.startsWith('0 dead letters') && !letters.querySelector('.action')")
        browser.wait(f"{OUTCOME} === 'Dropped: 2,000.' && {has_focus('#letters')}")


def test_dead_letters_keep_their_page_over_a_reload_and_the_focus_over_a_search(cluster, client, token, tmp_path):
    seq = make_letters(client, "paged", 25)
    with Browser(tmp_path, f"{origin_of(cluster)}/#/groups?group=paged#token={token}") as browser:
        browser.wait(f"{POSITION} === 'Page 1 of 3'")
        press(browser, "Older")
        browser.reload()
        browser.wait(f"{POSITION} === 'Page 2 of 3'")

        browser.value("location.hash = '#/groups'")
        browser.wait("document.querySelector('#about-groups').hidden")
        panel = "[...letters.children].find((panel) => panel.textContent.includes('of paged'))"
        browser.wait(f"Boolean({panel})")
        browser.run(f"""
            const panel = {panel}, field = panel.querySelector("[name=key]")
            panel.open = true
            field.focus()
            field.value = "4716 "
            field.form.requestSubmit()""")
        browser.wait("letters.innerText.includes('Drop 1 selected') && document.activeElement.name === 'key'")

        browser.value(f"location.hash = '#/messages?filter=paged&seq={seq}'")
        browser.wait("Boolean(document.querySelector('#messages summary'))")
        browser.value("document.querySelector('#messages summary').click()")
        browser.wait("Boolean(document.querySelector('.fate a'))")
        browser.run("const link = document.querySelector('.fate a'); link.focus(); link.click()")
        browser.wait(has_focus("#letters"))
        press(browser, "Drop")
        assert browser.value("window.question").startswith("Drop this message? It will not")


def test_a_search_says_that_retention_has_removed_messages(cluster, client, token, tmp_path):
    assert (
        run("log", "create", "short", "--topics", "short.>", "--max-messages=5", "--server", cluster.server).code == 0
    )
    client.publish("short.orders", "order", key="4711")

    def is_trimmed() -> bool:
        client.publish("short.orders", "another")
        return json.loads(run("log", "info", "--log=short", "--server", cluster.server).out)["first_seq"] > 1

    until(is_trimmed)
    with Browser(tmp_path, f"{origin_of(cluster)}/#token={token}") as browser:
        browser.wait("document.querySelector('#logs')?.innerText.includes('short')")
        for start in ("", "&at=2020-01-01T00:00:00Z"):
            browser.value(f"location.hash = '#/messages?filter=short.orders&text=4711{start}'")
            browser.reload()
            browser.wait("/Retention has removed.*None of the remaining messages matches/s.test(messages.innerText)")


@pytest.mark.parametrize(("options", "words"), [((), "holds back retention"), ((CHINESE,), "阻碍了保留策略")])
def test_the_overview_and_the_groups_page_say_that_it_holds_back_retention(cluster, holder, tmp_path, options, words):
    with Browser(tmp_path, f"{origin_of(cluster)}/", *options) as browser:
        browser.wait(f"/{holder}.*{words}/.test(document.querySelector('#holds')?.innerText)")
        browser.value("document.querySelector('#holds a').click()")
        browser.wait(f"location.hash.includes('group={holder}') && groups.innerText.includes('{words}')")
        assert "Start or add workers" in browser.value("groups.innerText")


@pytest.fixture(scope="module")
def holder(cluster: Cluster) -> str:
    """A group without a worker, whose jobs are beyond the limit of their log."""
    server = ("--server", cluster.server)
    assert run("log", "create", "held", "--topics", "held.>", "--max-messages=5", *server).code == 0
    with sync.connect(cluster.server, timeout=WAIT_S_MAX) as client:
        with client.work("idle", "held.orders"):
            pass
        for _ in range(20):
            client.publish("held.orders", "order")
    until(lambda: json.loads(run("log", "info", "--log=held", *server).out)["held_bytes"], within_s=120)
    return "idle"


def search(browser: Browser, text: str) -> None:
    browser.run(f"search.value = {json.dumps(text)}; search.dispatchEvent(new Event('input'))")


def test_a_broadcast_keeps_the_text_and_title_that_its_template_had(cluster: Cluster, client, tmp_path: Path) -> None:
    client.audiences.add("buyers", ["nobody"])
    texts = {"en": {"title": "Order {order} has left", "body": "By ship"}, "zh-CN": {"title": "订单 {order} 已发货"}}
    client.templates.set("shipped", texts)
    for order in (41, 42):
        id = client.broadcasts.send("buyers", template="shipped", args={"order": order})
        until(lambda: client.broadcasts.info(id).state == "done")  # noqa: B023 - it is called at once
    client.broadcasts.send("buyers", template="shipped", args={"order": 43}, at=time.time() + 86_400)
    client.templates.set("shipped", {"en": {"title": "Parcel {order} is late", "body": "By foot"}})
    with Browser(tmp_path, f"{origin_of(cluster)}/console", CHINESE) as browser:
        browser.wait("document.querySelector('#list')?.childElementCount >= 3")
        for typed, title, said in [
            ("order 42", "订单 42 已发货", "By ship"),
            ("订单 41", "订单 41 已发货", "By ship"),
            ("parcel", "Parcel 43 is late", "By foot"),
        ]:
            search(browser, typed)
            browser.wait(f"list.childElementCount === 1 && list.querySelector('.title').textContent === '{title}'")
            browser.value("list.querySelector('summary').click()")
            browser.wait("Boolean(list.querySelector('.card'))")
            assert browser.value("list.querySelector('.card .title + .words').textContent") == said


def test_the_console_survives_wrong_ids_and_keeps_the_focus_on_a_cancelled_broadcast(cluster, client, tmp_path):
    client.audiences.add("later", ["nobody"])
    id = client.broadcasts.send("later", "Tomorrow", at=time.time() + 86_400)
    with Browser(tmp_path, f"{origin_of(cluster)}/console#/support?user=nobody&notification=typo") as browser:
        browser.wait("/Notification typo.*Devices of nobody/s.test(document.querySelector('#user')?.innerText)")
        search(browser, "0123456789abcdef")
        browser.wait("document.querySelector('#about-list').textContent === 'No broadcast has this id.'")
        assert browser.value("list.childElementCount") == 0
        search(browser, id)
        press(browser, "Cancel")
        press(browser, "Cancel broadcast")
        browser.wait(f"list.innerText.includes('cancelled') && !dialog.open && {has_focus('#list li')}")


def test_a_broadcast_that_is_being_sent_has_a_total(cluster: Cluster, client, tmp_path: Path) -> None:
    client.audiences.add("crowd", [f"user{number}" for number in range(30)])
    id = client.broadcasts.send("crowd", "Sale", at=time.time() + 86_400)
    midway = {"state": "sending", "waits_until": None, "members": None, "selected": 5, "released": 5, "waiting": 4}
    with Browser(tmp_path, f"{origin_of(cluster)}/console") as browser:
        browser.wait("document.querySelector('#list')?.childElementCount")
        browser.run(f"""
            const real = fetch
            window.fetch = async (url, options) => {{
              const answer = await real(url, options)
              if (!url.endsWith("{id}")) return answer
              return Response.json({{ ...(await answer.json()), ...{json.dumps(midway)} }})
            }}""")
        search(browser, id)
        browser.wait("/5 of 30 users.*4 in progress/s.test(list.innerText)")
