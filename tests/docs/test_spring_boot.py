"""The Spring Boot example signs tokens, keeps every digit, lives without a web server, and finishes its jobs."""

from __future__ import annotations

import json
import re
import shutil
import signal
import subprocess
import urllib.request
from contextlib import ExitStack
from decimal import Decimal
from pathlib import Path

import jwt
from acceptance.assertions import Skipped
from acceptance.java_programs import LIST_JARS, ROOT, code_of, jars_of, java, maven
from support.cli_process import RUN_S_MAX, run
from support.java_build import REPOSITORY, built_library
from support.ports import free_port
from support.prerequisites import skip

import lanyinglog.sync
from lanyinglog.net.address import WEB_PORT_OFFSET

ORDER = b'{"id": 42, "user": "anna", "price": 12345678901234567.10, "placed": "2027-01-01T09:00:00.123456789Z"}'


def build(directory: Path) -> list[str]:
    """The command that runs the example. It finds the client where the manual installs it."""
    library = built_library(directory)
    project = shutil.copytree(ROOT / "docs" / "examples" / "spring_boot", directory / "shop")
    assert f"<version>{library.jar.stem.rpartition('-')[2]}<" in (project / "pom.xml").read_text()
    files = (f"-Dfile={library.jar}", f"-DpomFile={library.directory / 'pom.xml'}")
    try:
        maven(library.directory, REPOSITORY, "install:install-file", *files)
        maven(project, REPOSITORY, "compile", *LIST_JARS)
    except Skipped as why:
        skip(str(why))
    return java([project / "target" / "classes", *jars_of(project)], "shop.Shop")


def wait_for_line(process: subprocess.Popen[str], pattern: str) -> re.Match[str]:
    for line in process.stdout:
        print(line, end="")
        if found := re.search(pattern, line):
            return found
    raise AssertionError(f"the program has ended before {pattern}")


def fetch(url: str, body: bytes | None = None, **headers: str) -> str:
    request = urllib.request.Request(url, body, {"Content-Type": "application/json", **headers})
    with urllib.request.urlopen(request, timeout=RUN_S_MAX) as response:
        return response.read().decode()


def test_an_order_is_billed_although_its_worker_gets_sigterm(tmp_path: Path) -> None:
    command, directory, port = build(tmp_path), str(tmp_path / "cluster"), free_port(nodes=1)
    at, node = {"LANYINGLOG_SERVER": f"127.0.0.1:{port}"}, f"http://127.0.0.1:{port + WEB_PORT_OFFSET}"
    with ExitStack() as stack:
        stack.callback(run, "cluster", "stop", "--dir", directory)
        assert run("cluster", "start", "--dir", directory, "--nodes", "1", "--port", str(port), "--no-pusher").code == 0
        for key, rights in re.findall(r"key add (\w+) (.*)", code_of("java-client.md", "sh")[-1]):
            file = str(tmp_path / f"{key}.pem")
            assert run("key", "add", key, *rights.replace("'", "").split(), "--file", file, environment=at).code == 0
        token = run("token", file, "anna", environment=at).out.strip()
        cluster = jwt.decode(token, options={"verify_signature": False})["aud"]

        def start(*options: str) -> subprocess.Popen[str]:
            words = [*command, f"--lanyinglog.urls={node}", f"--lanyinglog.cluster={cluster}", *options]
            process = stack.enter_context(subprocess.Popen(words, cwd=tmp_path, stdout=subprocess.PIPE, text=True))
            stack.callback(process.kill)
            return process

        def stop_while_billing(process: subprocess.Popen[str]) -> None:
            wait_for_line(process, "billing order")
            process.terminate()
            assert process.wait(RUN_S_MAX) == 128 + signal.SIGTERM

        web = start("--server.port=0")
        shop = "http://127.0.0.1:" + wait_for_line(web, r"Tomcat started on port (\d+)")[1]
        bearer = "Bearer " + fetch(f"{shop}/token?user=anna")
        assert json.loads(fetch(f"{node}/v1/rights", Authorization=bearer))["user"] == "anna"
        fetch(f"{shop}/orders", ORDER)
        stop_while_billing(web)

        client = stack.enter_context(lanyinglog.sync.connect(at["LANYINGLOG_SERVER"]))
        worker = start("--spring.main.web-application-type=none")
        wait_for_line(worker, "Started Shop")
        client.publish("orders", ORDER.replace(b"42", b"43"))
        stop_while_billing(worker)
        with client.subscribe("invoices", start="first", until="last") as invoices:
            billed = [json.loads(invoice.payload, parse_float=Decimal) for invoice in invoices]
    fields = {"total": Decimal("12345678901234567.10"), "due": "2027-01-15T09:00:00.123456789Z"}
    assert billed == [{"order": 42, **fields}, {"order": 43, **fields}]
