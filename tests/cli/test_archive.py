"""The ``archive`` commands on a real cluster with two logs, and the recipes of docs/archive.md as they are written."""

from __future__ import annotations

import re
import shlex
import shutil
import subprocess
import sys
import time
from contextlib import chdir, closing
from datetime import datetime
from pathlib import Path
from types import SimpleNamespace
from urllib.request import ProxyHandler, build_opener

import pytest
from support.cli_process import RUN_S_MAX, Cluster, Result, run
from support.manual import ROOT
from support.ports import dead_address, free_port
from support.prerequisites import needs
from support.waiting import until

from lanyinglog import sync
from lanyinglog.cli.local.directory import create_cluster
from lanyinglog.cli.recovery.backup_contents import state_at
from lanyinglog.cli.recovery.restored_push import scan_table
from lanyinglog.format.tables import AGES_TABLE
from lanyinglog.log.tables.applied import AppliedTables
from lanyinglog.store.lmdb_store import LmdbStore

_, FIND, READ, LOAD, QUERY = re.findall(r"```sh\n(.*?)```", (ROOT / "docs" / "archive.md").read_text(), re.DOTALL)
ORDERS = [("orders.eu", b"17 lots"), ("orders.cn", "三手".encode()), ("orders.eu", b"\xff")]


class Shell:
    def __init__(self, directory: Path, server: str) -> None:
        self.directory, self.server = directory, server
        self.words = {"$ARCHIVE": "new/archive", "7440": str(free_port(nodes=1))}

    def __call__(self, line: str, code: int | None = 0) -> Result:
        line, _, file = line.removeprefix("lanyinglog ").partition(" > ")
        environment = {"LANYINGLOG_SERVER": self.server, "LANYINGLOG_TIMEOUT": "60"}
        with chdir(self.directory):
            result = run(*(self.words.get(one, one) for one in shlex.split(line)), environment=environment)
        assert code in (None, result.code), line
        if file:
            (self.directory / file).write_bytes(result.out)
        return result


@pytest.fixture(scope="module")
def shop(tmp_path_factory):
    """A cluster after three mistakes, whose archiver is dead, and the running copy that the recipe makes of it."""
    directory = tmp_path_factory.mktemp("archive")
    cluster, metrics = Cluster(directory / "live", free_port(nodes=1)), dead_address()
    [node] = create_cluster(cluster.directory, nodes=1, port=cluster.port).members
    node.config_file.write_text(f'metrics_listen = "{metrics}"\n{node.config_file.read_text()}')
    shell = Shell(directory, cluster.server)
    arguments = f"-m lanyinglog archive run new/archive --keep 30d --every 0.2 --server {cluster.server}"
    archiver = subprocess.Popen([sys.executable, *arguments.split()], cwd=directory)
    try:
        assert cluster.start().code == 0
        with sync.connect(cluster.server, timeout=RUN_S_MAX) as client:
            until(lambda: list(directory.glob("new/archive/main/*/confirmed/*")))
            shell("log create orders --topics orders.> --max-age 30m")
            until(lambda: [row for row in client.table("lanyinglog.archive").scan() if row.text.count('"orders"') == 1])
            client.publish_batch(ORDERS)
            shell("log set --log orders --topics orders.drafts --max-age 20m --yes")
            client.publish_batch([("large", bytes(900_000))])  # its entry takes two frames
            for key in ("tea", "茶"):
                client.table("prices").put(key, b"4")
            client.set_table("prices", max_age=86_400)
            with client.work("billing", "orders.>") as jobs:
                next(jobs).ack()
            purged = shell("log purge orders.> --yes").rows[0]
            archiver.terminate()
            assert archiver.wait(RUN_S_MAX) == 0
            shell("table drop prices --yes")
            shell("group remove billing --yes")
            client.table("prices").put("tea", b"5")
            audit, *lines = (FIND + READ).splitlines()[:-1]
            shell.words["$UNTIL"] = next(row["until"] for row in shell(audit).rows if row["operation"] == "topic_purge")
            for line in lines:
                assert "age limit" not in shell(line).err
            yield SimpleNamespace(shell=shell, client=client, purged=purged, metrics=metrics, directory=directory)
    finally:
        archiver.kill()
        archiver.wait()
        shell(READ.splitlines()[-1], None)
        cluster.stop()


