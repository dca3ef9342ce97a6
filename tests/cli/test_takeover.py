"""``takeover`` on stored logs, with survivors that a table describes. The check ``takeover`` has real ones."""

import os
import re
import subprocess
import sys
from contextlib import ExitStack, contextmanager

import pytest
from session.harness import batch
from support.cli.stored_logs import TERM, write_log
from support.cli_process import run

from lanyinglog.cli.commands.doctor import accept_two_sites
from lanyinglog.cli.commands.takeover import _as_owner, _check
from lanyinglog.cli.local.ports import reserve_cluster_ports
from lanyinglog.cli.local.processes import claim
from lanyinglog.cli.recovery import takeover
from lanyinglog.diagnostics.checks import check_quorum, check_zones
from lanyinglog.diagnostics.log_checks import of_log
from lanyinglog.diagnostics.reports import node_row
from lanyinglog.errors import BadRequest, ConfigError
from lanyinglog.format.routes import LogRoute
from lanyinglog.log.routes.placement import local_port_offsets
from lanyinglog.machine import commands
from lanyinglog.machine.feature_level import encode_level
from lanyinglog.machine.logs import encode_create, encode_logs
from lanyinglog.machine.members import Members
from lanyinglog.node.logs.directories import create_log_directory
from lanyinglog.node.settings import load_node_config
from lanyinglog.node.survivors import SurvivingCopy, SurvivorSurvey
from lanyinglog.store.types import Entry, entry_crc
from lanyinglog.wire.audit import Caller

NODES = ("n1", "n2", "n3", "n4")
[OFFSET] = local_port_offsets(1)


@pytest.fixture
def port():
    """Released after each test, because the ports of all of them would come near the limit of open files."""
    with ExitStack() as stack:
        yield reserve_cluster_ports(stack, nodes=len(NODES), logs=1)


@pytest.fixture
def node(tmp_path, port):
    """The stopped n3, whose last batch in main is not known to be committed. Each log ends at entry 5."""
    file = tmp_path / "node.toml"
    peers = "".join(f'{name} = "127.0.0.1:{port + 100 + at}"\n' for at, name in enumerate(NODES))
    settings = f'node = "n3"\ncluster = "shop"\ndata = "data"\nclient_listen = "127.0.0.1:{port + 2}"\n'
    file.write_text(f"{settings}[peers]\n{peers}")
    route = LogRoute.of({"name": "quotes", "id": "ab" * 8, "filters": ["q.>"], "nodes": NODES, "port_offset": OFFSET})
    level = commands.KIND_LEVEL, encode_level(14, "0.4.0")
    creation = encode_logs("prepare", route.id, ["q.>"]), encode_create([route], {}, follows_cluster=True)
    changes = [(commands.KIND_LOGS, body) for body in creation]
    write_log(tmp_path / "data/main", level, *changes, (commands.KIND_BATCH, batch(1, count=50)), commit=-1)
    create_log_directory(tmp_path / "data/quotes", route.id)
    write_log(tmp_path / "data/quotes", level, *((commands.KIND_BATCH, batch(at, "q.eur")) for at in (1, 2, 3)))
    return file


@contextmanager
def running(file):
    with subprocess.Popen([sys.executable, "-m", "lanyinglog", "node", "--config", file]) as process:
        try:
            yield "--server", str(load_node_config(file).advertised), "--timeout", "60"
        finally:
            process.terminate()


def plan_of(file):
    return takeover.plan_takeover(load_node_config(file))


def ends(file):
    return [(log.last, log.term) for log in plan_of(file).logs]


def copies(node, main=(TERM, 5), quotes=(TERM, 5), leader=None):
    return [SurvivingCopy(node, "main", None, *main), SurvivingCopy(node, "quotes", leader, *quotes)]


