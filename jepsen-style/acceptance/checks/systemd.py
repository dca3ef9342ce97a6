"""Under a real kernel and systemd, all units of init work, outlive SIGHUP, and lose no message in a power cut.

One guest runs a node, a pusher, an archiver and an edge, with TLS. The log ``main`` is on ext4, and a second one on
xfs. Clients run outside the guest, so their acknowledgements outlast a cut. The files of ``init`` are unmodified, but a
drop-in gives the edge a network namespace, because it has the node's ports.

Last, a planted defect stops the node from syncing its WAL, and both logs must then lose acknowledged messages.
"""

from __future__ import annotations

import base64
import itertools
import json
import re
import ssl
import sys
import tempfile
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import trio

import lanyinglog
import lanyinglog.sync
from acceptance.assertions import require
from acceptance.scale import Scale
from acceptance.vm import image
from acceptance.vm.guest import WAIT_S_MAX, Guest, private_network, skip_unless_supported, wait_until
from lanyinglog.cli.provisioning.deployment import DATA, SETTINGS
from lanyinglog.client.timing import Timing
from lanyinglog.store.wal import RECORD_BYTES_MAX

LOGS = ("main", "second")
"""Each log has the topics that begin with its name."""
FILE_SYSTEMS = {DATA: "ext4", f"{DATA}/second": "xfs"}
PORT = 17_420
NODE, EDGE = f"{image.GUEST_IP}:{PORT}", f"{image.SECOND_IP}:{PORT}"
TIMING = Timing(connect_s=120, silence_s=120, stall_s=WAIT_S_MAX, backoff_max_s=2, refused_max_s=2)
"""With the default timeouts, clients would keep an emulated server busy with handshakes."""
WRITERS_PER_LOG = 3
ACKS_BEFORE_CUT = 300
LARGE_EVERY = 70
"""One in so many of a writer's messages is too large for the WAL, and goes straight to LMDB."""
DEFECT_CUTS_MAX = 3
"""A cut loses nothing if LMDB or the file system has just flushed the disk."""
INSTALL = f"""
sh /srv/prod/n1/install.sh
mkdir /etc/systemd/system/lanyinglog-edge.service.d
printf '[Service]\\nNetworkNamespacePath=/run/netns/{image.SECOND_NETWORK}\\n' \\
    > /etc/systemd/system/lanyinglog-edge.service.d/network.conf
sh /srv/prod/e1/install.sh
install -d -o lanyinglog -m 700 {DATA}/second /mnt/archive
echo 'ARCHIVE=/mnt/archive --keep 30d' | install -m 600 /dev/stdin {SETTINGS}/archive.env
systemctl enable --now lanyinglog-archive
"""
PLANT_DEFECT = """
cd /opt/lanyinglog/lib/python3*/site-packages
echo 'import os; os.fdatasync = lambda descriptor: None' > defect.pth
systemctl start lanyinglog
"""
"""Python runs that line at its start. LMDB syncs in C, so the data file stays intact, and the node can start again."""


@dataclass(slots=True)
class Writes:
    """The payloads that were published to ``topic`` before a power cut, and the seq of each acknowledged one."""

    topic: str
    sent: set[bytes] = field(default_factory=set)
    acknowledged: dict[bytes, int] = field(default_factory=dict)


def run(scale: Scale) -> dict[str, object]:
    skip_unless_supported()
    with tempfile.TemporaryDirectory(prefix="lanyinglog-check-") as name:
        root = Path(name) / "root"
        image.install_debian(root)
        image.install_product(root)
        return _run_guest(root)


def _run_guest(root: Path) -> dict[str, object]:
    with private_network():
        deployment = Deployment(root)
        guest = deployment.guest
        try:
            return _exercise(deployment)
        except Exception:
            if guest.is_up():
                print(guest.run("journalctl --boot --lines 100 --unit 'lanyinglog*'"), file=sys.stderr)
            raise
        finally:
            guest.cut_power()


