"""What a node does about its other logs, from any state that a crash or an absence can leave."""

from __future__ import annotations

from itertools import product
from pathlib import Path

import pytest

from lanyinglog.errors import StoreError
from lanyinglog.format.routes import LogRoute, Routes
from lanyinglog.machine.logs import Founding
from lanyinglog.net.address import Address
from lanyinglog.net.tls.context import TlsFiles
from lanyinglog.node.logs import directories as disk
from lanyinglog.node.logs.assignment import LogAssignment, assign
from lanyinglog.node.logs.plan import LogAction, next_steps
from lanyinglog.node.settings import NodeConfig

NEW, REMOVED, UNKNOWN = "a" * 16, "b" * 16, "c" * 16
IDS = (None, NEW, REMOVED, UNKNOWN)


def routes_on(*nodes: str) -> Routes:
    return Routes([LogRoute("q", NEW, ("q.>",), nodes=nodes, port_offset=1000)] if nodes else [])


def settle(routes: Routes, stored: str | None, running: str | None, *, is_recent: bool) -> tuple[dict, dict]:
    """Takes the steps until none is left, and returns the directories and the processes."""
    directories, processes = ({} if id is None else {"q": id} for id in (stored, running))
    for _ in range(5):
        steps = next_steps("n1", routes, [REMOVED], directories=directories, processes=processes, is_recent=is_recent)
        for action, name, id in steps:
            assert (name in processes) == (action is LogAction.STOP)
            if action is LogAction.STOP:
                del processes[name]
            elif action is LogAction.START:
                processes[name] = directories[name]
            elif action is LogAction.CREATE:
                assert name not in directories
                directories[name] = id
            elif action is LogAction.SET_ASIDE:
                directories[f"{name}~{id}"] = directories.pop(name)
            else:
                del directories[name]
        if not steps:
            return directories, processes
    raise AssertionError("the steps do not end")


@pytest.mark.parametrize("nodes", [(), ("n2",), ("n1", "n2")], ids=["no route", "on another node", "on this node"])
def test_a_node_runs_exactly_its_logs_and_deletes_only_removed_ones(nodes: tuple[str, ...]) -> None:
    for stored, is_running, is_recent in product(IDS, (False, True), (False, True)):
        directories, processes = settle(routes_on(*nodes), stored, stored if is_running else None, is_recent=is_recent)
        should_run = "n1" in nodes and (is_recent or stored == NEW)
        assert processes == ({"q": NEW} if should_run else {})
        assert set(directories.values()) == {stored, NEW if should_run else None} - {None, REMOVED}
        assert is_recent or directories.keys() <= {"q"}


def test_only_directories_with_an_id_count_and_one_with_other_files_is_never_used(tmp_path: Path) -> None:
    for name in ("main", "notes", "q"):
        (tmp_path / name).mkdir()
    (tmp_path / "node.pid").touch()
    (tmp_path / "notes" / "todo").touch()
    (tmp_path / "q" / "log.id.new").write_text("aa")  # an attempt that was killed
    disk.create_log_directory(tmp_path / "q", NEW)
    with pytest.raises(StoreError, match=r"has files \(todo\)"):
        disk.create_log_directory(tmp_path / "notes", UNKNOWN)
    assert disk.log_directories(tmp_path) == {"q": NEW}


def test_a_log_on_another_disk_is_deleted_there_and_its_link_stays(tmp_path: Path) -> None:
    (tmp_path / "disk").mkdir()
    (link := tmp_path / "q").symlink_to(tmp_path / "disk")
    disk.create_log_directory(link, REMOVED)
    (link / "index").mkdir()
    (link / "data.mdb").touch()
    disk.delete_log_directory(link)
    assert link.is_symlink() and not any(link.iterdir())


@pytest.mark.parametrize(("founders", "first"), [(("n1", "n2", "gone"), ("n1", "n2")), (("n2",), ("n2",))])
def test_a_process_gets_the_settings_of_its_node_with_shifted_ports(founders: tuple, first: tuple) -> None:
    peers = {f"n{number}": Address(f"log{number}", 7520) for number in (1, 2, 3)}
    clients = {"n2": Address("log2", 7420), "n1": Address("log1", 7420)}
    tls = TlsFiles(Path("cert"), Path("key"), Path("ca"))
    listen = {"client_listen": Address("0.0.0.0", 7420), "peer_listen": Address("0.0.0.0", 7520)}
    config = NodeConfig("n1", Path("data"), **listen, peers=peers, clients=clients, secret=b"\xff" * 16, tls=tls)
    routes = routes_on("n1", "n2")
    given = assign(config, routes, routes.get("q"), Founding(founders), peers=peers, clients=clients)
    assert LogAssignment.decode(given.encode()) == given
    assert (given.config.advertised, given.config.peer_listen) == (("log1", 8420), ("0.0.0.0", 8520))
    assert (given.founders, given.main_clients[0], given.config.tls) == (first, ("log1", 7420), tls)