@pytest.mark.parametrize(
    ("survivors", "words"),
    [
        (copies("n4", main=(TERM, 6)), "n4 has more of the log main.*run takeover on n4"),
        (copies("n4", quotes=(TERM + 1, 4)), "n4 has more of the log quotes.*run takeover on n4"),
        (copies("n4", main=(None, 6)), "run takeover on n4"),
        (copies("n4", (TERM, 6), (TERM, 4)), "no node is best.*main from n4, quotes from n3.*restore"),
        (copies("n4", main=(TERM, 6))[:1], "no node is best"),
    ],
)
def test_it_refuses_while_another_node_has_more(node, survivors, words):
    takeover.check_survivors(plan_of(node), copies("n4", main=(TERM - 1, 9)), ())
    with pytest.raises(BadRequest) as raised:
        takeover.check_survivors(plan_of(node), survivors, ())
    assert re.search(words, f"{raised.value.message} {raised.value.advice}")


@pytest.mark.parametrize(
    ("survivors", "unaccounted"),
    [(copies("n4"), []), ([], ["n1", "n2", "n4"]), (copies("n4", main=(None, 1)), ["n1", "n2", "n4"])],
)
def test_half_of_the_voters_must_vouch_for_their_copies(node, survivors, unaccounted):
    plan = plan_of(node)
    assert takeover.unaccounted_majority(plan, plan.logs[0], survivors) == unaccounted


@pytest.mark.parametrize(
    ("survivors", "alive", "words"),
    [
        (copies("n4", leader="n1"), {"n4"}, "n1 leads the log quotes"),
        (copies("n4"), {"n1", "n4"}, "n1, n3, n4 are alive"),
        ([], {"n1", "n2"}, "n1, n2, n3 are alive"),
        (copies("n4", (TERM, 9, 5), (TERM, 4, 1)), {"n4"}, "no node is best"),  # entry 4 is trimmed there
    ],
)
def test_no_option_overrides_a_living_majority_or_entries_out_of_reach(node, survivors, alive, words):
    with pytest.raises(BadRequest, match=words):
        _check(plan_of(node), SurvivorSurvey(survivors, frozenset(alive)), (), others_are_off=True)


@pytest.mark.parametrize(
    ("first_entry", "words"), [(1, "no acknowledged message is lost"), (None, "n4 can't be fenced")]
)
def test_it_promises_no_loss_only_if_it_can_fence_each_log(node, first_entry, words):
    survivors = SurvivorSurvey(copies("n4", (TERM, 5, 1), (TERM, 5, first_entry)))
    [said] = _check(plan_of(node), survivors, (), others_are_off=False)
    assert said.startswith(words)


@pytest.mark.parametrize(
    ("fetched", "end", "last_seq"),
    [([(4, TERM)], (TERM, 5), 50), ([(5, TERM), (6, TERM)], (TERM, 6), 50), ([(5, TERM + 1)], (TERM + 1, 5), 0)],
)
def test_fetched_entries_replace_only_a_tail_that_conflicts(node, fetched, end, last_seq):
    with takeover._open(load_node_config(node), "main") as store:
        takeover._merge(store, [Entry(*at, commands.NO_OP, entry_crc(*at, commands.NO_OP)) for at in fetched])
    main = plan_of(node).logs[0]
    assert (main.last, main.term, main.machine.last_seq) == (end, end[0], last_seq)


@pytest.mark.parametrize(
    ("zones", "passes"), [("aabb", True), ("aab", True), ("ab", True), ("aaa", False), ("aaabc", False), ("aa-", False)]
)
def test_doctor_accepts_two_sites_and_no_other_placement(zones, passes):
    statuses = [
        {"node": f"n{at}", "client": None, "term": 1, "role": "follower" if at else "leader", "zone": zone.strip("-")}
        for at, zone in enumerate(zones)
    ]
    rows = list(map(node_row, statuses))
    found = [*check_quorum(rows), *check_zones(rows), *of_log("quotes", check_zones(rows))]
    assert not all(one.ok for one in found)
    assert all(one.ok for one in accept_two_sites(found, {"main": rows, "quotes": rows})) == passes


def test_the_members_before_an_uncommitted_change_count_too(tmp_path, node):
    three = Members.of(dict.fromkeys(NODES[:3], "h:1"))
    changes = [
        (commands.KIND_MEMBERS, members.encode()) for members in (three, Members.of(dict.fromkeys(NODES, "h:1")))
    ]
    (tmp_path / "data").rename(tmp_path / "other")
    write_log(tmp_path / "data/main", *changes, commit=-1)
    plan = plan_of(node)
    assert takeover.unaccounted_majority(plan, plan.logs[0], copies("n4")) == ["n1", "n2"]


