"""Windows and macOS, simulated by removing what they lack. That shows missing calls, and no other difference."""

from __future__ import annotations

import os
import signal
import subprocess
import sys

from ports import free_port
from prerequisites import needs

import lanyinglog

WINDOWS = """
import asyncio, concurrent.futures.thread, logging, os, select, signal, socket, stat, subprocess, sys, anyio, trio
sys.modules.update(dict.fromkeys(("resource", "fcntl", "termios", "pwd", "grp")))
del os.register_at_fork, os.writev, os.fork, os.uname, os.pread, os.pwrite, select.poll, signal.SIGKILL
def only_files(real):
    def call(descriptor, *more):
        assert not stat.S_ISSOCK(os.fstat(descriptor).st_mode), "a socket is no file descriptor"
        return real(descriptor, *more)
    return call
os.read, os.write = only_files(os.read), only_files(os.write)
import lanyinglog, lanyinglog.pytest_plugin
for backend in ("asyncio", "trio"):
    with lanyinglog.sync.connect(sys.argv[1], backend=backend) as client:
        client.publish(backend, {"a": 1}), client.publish(backend, bytes(500_000)), client.table("t").put("k", "v")
        client.push, client.webhooks, client.broadcasts, client.audiences
        with client.subscribe(backend) as messages, client.work(backend, backend) as jobs:
            assert next(messages).json() == next(jobs).json() == {"a": 1} and client.table("t").get("k").text == "v"
"""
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
def test_dev_runs_without_what_macos_lacks_and_serves_a_client_without_what_windows_lacks(tmp_path):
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
            done = subprocess.run([sys.executable, "-c", WINDOWS, server], capture_output=True, text=True, timeout=120)
            assert done.returncode == 0, done.stderr
        finally:
            dev.send_signal(signal.SIGTERM)
            said = dev.communicate(timeout=120)[1]
    logs = said + "".join(file.read_text() for file in directory.glob("*/*.log"))
    assert "Traceback" not in logs and "sitecustomize" not in logs, logs
