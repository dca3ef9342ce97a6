"""The steps of docs/production.md and docs/permissions.md, with TLS. One node on loopback stands in for three."""

import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from uuid import uuid4

import pytest
import requests
from support.manual import ROOT, blocks
from support.ports import free_port
from support.waiting import until

WAIT_S = 120
INIT, PREPARE, CERTIFICATE, START, DJANGO_WORKER, GROUP_SET = blocks("production.md", "sh")
MODULE_LEVEL_CLIENT, WORKER_MODULE = blocks("production.md")
VARIABLES = "".join(line for line in START.splitlines(keepends=True) if line.startswith("export"))
AS_ADMIN = ". prod/admin.env\n"


class Machine:
    """Runs the guides' commands in ``directory``, with loopback and free ports in place of their addresses."""

    def __init__(self, directory: Path, stack: ExitStack) -> None:
        self.directory = directory
        self.port = free_port(nodes=1)
        self._stack = stack

    def start(self, script: str) -> subprocess.Popen[str]:
        script = script.replace("--hosts log1,log2,log3", f"--hosts 127.0.0.1 --port {self.port}")
        script = script.replace("log1,log2,log3", f"127.0.0.1:{self.port}")
        script = script.replace("/etc/tea", str(self.directory / "prod"))
        script = script.replace(". prod/", ". ./prod/")
        variables = {name: value for name, value in os.environ.items() if not name.startswith("LANYINGLOG_")}
        variables |= {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}", "PYTHONUNBUFFERED": "1"}
        process = subprocess.Popen(
            ["bash", "-ec", script],
            cwd=self.directory,
            env=variables,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            text=True,
            start_new_session=True,
        )
        self._stack.callback(self.stop, process)
        return process

    def run(self, script: str) -> str:
        process = self.start(script)
        output, _ = process.communicate(timeout=WAIT_S)
        assert process.returncode == 0, script
        return output

    def run_python(self, variables: str, lines: str) -> str:
        """Runs ``lines`` with the guide's client, which is called ``log``."""
        (self.directory / "program.py").write_text(MODULE_LEVEL_CLIENT + lines)
        return self.run(f"{variables}python program.py")

    @staticmethod
    def stop(process: subprocess.Popen[str]) -> None:
        if process.returncode is None:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGTERM)
            process.communicate(timeout=WAIT_S)  # its children share the pipe, so this waits for them too


@pytest.fixture(scope="module")
def machine(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Machine]:
    directory = tmp_path_factory.mktemp("production")
    shutil.copytree(ROOT / "docs" / "examples" / "tea_shop", directory, dirs_exist_ok=True)
    with ExitStack() as stack:
        machine = Machine(directory, stack)
        machine.run(INIT)
        stack.callback(machine.run, "lanyinglog cluster stop --dir prod")
        machine.run("lanyinglog cluster start --dir prod --no-pusher --timeout 90")
        machine.run(PREPARE + CERTIFICATE)
        yield machine


def test_the_shop_and_then_a_django_worker_cook_with_the_applications_certificate(machine: Machine) -> None:
    port = free_port(nodes=1)
    order = f"http://127.0.0.1:{port}/orders/{uuid4()}"
    shop = machine.start(START.replace("--workers 3", f"--workers 2 --port {port}"))

    def is_placed() -> bool:
        with suppress(requests.ConnectionError):
            return requests.put(order, json={"tea": "oolong", "cups": 1}, timeout=WAIT_S).ok
        return False

    until(is_placed)
    assert '"ready"' in requests.get(f"{order}/events", timeout=WAIT_S).text
    machine.stop(shop)

    machine.run(AS_ADMIN + GROUP_SET)
    (machine.directory / "mysite").mkdir()
    (machine.directory / "mysite" / "settings.py").write_text("SECRET_KEY = 'for a test'\n")
    (machine.directory / "worker.py").write_text(WORKER_MODULE)
    machine.run_python(VARIABLES, "log.publish('tea.placed.7', {'id': 7})")
    worker = machine.start(VARIABLES + DJANGO_WORKER)
    assert "cooking {'id': 7}\n" in worker.stdout


def test_the_rule_of_the_guide_to_permissions_allows_what_it_says_and_can_be_widened(machine: Machine) -> None:
    add_rule, widen_rule = blocks("permissions.md", "sh")
    variables = VARIABLES.replace("/tea.", "/billing.")
    machine.run(f"{AS_ADMIN}lanyinglog cert issue billing --dir prod\n{add_rule}lanyinglog publish orders.eu 42")
    work = """
with log.work("billing", "orders.>") as jobs:
    log.publish("invoices", jobs.next_job(60).payload)
    log.notify("anna", "Your invoice")
"""
    receipt = """
try:
    log.publish("receipts", "42")
except lanyinglog.Forbidden:
    print("forbidden")
"""
    assert machine.run_python(variables, work + receipt) == "forbidden\n"
    machine.run(AS_ADMIN + widen_rule)
    assert machine.run_python(variables, work + receipt) == ""