def _exercise(deployment: Deployment) -> dict[str, object]:
    guest, units = deployment.guest, deployment.units
    guest.boot()
    guest.run(INSTALL)
    deployment.create_second_log()
    deployment.use_each_unit("installed")

    servers = deployment.server_pids()
    guest.run(f"systemctl kill --signal HUP {units}")  # reaches the units' child processes too
    deployment.use_each_unit("after SIGHUP")
    require(deployment.server_pids() == servers, "SIGHUP has ended a server")

    writes = deployment.cut_and_reboot()
    lost = {log: deployment.count_lost(writes[log]) for log in LOGS}
    require(not any(lost.values()), f"the power cut has lost acknowledged messages: {lost}")
    deployment.use_each_unit("after the power cut")

    guest.run(f"systemctl disable --now {units}; systemctl enable lanyinglog")
    require(not (failed := guest.run("systemctl --failed --no-legend")), f"a unit did not stop cleanly: {failed}")
    return {
        "kernel": guest.run("uname -r"),
        "systemd": guest.run("systemctl show --value -p Version"),
        "servers": len(servers),
        "acknowledged": {log: len(writes[log].acknowledged) for log in LOGS},
        "lost with the planted defect": _catch_defect(deployment),
        "boots": guest.boots,
    }


def _catch_defect(deployment: Deployment) -> dict[str, int]:
    """Returns how many messages each log has lost. If one loses none, the check is inconclusive."""
    deployment.guest.run(PLANT_DEFECT)
    lost = dict.fromkeys(LOGS, 0)
    for _ in range(DEFECT_CUTS_MAX):
        for log, writes in deployment.cut_and_reboot().items():
            lost[log] += deployment.count_lost(writes)
        if all(lost.values()):
            return lost
    raise RuntimeError(f"{DEFECT_CUTS_MAX} power cuts did not show the planted defect in each log: {lost}")


def _lanyinglog(*arguments: str | Path) -> str:
    return image.execute(sys.executable, "-m", "lanyinglog", *arguments)


