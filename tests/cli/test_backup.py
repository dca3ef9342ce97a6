"""``backup`` of a running cluster and ``restore`` into a new one: the log is the same, or a message says why not."""

from __future__ import annotations

import json
import os
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import lmdb
import pytest
from support.certificates import Authority
from support.cli_process import Cluster, run
from support.ports import free_port

import lanyinglog
from lanyinglog.cli import survey
from lanyinglog.cli.commands import backup
from lanyinglog.cli.local.directory import create_cluster, open_cluster
from lanyinglog.cli.recovery import backup_sources
from lanyinglog.machine.feature_level import FeatureLevel
from lanyinglog.store import backup as store_backup
from lanyinglog.store import layout
from lanyinglog.store.backup import SourceChanged, peek

PEERS = ("--peers", "n1=127.0.0.1:1,n2=127.0.0.1:2")


@pytest.fixture(scope="module")
def taken(cluster: Cluster, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A backup of the module's cluster, which runs and has messages in two topics."""
    place = tmp_path_factory.mktemp("backup") / "b"
    lines = b"".join(b"line %d\n" % number for number in range(5_000))
    assert run("publish", "a.lines", "--file", "-", "--server", cluster.server, stdin=lines).code == 0
    assert run("publish", "a.last", "acknowledged", "--server", cluster.server).code == 0
    made = run("backup", str(place), "--dir", str(cluster.directory))
    assert made.code == 0, made.err
    assert made.rows[0]["last_seq"] == 5_001
    return place


@pytest.fixture
def restored(taken: Path, tmp_path: Path) -> Iterator[Cluster]:
    made = Cluster(tmp_path / "restored", free_port(nodes=3))
    result = run("restore", "--live", str(taken), "--dir", str(made.directory), "--port", str(made.port))
    assert result.code == 0, result.err
    try:
        yield made
    finally:
        made.stop()


def _messages(server: str) -> list[tuple[object, ...]]:
    with (
        lanyinglog.sync.connect(server) as client,
        client.subscribe(">", start="first", until="last") as subscription,
    ):
        return [(one.seq, one.timestamp, one.topic, one.payload) for one in subscription]


def test_a_restored_cluster_has_the_same_log_and_goes_on(cluster: Cluster, taken: Path, restored: Cluster) -> None:
    started = restored.start()
    assert started.code == 0, started.err
    assert {row["last_seq"] for row in started.rows} == {5_001}
    assert _messages(restored.server) == _messages(cluster.server)[:5_001]  # other tests publish more
    topics = {row["topic"]: row["messages"] for row in run("topics", "--server", restored.server).rows}
    assert topics == {"a.lines": 5_000, "a.last": 1}
    more = run("publish", "a.last", "more", "--server", restored.server)
    assert more.rows[-1]["first_seq"] == 5_002
    manifest = json.loads((taken / "backup.json").read_text())
    assert manifest["producers"] >= 2


def test_a_restored_cluster_has_an_identity_of_its_own(taken: Path, cluster: Cluster, restored: Cluster) -> None:
    old, new = (json.loads((one.directory / "cluster.json").read_text())["cluster"] for one in (cluster, restored))
    assert old != new
    refused = run(
        "restore", "--live", str(taken), "--data", str(restored.directory / "x"), "--id", "n1", "--cluster", old, *PEERS
    )
    assert refused.code == 2 and "new name" in refused.err


def test_one_node_is_restored_alone(taken: Path, tmp_path: Path) -> None:
    made = run(
        "restore",
        "--live",
        str(taken),
        "--data",
        str(tmp_path / "n7"),
        "--id",
        "n7",
        "--cluster",
        "other",
        "--peers",
        "n7=127.0.0.1:1",
    )
    assert made.code == 0, made.err
    told = made.rows[0]
    assert (told["node"], told["cluster"], told["from_node"] != "n7") == ("n7", "other", True)
    checked = run("verify", str(tmp_path / "n7"))
    assert checked.code == 0
    assert [(row["cluster"], row["vote"], row["last_seq"] <= 5_001) for row in checked.rows] == [("other", None, True)]


def test_restored_nodes_know_each_other_by_backup_and_members(taken: Path, tmp_path: Path) -> None:
    """A node refuses another one that begins in another term (`node.handshake`)."""
    terms = []
    for number, peers in enumerate(("n1=a:1,n2=b:1", "n2=b:1, n1=a:1", "n1=a:1,n2=c:1")):
        data = tmp_path / str(number)
        made = run(
            "restore", "--live", str(taken), "--data", str(data), "--id", "n1", "--cluster", "new", "--peers", peers
        )
        assert made.code == 0, made.err
        terms.append(peek(data / "main")[1].hard.term)
    assert terms[0] == terms[1] != terms[2]


@pytest.mark.parametrize(
    ("name", "peers", "words"),
    [
        ("a b", "n1=a:1", "--cluster must be"),
        ("new", "n2=a:1", "peers must list every member"),
        ("new", "n1=a:1,n2=a:1", "two members the same address"),
        ("new", "n1=0.0.0.0:1", "not an address at which others can reach n1"),
    ],
)
def test_what_no_node_would_accept_is_not_restored(
    taken: Path, tmp_path: Path, name: str, peers: str, words: str
) -> None:
    target = ("--data", str(tmp_path / "n1"), "--id", "n1", "--cluster", name, "--peers", peers)
    refused = run("restore", "--live", str(taken), *target)
    assert refused.code == 2 and words in refused.err, refused.err


def test_a_backup_is_no_data_of_a_node(taken: Path, tmp_path: Path) -> None:
    """It alone says what is committed, and a node that goes on with it has forgotten its promises."""
    again = run("backup", str(tmp_path / "b"), "--data", str(taken))
    assert again.code == 2 and "is a backup already" in again.err
    (tmp_path / "data").mkdir()
    (tmp_path / "data" / "main").symlink_to(taken)
    ports = ("--client-listen", "127.0.0.1:0", "--peer-listen", "127.0.0.1:0")
    started = run("node", "--id", "n1", "--data", str(tmp_path / "data"), *ports)
    assert started.code == 1 and "start the node with an empty directory" in started.err, started.err


def test_what_is_there_is_not_overwritten(taken: Path, cluster: Cluster, tmp_path: Path) -> None:
    (tmp_path / "mine").write_text("mine")
    for arguments in (
        ("backup", str(tmp_path), "--dir", str(cluster.directory)),
        ("restore", "--live", str(taken), "--dir", str(tmp_path), "--port", str(free_port(nodes=3))),
        ("restore", "--live", str(taken), "--data", str(tmp_path), "--id", "n1", "--cluster", "new", *PEERS),
    ):
        refused = run(*arguments)
        assert refused.code == 2 and "not empty" in refused.err, refused.err
    assert [one.name for one in tmp_path.iterdir()] == ["mine"]


def test_a_restore_accepts_another_count_of_topics(taken: Path, tmp_path: Path) -> None:
    """Above 100,000 it is an estimate, which differs from run to run."""
    copy = shutil.copytree(taken, tmp_path / "copy")
    manifest = json.loads((copy / "backup.json").read_text())
    (copy / "backup.json").write_text(json.dumps({**manifest, "topics": manifest["topics"] + 1}))
    assert run("restore", "--live", str(copy), "--dir", str(tmp_path / "new"), "--port", str(free_port())).code == 0


def _without_manifest(backup: Path) -> None:
    (backup / "backup.json").unlink()


def _cut_short(backup: Path) -> None:
    with (backup / "data.mdb").open("r+b") as file:
        file.truncate(file.seek(0, 2) - 4096)


def _flip_a_byte(backup: Path) -> None:
    with (backup / "data.mdb").open("r+b") as file:
        file.seek(-100, 2)
        byte = file.read(1)[0]
        file.seek(-100, 2)
        file.write(bytes([byte ^ 1]))


def _lie(backup: Path) -> None:
    manifest = json.loads((backup / "backup.json").read_text())
    (backup / "backup.json").write_text(json.dumps({**manifest, "sha256": "0" * 64}))


@pytest.mark.parametrize(
    ("damage", "words"),
    [
        (_without_manifest, "an incomplete backup"),
        (_cut_short, "torn"),
        (_flip_a_byte, "fails its SHA-256"),
        (_lie, "fails its SHA-256"),
    ],
)
def test_a_backup_that_is_not_whole_is_recognised(taken: Path, tmp_path: Path, damage: object, words: str) -> None:
    copy = tmp_path / "copy"
    shutil.copytree(taken, copy)
    assert callable(damage)
    damage(copy)
    target = tmp_path / "new"
    refused = run("restore", "--live", str(copy), "--dir", str(target), "--port", str(free_port(nodes=3)))
    assert refused.code == 4, refused.err
    assert words in refused.err
    assert [one.name for one in tmp_path.iterdir()] == ["copy"]


def test_a_damaged_log_is_not_backed_up(taken: Path, tmp_path: Path) -> None:
    assert (
        run(
            "restore", "--live", str(taken), "--data", str(tmp_path / "n1"), "--id", "n1", "--cluster", "new", *PEERS
        ).code
        == 0
    )
    file = tmp_path / "n1" / "main" / "data.mdb"
    # All places are changed, because freed pages have the bytes too.
    file.write_bytes(file.read_bytes().replace(b"acknowledged", b"acknowledgeb"))
    refused = run("backup", str(tmp_path / "b"), "--data", str(tmp_path / "n1"))
    assert refused.code == 4
    assert "damaged" in refused.err and "entry" in refused.err
    assert not list(tmp_path.glob("b*"))


def test_traces_of_an_interrupted_try_are_cleared_away(taken: Path, tmp_path: Path) -> None:
    (tmp_path / "n1.partial" / "main").mkdir(parents=True)
    (tmp_path / "n1.partial" / "main" / "data.mdb").write_bytes(b"half")
    assert (
        run(
            "restore", "--live", str(taken), "--data", str(tmp_path / "n1"), "--id", "n1", "--cluster", "new", *PEERS
        ).code
        == 0
    )
    assert [one.name for one in tmp_path.iterdir()] == ["n1"]


def test_the_servers_that_are_exported_for_all_verbs_will_do(cluster: Cluster, tmp_path: Path) -> None:
    servers = ",".join(f"127.0.0.1:{cluster.port + number}" for number in range(3))
    data = str(cluster.directory / "n2" / "data")
    done = run("backup", str(tmp_path / "b"), "--data", data, environment={"LANYINGLOG_SERVER": servers})
    assert done.code == 0, done.err
    assert done.rows[0]["node"] == "n2"


def test_a_streamed_backup_is_restored_like_any_other(cluster: Cluster, taken: Path, tmp_path: Path) -> None:
    last_seq = run("publish", "a.last", "streamed", "--server", cluster.server).rows[-1]["first_seq"]
    elsewhere = {"LANYINGLOG_DIR": "/does/not/exist"}
    done = run("backup", str(tmp_path / "b"), "--server", cluster.server, "--node", "n3", environment=elsewhere)
    assert done.code == 0, done.err
    assert (done.rows[0]["node"], done.rows[0]["last_seq"]) == ("n3", last_seq)
    assert {one.name for one in (tmp_path / "b").iterdir()} == {one.name for one in taken.iterdir()}
    made = run(
        "restore",
        "--live",
        str(tmp_path / "b"),
        "--data",
        str(tmp_path / "n1"),
        "--id",
        "n1",
        "--cluster",
        "new",
        *PEERS,
    )
    assert made.code == 0, made.err


@pytest.mark.parametrize("is_flag", [True, False], ids=["--server", "LANYINGLOG_SERVER"])
def test_a_job_in_the_image_streams_despite_its_empty_volume(cluster: Cluster, tmp_path: Path, is_flag: bool) -> None:
    variables = {"LANYINGLOG_DATA": str(tmp_path), "LANYINGLOG_SERVER": cluster.server}
    done = run("backup", str(tmp_path / "b"), *["--server", cluster.server] * is_flag, environment=variables)
    assert done.code == 0, done.err


def test_later_nodes_give_a_raw_backup_that_their_release_finishes_and_restores(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    later, raw, finished = Cluster(tmp_path / "c", free_port(nodes=1)), tmp_path / "raw", str(tmp_path / "b")
    try:
        assert (
            run("cluster", "start", f"--dir={later.directory}", f"--port={later.port}", "--nodes=1", "--no-pusher").code
            == 0
        )
        assert run("log", "create", "orders", "--topics", "orders.>", "--server", later.server).code == 0
        for topic in ("a", "orders.eu", "orders.us"):
            assert run("publish", topic, "tea", "--server", later.server).code == 0
        monkeypatch.setattr(FeatureLevel, "KNOWN", FeatureLevel.KNOWN - 1)  # only in this process
        assert backup.backup.main([str(raw), "--server", later.server], standalone_mode=False) == 0
    finally:
        later.stop()
    assert "raw backup" in capfd.readouterr().err
    node = ("--data", str(tmp_path / "n1"), "--id", "n1", "--cluster", "new", *PEERS)
    assert f"backup NEW --data {raw}" in run("restore", "--live", str(raw), *node).err
    done = run("backup", finished, "--data", str(raw))
    assert done.code == 0, done.err
    assert {row["log"]: row["last_seq"] for row in run("restore", "--live", finished, *node).rows} == {
        "main": 1,
        "orders": 2,
    }
    os.truncate(raw / "orders" / "data.mdb", 8192)
    torn = run("backup", str(tmp_path / "torn"), "--data", str(raw))
    assert torn.code == 4 and "SHA-256" in torn.err


def test_a_later_storage_format_is_kept_as_it_came_and_not_called_damaged(
    cluster: Cluster, taken: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    later = shutil.copytree(taken, tmp_path / "later")
    with lmdb.open(str(later), max_dbs=8, map_size=1 << 28) as env, env.begin(write=True) as txn:
        txn.put(layout.FORMAT_KEY, layout.encode_format(99), db=env.open_db(layout.META, txn=txn))
    files = {"wal": b"of another shape", "data.mdb": (later / "data.mdb").read_bytes()}

    async def download(_servers: object, _source: object, write: store_backup.Write) -> int:
        for name, content in files.items():
            write(name, content)
        return 1

    monkeypatch.setattr(backup_sources, "download", download)
    assert backup.backup.main([str(tmp_path / "b"), "--server", cluster.server], standalone_mode=False) == 0
    assert {name: (tmp_path / "b" / name).read_bytes() for name in files} == files
    assert "storage format 99" in run("backup", str(tmp_path / "c"), "--data", str(tmp_path / "b")).err


def test_a_stream_uses_the_certificate_before_the_verb(cluster: Cluster, tmp_path: Path) -> None:
    files = Authority(tmp_path / "tls").issue("ops", "127.0.0.1")
    flags = [f"--tls-{name}={path}" for name, path in zip(("cert", "key", "ca"), files.paths, strict=True)]
    refused = run(*flags, "backup", str(tmp_path / "b"), "--server", cluster.server)
    assert refused.code == 3 and "does not speak TLS" in refused.err and "ignored" not in refused.err, refused.err


def test_a_node_that_can_not_be_read_safely_is_asked_to_stream(
    cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def take(*_: object, **__: object) -> None:
        raise SourceChanged("it is mounted read-only")

    monkeypatch.setattr(store_backup, "copy_directory", take)
    arguments = [str(tmp_path / "b"), "--data", str(cluster.directory / "n2" / "data"), "--server", cluster.server]
    assert backup.backup.main(arguments, standalone_mode=False) == 0
    assert store_backup.read_manifest(tmp_path / "b").node == "n2"


def test_a_backup_lacks_nothing_that_the_others_have(cluster: Cluster, tmp_path: Path) -> None:
    """The node is stopped here, and the user who names it does not know that."""
    directory = str(cluster.directory)
    assert run("cluster", "stop", "n3", "--dir", directory).code == 0
    try:
        assert run("publish", "a", "acknowledged", "--server", cluster.server).code == 0
        for source in (["--dir", directory, "--node", "n3"],
                       ["--data", f"{directory}/n3/data", "--server", cluster.server]):  # fmt: skip
            refused = run("backup", str(tmp_path / "b"), *source)
            assert refused.code == 3 and "n3 is stopped and behind the other nodes" in refused.err
    finally:
        assert cluster.start().code == 0


def test_a_cluster_that_runs_and_does_not_answer_is_not_taken_for_a_stopped_one(
    cluster: Cluster, tmp_path: Path
) -> None:
    """Its files alone don't tell whether the newest entry is committed. So a restore lacked the last message."""
    settings = cluster.directory / "n1" / "node.toml"  # by which the program connects
    before = settings.read_text()
    files = Authority(tmp_path / "tls").issue("node", "127.0.0.1")
    names = ("tls_cert", "tls_key", "tls_ca")
    try:
        settings.write_text(
            "".join(f'{name} = "{path}"\n' for name, path in zip(names, files.paths, strict=True)) + before
        )
        refused = run("backup", str(tmp_path / "b"), "--dir", str(cluster.directory))
    finally:
        settings.write_text(before)
    assert refused.code == 3 and "does not speak TLS" in refused.err and "stop the cluster" in refused.err
    assert not (tmp_path / "b").exists()


def test_a_follower_that_is_still_catching_up_is_not_copied(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    create_cluster(tmp_path / "c")
    told = [("n1", "leader", 90), ("n2", "follower", 5), ("n3", "follower", 90)]
    rows = [{"node": node, "role": role, "commit": commit} for node, role, commit in told]
    monkeypatch.setattr(survey, "ask_local", lambda *_, **__: ([], rows))
    monkeypatch.setattr(backup_sources, "has_quorum", lambda rows: True)
    monkeypatch.setattr(backup_sources, "_copy_running", lambda log_directory, *_: log_directory)
    source: Any = backup_sources.FromDirectory(tmp_path / "c", open_cluster(tmp_path / "c")).copy(
        "main", tmp_path / "b"
    )
    assert source.parts[-3] == "n3"


def test_servers_of_another_cluster_say_nothing_about_a_log(cluster: Cluster, taken: Path, tmp_path: Path) -> None:
    made = run(
        "restore", "--live", str(taken), "--data", str(tmp_path / "n1"), "--id", "n1", "--cluster", "new", *PEERS
    )
    assert made.code == 0, made.err
    refused = run("backup", str(tmp_path / "b"), "--data", str(tmp_path / "n1"), "--server", cluster.server)
    assert refused.code == 2 and "belongs to cluster new" in refused.err


def test_a_restored_cluster_has_members_of_its_own(tmp_path: Path) -> None:
    """The old members are in the log. n1 has left that cluster, but the new one needs it."""
    old = Cluster(tmp_path / "old", free_port(nodes=6))
    new = Cluster(tmp_path / "new", free_port(nodes=6))
    try:
        assert run("cluster", "start", "--dir", str(old.directory), "--port", str(old.port), "--nodes", "1").code == 0
        assert run("publish", "a", "kept", "--server", old.server).code == 0
        for arguments in (("add",), ("add",), ("remove", "n1")):
            done = run("cluster", *arguments, "--dir", str(old.directory))
            assert done.code == 0, done.err
        assert run("backup", str(tmp_path / "b"), "--dir", str(old.directory)).code == 0
        made = run("restore", "--live", str(tmp_path / "b"), "--dir", str(new.directory), "--port", str(new.port))
        assert made.code == 0, made.err
        started = new.start()
        assert started.code == 0, started.err
        assert [row["node"] for row in new.status().rows] == ["n1", "n2", "n3"]
        assert run("publish", "a", "more", "--server", new.server).rows[-1]["first_seq"] == 2
        assert _messages(new.server)[0][3] == b"kept"
    finally:
        old.stop()
        new.stop()


def test_a_directory_whose_name_is_not_utf_8_holds_a_backup_like_any_other(cluster: Cluster, tmp_path: Path) -> None:
    target = tmp_path / os.fsdecode(b"J\xf6rg")
    made = run("backup", str(target), "--dir", str(cluster.directory))
    assert made.code == 0, made.err
    checked = run("verify", str(target))
    assert checked.code == 0, checked.err


def test_an_argument_that_is_not_utf_8_is_named(cluster: Cluster) -> None:
    result = run("group", "info", os.fsdecode(b"a\xff"), "--server", cluster.server)
    assert (result.code, "is not UTF-8" in result.err) == (2, True), result.err
