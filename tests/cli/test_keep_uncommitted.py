"""Backups without a leader, of nodes that have stored a batch and never heard of its commit."""

from contextlib import ExitStack, closing
from pathlib import Path

import pytest
from session.harness import batch
from support.cli_process import run
from support.ports import free_port
from support.waiting import until

from lanyinglog.cli.local import processes
from lanyinglog.cli.local.directory import create_cluster
from lanyinglog.machine.commands import KIND_BATCH, encode_entry
from lanyinglog.store.lmdb_store import LmdbStore
from lanyinglog.store.types import Entry, HardState, Writes, entry_crc


def store_batches(
    data: Path, node: str, terms: list[int], *, commit: int, has_wal: bool = False, cluster: str = "shop"
) -> None:
    """Writes a log with a batch of 50 messages for each of ``terms``."""
    with closing(LmdbStore.open(data / "main", log="main", node=node, cluster=cluster)) as store:
        if has_wal:
            store.begin_wal()
        store.write(Writes(hard_state=HardState(4, None, 0)))
        for index, term in enumerate(terms, 1):
            command = encode_entry(index, [(KIND_BATCH, batch(index, count=50))])
            entry = Entry(index, term, command, entry_crc(index, term, command))
            store.write(Writes(entries=[entry], hard_state=HardState(4, None, min(commit, index))))


def test_the_last_batch_of_a_stopped_node_is_restored(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    store_batches(tmp_path / "data", "n3", [3, 3], commit=1)
    assert run("backup", "plain", "--data", "data").code == 0
    node = ["--data", "new", "--id", "n1", "--cluster", "two", "--peers", "n1=127.0.0.1:1"]
    restored = run("restore", "plain", "--drill", *node)
    assert (restored.rows[0]["last_seq"], restored.rows[0]["left_out"]) == (100, 0)


@pytest.mark.parametrize("has_wal", [False, True])
def test_the_copy_that_would_win_an_election_is_backed_up_whole(tmp_path, has_wal):
    n1, n2, n3 = create_cluster(tmp_path / "cluster", nodes=3, port=free_port(nodes=3)).members
    store_batches(n1.data, "n1", [1, 1, 2, 2, 2], commit=2, has_wal=has_wal)  # a deposed leader
    store_batches(n2.data, "n2", [1, 1, 3], commit=1, has_wal=has_wal)
    store_batches(n3.data, "n3", [1, 1, 3, 3], commit=1, has_wal=has_wal)
    (row,) = run("backup", str(tmp_path / "backup"), "--dir", str(tmp_path / "cluster")).rows
    assert (row["node"], row["last_seq"], row["left_out"]) == ("n3", 200, 0)


def test_the_flag_says_where_the_log_of_a_named_node_ends(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    store_batches(tmp_path / "data", "n3", [3, 3], commit=1)
    whole = run("backup", "whole", "--data", "data", "--keep-uncommitted")
    assert "term 3, at entry 2" in whole.err and "unknown outcome" in whole.err
    unnamed = run("backup", "any", "--dir", "data", "--keep-uncommitted")
    assert unnamed.code == 2 and "--node" in unnamed.err


@pytest.mark.parametrize("source", ["--dir", "--server", "--data"])
def test_a_survivor_that_runs_without_a_leader_is_backed_up_whole(tmp_path, source):
    made = create_cluster(tmp_path / "cluster", nodes=3, port=free_port(nodes=3))
    survivor = made.members[0]
    store_batches(survivor.data, "n1", [3, 3], commit=1, cluster=made.name)
    server = ["--server", str(survivor.client)]
    options = {
        "--dir": ["--dir", str(tmp_path / "cluster")],
        "--server": server,
        "--data": ["--data", str(survivor.data), *server],
    }
    with ExitStack() as stack:
        for _, process in processes.spawn_tied([survivor], stack):
            stack.callback(process.wait)
            stack.callback(process.kill)
        until(lambda: any(row.get("commit") for row in run("status", *server).rows))
        (row,) = until(lambda: run("backup", str(tmp_path / "backup"), *options[source]).rows)
    assert (row["last_seq"], row["left_out"]) == (100, 0)