def test_it_changes_nothing_without_both_confirmations_and_then_keeps_every_entry(node):
    before, words = ends(node), ("takeover", "--config", str(node))
    unfenced, unasked = run(*words, "--yes"), run(*words, "--others-are-off")
    assert (unfenced.code, unasked.code) == (2, 2)
    assert "is lost" in unfenced.err and "nothing can fence" in unfenced.err and "--others-are-off" in unfenced.err
    assert "log main ends at seq 50" in unasked.err and "n1, n2, n4" in unasked.err and "--yes" in unasked.err
    with claim(node.parent / "data", node="n3"):
        assert "in use" in run(*words, "--yes", "--others-are-off").err
    assert ends(node) == before
    done = run(*words, "--yes", "--others-are-off")
    assert [(row["log"], row["last_seq"]) for row in done.rows] == [("main", 50), ("quotes", 3)]
    for log in plan_of(node).logs:
        assert (str(log.machine.lineage[-1]), log.machine.members.voters) == (done.rows[0]["era"], {"n3"})
        assert log.machine.members.departed == {"n1", "n2", "n4"}
    assert "only member already" in run(*words).err


@pytest.mark.parametrize("how", ["absent", "left"])
def test_a_log_that_the_node_lacks_needs_empty_and_fences_too(node, how):
    quotes = node.parent / "data/quotes"
    quotes.rename(node.parent / "elsewhere") if how == "absent" else (quotes / "removed").touch()
    with pytest.raises(BadRequest, match="no copy of quotes"):
        takeover.check_survivors(plan_of(node), [], ())
    with pytest.raises(ConfigError, match="--empty main"):
        takeover.check_survivors(plan_of(node), [], ["main"])
    takeover.check_survivors(plan_of(node), [], ["quotes"])
    takeover.take_over(plan_of(node), Caller("root", "log3"))
    log = plan_of(node).logs[1]
    assert (log.machine.last_seq, log.machine.members.departed) == (0, {"n1", "n2", "n4"})
    assert len(list(quotes.parent.glob("quotes~*/data.mdb"))) == (how == "left")
    with running(node) as server:
        assert run("publish", "q.eur", "1.08", *server).rows[0]["last_seq"] == 1


def test_after_a_kill_between_two_logs_no_node_starts_until_it_is_repeated(node, monkeypatch):
    append = takeover._append

    def die_at_main(config, name, *rest):
        if name == "main":
            raise KeyboardInterrupt
        append(config, name, *rest)

    monkeypatch.setattr(takeover, "_append", die_at_main)
    with pytest.raises(KeyboardInterrupt):
        takeover.take_over(plan_of(node), Caller("root", "log3"))
    refused = run("node", "--config", str(node))
    assert refused.code == 1 and "run lanyinglog takeover again" in refused.err
    assert "was interrupted" in run("node", "--config", str(node), "--check").err
    assert run("takeover", "--config", str(node), "--yes", "--others-are-off").code == 0
    assert len({term for _, term in ends(node)}) == 1
    with running(node) as server:
        [record] = run("audit", *server).rows
    assert (record["operation"], record["arguments"]["removed"]) == ("takeover", ["n1", "n2", "n4"])


def test_a_removed_node_neither_starts_nor_takes_over(node):
    (node.parent / "data/main/removed").touch()
    stopped = run("node", "--config", str(node))
    assert stopped.code == 0 and "node_removed" in stopped.err
    checked = run("node", "--config", str(node), "--check")
    assert checked.code == 2 and "was removed" in checked.err
    assert "was removed" in run("takeover", "--config", str(node), "--yes", "--others-are-off").err


def test_root_creates_files_as_the_owner_of_the_data(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    owner = os.geteuid() or 12_345
    os.chown(tmp_path, owner, -1)
    with _as_owner(tmp_path), open("made", "w"):
        pass
    assert ((tmp_path / "made").stat().st_uid, os.geteuid()) == (owner, os.getuid())


def test_doctor_names_the_command_without_a_quorum():
    rows = [node_row({"node": name, "client": None, "role": "unreachable"}, "refused") for name in ("n1", "n2")]
    assert "lanyinglog takeover" in next(check_quorum(rows)).advice
