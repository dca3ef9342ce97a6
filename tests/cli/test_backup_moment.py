"""``backup`` of a running cluster with several logs: they end at one moment, whatever happens between the copies."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from support.cli_process import RUN_S_MAX, Cluster, run
from support.ports import free_port

from lanyinglog import sync
from lanyinglog.archive import common_cut
from lanyinglog.cli.commands.backup import backup
from lanyinglog.cli.recovery import backing_up
from lanyinglog.errors import Unavailable
from lanyinglog.store.backup import read_manifest


@pytest.fixture(scope="module")
def shop(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    shop = Cluster(tmp_path_factory.mktemp("shop") / "c", free_port(nodes=1))
    try:
        started = run("cluster", "start", f"--dir={shop.directory}", f"--port={shop.port}", "--nodes=1", "--no-pusher")
        assert started.code == 0, started.err
        assert run("log", "create", "orders", "--topics", "orders.>", "--server", shop.server).code == 0
        yield shop
    finally:
        shop.stop()


@pytest.fixture
def client(shop: Cluster) -> Iterator[sync.Client]:
    with sync.connect(shop.server, timeout=RUN_S_MAX) as client:
        yield client


@pytest.fixture
def take(shop: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Callable[..., dict[str, int]]:
    """Takes a backup, during which ``meanwhile`` is called after the copy of each log. Returns each log's last seq."""

    def take(meanwhile: Callable[[str], object], *options: str) -> dict[str, int]:
        copy = backing_up._copy

        def copy_and_go_on(plan, log, directory):
            copied = copy(plan, log, directory)
            meanwhile(log)
            return copied

        monkeypatch.setattr(backing_up, "_copy", copy_and_go_on)
        arguments = [str(tmp_path / "b"), *(options or ["--server", shop.server])]
        assert backup.main(arguments, standalone_mode=False) == 0
        node = ("--data", str(tmp_path / "n1"), "--id", "n1", "--cluster", "new", "--peers", "n1=127.0.0.1:1")
        assert run("restore", "--live", str(tmp_path / "b"), *node).code == 0
        return {log.name: read_manifest(log).last_seq for log in (tmp_path / "b").iterdir()}

    return take


def publish_to_both(client: sync.Client) -> None:
    client.publish("invoices", "paid")
    client.publish("orders.eu", "done")


def newest_seqs(client: sync.Client, *logs: str) -> dict[str, int]:
    return {log: client.log(log).newest_seq() for log in ("main", "orders", *logs)}


@pytest.mark.parametrize("source", ["--server={server}", "--dir={dir}", "--data={dir}/n1/data --server={server}"])
def test_each_log_has_what_was_written_while_the_others_were_copied(shop, client, take, source, capfd):
    options = source.format(server=shop.server, dir=shop.directory).split()
    assert take(lambda _: publish_to_both(client), *options) == newest_seqs(client)
    assert "same moment" not in capfd.readouterr().err


def test_a_running_nodes_data_without_a_server_is_not_cut_and_says_so(shop, take, capfd):
    take(lambda _: None, "--data", f"{shop.directory}/n1/data")
    assert "without --server its logs do not end at the same moment" in capfd.readouterr().err


def test_keep_uncommitted_keeps_each_copy_as_it_is(shop, client, take):
    before = newest_seqs(client)
    taken = take(lambda _: publish_to_both(client), "--server", shop.server, "--node", "n1", "--keep-uncommitted")
    assert taken == {"main": before["main"], "orders": before["orders"] + 1}


@pytest.mark.parametrize(("failures", "warns"), [(1, False), (backing_up.CUTS_MAX, True)])
def test_a_log_that_outruns_its_copy_is_copied_again(client, take, monkeypatch, capfd, failures, warns):
    grow, left = common_cut._grow, [Unavailable("retention was faster")] * failures

    async def grow_or_fail(copy, *rest):
        if copy.log == "orders" and left:
            raise left.pop()
        return await grow(copy, *rest)

    monkeypatch.setattr(common_cut, "_grow", grow_or_fail)
    copied = []
    take(copied.append)
    assert copied == ["main"] + ["orders"] * (failures + 1)
    assert ("the log orders does not end at the same moment" in capfd.readouterr().err) == warns


def test_the_backup_has_the_logs_of_its_moment(shop, client, take):
    def replace_quotes(log: str) -> None:
        if log == "quotes":
            assert run("log", "remove", "quotes", "--yes", "--server", shop.server).code == 0
            assert run("log", "create", "rates", "--topics", "rates.>", "--server", shop.server).code == 0
            assert run("publish", "rates.eur", "1.09", "--server", shop.server).code == 0

    assert run("log", "create", "quotes", "--topics", "quotes.>", "--server", shop.server).code == 0
    try:
        assert take(replace_quotes) == {**newest_seqs(client), "rates": 1}
    finally:
        run("log", "remove", "rates", "--yes", "--server", shop.server)
