"""The classroom of docs/react.md in Chromium, with Vite's development server and so in StrictMode."""

from __future__ import annotations

import json
import os
import re
import shutil
import signal
import subprocess
import time
from pathlib import Path

import pytest
from support.browser import Browser
from support.docs.guide import SDK, Guide, follows
from support.docs.guide_blocks import DOCS
from support.ports import free_port
from support.prerequisites import needs, skip
from support.tiers import TESTS
from support.waiting import until
from support.web.page_network import PageNetwork

pytestmark = needs("Node.js", "npm")
NPM_S_MAX = 300
NPM_SETTINGS = {"audit": "false", "ignore_scripts": "true", "prefer_offline": "true", "update_notifier": "false"}
PROBE = """<script>
  // React reports a repeated key, and a snapshot that is not stable, to the console.
  const complain = (text) => localStorage.setItem("complaint", text)
  console.error = (...words) => complain(words.join(" "))
  addEventListener("error", (event) => complain(event.message))
  addEventListener("unhandledrejection", (event) => complain(event.reason.stack))
  const lines = () => [...document.querySelectorAll("li > span")].map((line) => line.textContent.trim())
  new MutationObserver(() => {
    const texts = lines().map((line) => line.replace(/ \\(.*/, ""))
    if (new Set(texts).size < texts.length) complain(`a line is shown twice: ${texts}`)
  }).observe(document, { childList: true, subtree: true })

  // While `held` is a map, timers of more than 2 s wait in it. A page that recovers meanwhile has waited for none
  // of them, which a busy machine could not show by its clock.
  let held = null
  const native = { set: setTimeout.bind(window), clear: clearTimeout.bind(window) }
  window.setTimeout = (work, ms, ...given) => {
    const run = () => work(...given)
    const id = native.set(() => (held && ms > 2000 ? held.set(id, run) : run()), ms)
    return id
  }
  window.clearTimeout = (id) => held?.delete(id) || native.clear(id)
</script>"""


def run_npm(script: str, directory: Path, variables: dict[str, str]) -> None:
    variables = variables | {f"npm_config_{name}": value for name, value in NPM_SETTINGS.items()}
    command = ["bash", "-euo", "pipefail", "-c", script]
    done = subprocess.run(command, cwd=directory, env=variables, capture_output=True, text=True, timeout=NPM_S_MAX)
    if done.returncode and re.search("ENOTFOUND|EAI_AGAIN|ECONNREFUSED|ENETUNREACH|ETIMEDOUT", done.stderr):
        skip("needs the packages of npm")
    assert done.returncode == 0, done.stdout + done.stderr


def replace_in(file: str, replacements: dict[object, object]) -> None:
    texts = {str(old): str(new) for old, new in replacements.items()}
    replaced, count = re.subn("|".join(texts), lambda found: texts[found[0]], Path(file).read_text())
    assert count == len(texts)
    Path(file).write_text(replaced)


class Page(Browser):
    @property
    def tab(self) -> str:
        return self._target

    def wait_for_text(self, text: str) -> None:
        self.wait(f"document.getElementById('root').textContent.includes({json.dumps(text)})")

    def wait_for_lines(self, lines: list[str]) -> None:
        self.wait(f"lines().join() === {json.dumps(','.join(lines))}")

    def click(self, label: str) -> None:
        button = f"[...document.querySelectorAll('button')].find((button) => button.textContent === '{label}')"
        self.wait(f"!!{button}")
        self.run(f"{button}.click()")

    def button_of(self, line: str) -> str:
        """An expression for the button beside ``line``, which is null if it has none."""
        return f"document.querySelectorAll('li')[lines().indexOf({json.dumps(line)})]?.querySelector('button')"

    def click_beside(self, line: str, label: str) -> None:
        self.wait(f"{self.button_of(line)}?.textContent === '{label}'")
        self.run(f"{self.button_of(line)}.click()")

    def send(self, text: str) -> None:
        self.wait("document.forms.length")
        self.run(f"document.forms[0].line.value = '{text}'; document.forms[0].requestSubmit()")

    def sign_in_elsewhere(self, user: str) -> None:
        """Changes the cookie as another tab would, so that the page does not know."""
        self.run(f"await fetch('/api/sign-in', {{ method: 'POST', body: '{user}' }})")

    def reload(self) -> None:
        self.value("window.isOld = true; location.reload()")
        self.wait("!window.isOld && document.forms.length")


