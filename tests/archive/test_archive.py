"""The archiver, pruning and extraction of one log, with real files and a clock that the test sets."""

from __future__ import annotations

import shutil
from contextlib import AsyncExitStack, nullcontext
from dataclasses import replace
from pathlib import Path

import pytest
import trio
from support.archive.growth import FOREIGN, NEW, OLD, extracted, grow
from support.cli_process import run

from lanyinglog.archive import log_archiver, replaying
from lanyinglog.archive.archiver import Archiver
from lanyinglog.archive.catalog import all_folders, numbers_in
from lanyinglog.archive.layout import NS, EntryRange, NotRestorable, write_object
from lanyinglog.archive.log_archiver import ArchiveContext
from lanyinglog.archive.object_store import ArchiveUnavailable
from lanyinglog.archive.pruning import prune
from lanyinglog.cli.commands.archive import _described
from lanyinglog.cli.erasure_time import with_archives
from lanyinglog.diagnostics.archive_checks import check_archives
from lanyinglog.errors import ConfigError
from lanyinglog.format.archive_report import ArchiveReport, Schedule, TaskHistory
from lanyinglog.format.json_lines import utc_time
from lanyinglog.machine.commands import KIND_TRIM, encode_entry
from lanyinglog.machine.retention import TrimPoint, encode_trim
from lanyinglog.net.address import Address
from lanyinglog.store.entry_stream import pack_entries

NO_OP = b"\x01"


@pytest.fixture
def log(new_log):
    """It has a base of entry 1, at the time 1."""
    (source := new_log(OLD)).run_once(1)
    return source


def refuses(log, at, why: str, *nearest: int, **options) -> None:
    with pytest.raises(NotRestorable, match=why) as raised:
        extracted(log, at, **options)
    assert raised.value.advice.endswith(" and ".join(utc_time(one * NS) for one in nearest) or "none")


def files(log, pattern: str) -> list[Path]:
    return sorted(Path(log.archive.address).glob(f"main/*/{pattern}"))


def pruned(log, cutoff: int, live: str = "main/") -> int:
    return prune(log.archive, eras=log.eras, live=[live], cutoff=cutoff * NS, now=log.archive.now * NS)


@pytest.mark.parametrize("base", [False, True])
def test_the_cut_is_before_the_first_entry_whose_own_timestamp_is_later(log, base):
    log.publish(10, count=3)
    log.append(NO_OP)
    log.purge(20)
    log.append(NO_OP)
    log.run_once(30, base=base)
    assert [extracted(log, at) for at in (9, 10, 19, 20, None)] == [1, 3, 3, 5, 5]
    assert [extracted(log, seq=seq) for seq in (1, 3)] == [2, 2]
    refuses(log, None, "does not reach seq 4", 30, seq=4)


def test_the_uncommitted_tail_of_a_base_is_dropped(log):
    log.purge(5, commits=False)
    log.run_once(6, base=True)
    grow(log, 10)
    assert [extracted(log, at) for at in (6, 10)] == [1, 2]


def test_extraction_trims_as_it_goes(log, monkeypatch):
    monkeypatch.setattr(replaying, "CHECKPOINT_ENTRIES", 2)
    for at in range(10, 16):
        log.publish(at)
    log.append(encode_entry(16 * NS, [(KIND_TRIM, encode_trim(TrimPoint(5, 4)))]))
    grow(log, 20)
    assert (extracted(log), log.extracted_first) == (9, 5)


def test_after_a_clock_ran_ahead_only_a_seq_says_where_to_cut(log):
    grow(log, 10)
    log.publish(9_000)
    log.purge(9_001)
    log.run_once(30)
    [period] = all_folders(log.archive)[0].coverage()
    assert (period.end, period.ahead) == (30 * NS, 8_971 * NS)
    refuses(log, 20, "ahead", 11)
    assert (extracted(log, 11), extracted(log, seq=2), extracted(log)) == (2, 3, 4)


def test_an_idle_log_is_covered_and_the_time_after_a_dead_archiver_is_not(log):
    grow(log, 10)
    refuses(log, 500, "the archive ends", 11)
    log.run_once(600)
    assert extracted(log, 500) == 2