def test_the_recipe_undoes_a_purge_and_a_dropped_table(shop):
    shop.shell("key add web --table-write prices")
    assert "have no owner" in "".join(shop.shell(line).err for line in LOAD.splitlines())
    rows = shop.client.table("prices").scan(linearizable=True)
    assert {row.key: row.value for row in rows} == {"tea": b"5", "茶": b"4"}
    with shop.client.subscribe("orders.>", start=1, until="last") as messages:
        assert [(one.topic, one.payload) for one in messages] == ORDERS


@needs("DuckDB")
def test_duckdb_reads_the_export(shop):
    program, *arguments = shlex.split(QUERY)
    offline = [program, "-cmd", "SET autoinstall_known_extensions = false", *arguments]
    assert subprocess.check_output(offline, cwd=shop.directory).split()[1:] == [b"orders.cn,1", b"orders.eu,2"]


def test_the_copy_has_the_progress_of_a_removed_group_and_its_limits(shop):
    assert shop.shell("group info billing --dir copy").rows[0]["acked"] == 1
    assert shop.shell("log info --log orders --dir copy").rows[0]["max_age_s"] is not None
    assert shop.shell("table list lanyinglog.ages --dir copy").rows


def test_no_retention_removes_the_limits(shop):
    shop.shell("restore before --live --no-retention --data plain --id n1 --cluster plain --peers n1=127.0.0.1:7520")
    for log in ("orders", "main"):
        with closing(LmdbStore.open(shop.directory / "plain" / log, log=log, node="n1", cluster="plain")) as store:
            machine, _ = state_at(store, store.hard_state().commit)
            assert machine.log_start.retention.is_unlimited
            ages = {rule.topics: rule.age_s for rule in machine.rules.rules}
            assert ages == ({"orders.drafts": None} if log == "orders" else {})
            assert not list(scan_table(AppliedTables(store, machine), AGES_TABLE))


def test_a_drill_is_not_archived(shop):
    assert "is a drill" in shop.shell("archive run drill --once --dir copy", 3).err
    assert not (shop.directory / "drill").exists()
    assert "archive" not in [row["check"] for row in shop.shell("doctor --dir copy", None).rows]


def test_the_cluster_knows_of_its_archive_without_an_archiver(shop):
    assert datetime.fromisoformat(shop.purged["erased_by"]).timestamp() > time.time() + 31 * 86_400
    assert any("new/archive: its lag" in row["found"] for row in shop.shell("doctor", None).rows)
    with build_opener(ProxyHandler({})).open(f"http://{shop.metrics}/metrics", timeout=RUN_S_MAX) as page:
        assert len(re.findall(rb"(?m)^lanyinglog_archive_(lag|lag_limit|stuck)_seconds{archive=", page.read())) == 3


def test_a_time_outside_the_archive_names_one_that_works_for_all_logs(shop):
    rows = shop.shell("archive info $ARCHIVE").rows
    assert [(row["log"], row["gaps"], row["bases"]) for row in rows] == [("main", [], 1), ("orders", [], 1)]
    nearest = min(row["until"] for row in rows)
    assert nearest in shop.shell("archive extract $ARCHIVE late --until 2200-01-01", 4).err
    assert not list(shop.directory.glob("late*"))
    assert {row["until"] for row in shop.shell(f"archive extract $ARCHIVE late --until {nearest}").rows} == {nearest}


def test_a_time_before_the_archive_names_its_start_although_a_log_was_created_later(shop):
    start = shop.shell("archive info $ARCHIVE").rows[0]["from"]
    assert start in shop.shell("archive extract $ARCHIVE early --until 2001-01-01", 4).err
    assert [row["log"] for row in shop.shell(f"archive extract $ARCHIVE early --until {start}").rows] == ["main"]


def test_a_missing_log_is_an_error_unless_it_was_skipped(shop):
    shop.shell("archive run lean --once --skip orders")
    assert "--empty orders" in shop.shell("archive extract lean skipped").err
    shutil.rmtree(*shop.directory.glob("lean/orders-*"))
    assert "--skip orders" in shop.shell("archive extract lean missing", 4).err