class School:
    """The guide's cluster and servers, and a browser for each user. ``lines`` is what the room must have."""

    def __init__(self, guide: Guide) -> None:
        self.guide = guide
        self.network = guide.stack.enter_context(PageNetwork())
        page_port, backend_port = free_port(nodes=1), free_port(nodes=1)
        self.url = f"http://127.0.0.1:{page_port}"
        ignored = shutil.ignore_patterns("node_modules", "package-lock.json", "*.pem")
        shutil.copytree(DOCS / "examples/react_classroom", ".", ignore=ignored, dirs_exist_ok=True)
        replace_in("Classroom.tsx", {port: self.network.relay_to(guide.moved(port)) for port in (7620, 7621, 7622)})
        replace_in("vite.config.js", {5173: page_port, 8000: self.network.relay_to(backend_port)})
        replace_in("index.html", {"<title>": f"{PROBE}<title>"})
        run_npm(guide.take("npm install") + "npm run build", Path(), guide.variables)

        guide.start(guide.take("lanyinglog dev", {"5173": f"{page_port} --port {guide.port}"})).wait_for('"ready"')
        guide.run("key add class")
        self.client = guide.connect(",".join(f"127.0.0.1:{guide.port + place}" for place in range(3)))
        self.client.publish_many("room.7b.chat.ben", [f"old {number}" for number in range(60)])
        self.client.table("last-read").put("anna.room.7b.chat", str(self.stored()[-3].timestamp))
        self.lines = [f"ben old {number}" for number in range(60)]
        backend, vite = guide.take("flask --app", {"8000": backend_port}).splitlines()
        guide.start(backend).wait_for("Running on")
        guide.start(vite).wait_for("ready in")
        self.anna, self.ben = self.sign_in("anna"), self.sign_in("ben")

    def sign_in(self, user: str) -> Page:
        page = self.guide.stack.enter_context(Page(Path("node_modules", user).absolute(), self.url))  # Vite ignores it
        page.click(user)
        page.wait_for_text(f"{user} is connected")
        return page

    def stored(self):
        return self.client.history("room.7b.chat.*", limit=1_000).messages

    def expect(self, *new_lines: str) -> None:
        """Both pages show the end of ``lines``, and the log has exactly those."""
        self.lines += new_lines
        for page in self.anna, self.ben:
            page.wait(f"lines().length >= 50 && {json.dumps(','.join(self.lines))}.endsWith(lines().join())")
            assert page.value("localStorage.complaint") is None
        until(lambda: [f"{line.topic.split('.')[-1]} {line.text}" for line in self.stored()] == self.lines)


def use_every_hook(school: School) -> None:
    anna = school.anna
    school.guide.run("table put homework")
    for text in "Online: anna, ben", "Fractions, page 42", "Notifications (1)":
        anna.wait_for_text(text)
    anna.wait_for_lines(school.lines[10:])
    anna.click("Load older")
    anna.wait_for_lines(school.lines)
    anna.send("good morning")
    school.expect("anna good morning")
    anna.click("2 unread")
    anna.click("Mark all as read")
    anna.wait_for_text("Notifications (0)The trip is on Friday")
    newest_of_ben = str(school.stored()[-2].timestamp)
    until(lambda: school.client.table("last-read").get("anna.room.7b.chat").text == newest_of_ben)


def recall_and_remove(school: School) -> None:
    anna, ben = school.anna, school.ben
    for text in "typo", "rude", "spam":
        ben.send(text)
    school.expect("ben typo", "ben rude", "ben spam")
    anna.wait_for_text("3 unread")
    assert ben.value(f"{ben.button_of('anna good morning')} === null")
    ben.click_beside("ben typo", "Recall")
    anna.click_beside("ben rude", "Remove")
    anna.wait_for_text("1 unread")
    school.lines[-3:] = ["ben spam"]
    school.expect()


def miss_a_deletion(school: School) -> None:
    spam = school.stored()[-1]
    school.network.go_offline()
    school.ben.wait_for_text("ben is reconnecting")
    school.client.delete_message(spam.topic, spam.seq)
    school.network.go_online()
    school.anna.wait("!document.body.textContent.includes('unread')")
    school.lines.remove("ben spam")
    school.expect()


def remount(school: School) -> None:
    for number in range(3):
        school.anna.send(f"remount {number}")
        school.anna.click("8a")
        school.anna.wait_for_lines([])
        school.anna.click("7b")
    school.expect("anna remount 0", "anna remount 1", "anna remount 2")


