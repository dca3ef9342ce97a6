"""On a node that wants tokens: what a key allows can be asked, and its page opens with a token of its own."""

from __future__ import annotations

import json
import subprocess
import sys
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest
from client.loopback import loopback
from support.cli_process import Result, run
from support.client import scripted_nodes
from support.ports import free_port

import lanyinglog
from lanyinglog.access.certificates import MARK
from lanyinglog.access.tokens import new_key
from lanyinglog.cli.program import run as run_here
from lanyinglog.wire.codec import to_frame
from lanyinglog.wire.replies import OperationReply
from lanyinglog.wire.requests import OperationRequest


class Closed:
    """A node with a web port that is not open, and a directory for keys."""

    def __init__(self, directory: Path) -> None:
        port = free_port(nodes=1)
        self.directory = directory
        self.server, self.web = f"127.0.0.1:{port}", f"http://127.0.0.1:{port + 200}"
        command = [sys.executable, "-m", "lanyinglog", "node", "--id", "n1", "--data", str(directory / "data")]
        command += ["--client-listen", self.server, "--peer-listen", "127.0.0.1:0", "--log-format", "json"]
        command += ["--peers", f"n1=127.0.0.1:{port + 100}", "--web-listen", self.web.removeprefix("http://")]
        self.process = subprocess.Popen(command, stderr=subprocess.PIPE, start_new_session=True)
        assert self.process.stderr is not None
        next(line for line in map(json.loads, self.process.stderr) if line["event"] == "leader")

    def run(self, *arguments: str, **environment: str) -> Result:
        kept = {"DISPLAY": "", "WAYLAND_DISPLAY": "", "BROWSER": "", **environment}
        return run(*arguments, "--server", self.server, environment=kept)

    def status(self, path: str, token: str = "") -> int:
        headers = {"Authorization": f"Bearer {token}"} if token else {}
        try:
            with urllib.request.urlopen(
                urllib.request.Request(f"{self.web}{path}", headers=headers), timeout=30
            ) as answer:
                return int(answer.status)
        except urllib.error.HTTPError as error:
            return error.code


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Closed]:
    made = Closed(tmp_path_factory.mktemp("closed"))
    try:
        yield made
    finally:
        made.process.terminate()
        made.process.wait(30)


@pytest.fixture(autouse=True)
def _here(node: Closed, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Each test has a directory and a log without keys."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PYTHONPATH", str(Path(lanyinglog.__file__).parents[1]))
    yield
    with lanyinglog.sync.connect(node.server) as client:
        for row in client.ask("keys")["rows"]:
            client.ask("key_remove", key=row["key"])


def test_everybody_may_do_what_the_rule_for_them_says(node: Closed) -> None:
    asked = "/v1/messages?filter=status.eu"
    assert node.status(asked) == 401
    made = node.run("key", "set", "anyone", "--subscribe", "status.>", "--format", "table")
    assert (made.code, "without a token" in made.err) == (0, True)
    assert (node.status(asked), node.status("/v1/messages?filter=orders")) == (200, 401)
    assert node.run("key", "test", "anyone", "subscribe", "orders").rows[0]["may"] is False
    assert node.run("key", "remove", "anyone").code == 0
    assert node.status(asked) == 401


ALLOWED = "; allowed: user.anna.>, news"


