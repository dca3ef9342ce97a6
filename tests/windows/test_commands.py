"""The client and the commands on Windows, against a node with TLS on this machine.

Here Windows is only this Python without the calls that Windows lacks. ``in_wine.py`` runs the same tests under Wine.
"""

from __future__ import annotations

import json
import os
import shlex
import subprocess
import sys
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest
from support.ports import free_port
from support.prerequisites import needs

from lanyinglog.cli.program import COMMANDS, POSIX_ONLY

pytestmark = needs("Linux")
WITHOUT_POSIX = """
import asyncio, concurrent.futures.thread, logging, os, select, shutil, signal, stat, subprocess, sys, uuid, trio
sys.modules.update(dict.fromkeys(("resource", "fcntl", "termios", "pwd", "grp")))
del os.register_at_fork, os.writev, os.fork, os.pread, os.pwrite, os.O_CLOEXEC, os.O_DIRECTORY, os.geteuid
del select.poll, signal.SIGKILL, signal.SIGHUP
def only_files(real):
    def call(descriptor, *more):
        assert not stat.S_ISSOCK(os.fstat(descriptor).st_mode), "a socket is no file descriptor"
        return real(descriptor, *more)
    return call
os.read, os.write = only_files(os.read), only_files(os.write)
"""
CLIENT = """
import os, ssl, sys, lanyinglog.sync
backend, tls = sys.argv[1], ssl.create_default_context(cafile="near/ca.pem")
tls.load_cert_chain("near/admin.pem", "near/admin.key")
with lanyinglog.sync.connect(os.environ["LANYINGLOG_SERVER"], tls=tls, backend=backend, timeout=120) as client:
    client.publish(backend, {"a": 1}), client.publish(backend, bytes(500_000)), client.table("t").put("k", "v")
    client.push, client.webhooks, client.broadcasts, client.audiences
    with client.subscribe(backend) as messages, client.work(backend, backend) as jobs:
        print(next(messages).json() == next(jobs).json() == {"a": 1}, client.table("t").get("k").text)
"""
IN_ONE_PROCESS = """
import json, sys
from lanyinglog.cli import program
from lanyinglog.cli.terminal import stdio
stdio.prepare()
for words in json.load(sys.stdin):
    print(f"\\0{program.run(words)}\\0", end="", flush=True)
"""
TOUR = {
    "status": "leader",
    "cluster status": "leader",
    "publish shop.a 茶 --key é": '"acknowledged": 1',
    "subscribe shop.* --from first --until last": "茶",
    "history shop.a --format table": "茶",
    "count shop.a": "1",
    "topics": "shop.a",
    "publish shop.later x --delay 1h": "id",
    "delayed list": "shop.later",
    "table put prices 茶 3": "seq",
    "table watch prices --count 1": "茶",
    "subscribe shop.a --group billing --from first --count 1": "茶",
    "group list --format table": "billing",
    "dlq list billing": "",
    "webhook list": "",
    "key add web --publish chat.{sub}": "web.pem",
    "key test web publish chat.anna --user anna": "true",
    "token web.pem anna": "eyJ",
    "login add sensor --key web": "password",
    "room add class --file users.csv": "2",
    "room members class": "李",
    "presence chat.anna --once": "",
    "mqtt list": "",
    "category set news --quiet 22:00-07:00 --zone Asia/Shanghai": "news",
    "template set hello --language zh --title 你好": "hello",
    "audience add parents --file users.csv": "2",
    "device add anna console one": "secret",
    "notify anna Hello": "id",
    "why anna": "",
    "user inbox anna --format table": "",
    "broadcast send parents Hello": "id",
    "broadcast list --format table": "parents",
    "cert issue billing --dir far": "billing.pem",
    "cert renew --dir far": "node.pem",
    "clients": "n1",
    "log info": "last_seq",
    "audit --format table": "admin",
}
"""Commands, and a part of what each prints."""
NEED_LINUX = (
    *(f"{name} --dir new" for name in sorted(POSIX_ONLY)),
    *(f"{name} --dir near" for name in ("cluster start", "cluster stop", "cluster add", "status", "publish a b")),
    "outbox run --database sqlite:///shop.db",
)


@dataclass
class Windows:
    python: list
    environment: dict
    directory: Path

    @contextmanager
    def start(self, line, *, program="-m lanyinglog", cwd=None):
        pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
        command = [*self.python, *shlex.split(f"{program} {line}")]
        with subprocess.Popen(command, env=self.environment, cwd=cwd or self.directory, **pipes) as process:
            try:
                yield process
            finally:
                process.kill()

    def communicate(self, line, given=b"", **options):
        with self.start(line, **options) as process:
            out, err = process.communicate(given, timeout=600)
        assert b"Traceback" not in err and b"sitecustomize" not in err, err.decode(errors="replace")
        return process.returncode, out, err

    def run(self, line, given=b"", *, code=0, **options):
        """Returns standard output, or standard error if the command is to fail with ``code``."""
        found, out, err = self.communicate(line, given, **options)
        assert found == code, err
        return err if code else out

    def run_all(self, lines):
        """Returns the exit code and output of each command, and the standard error of all."""
        given = json.dumps(list(map(shlex.split, lines))).encode()
        _, out, err = self.communicate("", given, program="in_one_process.py")
        parts = out.decode().split("\0")
        return dict(zip(lines, zip(map(int, parts[1::2]), parts[:-1:2], strict=True), strict=True)), err.decode()


