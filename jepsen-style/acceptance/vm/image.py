"""Builds the guest's disks: this machine's release of Debian, with the product installed from the checkout.

Packages come from this machine's apt and pip configuration. They are installed in a chroot, because emulation is slow.
"""

from __future__ import annotations

import shutil
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path

CHECKOUT = Path(__file__).resolve().parents[3]
PACKAGES = "linux-image-cloud-amd64,tiny-initramfs,systemd-sysv,udev,dbus,iproute2,python3-venv,libstdc++6"
"""The wheel of google-crc32c needs libstdc++, which an ordinary installation has for apt."""
HOST_IP, GUEST_IP, SECOND_IP = "192.0.2.1", "192.0.2.2", "192.0.2.3"
SECOND_NETWORK = "second"
"""The guest's network namespace with `SECOND_IP`, which stands for another machine."""
SHELL_PORT = 2000
DISK_BYTES = 4 << 30
_UNITS = {
    "addresses.service": f"""\
[Unit]
Requires=sys-subsystem-net-devices-eth0.device sys-subsystem-net-devices-eth1.device
After=sys-subsystem-net-devices-eth0.device sys-subsystem-net-devices-eth1.device
Before=network-online.target
[Service]
Type=oneshot
RemainAfterExit=true
ExecStart=ip netns add {SECOND_NETWORK}
ExecStart=ip link set eth1 netns {SECOND_NETWORK} up
ExecStart=ip -n {SECOND_NETWORK} link set lo up
ExecStart=ip -n {SECOND_NETWORK} address add {SECOND_IP}/24 dev eth1
ExecStart=ip link set eth0 up
ExecStart=ip address add {GUEST_IP}/24 dev eth0
""",
    "shell.socket": f"[Socket]\nListenStream={SHELL_PORT}\nAccept=true\n",
    "shell@.service": "[Service]\nExecStart=-/bin/sh\nStandardInput=socket\n",
}


def execute(*command: str | Path) -> str:
    """Runs a program on this machine, and returns its output. Raises `RuntimeError` if it fails."""
    done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
    if done.returncode:
        raise RuntimeError(f"{' '.join(map(str, command))} has failed:\n{done.stdout}{done.stderr}")
    return done.stdout


def install_debian(root: Path) -> None:
    """Fills the new directory ``root`` with a system that boots, and serves a root shell at `SHELL_PORT`."""
    apt = Path("/etc/apt")
    sources = [*apt.glob("sources.list"), *apt.glob("sources.list.d/*.list"), *apt.glob("sources.list.d/*.sources")]
    options = ["--variant=essential", f"--include={PACKAGES}", f"--aptopt={execute('apt-config', 'dump', 'Acquire')}"]
    # Without a mount namespace, an interruption could leave /dev mounted in a directory that is then deleted.
    execute("unshare", "--mount", "mmdebstrap", *options, "", root, *sources)
    (kernel,) = (root / "lib/modules").iterdir()
    modules = "--include-modules=virtio_pci,virtio_blk,ext4"
    execute("chroot", root, "mktirfs", "-o", "/boot/initrd", "-m", "no", "-M", "no", modules, kernel.name)
    (root / "etc/resolv.conf").write_text("")
    for name, text in _UNITS.items():
        (root / "etc/systemd/system" / name).write_text(text)
    execute("chroot", root, "systemctl", "add-wants", "multi-user.target", "addresses.service", "shell.socket")


def install_product(root: Path) -> None:
    """Takes step 1 of docs/deployment.md. The wheels are fetched outside the chroot, where pip is configured."""
    source = root / "source"
    ignored = shutil.ignore_patterns("__pycache__", "node_modules", "target")
    shutil.copytree(CHECKOUT / "lanyinglog", source / "lanyinglog", ignore=ignored)
    for name in ("pyproject.toml", "constraints.txt", "README.md", "LICENSE"):
        shutil.copy(CHECKOUT / name, source)
    pip = (sys.executable, "-m", "pip", "--python", "/usr/bin/python3")
    execute(*pip, "wheel", "--use-pep517", "-c", source / "constraints.txt", "-w", root / "wheels", source)
    script = "python3 -m venv /opt/lanyinglog && /opt/lanyinglog/bin/pip install --no-index -f /wheels lanyinglog"
    execute("chroot", root, "env", "-i", "PATH=/usr/bin", "sh", "-c", script)


def make_disks(root: Path, file_systems: Mapping[str, str]) -> list[Path]:
    """Makes a disk of ``root``, and an empty one for each mount point in ``file_systems``. Returns their files."""
    disks = [root.with_name(f"vd{chr(ord('a') + at)}") for at in range(1 + len(file_systems))]
    for disk in disks:
        with disk.open("wb") as file:
            file.truncate(DISK_BYTES)
    with (root / "etc/fstab").open("w") as fstab:
        for disk, (mount_point, kind) in zip(disks[1:], file_systems.items(), strict=True):
            execute(f"mkfs.{kind}", disk)
            fstab.write(f"/dev/{disk.name} {mount_point} {kind} x-systemd.device-timeout=0\n")
    execute("mkfs.ext4", "-d", root, disks[0])
    return disks