class Deployment:
    """A guest made from ``root`` and the files of ``init``, and the clients that use it."""

    def __init__(self, root: Path) -> None:
        self._files = files = root / "srv/prod"
        _lanyinglog("init", "--dir", files, "--hosts", image.GUEST_IP, "--edges", image.SECOND_IP, f"--port={PORT}")
        _lanyinglog("provider", "add", "console", "--config", files / "n1/pusher.toml")
        self.units = " ".join(unit.name for unit in files.glob("*/*.service"))
        self.guest = Guest(root, image.make_disks(root, FILE_SYSTEMS))
        tls = ssl.create_default_context(cafile=files / "ca.pem")
        tls.load_cert_chain(files / "admin.pem", files / "admin.key")
        self._options: dict[str, Any] = {
            "tls": tls,
            "timeout": WAIT_S_MAX,
            "timing": TIMING,
            "on_silence": lambda _: None,
        }

    def create_second_log(self) -> None:
        files = self._files
        tls = (f"--tls-cert={files}/admin.pem", f"--tls-key={files}/admin.key", f"--tls-ca={files}/ca.pem")
        _lanyinglog(*tls, "log", "create", "second", "--topics=second.>", f"--server={NODE}", f"--timeout={WAIT_S_MAX}")

    def server_pids(self) -> set[str]:
        """The units' main processes, and the second log's."""
        pids = set(self.guest.run(f"systemctl show --value -p MainPID {self.units}").split())
        pids.update(re.findall(r"pid=(\d+)", self.guest.run(f"ss -ltnp sport ge {PORT}")))
        require(len(pids - {"0"}) == len(self.units.split()) + 1, f"a server is down: the processes are {pids}")
        return pids

    def use_each_unit(self, stage: str) -> None:
        """Publishes to each log through the edge, and waits for a receipt and for the archive."""
        payload = f"published through the edge, {stage}".encode()
        with lanyinglog.sync.connect(EDGE, **self._options) as client:
            seqs = {log: client.publish(f"{log}.edge", payload).seq for log in LOGS}
            client.push.register("anna", "console", "phone", wait=WAIT_S_MAX)
            sent = {"id": client.notify("anna", stage, wake_after=0), "status": "sent"}

            def has_receipt() -> bool:
                with client.subscribe("$push.receipts", until="last") as receipts:
                    return any(sent.items() <= one.json().items() for one in receipts)

            wait_until(has_receipt, f"the pusher has written no receipt ({stage})")
        wait_until(lambda: self._is_archived(seqs), f"the archive does not reach {seqs} ({stage})")
        states = self.guest.run(f"systemctl show -p ActiveState -p NRestarts {self.units}").split()
        require(set(states) == {"ActiveState=active", "NRestarts=0"}, f"{self.units} have {states} ({stage})")
        print(f"  {stage}: all units work", flush=True)

    def _is_archived(self, seqs: dict[str, int]) -> bool:
        """Whether a backup that is extracted from a copy of the archive reaches each log's seq."""
        with tempfile.TemporaryDirectory(dir=self._files) as copy:
            packed = self.guest.run("tar -cC /mnt archive 2>/dev/null | base64")
            Path(copy, "archive.tar").write_bytes(base64.b64decode(packed))
            try:
                image.execute("tar", "-xf", f"{copy}/archive.tar", "-C", copy)
                rows = _lanyinglog(
                    "archive", "extract", f"{copy}/archive", f"{copy}/backup", "--until=end"
                ).splitlines()
            except RuntimeError:  # a log has no base yet, or the archive changed while it was copied
                return False
        ends = {row["log"]: row["last_seq"] for row in map(json.loads, rows)}
        return all(ends.get(log, 0) >= seq for log, seq in seqs.items())

    def cut_and_reboot(self) -> dict[str, Writes]:
        """Cuts the power while clients write to both logs, and boots again. Returns the writes of each log."""
        writes = {log: Writes(f"{log}.boot{self.guest.boots}") for log in LOGS}
        self.guest.run("sync --file-system /")  # keeps the installation, and does not touch the logs' disks
        trio.run(self._write_until_cut, list(writes.values()))
        self.guest.boot()
        return writes

    async def _write_until_cut(self, logs: list[Writes]) -> None:
        async def write(log: Writes, writer: int) -> None:
            async with lanyinglog.connect(NODE, **self._options) as client:
                for number in itertools.count(1):
                    payload = f"{writer} {number}".encode().ljust(0 if number % LARGE_EVERY else 2 * RECORD_BYTES_MAX)
                    log.sent.add(payload)
                    log.acknowledged[payload] = (await client.publish(log.topic, payload)).seq
                    if all(len(one.acknowledged) >= ACKS_BEFORE_CUT for one in logs):
                        self.guest.cut_power()
                        nursery.cancel_scope.cancel()

        async with trio.open_nursery() as nursery:
            for log, writer in itertools.product(logs, range(WRITERS_PER_LOG)):
                nursery.start_soon(write, log, writer)

    def count_lost(self, writes: Writes) -> int:
        """How many acknowledged messages are not at their seq. Raises `Violated` for any other anomaly."""
        with (
            lanyinglog.sync.connect(NODE, **self._options) as client,
            client.subscribe(writes.topic, until="last") as messages,
        ):
            stored = [(one.payload, one.seq) for one in messages]
        newest = [0] * WRITERS_PER_LOG
        for payload, seq in stored:
            require(payload in writes.sent, f"nobody has sent seq {seq} of {writes.topic}")
            writer, number = map(int, payload.split())
            require(number > newest[writer], f"seq {seq} of {writes.topic} is a duplicate, or out of order")
            newest[writer] = number
        return len(writes.acknowledged.items() - set(stored))