def test_a_leader_whose_clock_is_ahead_does_not_confirm_the_future(log):
    log.clock_error_s = 1_000
    grow(log, 10)
    refuses(log, 500, "the archive ends", 11)


def test_retention_that_passes_the_archiver_causes_a_base_and_a_gap(log):
    grow(log, 10)
    for at in (20, 30):
        log.publish(at)
    log.first = 4
    assert "retention" in log.run_once(40).gap
    refuses(log, 25, "entry 3 is missing", 11, 30)
    assert [extracted(log, at) for at in (10, 35)] == [2, 4]


@pytest.mark.parametrize("harm", ["flip", "cut", "swap", "delete"])
@pytest.mark.parametrize("which", [1, 2])
def test_a_damaged_object_never_gives_less_in_silence(log, harm, which):
    grow(log, 10, 20, 30)
    file = (objects := files(log, "entries/*"))[which]
    old = file.read_bytes()
    new = {"flip": old[:-1] + bytes([old[-1] ^ 1]), "cut": old[:9], "swap": objects[0].read_bytes()}
    file.unlink() if harm == "delete" else file.write_bytes(new[harm])
    for at in (None, 31):
        refuses(log, at, "is missing" if harm == "delete" else file.name, 10 * which + 1)
    assert extracted(log, 10 * which + 1) == which + 1
    if harm == "delete":
        assert _described(*all_folders(log.archive))["damage"][0].startswith(f"entry {which + 2} is missing")
    copy = pack_entries(log.store.entries(2, 4, bytes_max=1 << 20))
    write_object(log.archive, f"main/{OLD}/{EntryRange(2, 4).name}", copy)  # from a second archiver
    assert extracted(log) == 4


def test_the_choice_of_an_era_does_not_hide_that_its_last_object_is_damaged(log, new_log):
    (restored := new_log(OLD, NEW)).run_once(25)
    grow(restored, 30, 40)
    files(log, "confirmed/*")[-1].unlink()  # it is stored only once a minute
    files(log, "entries/*")[-1].write_bytes(b"")
    refuses(restored, None, "entry 3 is missing.*is damaged", 31)


def test_a_damaged_manifest_after_a_gap_does_not_end_the_archive_before_the_gap(log):
    grow(log, 10)
    for at in (20, 30):
        log.publish(at)
    log.first = 4
    log.run_once(40)
    files(log, "confirmed/*")[-1].unlink()
    files(log, "base/*/manifest")[-1].write_bytes(b"")
    refuses(log, None, "entry 3 is missing.*is damaged", 11)


def test_an_archiver_replaces_deleted_entries(log):
    grow(log, 10, 20)
    files(log, "entries/*")[0].unlink()
    log.run_once(30)
    assert extracted(log) == 3


@pytest.mark.parametrize("name", ["*.mdb", "manifest"])
def test_an_older_base_replaces_a_damaged_one(log, name):
    grow(log, 10, base=True)
    first, second = files(log, f"base/*/{name}")
    second.write_bytes(b"")
    assert extracted(log) == 2
    first.write_bytes(b"")
    refuses(log, None, "is damaged")


def test_two_eras_that_cover_a_time_need_a_choice(log, new_log):
    grow(log, 10, 20)
    (restored := new_log(OLD, NEW)).run_once(25)
    grow(restored, 30)
    assert (extracted(log, 15), extracted(restored, 30), extracted(restored)) == (2, 2, 2)
    grow(log, 40)
    for at in (30, None):
        with pytest.raises(ConfigError, match=f"--era {OLD}"):
            extracted(log, at)
    assert (extracted(log, 30, era=OLD), extracted(restored, 30, era=NEW)) == (3, 2)


def test_the_newest_cluster_is_not_chosen_in_silence_over_an_unrelated_one(log, new_log):
    grow(log, 10)
    (empty := new_log(FOREIGN)).run_once(20)
    with pytest.raises(ConfigError, match=f"--era {OLD}"):
        extracted(empty)
    assert extracted(empty, 20) == 1 and f"another cluster: --era {OLD}" in empty.warnings[0]
    assert extracted(log, era=OLD) == 2 and not log.warnings