def go_offline_with_two_tabs(school: School) -> None:
    anna, pages = school.anna, (school.anna, school.ben)
    school.network.go_offline()
    anna.send("offline 1")
    anna.open(school.url)
    anna.send("offline 2")
    anna.reload()
    anna.send("offline 3")
    anna.wait_for_lines([f"anna offline {number} (pending)" for number in (1, 2, 3)])
    school.client.publish("room.7b.chat.cem", "missed")
    for page in pages:
        page.run("held = new Map()")
    for page in pages:
        page.wait("held.size >= 2")  # the backoffs have grown
    school.ben.wait_for_text("ben is reconnecting")
    school.network.go_online()
    returned_at = time.monotonic()
    for page in pages:
        page.value("dispatchEvent(new Event('online'))")
    school.expect("cem missed", "anna offline 1", "anna offline 2", "anna offline 3")
    print(f"both pages had all lines {time.monotonic() - returned_at:.2f} s after the network's return")
    for page in pages:
        page.run("held.forEach((run) => run()); held = null")


def reload_during_a_send(school: School) -> None:
    school.network.lose_replies_with(b"unanswered", b"duplicate")  # the echo, and a field of the acknowledgement
    school.ben.send("unanswered")
    school.ben.send("behind it")
    until(lambda: school.stored()[-1].text == "unanswered")
    school.ben.reload()
    school.ben.wait_for_lines(["ben unanswered (pending)", "ben behind it (pending)"])
    school.network.lose_replies_with()
    school.expect("ben unanswered", "ben behind it")


def mute(school: School) -> None:
    school.network.go_offline()  # a new connection has the new role at once
    school.client.rooms.add("7b", "ben", role="")
    school.ben.wait_for_text("ben is reconnecting")
    school.network.go_online()
    school.ben.send("muted")
    school.ben.wait_for_text("muted (failed)")
    school.ben.click("Discard")
    school.client.rooms.add("7b", "ben", role="speaker")
    school.expect()


def end_and_renew_a_session(school: School) -> None:
    page = school.ben
    page.sign_in_elsewhere("anna")
    school.network.go_offline()  # only a new connection needs a token
    school.network.go_online()
    page.wait_for_text("ben is unauthorized")
    page.send("renewed")
    page.click("ben")
    school.expect("ben renewed")
    page.wait_for_text("ben is connected")


def revoke_and_change_the_user(school: School) -> None:
    page = school.ben
    page.sign_in_elsewhere("anna")
    school.guide.shell("lanyinglog key revoke class --user ben")
    page.wait_for_text("ben is unauthorized")
    school.network.go_offline()  # another node may not know of the revocation yet
    school.network.go_online()
    page.send("only as ben")
    page.wait_for_text("only as ben (pending)")
    page.click("anna")
    page.wait_for_text("anna is connected")
    page.send("at another desk")
    school.expect("anna at another desk")
    page.click("ben")
    school.expect("ben only as ben")
    assert "The trip" not in page.value("document.body.textContent")


def kill_the_leader(school: School) -> None:
    (pid,) = until(lambda: [row["pid"] for row in school.client.status() if row["role"] == "leader"])
    for number in range(10):
        school.anna.send(f"failover {number}")
        if number == 4:
            os.kill(pid, signal.SIGKILL)
    school.expect(*(f"anna failover {number}" for number in range(10)))


@needs("Chromium")
@follows("react.md")
def test_the_classroom_shows_every_line_once_and_in_order(guide: Guide) -> None:
    school = School(guide)
    use_every_hook(school)
    recall_and_remove(school)
    miss_a_deletion(school)
    remount(school)
    first_tab = school.anna.tab
    go_offline_with_two_tabs(school)
    reload_during_a_send(school)
    mute(school)
    end_and_renew_a_session(school)
    revoke_and_change_the_user(school)
    kill_the_leader(school)
    school.anna.turn_to(first_tab)
    school.expect()
    for page in school.anna, school.ben:
        page.wait("Object.keys(localStorage).join() === 'user'")


@pytest.mark.parametrize("major", [18, 19])
def test_the_hooks_hydrate_and_show_nothing_of_the_previous_user(major: int, tmp_path: Path) -> None:
    shutil.copytree(TESTS / "web/stores", tmp_path, dirs_exist_ok=True)
    (tmp_path / "package.json").write_text("{}")
    packages = f"'{SDK}' react@{major} react-dom@{major} happy-dom@21"
    run_npm(f"npm install --install-links {packages}", tmp_path, dict(os.environ))
    command = ["node", "--experimental-websocket", "rendering.mjs", f"ws://127.0.0.1:{free_port(nodes=1)}"]
    done = subprocess.run(command, cwd=tmp_path, stdout=subprocess.PIPE, text=True, timeout=120, check=True)
    assert done.stdout.startswith(f"{major}.")
