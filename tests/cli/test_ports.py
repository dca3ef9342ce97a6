"""A reserved port is available to its server, and to nobody who looks for a free one."""

from __future__ import annotations

import socket
from contextlib import ExitStack

import pytest
from support.prerequisites import needs

from lanyinglog.cli.local import ports
from lanyinglog.cli.local.directory import ProcessError

pytestmark = needs("Linux")  # other systems can't hold a port for a server


@pytest.mark.parametrize("offset", [0, 2, 101, 202, 300, -302])
def test_reservations_do_not_overlap(offset: int, monkeypatch: pytest.MonkeyPatch) -> None:
    with ExitStack() as stack:
        base = ports.reserve_cluster_ports(stack, nodes=3)
        monkeypatch.setattr(ports, "BASE_PORTS", range(base + offset, base + offset + 1))
        with pytest.raises(ProcessError, match="no free ports"):
            ports.reserve_cluster_ports(stack, nodes=3)


def test_a_port_stays_reserved_while_its_server_restarts(monkeypatch: pytest.MonkeyPatch) -> None:
    with ExitStack() as stack:
        port = ports.reserve_ports(stack)
        monkeypatch.setattr(ports, "BASE_PORTS", range(port, port + 1))
        for _ in range(2):
            with pytest.raises(ConnectionRefusedError):
                socket.create_connection(("127.0.0.1", port))
            with pytest.raises(ProcessError):
                ports.reserve_ports(stack)
            with socket.create_server(("127.0.0.1", port)):
                socket.create_connection(("127.0.0.1", port)).close()
