"""macOS, simulated by removing what it lacks. That shows missing calls, and no other difference."""

from __future__ import annotations

import os
import signal
import subprocess
import sys

from support.ports import free_port
from support.prerequisites import needs

import lanyinglog

MACOS = """
import builtins, os, resource, select, socket, sys
import trio._core._io_epoll as for_trio  # on macOS, trio has kqueue
for_trio.select = type(sys)("select")
vars(for_trio.select).update(vars(select))
LACKS = {
    os: "fdatasync posix_fallocate posix_fadvise O_DIRECT O_TMPFILE O_NOATIME sched_getaffinity pipe2 eventfd",
    select: "epoll",
    resource: "RUSAGE_THREAD",
    socket: "TCP_KEEPIDLE TCP_USER_TIMEOUT TCP_DEFER_ACCEPT TCP_QUICKACK TCP_CORK MSG_MORE SO_PEERCRED",
}
import asyncio, selectors, trio.socket
for module, names in LACKS.items():
    for name in names.split():
        vars(module).pop(name, None), vars(trio.socket).pop(name, None)
selectors.DefaultSelector = selectors.PollSelector
def without_proc(event, arguments):
    if event == "open" and str(arguments[0]).startswith("/proc/"):
        raise FileNotFoundError(2, "No such file or directory")
sys.addaudithook(without_proc)
import lanyinglog.cli.local.processes as processes
processes.sys = type(sys)("sys")
vars(processes.sys).update(vars(sys), platform="darwin")
"""


@needs("Linux")  # it removes what Linux has
def test_dev_runs_without_what_macos_lacks(tmp_path):
    (tmp_path / "sitecustomize.py").write_text(MACOS)
    port, directory = free_port(), tmp_path / "dev"
    server = f"127.0.0.1:{port}"
    command = [sys.executable, "-m", "lanyinglog", "dev", "--dir", directory, "--port", str(port), "--nodes", "2"]
    environment = os.environ | {"PYTHONPATH": str(tmp_path)}
    with subprocess.Popen(command, env=environment, stdin=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True) as dev:
        try:
            with lanyinglog.sync.connect(server, timeout=120) as client:
                client.publish("ready", "")
                client.notify("anna", "Hello")
                with client.subscribe("$push.receipts") as receipts:
                    assert receipts.next_batch(120)
        finally:
            dev.send_signal(signal.SIGTERM)
            said = dev.communicate(timeout=120)[1]
    logs = said + "".join(file.read_text() for file in directory.glob("*/*.log"))
    assert "Traceback" not in logs and "sitecustomize" not in logs, logs
