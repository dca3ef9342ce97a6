"""The tutorial works as written: its files are saved, its commands run on terminals, and their output is compared."""

from __future__ import annotations

import os
import pty
import re
import shlex
import signal
import subprocess
import sys
import termios
import threading
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest
from support.browser import Browser
from support.ports import free_port
from support.prerequisites import needs
from support.waiting import until

import lanyinglog.sync

TUTORIAL = Path(__file__).parents[2] / "docs" / "tutorial.md"
PROGRAMS = os.environ.get("TESTS_TUTORIAL_BIN", str(Path(sys.executable).parent))
"""The directory of ``lanyinglog`` and ``python``. The variable selects an installation outside the checkout."""
WAIT_S_MAX = 90
_CONTROL = re.compile(r"\x1b(\[[0-9;?]*[a-zA-Z]|[78])")
_VARYING = re.compile(r"\d{4}-\d\d-\d\d|\d\d:[\d:.]+|[\d.]+ s\b|\b[0-9a-f]{16,}\b|\bn[123]\b|(?<=order )\d{3}\b")


def comparable(output: str) -> str:
    return " ".join(_VARYING.sub("_", _CONTROL.sub("", output)).split())


class Terminal:
    """A shell command on a terminal of its own."""

    def __init__(self, command: str, directory: Path) -> None:
        self._terminal, theirs = pty.openpty()
        termios.tcsetwinsize(theirs, (40, 120))
        variables = {name: value for name, value in os.environ.items() if not name.startswith("LANYINGLOG_")}
        variables |= {"PATH": f"{PROGRAMS}:{os.environ['PATH']}", "TERM": "xterm"}
        # Opening the terminal makes it the new session's controlling one, from which alone `dev` reads commands.
        command = f"exec <>{os.ttyname(theirs)}; {command}"
        self._process = subprocess.Popen(
            command, shell=True, cwd=directory, env=variables, start_new_session=True, stdout=theirs, stderr=theirs
        )
        os.close(theirs)
        self._output, self._has_ended, self._changed = b"", False, threading.Condition()
        threading.Thread(target=self._read, daemon=True).start()

    @property
    def output(self) -> str:
        return comparable(self._output.decode(errors="replace"))

    def _read(self) -> None:
        while not self._has_ended:
            more = b""
            with suppress(OSError):  # the end of a terminal's output
                more = os.read(self._terminal, 1 << 16)
            with self._changed:
                self._output, self._has_ended = self._output + more, not more
                self._changed.notify_all()

    def wait_for(self, text: str) -> None:
        with self._changed:
            self._changed.wait_for(lambda: self._has_ended or comparable(text) in self.output, WAIT_S_MAX)
        assert comparable(text) in self.output

    def finish(self) -> str:
        with self._changed:
            assert self._changed.wait_for(lambda: self._has_ended, WAIT_S_MAX), self.output
        self._process.wait()
        return self.output

    def type(self, line: str) -> None:
        os.write(self._terminal, f"{line}\n".encode())

    def interrupt(self) -> None:
        if self._process.poll() is None:
            os.killpg(self._process.pid, signal.SIGINT)
        self.finish()

    def close(self) -> None:
        self.interrupt()
        os.close(self._terminal)


class Reader:
    """Follows the tutorial, or another ``page``, in ``directory``, with free ports in place of the default ones."""

    def __init__(self, directory: Path, terminals: ExitStack, page: Path = TUTORIAL) -> None:
        self.directory, self._terminals = directory, terminals
        self.port = free_port()
        ports = {str(7420 + offset): str(self.port + offset) for offset in (0, 200, 201, 202, 300)}
        ports["8000"] = str(free_port(nodes=1))
        self.text = re.sub(rf"\b({'|'.join(ports)})\b", lambda found: ports[found[0]], page.read_text())
        self.text = self.text.replace("time.sleep(0.1)", "time.sleep(0.01)")
        self.unused = re.findall(r"```(\w+)\n(.*?)```", self.text, re.S)

    def next_block(self, language: str) -> str:
        found, block = self.unused.pop(0)
        assert found == language, block
        return block

    def save(self, name: str, language: str = "python") -> None:
        block = self.next_block(language)
        assert f"as `{name}`:\n\n```{language}\n{block}" in self.text
        (self.directory / name).write_text(block)

    def terminal(self, command: str) -> Terminal:
        terminal = Terminal(f"LANYINGLOG_SERVER=127.0.0.1:{self.port} exec {command.strip()}", self.directory)
        self._terminals.callback(terminal.close)
        return terminal

    def start(self) -> Terminal:
        """Starts the next command, and waits for the output that the tutorial shows."""
        terminal = self.terminal(self.next_block("sh"))
        terminal.wait_for(self.next_block("text"))
        return terminal

    def run(self) -> None:
        """Runs the next command, whose whole output the tutorial shows."""
        assert self.terminal(self.next_block("sh")).finish() == comparable(self.next_block("text"))


@pytest.fixture
def reader(tmp_path: Path) -> Iterator[Reader]:
    (tmp_path / "cafe" / "pages").mkdir(parents=True)
    with ExitStack() as terminals:
        yield Reader(tmp_path / "cafe", terminals)


def wait_for_message(client: lanyinglog.sync.Client, topic: str, text: str) -> None:
    with client.subscribe(topic, start="first") as messages:
        while not any(text in message.text for message in messages.next_batch(WAIT_S_MAX)):
            pass