@pytest.fixture(scope="module")
def python(tmp_path_factory):
    directory = tmp_path_factory.mktemp("site")
    (directory / "sitecustomize.py").write_text(WITHOUT_POSIX)
    return [sys.executable], {"PYTHONPATH": str(directory)}


@pytest.fixture(scope="module")
def windows(python, tmp_path_factory):
    """Windows has written both deployments. This machine runs ``near``, and nothing runs ``far``."""
    directory, port = tmp_path_factory.mktemp("user") / "my files", free_port(nodes=1)
    directory.mkdir()
    (directory / "in_one_process.py").write_text(IN_ONE_PROCESS)
    files = {"CERT": "admin.pem", "KEY": "admin.key", "CA": "ca.pem"}
    variables = {f"LANYINGLOG_TLS_{name}": f"near/{file}" for name, file in files.items()}
    variables |= {"LANYINGLOG_SERVER": f"127.0.0.1:{port}", "LANYINGLOG_TIMEOUT": "120"}
    windows = Windows(python[0], os.environ | python[1] | variables, directory)
    windows.run(f"init --dir near --hosts 127.0.0.1 --port {port}")
    windows.run("init --dir far --hosts log1.invalid --edges edge1.invalid")
    subprocess.run(["chmod", "-R", "go=", directory], check=True)  # as install.sh does
    cluster = [sys.executable, "-m", "lanyinglog", "cluster"]
    try:
        subprocess.run([*cluster, "start", "--dir", directory / "near", "--timeout", "120"], check=True)
        yield windows
    finally:
        subprocess.run([*cluster, "stop", "--dir", directory / "near"], check=True)


@pytest.mark.parametrize("backend", ["asyncio", "trio"])
def test_the_client_publishes_subscribes_and_works(windows, backend):
    (windows.directory / "client.py").write_text(CLIENT)
    assert windows.run(backend, program="client.py").split() == [b"True", b"v"]


def test_each_command_loads_or_says_in_one_sentence_that_it_needs_linux(windows):
    results, _ = windows.run_all([f"{name} --help" for name in COMMANDS.keys() - POSIX_ONLY])
    assert {code for code, _ in results.values()} == {0}
    results, said = windows.run_all(NEED_LINUX)
    assert results == dict.fromkeys(NEED_LINUX, (2, ""))
    assert [line.endswith(" needs Linux or WSL") for line in said.splitlines()] == [True] * len(NEED_LINUX)
    assert not (windows.directory / "new").exists()


def test_the_commands_that_talk_to_a_cluster_work(windows):
    (windows.directory / "users.csv").write_bytes("user\r\nanna\r\n李\r\n".encode("utf-8-sig"))
    results, said = windows.run_all([*TOUR, "doctor"])
    assert '"check": "quorum"' in results.pop("doctor")[1]  # its exit code depends on this machine
    assert not {line: (code, out) for line, (code, out) in results.items() if code or TOUR[line] not in out}, said


def test_the_files_for_servers_have_the_line_ends_of_linux(windows):
    files = [file for file in (windows.directory / "far").rglob("*") if file.is_file()]
    assert "install.sh" in {file.name for file in files}
    assert [file for file in files if b"\r" in file.read_bytes()] == []


@pytest.mark.parametrize("source", ["bytes.bin", "-"])
def test_files_and_pipes_keep_every_byte(windows, source):
    content = (bytes(range(256)) + b"\n") * 1_000  # in text mode, Windows would stop at Ctrl-Z, and write CRLF
    (windows.directory / "bytes.bin").write_bytes(content)
    windows.run(f"publish from.{source} --file {source}", content if source == "-" else b"")
    assert windows.run(f"subscribe from.{source} --from first --until last --format raw") == content
    with windows.start(f"subscribe from.{source} --from first --format raw") as reading:
        assert reading.stdout.read(1) == content[:1]
        reading.stdout.close()
        assert (reading.wait(120), reading.stderr.read()) == (0, b"")


def test_the_line_end_of_echo_is_not_part_of_a_message(windows):
    windows.run("publish echoed", b"one\r\ntwo\r\n")
    windows.run("publish echoed -", b"as a\r\nwhole\r\n")
    assert windows.run("subscribe echoed --from first --count 3 --format raw") == b"one\ntwo\nas a\r\nwhole\r\n\n"


def test_a_line_is_published_before_its_pipe_ends(windows):
    with windows.start("publish live --file -") as publishing:
        publishing.stdin.write(b"first\n")
        publishing.stdin.flush()
        assert windows.run("subscribe live --from first --count 1 --format raw") == b"first\n"
        assert json.loads(publishing.communicate(timeout=120)[0])["acknowledged"] == 1


def test_a_worker_answers_a_request(windows):
    (windows.directory / "shop.py").write_text("def shout(job): return job.text.upper()")
    with windows.start("work shouters shout shop:shout"):
        assert "THÉ".encode() in windows.run("request shout thé")


def test_suggested_commands_have_the_quotes_of_cmd(windows):
    commands = json.loads(windows.run("init --dir 'a & %b%/prod' --hosts log1.invalid"))["commands"]
    assert commands[0].startswith('tar -cC "a & ?b?/prod/n1" . | ssh')