def archive_with_shorter_log(shop, name, log, change):
    """Makes the archive ``name``, in which ``log`` ends before the command ``change``, and the other log after it."""
    shop.shell(f"archive run {name} --once")
    [folder] = (shop.directory / name).glob(f"{log}*")
    earlier = shutil.copytree(folder, shop.directory / f"{name}-{log}")
    changed = shop.shell(change)
    shop.shell(f"archive run {name} --once")
    shutil.rmtree(folder)
    earlier.rename(folder)
    return changed


def test_logs_that_end_apart_need_a_choice_if_a_common_cut_would_drop_messages(shop):
    seq = archive_with_shorter_log(shop, "uneven", "orders", "publish invoices paid").rows[0]["last_seq"]
    refused = shop.shell("archive extract uneven chosen", 2).err
    assert not list(shop.directory.glob("chosen*"))
    common, end = re.findall(r"--until ([\w:.-]*\w)", refused)
    cut, whole = (shop.shell(f"archive extract uneven until-{until} --until {until}") for until in (common, end))
    assert cut.rows[0]["last_seq"] < seq <= whole.rows[0]["last_seq"]
    assert "drop 1 of the archived messages" in refused  # the archiver's own report does not count
    assert "orders is complete only until" in whole.err


def test_logs_that_end_apart_are_cut_together_if_that_drops_no_message(shop):
    """Only ``orders`` goes on here, because an archiver's report is a message of ``main``."""
    archive_with_shorter_log(shop, "quiet", "main", "log set --log orders --max-age 31m")
    cut, whole = (
        shop.shell("archive extract quiet quiet-cut"),
        shop.shell("archive extract quiet quiet-all --until end"),
    )
    assert cut.rows[0]["until"] == cut.rows[1]["until"] and "drops no message" in cut.err
    assert cut.rows[1]["commit"] < whole.rows[1]["commit"]


@pytest.mark.parametrize(
    ("line", "code", "cause"),
    [
        ("run a --keep 30", 2, "with a unit"),
        ("run a --skip main", 2, "needs main"),
        ("run orders.json/a", 1, "Not a directory"),
        ("info gs://bucket", 2, "s3://BUCKET"),
        ("info absent", 4, "no archive"),
        ("extract $ARCHIVE b --until 17", 2, "LOG:SEQ"),
        ("extract $ARCHIVE b --until quotes:1", 2, "no log quotes"),
        ("extract $ARCHIVE b --until end --until orders:1", 2, "can't be combined"),
        ("extract $ARCHIVE b --era 1", 2, "has only"),
        ("extract $ARCHIVE before", 2, "not empty"),
    ],
)
def test_a_mistake_is_named(shop, line, code, cause):
    assert cause in shop.shell(f"archive {line}", code).err


def test_a_log_of_a_reused_name_has_its_own_folder(shop):
    """It comes last, because it removes the log."""
    shop.shell("log remove orders --yes")
    shop.shell("log create orders --topics orders.>")
    shop.shell("log set --log orders --max-age 1d")
    shop.client.publish("orders.eu", b"anew")
    shop.shell("archive run $ARCHIVE --once")
    changes = shop.shell("audit").rows[-3:]
    assert [row["operation"] for row in changes] == ["log_remove", "log_create", "log_set"]
    removed, created, changed = (
        shop.shell(f"archive extract $ARCHIVE {row['operation']} --until {row['until']}") for row in changes
    )
    assert removed.rows[1]["last_seq"] == len(ORDERS) and "orders was removed" in removed.err
    assert (len(created.rows), changed.rows[1]["last_seq"]) == (1, 0)
    shop.shell("restore log_set --live --data young --id n1 --cluster young --peers n1=127.0.0.1:7520")
    assert shop.shell("archive extract $ARCHIVE second --until end").rows[1]["last_seq"] == 1
    assert "--era" in shop.shell("archive extract $ARCHIVE first --until orders:1", 2).err
    era = shop.shell("archive info $ARCHIVE").rows[1]["era"]
    assert shop.shell(f"archive extract $ARCHIVE first --until orders:1 --era {era}").rows[1]["last_seq"] == len(ORDERS)
