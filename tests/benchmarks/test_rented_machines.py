"""The profile for rented machines reaches every kind of sync, and every link between nodes."""

import _socket
import subprocess
import sys

import psutil
import pytest
from support.prerequisites import needs

from benchmarks.harness import c_programs
from benchmarks.systems import ALL

pytestmark = needs("Linux", "a C compiler")
NATS = pytest.param("nats-always", marks=needs("nats-server", "libnats"))
POSTGRESQL = pytest.param("postgresql", marks=needs("PostgreSQL"))
OPEN = "import os; file = os.open('file', os.O_RDWR | os.O_CREAT)"


@pytest.mark.parametrize(
    ("program", "syncs"),
    [
        pytest.param(f"{OPEN}; os.fsync(file); os.fdatasync(file)", 2, id="both calls"),
        pytest.param(f"{OPEN}; os.pwrite(file, bytes(120), 0)", 0, id="a plain write"),
        pytest.param("import lmdb\nwith lmdb.open('.').begin(write=True) as txn: txn.put(b'k', b'v')", 2, id="LMDB"),
    ],
)
def test_each_sync_is_delayed(program, syncs, tmp_path):
    command = [c_programs.program("slow_syncs.c", "pthread"), "1", sys.executable, "-c", program]
    assert subprocess.check_output(command, cwd=tmp_path, text=True, timeout=60) == f"{syncs} syncs were delayed\n"


def dialled_ports(process):
    family = psutil.Process(process.pid).children(recursive=True)
    connections = [connection for member in family for connection in member.net_connections("tcp")]
    listening = {connection.laddr.port for connection in connections if connection.status == psutil.CONN_LISTEN}
    return {link.raddr.port for link in connections if link.raddr and link.laddr.port not in listening}


@pytest.mark.parametrize("name", ["lanyinglog", NATS, POSTGRESQL])
def test_nodes_reach_each_other_only_through_the_proxies(name, monkeypatch):
    monkeypatch.setattr("socket.inet_ntop", _socket.inet_ntop)  # psutil needs it, and importing PySyncObj breaks it
    with ALL[name].running_rented(tls=False) as cluster:
        nodes = [process for node, process in cluster.group.processes.items() if node != "n0"]  # backends come and go
        dialled = set().union(*map(dialled_ports, nodes))
        assert dialled and dialled <= set(cluster.group._proxies.values())
