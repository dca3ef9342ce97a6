"""Backups, restores and takeovers keep retention rules and their watermarks, so nothing that has expired comes back."""

from contextlib import closing

import pytest
from session.harness import batch
from support.cli.stored_logs import write_log
from support.cli_process import run
from support.ports import free_port

from lanyinglog.cli.recovery.backup_contents import state_at
from lanyinglog.format.default_rules import DEFAULT_TOPICS
from lanyinglog.format.levels import RULES_SINCE
from lanyinglog.machine.commands import KIND_BATCH, KIND_LEVEL, KIND_RULE, KIND_WATERMARK
from lanyinglog.machine.feature_level import encode_level
from lanyinglog.machine.rules import RuleChange, Watermark
from lanyinglog.store.lmdb_store import LmdbStore

DAY_S = 86_400


@pytest.fixture
def data(tmp_path):
    """The data directory of the stopped node n3, in which the only chat message has expired."""
    write_log(
        tmp_path / "data/main",
        (KIND_LEVEL, encode_level(RULES_SINCE, "test")),
        (KIND_BATCH, batch(1, ["order", "chat"])),
        (KIND_RULE, RuleChange("chat", DAY_S).encode()),
        (KIND_WATERMARK, Watermark("chat", revision=4, seq=2).encode()),
    )
    return tmp_path / "data"


def chat_in(data, node, cluster):
    """The age of the rule for chat, and the seq up to which readers get no chat."""
    with closing(LmdbStore.open(data / "main", log="main", node=node, cluster=cluster, create=False)) as store:
        machine, _ = state_at(store, store.bounds()[1])
    return machine.rules.rules.get("chat").age_s, machine.purges.purged.seq_of("chat")


@pytest.mark.parametrize(("options", "age_s"), [([], DAY_S), (["--no-retention"], None)])
def test_a_restore_keeps_the_watermark_whether_or_not_it_lifts_the_age(data, tmp_path, options, age_s):
    backup, new = str(tmp_path / "backup"), tmp_path / "new"
    assert run("backup", backup, "--data", str(data)).rows[0]["topics"] == 1
    names = "--id", "n1", "--cluster", "new", "--peers", "n1=127.0.0.1:31520"
    assert run("restore", backup, "--live", "--data", str(new), *names, *options).code == 0
    assert run("verify", str(new)).code == 0
    assert chat_in(new, "n1", "new") == (age_s, 2)


@pytest.mark.parametrize(("options", "filters"), [([], {"chat", *DEFAULT_TOPICS}), (["--no-retention"], {"chat"})])
def test_a_restore_keeps_the_default_rules_or_removes_them(data, tmp_path, options, filters):
    backup, new = str(tmp_path / "backup"), tmp_path / "new"
    assert run("backup", backup, "--data", str(data)).code == 0
    names = "--id", "n1", "--cluster", "new", "--peers", "n1=127.0.0.1:31520"
    assert run("restore", backup, "--live", "--data", str(new), *names, *options).code == 0
    with closing(LmdbStore.open(new / "main", log="main", node="n1", cluster="new", create=False)) as store:
        machine, _ = state_at(store, store.bounds()[1])
    assert set(machine.rules.rules.filters) == filters


def test_a_takeover_keeps_the_rule_and_its_watermark(data, tmp_path):
    port = free_port()
    file = tmp_path / "node.toml"
    settings = f'node = "n3"\ncluster = "shop"\ndata = "data"\nclient_listen = "127.0.0.1:{port + 2}"\n'
    peers = "".join(f'n{number} = "127.0.0.1:{port + 99 + number}"\n' for number in (1, 2, 3))
    file.write_text(f"{settings}[peers]\n{peers}")
    assert run("takeover", "--config", str(file), "--yes", "--others-are-off").code == 0
    assert chat_in(data, "n3", "shop") == (DAY_S, 2)
