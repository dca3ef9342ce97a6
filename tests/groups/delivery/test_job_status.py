"""A message's status names its true state, and claims no more than the leader can know."""

import re
from dataclasses import replace

import pytest
from support.groups.leader import HOUR_NS, Leader, run_of
from support.manual import ROOT

from lanyinglog.format.fate import WHY
from lanyinglog.format.ranges import RangeSet
from lanyinglog.groups.delivery.job_status import GroupView, StoredMessage
from lanyinglog.groups.delivery.last_failures import LastFailures
from lanyinglog.machine.failures import Failure
from lanyinglog.machine.letter_index import IndexedLetter, Redriven
from lanyinglog.wire.fetch import MARK_MIN
from lanyinglog.wire.groups import AckKind, AckRange


@pytest.fixture
def leader() -> Leader:
    return Leader("key_shared", [run_of([b"a", b"b", b"c", b"a"])])


def view_of(leader: Leader) -> GroupView:
    return GroupView(
        name="g",
        group=leader.group,
        dispatcher=leader.dispatcher,
        addresses={},
        last_failures=LastFailures(),
        claimable_through=0,
        now=10,
        wall_ns=leader.wall_ns,
    )


def test_a_prefetched_job_is_neither_running_nor_listed(leader):
    leader.wait_an_hour()
    leader.deliver()
    leader.member.connect(0, silence_s=2, reports=True)
    leader.member.begin(RangeSet([(1, 2)]), RangeSet([(2, 3)]), 7)
    view = view_of(leader)
    assert [view.open_job(seq).why for seq in (1, 2, 3)] == ["started", "delivered", "prefetched"]
    assert view.open_job(1).started_at == HOUR_NS - 3 * 10**9
    assert view.open_job(4, b"a").waits_for == 1
    assert (view.job_seqs(0), view.job_seqs(1)) == ([1, 2], [2])


def test_a_retry_holds_up_its_key_and_then_waits_for_a_worker(leader):
    leader.deliver()
    leader.say(AckKind.RELEASE, [4])
    leader.say(AckKind.FAIL, [1])
    failed = view_of(leader).open_job(1, b"a")
    assert (failed.state, failed.failures, failed.retry_at, failed.reason) == ("retrying", 1, HOUR_NS, None)
    assert view_of(leader).open_job(4, b"a").waits_for == 1
    leader.wait_an_hour()
    assert view_of(leader).open_job(1, b"a").why == "queued"


def test_an_ack_counts_only_when_it_is_committed(leader):
    leader.deliver()
    leader.dispatcher.acknowledgements.settle(leader.member, [AckRange(AckKind.ACK, 1, 2)], 0, 0)
    assert view_of(leader).fate_of(StoredMessage(1, 5), [], None).why == "committing"


def test_a_fetch_is_no_failure_until_it_times_out(leader):
    leader.group.failed[1] = Failure.fetched(1, MARK_MIN, 0, 60)
    view = replace(view_of(leader), dispatcher=None)
    assert (view.open_job(1).why, view.open_job(1).failures) == ("fetched", 0)
    assert view.open_job(2).why == "queued"
    late = replace(view, wall_ns=HOUR_NS).open_job(1)
    assert (late.why, late.failures) == ("no_members", 1)


def test_a_job_that_a_worker_could_still_claim_is_unknown(leader):
    view = replace(view_of(leader), claimable_through=1)
    assert [view.open_job(seq).state for seq in (1, 2)] == ["unknown", "waiting"]


@pytest.mark.parametrize(
    ("changes", "redriven", "why_unknown", "why"),
    [
        pytest.param({}, None, None, "acknowledged", id="plain"),
        pytest.param({}, None, "searching", "searching", id="letters unread"),
        pytest.param({"number": 9}, None, None, "acknowledged_or_skipped", id="created later"),
        pytest.param({"changed_at": 9}, None, None, "acknowledged_or_skipped", id="changed later"),
        pytest.param({"changed_at": 4}, None, None, "acknowledged", id="changed earlier"),
        pytest.param({"acked": 0}, None, None, "skipped", id="never acknowledged any"),
        pytest.param({}, Redriven.YES, None, "acknowledged", id="redriven"),
        pytest.param({"sought_at": 9}, Redriven.YES, None, "acknowledged_or_skipped", id="redriven and moved"),
        pytest.param({}, Redriven.NO, None, "dropped", id="dropped"),
        pytest.param({"sought_at": 9}, Redriven.NO, None, "redriven_or_dropped", id="dropped and moved"),
        pytest.param({}, Redriven.UNKNOWN, None, "redriven_or_dropped", id="before a restart"),
    ],
)
def test_a_settled_message_is_acknowledged_only_if_nothing_else_is_possible(
    leader, changes, redriven, why_unknown, why
):
    leader.say(AckKind.ACK, leader.deliver())
    view = replace(view_of(leader), group=replace(leader.group, **changes))
    letters = []
    if redriven is not None:
        letters.append(IndexedLetter(7, 1, redriven))
    assert view.fate_of(StoredMessage(1, index=5), letters, why_unknown).why == why


def test_the_reference_and_the_dashboard_have_every_code():
    page = (ROOT / "docs/message-fate.md").read_text()
    assert re.findall(r"^\| `(\w+)` \| `(\w+)` \|", page, re.M) == [(state, why) for why, (state, _) in WHY.items()]
    script = (ROOT / "lanyinglog/web/dashboard/fate.js").read_text()
    assert re.findall(r"^  (\w+): t`(.*)`,", script, re.M) == [(why, meaning) for why, (_, meaning) in WHY.items()]