@pytest.mark.parametrize(
    ("asked", "code", "words"),
    [
        (("web", "subscribe", "user.anna.inbox", "--user", "anna"), 0, f"may subscribe to 'user.anna.inbox'{ALLOWED}"),
        (
            ("web", "subscribe", "user.bob.inbox", "--user", "anna"),
            1,
            f"may not subscribe to 'user.bob.inbox'{ALLOWED}",
        ),
        (("web", "group", "billing", "--user", "anna"), 1, "may not work in group 'billing'; allowed: nothing"),
        (("web", "watch", "--user", "anna"), 0, "'anna' may watch"),
        (("web", "admin", "--user", "anna"), 1, "requires a signing key with --admin"),
        (("anyone", "publish", "news"), 1, "an anonymous client may not publish to 'news'; allowed: nothing"),
        (("cert:till", "publish", "orders.eu"), 0, "allowed: orders.>"),
        (("cert:app", "publish", "orders.eu"), 2, "For any other, 'app' may not publish to 'orders.eu'"),
        (("cert:till", "publish", "news"), 1, "'till' may not publish to 'news'; allowed: orders.>"),
        (("web", "subscribe", "news"), 2, "--user"),
        (("cert:till", "subscribe", "news", "--user", "x"), 2, "omit --user"),
        (("web", "subscribe", "--user", "anna"), 2, "needs a topic"),
        (("web", "publish", "a..b", "--user", "anna"), 2, "two dots"),
        (("wbe", "subscribe", "news", "--user", "anna"), 2, "no key 'wbe'; known keys: cert:*, cert:till, web"),
    ],
)
def test_it_is_told_without_a_try_what_somebody_may_do(
    node: Closed, asked: tuple[str, ...], code: int, words: str, capsys: pytest.CaptureFixture[str]
) -> None:
    with lanyinglog.sync.connect(node.server) as client:
        client.ask("key_set", key="web", public=new_key()[1], subscribe=["user.{sub}.>", "news"], watch=True)
        client.ask("key_set", key="cert:till", public=MARK, publish=["orders.>"])
        client.ask("key_set", key="cert:*", public=MARK)
    ended = run_here(["key", "test", *asked, "--format", "table", "--server", node.server])
    told = "".join(capsys.readouterr())
    assert (ended, words in told) == (code, True), told
    assert told.startswith(("yes: ", "no: ", "lanyinglog: ")[code])


def test_the_page_gets_a_token_that_looks_and_changes_nothing(node: Closed) -> None:
    refused = node.run("open")
    assert (refused.code, "--watch --subscribe '>' page" in refused.err) == (2, True)
    node.run("key", "add", "page", "--watch", "--subscribe", ">", "--publish", ">", "--table-write", ">")
    node.run("key", "add", "ops", "--watch", "--admin")
    (row,) = node.run("open").rows
    page, _, token = row["address"].partition("/#token=")
    assert (page, row["opened"]) == (node.web, False)
    assert node.status("/v1/cluster", token) == 200
    request = urllib.request.Request(f"{node.web}/v1/topics/a", b"x", {"Authorization": f"Bearer {token}"})
    with pytest.raises(urllib.error.HTTPError, match="403"):
        urllib.request.urlopen(request, timeout=30)
    request = urllib.request.Request(f"{node.web}/v1/rights", headers={"Authorization": f"Bearer {token}"})
    with urllib.request.urlopen(request, timeout=30) as answer:
        assert json.load(answer)["table_write"] == []
    assert "which a dashboard token should not" in node.run("open", "--key", "ops.pem").err
    Path("page.pem").write_text(Path("ops.pem").read_text())
    assert "rejects the token" in node.run("open").err