def test_a_later_era_gets_a_warning(log, new_log):
    grow(log, 10)
    new_log(OLD, NEW).run_once(40)
    extracted(log, 5)
    assert f"era {NEW} came later" in log.warnings[0]


@pytest.mark.parametrize(("time", "is_clear"), [("10-25T02:30", False), ("03-29T02:30", False), ("10-25T03:30", True)])
def test_a_local_time_at_which_the_clocks_change_is_refused(time, is_clear):
    words = ("archive", "extract", "absent", "absent-too", "--until", f"2026-{time}")
    refused = run(*words, environment={"TZ": "CET-1CEST,M3.5.0,M10.5.0/3"})
    assert (refused.code, "+02:00" in refused.err) == ((4, False) if is_clear else (2, True))


def test_an_unreadable_manifest_does_not_make_another_cluster_ours(log, new_log):
    new_log(FOREIGN).run_once(2)
    files(log, "base/*/manifest")[-1].write_bytes(b"")
    assert not pruned(log, 10**6, f"main/{OLD}/")


def test_a_base_that_fails_leaves_no_parts(log, monkeypatch):
    put = log.archive.put

    def put_first_part(name, content):
        if "base/" in name and "/00000000." not in name:
            raise ArchiveUnavailable("full")
        put(name, content)

    monkeypatch.setattr(log.archive, "put", put_first_part)
    monkeypatch.setattr(log_archiver, "OBJECT_BYTES", 100)
    monkeypatch.setattr(log.store, "hot_copy", lambda: [("data.mdb", bytes(100))] * 3)
    with pytest.RaisesGroup(ArchiveUnavailable):
        log.run_once(10, base=True)
    assert len(files(log, "base/*")) == 1


@pytest.mark.trio
async def test_the_report_keeps_the_last_failure_and_success_of_each_task(new_log, autojump_clock):
    log = new_log(OLD)
    context, outcomes = ArchiveContext(log.archive, REPORT.schedule), [None, ArchiveUnavailable("full")]

    async def attempt():
        log.archive.now += 1
        if error := outcomes.pop():
            raise error

    await context.retry("pruning", attempt)
    assert context.tasks == {"pruning": TaskHistory(3 * NS, 2 * NS, "full", began_at=NS)}
    other = {"pruning": TaskHistory(NS, 9 * NS, "denied"), "base of removed": TaskHistory(NS)}
    merged = replace(REPORT, tasks=context.tasks).after(ArchiveReport.decode(replace(REPORT, tasks=other).encode()))
    assert merged.tasks == {"pruning": TaskHistory(3 * NS, 9 * NS, "denied", began_at=NS)}


def test_an_object_that_begins_several_bases_earlier_is_found(log):
    grow(log, 10, 20, 30, base=True)
    log.publish(40)
    late = pack_entries(log.store.entries(2, 5, bytes_max=1 << 20))
    log.archive.now = 41
    write_object(log.archive, f"main/{OLD}/{EntryRange(2, 5).name}", late)  # from an archiver that has stalled
    assert extracted(log, 40) == 5


def test_a_base_whose_parts_were_pruned_during_its_upload_is_not_kept(log, monkeypatch):
    put = log.archive.put

    def put_after_pruning(name, content):
        if name.endswith("manifest"):
            log.archive.now += 10_000
            pruned(log, 0)
        put(name, content)

    monkeypatch.setattr(log.archive, "put", put_after_pruning)
    with pytest.RaisesGroup(pytest.RaisesExc(ArchiveUnavailable, match="deleted during its upload")):
        log.run_once(10, base=True)
    assert len(files(log, "base/*")) == 1


def test_pruning_keeps_the_newest_complete_base_before_the_cutoff_and_all_after_it(log):
    grow(log, 10, 20, 30, 40, base=True)
    files(log, "base/*/manifest")[3].unlink()
    assert pruned(log, 35) and not pruned(log, 35)
    refuses(log, 15, "no usable base", 20)
    assert [extracted(log, at) for at in (20, 35)] == [3, 4]
    log.archive.now = 10**6
    pruned(log, 10**6)
    assert (extracted(log), len(files(log, "base/*")), files(log, "entries/*")) == (5, 1, [])


