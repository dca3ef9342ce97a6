"""Deleting messages over HTTP, on one real node with two logs."""

import json
import re
import subprocess
from pathlib import Path

import pytest
import trio
from gateway.web_port import asked, request
from support.cli_process import run
from support.ports import free_port
from support.prerequisites import needs

PAGE = (Path(__file__).parents[2] / "docs" / "http-api.md").read_text()
SECTION = PAGE.partition("### Deleting a message")[2].partition("\n### ")[0]


class WebPort:
    def __init__(self, port):
        self.port = port

    def ask(self, line, body=None, *headers):
        """The status and JSON for ``line``, such as ``GET messages``."""
        method, _, target = line.partition(" ")
        sent = b"" if body is None else json.dumps(body).encode()
        return trio.run(asked, ("127.0.0.1", self.port), request(f"{method} /v1/{target}", sent, *headers))

    def ok(self, line, body=None, *headers):
        status, answer = self.ask(line, body, *headers)
        assert status == 200, answer
        return answer

    def publish(self, topic, *payloads):
        stored = self.ok("POST messages", [{"topic": topic, "payload": payload} for payload in payloads])
        return range(stored["first_seq"], stored["last_seq"] + 1)

    def payloads(self, filter):
        return [message["payload"] for message in self.ok(f"GET messages?filter={filter}")["messages"]]


@pytest.fixture(scope="module")
def web(tmp_path_factory):
    directory, port = str(tmp_path_factory.mktemp("deletions") / "cluster"), free_port()
    try:
        started = run("cluster", "start", "--dir", directory, "--port", str(port), "--nodes", "1", "--no-pusher")
        assert started.code == 0, started.err
        created = run("log", "create", "rooms", "--topics", "rooms.>", "--server", f"127.0.0.1:{port}")
        assert created.code == 0, created.err
        yield WebPort(port + 200)
    finally:
        run("cluster", "stop", "--dir", directory)


@needs("curl", "jq")
def test_the_examples_of_the_manual_delete_their_messages(web):
    script, batch = re.findall(r"```\w+\n(.*?)```", SECTION, re.DOTALL)
    done = subprocess.run(["sh", "-ec", script.replace("7620", str(web.port))], capture_output=True, check=True)
    assert (json.loads(done.stdout)["acknowledged"], web.payloads("chat.7")) == (1, [])
    (seq,) = web.publish("chat.7", "Meet me at nine")
    assert web.ok("POST messages", json.loads(batch.replace('"seq": 81', f'"seq": {seq}')))["acknowledged"] == 2
    assert web.payloads("chat.7") == []


@pytest.mark.parametrize(("topic", "log"), [("talk.a", None), ("rooms.a", "rooms")])
def test_a_deletion_hides_one_message_and_is_stored_once_under_an_idempotency_key(web, topic, log):
    _, seq, _ = web.publish(topic, "one", "two", "three")
    line, key = f"DELETE topics/{topic}/messages/{seq}", f"Idempotency-Key: {topic}"
    first, again = web.ok(line, None, key), web.ok(line, None, key)
    assert (first.get("log"), first["duplicate"], again["duplicate"]) == (log, False, True)
    assert again["first_seq"] == first["first_seq"]
    assert (web.payloads(topic), web.payloads(f"$sys.deleted.{topic}")) == (["one", "three"], [str(seq)])
    assert web.ask(f"DELETE topics/{topic}/messages/{seq + 1}", None, key)[1]["error"] == "key_reused"
    assert web.ok(line)["first_seq"] > first["first_seq"]  # a message that is gone is no error


@pytest.mark.parametrize("topic", ["talk.b", "rooms.b"])
def test_a_batch_edits_a_message_unless_its_seq_is_of_another_topic(web, topic):
    (seq,), other = web.publish(topic, "typo"), f"{topic}.other"
    assert web.ask(f"DELETE topics/{other}/messages/{seq}")[1]["error"] == "bad_batch"
    edit = {"topic": topic, "payload": "corrected"}
    status, problem = web.ask("POST messages", [edit, {"topic": other, "seq": seq, "delete": True}])
    assert (status, problem["error"], web.payloads(topic)) == (400, "bad_batch", ["typo"])
    web.ok("POST messages", [edit, {"topic": topic, "seq": seq, "delete": True}])
    assert web.payloads(topic) == ["corrected"]


@pytest.mark.parametrize("prefix", ["talk", "rooms"])
def test_a_transaction_deletes_a_message_as_it_acknowledges_its_job(web, prefix):
    topic, group = f"{prefix}.c", f"groups/{prefix}-moderators"
    seq, _ = web.publish(topic, "spam", "hello")
    web.publish(f"{prefix}.reports", str(seq))
    (job,) = web.ok(f"POST {group}/fetch?filter={prefix}.reports&wait=20")["messages"]
    wrong, right = (
        {"ack": [job["delivery"]], "messages": [{"topic": name, "seq": seq, "delete": True}]}
        for name in (f"{topic}.other", topic)
    )
    assert (web.ask(f"POST {group}/settle", wrong)[0], web.payloads(topic)) == (400, ["spam", "hello"])
    assert (web.ok(f"POST {group}/settle", right)["confirmed"], web.payloads(topic)) == (1, ["hello"])
    assert web.ok(f"POST {group}/settle", right)["before"] == 1
    assert web.payloads(f"$sys.deleted.{topic}") == [str(seq)]