def kill_the_leader_in_a_rush(reader: Reader, dev: Terminal, client: lanyinglog.sync.Client) -> None:
    reader.save("rush.py")
    rush = reader.terminal(reader.next_block("sh"))
    wait_for_message(client, "orders.crowd", "coffee 10")
    leader = client.log_info()["node"]
    dev.type(f"kill {leader}")
    assert rush.finish() == comparable(reader.next_block("text"))
    assert client.log_info()["node"] != leader
    dev.type(f"start {leader}")
    # The next commands know only the first node, and would say that they wait for it.
    with lanyinglog.sync.connect(f"127.0.0.1:{reader.port}", timeout=WAIT_S_MAX) as first_node:
        first_node.log_info()


def order(page: Browser, drink: str, *, listed: str) -> None:
    page.run(f"order.drink.value = '{drink}'; order.requestSubmit()")
    page.wait(f"[...ready.children].map((one) => one.textContent).join() === '{listed}'")


@needs("Chromium")
def test_each_step_shows_what_the_tutorial_says(reader: Reader, tmp_path: Path) -> None:
    assert "pip install" in reader.next_block("sh")
    dev = reader.terminal(f"{reader.next_block('sh').strip()} --port {reader.port}")
    dev.wait_for("the cluster is up")
    reader.run()
    reader.save("order.py")
    reader.run()
    reader.run()

    reader.save("kitchen.py")
    kitchen = reader.start()
    reader.run()
    with lanyinglog.sync.connect([f"127.0.0.1:{reader.port + place}" for place in range(3)]) as client:
        kill_the_leader_in_a_rush(reader, dev, client)

        reader.run()
        reader.save("sign_in.py")
        reader.start()
        reader.save("pages/index.html", "html")
        with Browser(tmp_path / "browser", re.search(r"Open <(.*?)>", reader.text)[1]) as page:
            page.wait("document.querySelector('#signIn')?.onsubmit != null")
            for password, notice in [("rose", "Wrong name or password"), ("tulip", "Hello, anna")]:
                page.run(f"signIn.user.value = 'anna'; signIn.password.value = '{password}'; signIn.requestSubmit()")
                page.wait(f"notice.textContent === '{notice}'")
            order(page, "cocoa", listed="tea,cocoa")
            reader.run()

            program, added = reader.directory / "kitchen.py", reader.next_block("python")
            program.write_text(re.sub(r"( +)result.publish.*\n", rf"\g<0>\1{added}", program.read_text()))
            kitchen.interrupt()
            reader.terminal("python kitchen.py")
            reader.run()
            order(page, "latte", listed="tea,cocoa,latte")
            page.wait("notice.textContent === 'Your latte is ready'")
            wait_for_message(client, "$push.receipts", "confirmed")
            reader.run()
    reader.run()
    dev.wait_for(reader.next_block("text"))
    assert "latte" not in dev.output
    assert reader.unused == []


@needs("Chromium")
def test_the_class_chat_of_the_guide_to_rooms_works(tmp_path: Path) -> None:
    with ExitStack() as stack:
        reader = Reader(tmp_path, stack, TUTORIAL.with_name("rooms.md"))

        def run(script: str) -> str:
            return reader.terminal(f"sh -ec {shlex.quote(script)}").finish()

        make_directory, dev = reader.next_block("sh").splitlines()
        run(make_directory)
        reader.terminal(f"{dev} --port {reader.port}").wait_for("the cluster is up")
        run(reader.next_block("sh"))
        reader.save("pages/chat.html", "html")
        run(f"({reader.next_block('sh')}) > links")
        annas_link, bens_link = (tmp_path / "links").read_text().split()
        changes = reader.next_block("sh")
        client = stack.enter_context(lanyinglog.sync.connect(f"127.0.0.1:{reader.port}"))
        client.publish_many("room.7b.chat.anna", [f"line {number}" for number in range(60)])

        page = stack.enter_context(Browser(tmp_path / "browser", bens_link))

        def wait_for(tag: str, text: str) -> None:
            page.wait(f"document.querySelector('{tag}')?.textContent === '{text}'")

        wait_for("mark", "60 unread")
        wait_for("p", "anna, ben (online)")
        wait_for("li", "anna: line 10")
        page.run("document.querySelector('summary').click(); document.querySelector('button').click()")
        wait_for("li", "anna: line 0")
        wait_for("mark", "")
        page.run("document.querySelector('input').value = 'hello'; document.forms[0].requestSubmit()")
        wait_for("li:last-child", "ben: hello")
        run(changes)
        wait_for("b", "8a")
        _, runbook = reader.unused[-1]
        run(f"({runbook}) > findings || test $? = 1")
        *_, removal, verdict = (tmp_path / "findings").read_text().splitlines()
        assert removal.strip().endswith("[room:2:7b:ben]") and "not a member" in verdict

        exec(reader.next_block("python").replace("chat.pem", str(tmp_path / "chat.pem")), backend := {})
        page.open(f"{annas_link.partition('#')[0]}#{backend['token_for'](client, 'anna')}")
        wait_for("mark", "61 unread")
        client.publish_many("room.7b.chat.ben", ["more"] * 40)
        wait_for("mark", "99+ unread")

        page.run("document.querySelector('summary').click()")
        until(lambda: client.table("last-read").get("anna.7b"))
        page.run("document.querySelector('summary').click()")
        client.ask("log_create", name="chat", filters=["room.>"], purge=True)
        client.publish_many("room.7b.chat.ben", ["in a log whose seqs begin again"] * 3, timeout=60)
        wait_for("mark", "3 unread")
        page.run("Promise.reject({ code: 'rewound' })")
        wait_for("li", "ben: in a log whose seqs begin again")