def test_pruning_keeps_an_object_whose_entries_span_the_oldest_base(log):
    grow(log, 10, base=True)
    grow(log, 20)
    for file in files(log, "entries/*"):
        file.unlink()
    log.run_once(30)  # which stores the entries before and after the second base together
    assert [numbers_in(str(file)) for file in files(log, "entries/*")] == [(2, 3)]
    assert pruned(log, 15)
    assert extracted(log, 25) == 3


@pytest.mark.parametrize(("keep_s", "bases"), [(None, 5), (25, 4), (5, 2)])
def test_an_archiver_keeps_the_bases_that_the_time_to_keep_needs(log, keep_s, bases):
    grow(log, 10, 20, 30, 40, base=True)

    async def catch_up_and_prune():
        context = ArchiveContext(log.archive, Schedule(5, 1e9, keep_s))
        archiver, of_main = Archiver(context, [Address("127.0.0.1", 1)], None, ()), log.archiver(context)
        await of_main.run(once=True)
        archiver._eras, archiver._running = log.eras, {"main/": (of_main, trio.CancelScope())}
        await archiver._prune()

    trio.run(catch_up_and_prune)
    assert len(files(log, "base/*")) == bases
    assert extracted(log, 41 - (keep_s or 25)) < extracted(log) == 5


@pytest.mark.parametrize(("keep_s", "catches_up"), [(5, True), (None, False)])
def test_a_single_run_prunes_a_full_store_and_then_catches_up(log, monkeypatch, keep_s, catches_up):
    grow(log, 10, 20, 30, base=True)
    log.publish(40)
    log.archive.now, put = 41, log.archive.put

    def put_if_pruned(name, content):
        if len(files(log, "base/*")) == 4:
            raise ArchiveUnavailable("full")
        put(name, content)

    async def nothing(*_, **__):
        pass

    async def run_once():
        context = ArchiveContext(log.archive, Schedule(5, 1e9, keep_s), patience_s=0)
        archiver = Archiver(context, [Address("127.0.0.1", 1)], None, ())
        archiver._cluster, archiver._eras, archiver._start, archiver._report = "c", log.eras, nothing, nothing
        archiver._connect = AsyncExitStack
        await archiver.run_once()

    monkeypatch.setattr(log.archive, "put", put_if_pruned)
    monkeypatch.setattr("lanyinglog.archive.archiver.LogSource", lambda _: log)
    with nullcontext() if catches_up else pytest.RaisesGroup(ArchiveUnavailable, flatten_subgroups=True):
        trio.run(run_once)
    assert extracted(log) == 4 + catches_up


def test_pruning_during_an_extraction_makes_it_fail(log):
    grow(log, 10, 20, base=True)
    refuses(log, 15, "pruned", 20, progress=lambda _: pruned(log, 30))


def test_old_eras_and_removed_logs_are_pruned_but_not_another_cluster(log, new_log):
    root = Path(log.archive.address)
    new_log(FOREIGN).run_once(2)
    grow(log, 10)
    shutil.copytree(root / "main" / OLD, root / "removed-12ab" / OLD)
    (root / "notes.txt").touch()
    (restored := new_log(OLD, NEW)).run_once(20)
    assert not pruned(restored, 10, f"main/{NEW}/")
    pruned(restored, 100, f"main/{NEW}/")
    assert sorted(one.name for one in (*root.glob("*"), *root.glob("*/*"))) == [NEW, FOREIGN, "main", "notes.txt"]


@pytest.fixture
def hanging(monkeypatch):
    """Uploads whose names have the key hang, and are listed in the value. Other calls need no thread."""
    hung: dict[str, list[bytes]] = {}

    async def call(function, *arguments):
        for word in (one for one in hung if function is write_object and one in arguments[1]):
            hung[word].append(arguments[2])
            await trio.sleep_forever()
        return function(*arguments)

    monkeypatch.setattr(log_archiver, "in_thread", call)
    monkeypatch.setattr(log_archiver, "OBJECT_BYTES", 100)
    return hung