@pytest.mark.parametrize(
    ("arguments", "words"), [([""], "a user must be a name"), (["anna", "--publish", "a b"], "'a b'")]
)
def test_no_token_is_signed_that_nodes_would_refuse(
    arguments: list[str], words: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run_here(["token", "web.pem", *arguments]) in (1, 2)
    told = capsys.readouterr()
    assert told.out == "" and words in told.err


def test_a_key_that_was_replaced_signs_no_token(node: Closed, capsys: pytest.CaptureFixture[str]) -> None:
    """Its file stays when it is removed, and a new key of that name needs another one."""
    Path("web.pem").write_text(new_key()[0])
    with lanyinglog.sync.connect(node.server) as client:
        client.ask("key_set", key="web", public=new_key()[1])
    assert run_here(["token", "web.pem", "anna", "--server", node.server]) == 2
    told = capsys.readouterr()
    assert told.out == "" and "Is web.pem the current key of web?" in told.err


def test_a_private_key_is_kept_while_the_cluster_may_have_its_public_key(capsys: pytest.CaptureFixture[str]) -> None:
    refuse = scripted_nodes.lost_then(scripted_nodes.FORBIDDEN)

    def answer(request, message):
        if message.verb == "key_set":
            return refuse(request, message)
        return [to_frame(OperationReply({"rows": [], "more": False}), request)]

    with loopback() as cluster:
        server = cluster.serve(scripted_nodes.node({OperationRequest: answer}))
        assert run_here(["key", "add", "lost", "--server", server]) == 1
        told = capsys.readouterr().err
        assert "an earlier attempt" in told and "lost.pem" in told
        assert run_here(["key", "add", "refused", "--server", server]) == 1
    assert [file.name for file in Path().glob("*.pem")] == ["lost.pem"]


def test_a_browser_gets_the_token_where_other_users_do_not_see_it(node: Closed, tmp_path: Path) -> None:
    node.run("key", "add", "page", "--watch")
    browser = tmp_path / "browser"
    browser.write_text(
        f"#!{sys.executable}\nimport sys, http.client\n"
        "host, path = sys.argv[1].removeprefix('http://').split('/')\n"
        "for _ in range(2):\n"  # the second time, the door is closed or gone
        "    door = http.client.HTTPConnection(host)\n"
        "    door.request('GET', '/' + path)\n"
        "    print(door.getresponse().getheader('location'), file=open('seen', 'a'), flush=True)\n"
    )
    browser.chmod(0o700)
    done = node.run("open", BROWSER=f"{browser} %s")
    assert done.rows == [{"address": node.web, "opened": True}] and "eyJ" not in done.err
    first, *others = Path("seen").read_text().splitlines()
    assert first.startswith(f"{node.web}/#token=eyJ") and others in ([], ["None"])
    assert node.run("key", "set", "anyone", "--watch").code == 0
    assert node.run("open").rows == [{"address": node.web, "opened": False}], "it needs no token"


@pytest.mark.parametrize(
    ("url", "words"),
    [
        ("http://push.example", "must start with https"),
        ("push.example", "must start with https"),
        ("http://127.0.0.1:1", "does not answer"),
        ("https://[::1", "does not answer"),
    ],
)
def test_a_token_goes_to_no_address_where_others_could_read_it(node: Closed, url: str, words: str) -> None:
    told = node.run("open", "--url", url)
    assert told.code in (2, 3) and words in told.err


@pytest.mark.parametrize("first", [("--push",), ("--subscribe", "a.{room}")])
@pytest.mark.parametrize("further", [("--push",), ("--table-read", "b:{room}"), ("--change-rooms-as", "teacher")])
def test_a_further_key_with_push_or_rooms_needs_a_yes(node: Closed, first, further) -> None:
    assert node.run("key", "add", "acme", *first).code == 0
    refused = node.run("key", "add", "bolt", *further)
    assert (refused.code, "one namespace of users" in refused.err, Path("bolt.pem").exists()) == (2, True, False)
    assert node.run("key", "add", "bolt", "--subscribe", "bolt.{sub}").code == 0
    assert node.run("key", "set", "bolt", *further).code == 2
    assert node.run("key", "set", "bolt", *further, "--yes").code == 0
    assert node.run("key", "set", "bolt", *further, "--watch").code == 0, "it gains nothing to confirm"


def test_push_is_a_right_of_a_keys_users_which_a_token_can_give_up(node: Closed) -> None:
    def may_push(token: str) -> bool:
        asked = urllib.request.Request(f"{node.web}/v1/rights", headers={"Authorization": f"Bearer {token}"})
        with urllib.request.urlopen(asked, timeout=30) as answer:
            return bool(json.load(answer)["push"])

    assert node.run("key", "add", "web", "--push").rows[0]["push"] is True
    token, without = (node.run("token", "web.pem", "anna", *more).out.decode().strip() for more in ((), ("--no-push",)))
    assert (may_push(token), may_push(without)) == (True, False)
    with lanyinglog.sync.connect(node.server) as client:
        client.ask("key_set", key="web", push=False)
        assert not may_push(token)
        with pytest.raises(lanyinglog.BadRequest, match="has no users"):
            client.ask("key_set", key="anyone", push=True)


def test_delete_is_listed_tested_audited_and_claimed(node: Closed) -> None:
    def deletable(*options: str) -> list[str]:
        token = node.run("token", "chat.pem", "anna", *options).out.decode().strip()
        request = urllib.request.Request(f"{node.web}/v1/rights", headers={"Authorization": f"Bearer {token}"})
        with urllib.request.urlopen(request, timeout=30) as answer:
            return json.load(answer)["delete"]

    assert node.run("key", "add", "chat", "--publish", "chat.>", "--delete", "chat.{sub}").code == 0
    assert b"chat.{sub}" in node.run("key", "list", "--format", "table").out
    tested = [node.run("key", "test", "chat", "delete", topic, "--user", "anna") for topic in ("chat.anna", "chat.ben")]
    assert [result.code for result in tested] == [0, 1]
    with lanyinglog.sync.connect(node.server) as client:
        assert client.history("$sys.access", limit=1).messages[0].json()["delete"] == ["chat.{sub}"]
    assert deletable() == deletable("--publish", "", "--delete", "chat.*") == ["chat.anna"]
    assert deletable("--publish", "chat.anna") == []
