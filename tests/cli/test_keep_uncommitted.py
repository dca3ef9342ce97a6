"""``backup --keep-uncommitted``, on a follower that has stored a batch and never heard of its commit."""

from contextlib import closing

from session.harness import batch
from support.cli_process import run

from lanyinglog.diagnostics.checks import check_quorum
from lanyinglog.diagnostics.reports import node_row
from lanyinglog.machine.commands import KIND_BATCH, encode_entry
from lanyinglog.store.lmdb_store import LmdbStore
from lanyinglog.store.types import Entry, HardState, Writes, entry_crc


def test_the_survivors_last_batch_is_restored_only_with_the_flag(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    commands = {index: encode_entry(index, [(KIND_BATCH, batch(index, count=50))]) for index in (1, 2)}
    entries = [Entry(index, 3, one, entry_crc(index, 3, one)) for index, one in commands.items()]
    with closing(LmdbStore.open(tmp_path / "data" / "main", log="main", node="n3", cluster="shop")) as store:
        store.write(Writes(entries=entries, hard_state=HardState(4, None, 1)))
    plain = run("backup", "plain", "--data", "data")
    assert plain.rows[0]["last_seq"] == 50 and "--keep-uncommitted" in plain.err
    whole = run("backup", "whole", "--data", "data", "--keep-uncommitted")
    assert "term 3, at entry 2" in whole.err and "unknown outcome" in whole.err
    restored = run("restore", "whole", "--data", "new", "--id", "n1", "--cluster", "two", "--peers", "n1=127.0.0.1:1")
    assert (restored.rows[0]["last_seq"], restored.rows[0]["left_out"]) == (100, 0)
    unnamed = run("backup", "any", "--dir", "data", "--keep-uncommitted")
    assert unnamed.code == 2 and "--node" in unnamed.err


def test_doctor_names_the_flag_without_a_quorum():
    rows = [node_row({"node": name, "client": None, "role": "unreachable"}, "refused") for name in ("n1", "n2")]
    assert "--keep-uncommitted" in next(check_quorum(rows)).advice
