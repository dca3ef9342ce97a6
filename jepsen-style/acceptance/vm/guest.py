"""Runs the guest in qemu, with one emulated CPU.

Each disk is served by nbdkit, which keeps writes in a cache until the guest flushes them. A power cut kills qemu and
nbdkit, and so loses both the guest's page cache and all unflushed writes, including those made with ``O_DIRECT``.
"""

from __future__ import annotations

import ctypes
import os
import platform
import shlex
import shutil
import socket
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from suite.sandbox import CLONE_NEWNET, end_with_parent, why_not_isolated

from acceptance.assertions import Skipped, require
from acceptance.vm.image import GUEST_IP, HOST_IP, SHELL_PORT, execute

WAIT_S_MAX = 900
POLL_S = 2
PROGRAMS = {
    "qemu-system-x86_64": "qemu-system-x86",
    "mmdebstrap": "mmdebstrap",
    "nbdkit": "nbdkit",
    "mkfs.ext4": "e2fsprogs",
    "mkfs.xfs": "xfsprogs",
    "ip": "iproute2",
    "/usr/bin/python3": "python3",
}
"""The programs that this machine needs, with their Debian packages."""
_KERNEL_OPTIONS = (
    "root=/dev/vda rw console=ttyS0 net.ifnames=0 mitigations=off no_timer_check norandmaps quiet panic=-1"
)
"""With ``norandmaps``, qemu translates a library once, and not again for each process."""


def skip_unless_supported() -> None:
    """Raises `Skipped` if this machine can't build or run a guest."""
    if platform.machine() != "x86_64" or not Path("/etc/debian_version").exists() or os.geteuid() != 0:
        raise Skipped("needs root, on Debian for x86-64")
    os.environ["PATH"] += f"{os.pathsep}/usr/sbin"
    if missing := [package for program, package in PROGRAMS.items() if shutil.which(program) is None]:
        raise Skipped(f"needs a virtual machine: apt install {' '.join(missing)}")
    if reason := why_not_isolated():
        raise Skipped(f"needs a network namespace: {reason}")


def wait_until(holds: Callable[[], bool], failure: str) -> None:
    """Polls until ``holds()``. Raises `Violated` after `WAIT_S_MAX`."""
    deadline = time.monotonic() + WAIT_S_MAX
    while not holds():
        require(time.monotonic() < deadline, f"after {WAIT_S_MAX} s, {failure}")
        time.sleep(POLL_S)


@contextmanager
def private_network() -> Iterator[None]:
    """Moves this thread, and all that it starts, into a network namespace whose only link leads to the guest."""
    libc = ctypes.CDLL(None, use_errno=True)
    with open("/proc/thread-self/ns/net") as outside:
        if libc.unshare(CLONE_NEWNET):
            raise OSError(ctypes.get_errno(), "unshare")
        try:
            execute("ip", "tuntap", "add", "tap0", "mode", "tap")
            execute("ip", "address", "add", f"{HOST_IP}/24", "dev", "tap0")
            execute("ip", "link", "set", "tap0", "up")
            yield
        finally:
            if libc.setns(outside.fileno(), CLONE_NEWNET):
                raise OSError(ctypes.get_errno(), "setns")


class Guest:
    """The machine with ``disks`` and the kernel in ``root``. It runs only inside `private_network`."""

    def __init__(self, root: Path, disks: Sequence[Path]) -> None:
        self.boots = 0
        self._root, self._disks, self._console = root, disks, root.with_name("console.log")
        self._processes: list[subprocess.Popen[bytes]] = []

    def boot(self) -> None:
        """Starts the guest, and waits until systemd has started all enabled units."""
        self.boots += 1
        options = ["-nodefaults", "-display", "none", "-serial", "stdio", "-no-reboot"]
        options += ["-accel", "tcg", "-cpu", "Westmere", "-smp", "1", "-m", "2048", "-device", "virtio-rng-pci"]
        # A busy guest's clock counts instructions, or slow emulation would trip the timeouts between its servers.
        options += ["-icount", "shift=0"]
        options += ["-kernel", f"{self._root}/vmlinuz", "-initrd", f"{self._root}/boot/initrd"]
        options += ["-net", "tap,ifname=tap0,script=no,downscript=no", *2 * ["-net", "nic,model=virtio"]]
        for disk in self._disks:
            options += ["-drive", f"file=nbd:unix:{self._serve(disk)},format=raw,if=virtio"]
        self._start("qemu-system-x86_64", *options, "-append", _KERNEL_OPTIONS)
        wait_until(self.is_up, "the guest has not booted")
        self.run("systemctl is-system-running --wait || { systemctl --failed; false; }")

    def _serve(self, disk: Path) -> Path:
        address, ready = (disk.with_suffix(f".{self.boots}.{suffix}") for suffix in ("socket", "pid"))
        cache = ("cache=writeback", "cache-min-block-size=4096")
        self._start("nbdkit", "-f", "--unix", address, "--pidfile", ready, "--filter=cache", "file", disk, *cache)
        wait_until(ready.exists, "nbdkit has not started")
        return address

    def _start(self, *command: str | Path) -> None:
        with self._console.open("ab") as log:
            self._processes.append(
                subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, preexec_fn=end_with_parent)
            )

    def is_up(self) -> bool:
        """Whether the guest's shell accepts connections. Raises `RuntimeError` if qemu or nbdkit has exited."""
        if any(process.poll() is not None for process in self._processes):
            raise RuntimeError(f"the guest has ended:\n{self._console.read_text(errors='replace')[-4_000:]}")
        with socket.socket() as probe:
            probe.settimeout(POLL_S)
            return probe.connect_ex((GUEST_IP, SHELL_PORT)) == 0

    def run(self, script: str) -> str:
        """Runs ``script`` as root in the guest, and returns its output. Raises `Violated` if it fails."""
        with socket.create_connection((GUEST_IP, SHELL_PORT), WAIT_S_MAX) as shell, shell.makefile() as answer:
            shell.sendall(f"sh -ec {shlex.quote(script)} </dev/null 2>&1; printf '\\n%s' $?; exit\n".encode())
            output, _, code = answer.read().rpartition("\n")
        require(code == "0", f"{output}in the guest, `{script}` has exited with {code}")
        return output.strip()

    def cut_power(self) -> None:
        """Kills qemu and then the disks, so that the guest sees no I/O error."""
        while self._processes:
            process = self._processes.pop()
            process.kill()
            process.wait()
