"""Which jobs a sender moves to another queue."""

import pytest

from lanyinglog.format.notifications import Notification, notification_id
from lanyinglog.push.names import ProviderQueue
from lanyinglog.push.notifications.send_jobs import SendJob, Target
from lanyinglog.push.sending.triage import BURST_JOBS_MIN, FLOOD_S, LATE_S, SendTriage

URGENT, DELAYED, EXCESS, BULK = ProviderQueue


def job(user, devices=1, **options):
    targets = (Target(user, "0" * 32, 1, "token", {}),) * devices
    return SendJob(notification_id(0), Notification("Hello", **options), "apns", targets)


def queues(triage, jobs, *, waited_s=0.0, now=0.0):
    triage.taken(jobs)
    return [triage.queue_for(one, waited_s=waited_s, now=now) for one in jobs]


@pytest.mark.parametrize("queue", [URGENT, DELAYED])
def test_a_user_has_twenty_sends_under_way_and_the_rest_move(queue):
    assert queues(SendTriage(queue), [*[job("hot", 10)] * 4, job("anna", 20)]) == [queue, queue, EXCESS, EXCESS, queue]


def test_a_user_whose_sends_end_in_time_is_never_moved():
    triage, one = SendTriage(URGENT), job("anna", 20)
    for _ in range(100):
        assert queues(triage, [one]) == [URGENT]
        triage.ended(one)


def test_a_flood_keeps_moving_until_it_pauses():
    triage, one = SendTriage(URGENT), job("hot", 20)
    assert queues(triage, [one, one]) == [URGENT, EXCESS]
    triage.ended(one)
    found = [queues(triage, [one], now=share * FLOOD_S) for share in (0.9, 1.8, 2.9)]
    assert found == [[EXCESS], [EXCESS], [URGENT]]


def test_a_late_burst_moves_and_a_login_code_in_its_midst_stays():
    digests = [job(f"user{number}", category="digest") for number in range(BURST_JOBS_MIN)]
    jobs = [*digests, job("anna", wake_after=0)]
    assert set(queues(SendTriage(URGENT), jobs)) == {URGENT}
    assert queues(SendTriage(URGENT), jobs, waited_s=LATE_S) == [*[DELAYED] * len(digests), URGENT]


@pytest.mark.parametrize("queue", [EXCESS, BULK])
def test_no_job_leaves_the_last_queues(queue):
    assert set(queues(SendTriage(queue), [job("hot", 20)] * 50, waited_s=LATE_S)) == {queue}