@pytest.mark.trio
async def test_entries_go_on_beside_a_base_and_a_store_that_hangs_holds_few_objects(
    new_log, hanging, nursery, autojump_clock
):
    log, hanging["base/"] = new_log(OLD), []
    context = ArchiveContext(log.archive, Schedule(5, 1e9, None))
    for _ in range(10):
        nursery.start_soon(log.archiver(context).run)
    for at in range(10, 20):
        await trio.sleep(6)
        log.publish(at)
        if at == 12:
            hanging["entries/"] = []
    assert len(files(log, "entries/*")) == 2 and not files(log, "confirmed/*")
    assert list(map(len, hanging.values())) == [log_archiver.BASE_UPLOADS_MAX, log_archiver.ENTRY_UPLOADS_MAX]
    assert len(hanging["base/"][0]) < log.store.bytes_used()


@pytest.mark.trio
async def test_without_a_leader_entries_are_archived_and_no_time_is_confirmed(
    new_log, hanging, nursery, autojump_clock
):
    log = new_log(OLD)
    nursery.start_soon(log.archiver(ArchiveContext(log.archive, Schedule(5, 1e9, None))).run)
    await trio.sleep(6)
    log.publish(10)
    log.has_leader, log.archive.now = False, 100
    await trio.sleep(100)
    refuses(log, 50, "the archive ends", 10)


REPORT = ArchiveReport(Schedule(5, 86_400, 30 * 86_400), True, {"main": 100 * NS, "quotes": 90 * NS}, [])


def test_doctor_finds_the_lag_of_dead_archivers_and_a_gap():
    def verdicts(now, **changes):
        return [one.ok for one in check_archives({"/a": replace(REPORT, **changes)}, now) if one.check != "versions"]

    assert (verdicts(160), verdicts(300), verdicts(300, continuous=False)) == ([True], [False], [True])
    assert verdicts(160, gap="retention", gap_at=NS) == [True, False]


@pytest.mark.parametrize(
    ("name", "task", "cause"),
    [
        ("pruning", TaskHistory(0, 9_990 * NS, "denied", began_at=6_000 * NS), "denied"),
        ("pruning", TaskHistory(5_000 * NS, NS, "denied", began_at=6_000 * NS), "neither ended nor failed"),
        ("pruning", TaskHistory(0, 9_990 * NS, "denied", began_at=7_000 * NS), None),
        ("pruning", TaskHistory(9_000 * NS, 9_990 * NS, "another archiver prunes", began_at=NS), None),
        ("pruning", TaskHistory(2 * NS, began_at=NS), None),
        ("base of main", TaskHistory(began_at=NS), None),
    ],
)
def test_a_task_is_stuck_when_it_has_failed_or_run_for_longer_than_its_period(name, task, cause):
    report = replace(REPORT, times={"main": 10_000 * NS}, tasks={name: task})
    found = [one.found for one in check_archives({"shop": ArchiveReport.decode(report.encode())}, 10_000) if not one.ok]
    assert [cause in text for text in found] == [True] * bool(cause)


def test_neither_a_stuck_archiver_nor_a_single_run_hides_what_another_has_reported():
    stuck = replace(REPORT, times={"main": 5 * NS, "quotes": 999 * NS}, without_base=["quotes"])
    once = replace(REPORT, schedule=Schedule(5, 1, None), continuous=False)
    assert stuck.after(REPORT) == once.after(REPORT) == ArchiveReport.decode(REPORT.encode()) == REPORT
    assert not any(map(ArchiveReport.decode, (b"\xff", b"[]", replace(REPORT, times={}).encode())))


def test_the_time_of_erasure_includes_the_archive():
    assert with_archives(7, "", "main", {"/a": REPORT})[0] == 7 + 31 * 86_400 + 3_600
    assert with_archives(7, "", "skipped", {"/a": REPORT}) == (7, "")
    assert with_archives(7, "", "main", {"/a": replace(REPORT, schedule=Schedule(5, 9, None))})[0] is None


@pytest.mark.trio
async def test_a_single_run_gives_up_on_a_store_that_hangs(new_log, hanging, autojump_clock):
    log, hanging["base/"] = new_log(OLD), []
    context = ArchiveContext(log.archive, Schedule(5, 1e9, None), patience_s=10)
    hung = pytest.RaisesExc(ArchiveUnavailable, match="has not answered for 120 s")
    with trio.fail_after(300), pytest.RaisesGroup(hung):
        await log.archiver(context).run(once=True)
