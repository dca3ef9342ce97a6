"""``dev`` as a script runs it, and the origins that it and ``cluster start`` allow."""

import subprocess
import sys
import urllib.request

from support.cli_process import run
from support.ports import free_port

ORIGIN = "http://localhost:5173"


def allowed_origin(port: int) -> str:
    request = urllib.request.Request(f"http://127.0.0.1:{port + 200}/v1/tables", headers={"Origin": ORIGIN})
    with urllib.request.urlopen(request, timeout=60) as answer:
        return answer.headers["Access-Control-Allow-Origin"]


def test_dev_writes_its_table_to_a_pipe_at_once_and_allows_the_given_origins():
    port = free_port(nodes=1)
    options = ["--nodes=1", f"--port={port}", "--no-pusher", "--format=table", f"--web-origins={ORIGIN}"]
    command = [sys.executable, "-m", "lanyinglog", "dev", *options]
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True) as dev:
        try:
            assert any("leader" in line for line in dev.stdout)
            assert any("the cluster is up" in line for line in dev.stdout)
            assert allowed_origin(port) == ORIGIN
        finally:
            dev.terminate()
        assert "stopping all nodes" in dev.stdout.read()
    assert dev.returncode == 0


def test_cluster_start_allows_the_given_origins_at_the_nodes_that_it_starts(tmp_path):
    port = free_port(nodes=1)
    start = ("cluster", "start", f"--dir={tmp_path}", "--nodes=1", f"--port={port}", "--no-pusher", "--web-origins")
    try:
        assert "--web-origins must name origins" in run(*start, "localhost:5173").err
        assert run(*start, ORIGIN).code == 0
        assert allowed_origin(port) == ORIGIN
        assert "already running" in run(*start, ORIGIN).err
    finally:
        run("cluster", "stop", f"--dir={tmp_path}")


def test_sigterm_inside_a_task_interrupts_the_program_after_its_event_loop():
    program = """
import asyncio, signal, time
from lanyinglog.cli.local.processes import ended_by_signals

async def query():
    signal.raise_signal(signal.SIGTERM)
    print("answered")

try:
    with ended_by_signals():
        asyncio.run(query())
        time.sleep(600)
except KeyboardInterrupt:
    print("interrupted")
"""
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=60)
    assert done.stdout.split() == ["answered", "interrupted"]
